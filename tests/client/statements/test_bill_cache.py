"""The slim file for bills agrees with the full cache, through restores and other writers."""

from contextlib import contextmanager
from dataclasses import asdict, replace
from random import Random
from types import SimpleNamespace

import pytest
from tests.client.statements.calls import LEDGER, OWNER, SHOP, UNIT, Calls, an_id
from tests.client.statements.fake_stream import FakeStream
from tests.client.statements.histories import random_ledger
from tests.client.statements.projections import ACME, BETA, BLOCKS, KEY, SMALL, booked

from tallystick.errors import ArchiveUnavailable
from tallystick.reading.posting import Side
from tallystick.statements import _sums, reports
from tallystick.statements._slim import Retention, SlimProjection
from tallystick.statements.projection_sync import catch_up, compare
from tallystick.statements.reports import Dimension, EntryKind, Selection
from tallystick.statements.sqlite_projection import DAY_NS, Projection
from tallystick.texts.timestamps import month_of, parse_instant, parse_zone
from tallystick_cli.support import history_cache
from tallystick_cli.support.history_cache import Cache, caches_for_bills, current_projection
from tallystick_ledger.results import Cause, Effect

START_NS = parse_instant("2026-10-31")


class Node(FakeStream):
    """A client that serves one account's history in short pages."""

    ledger_id, genesis = LEDGER, None

    def __init__(self, entries, decisions=(), balances=None):
        super().__init__(entries, decisions, lambda _: 3)
        self.accounts, self.balances = self, asdict(balances) if balances else {}

    def get_many(self, accounts, **_):
        return [
            SimpleNamespace(account=x, owner=OWNER, unit=UNIT, **self.balances) for x in accounts
        ]

    def status(self, **_):
        return SimpleNamespace(log_time_ns=1)

    def __call__(self, _, wanted, **__):
        return [
            x for x in self.entries[::-1] if wanted.since_ns <= x.timestamp_ns < wanted.until_ns
        ]


def slim(path=":memory:"):
    return SlimProjection(path, LEDGER, Retention(None))


def sales(count=12):
    """Has calls around the start of a month, some of them with large amounts, and a refund."""
    calls = Calls()
    for number in range(count):
        at_ns = START_NS + number * DAY_NS // 7
        cited = calls.charge(at_ns, [ACME, BETA][number % 2], 9**number, SMALL, KEY)
    calls.refund(at_ns + 5, BETA, 1, cited)
    return calls


def balances_after(entries):
    with booked(Calls(entries=entries)) as full:
        return full.followed(SHOP).columns


def billed(cache, account=SHOP, zone="Asia/Kathmandu", period=()):
    found = [cache.followed(account).columns, cache.given(account), cache.sponsored(account)]
    for side in Side:
        every = Selection([account], *period, side=side, kinds=list(EntryKind))
        found += [
            reports.sums(cache, every, *Dimension, zone=parse_zone(zone)),
            list(reports.invoice_sums(cache, every, None).items()),
            reports.charges(cache, every, limit=1_000),
        ]
    return found


@pytest.mark.parametrize("zone", ["UTC", "America/New_York", "Asia/Kathmandu"])
def test_old_months_are_exact_in_every_zone(zone):
    calls = sales()
    calls.charge(START_NS + 900 * DAY_NS, ACME, 1, SMALL)
    with slim() as kept, booked(calls) as full:
        catch_up(Node(calls.entries), kept, [SHOP])
        for day in -9, 9:
            month = month_of(START_NS + day * DAY_NS, parse_zone(zone))
            assert billed(kept, SHOP, zone, month) == billed(full, SHOP, zone, month)
        assert sum(row[0] in {"posting", "origin"} for row in kept.rows()) == 2


def test_a_restore_removes_only_the_lost_grants():
    calls, grants = sales(2), [an_id(50), an_id(51)]
    for day, grant in enumerate(grants, 1):
        calls.refund(START_NS + day * DAY_NS, grant, 5, 1)
        effect = Effect(Cause.GRANT, 0, SHOP, grant, 5, bytes(16), grant=grant)
        calls.entries[-1] = replace(calls.entries[-1], data=b"", effects=(effect,))
        calls.charge(START_NS + day * DAY_NS + 9, ACME, 1, SMALL)
    surviving = calls.entries[:-3]
    with slim() as kept:
        catch_up(Node(surviving), kept, [SHOP])
        catch_up(Node(calls.entries), kept, [SHOP])
        assert kept.given(SHOP) == set(grants)
        catch_up(Node(surviving, [(surviving[-1].sequence, 2**62)]), kept, [SHOP])
        assert kept.given(SHOP) == {grants[0]}


@pytest.mark.parametrize("lost", [1, 2])
def test_a_grant_keeps_its_payer_only_if_their_hold_survives_a_restore(lost):
    calls, grant = sales(2), an_id(50)
    calls.charge(START_NS + DAY_NS, ACME, 5, SMALL)
    *earlier, reserve, capture = calls.entries
    own = Effect(Cause.PIN, 0, ACME, SHOP, 5, reserve.made)
    reserve = replace(reserve, effects=(replace(own, debit_account=grant, grant=grant), own))
    entries = [*earlier, reserve, capture]
    with slim() as kept:
        catch_up(Node(entries), kept, [SHOP])
        catch_up(Node(entries[:-lost], [(entries[-lost - 1].sequence, 2**62)]), kept, [SHOP])
        assert kept.sponsored(SHOP) == ({grant: ACME} if lost == 1 else {})


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [7, 20])
def test_random_ledgers_have_the_same_bills_before_and_after_a_restore(seed):
    made, rng = random_ledger(seed, BLOCKS), Random(seed)
    with slim() as kept, Projection(":memory:", LEDGER) as full:
        for account in (x.account for x in made.state.accounts if made.histories[x.account]):
            entries = made.histories[account]
            surviving = entries[: rng.randint(1, len(entries))]
            for node in Node(entries), Node(surviving, [(surviving[-1].sequence, 2**62)]):
                catch_up(node, kept, [account])
                catch_up(node, full, [account])
                assert billed(kept, account) == billed(full, account)


@pytest.mark.parametrize(("error", "differing"), [(0, ()), (1, (SHOP,))])
@pytest.mark.parametrize("has_follower", [False, True])
def test_balances_are_compared_while_calls_arrive(tmp_path, error, differing, has_follower):
    entries = sales().entries
    node = Node(entries[:4])

    def read_balances(accounts, **options):
        """Lets entries arrive just before and just after the comparison's read."""
        if options:
            count = len(node.entries)
            node.balances = asdict(balances_after(entries[: count + 1]))
            node.balances["credits_pending"] += error
            node.entries = entries[: count + 6]
            if has_follower and not kept._db.in_transaction:
                catch_up(node, follower, [SHOP])
        return Node.get_many(node, accounts)

    with slim(tmp_path / "cache") as kept, slim(tmp_path / "cache") as follower:
        catch_up(node, kept, [SHOP])
        node.get_many = read_balances
        assert compare(node, kept, [SHOP]).differing == differing


def test_only_one_of_two_writers_resumes_after_a_restore():
    entries = sales().entries
    with slim() as kept:
        catch_up(Node(entries), kept, [SHOP])
        kept.rewind(kept.followed(SHOP), entries[-3].timestamp_ns)
        stale = kept.followed(SHOP)
        catch_up(Node(entries[:-3], [(entries[-4].sequence, 2**62)]), kept, [SHOP])
        rows = kept.rows()
        kept.resume(stale)
        assert kept.rows() == rows


def session(directory, entries):
    node = Node(entries, balances=balances_after(entries))
    book = SimpleNamespace(account_name=lambda _: "shop")
    return SimpleNamespace(directory=directory, client=node, book=book)


def bill(opened):
    caches = caches_for_bills(opened, [SHOP])
    with current_projection(opened, [SHOP], 0, caches, rebuild=False) as (kept, compared):
        assert not compared.differing
        return billed(kept)


def test_a_first_bill_shows_progress_and_resumes_after_an_interrupt(tmp_path, monkeypatch):
    calls, shares, roll_up = sales(), [], _sums.roll_up
    opened = session(tmp_path, calls.entries)

    @contextmanager
    def progress(_):
        yield lambda done, total: shares.append(done / total)

    def interrupt(tables, from_ns):
        roll_up(tables, from_ns)
        if len(shares) == 3:
            raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(history_cache, "progress", progress)
        patch.setattr(_sums, "roll_up", interrupt)
        with pytest.raises(KeyboardInterrupt):
            bill(opened)
    assert 0 == shares[0] < shares[1] < shares[2] < 1
    opened.client.count = 0
    with booked(calls) as full:
        assert bill(opened) == billed(full)
    assert opened.client.count <= len(calls.entries) - 9


def test_bills_use_the_cache_that_is_further_ahead(tmp_path):
    entries = sales(3).entries
    opened = session(tmp_path, entries)
    assert caches_for_bills(opened, [SHOP]) == [Cache.SLIM]
    for count, cache in enumerate([Cache.FULL, Cache.SLIM, Cache.FULL], 2):
        with cache.open(opened) as kept:
            catch_up(Node(entries[:count]), kept, [SHOP])
        assert caches_for_bills(opened, [SHOP])[0] is cache


def test_the_full_cache_serves_a_bill_whose_history_is_unreachable(tmp_path):
    entries = sales(3).entries
    opened = session(tmp_path, entries)
    with Cache.FULL.open(opened) as full:
        catch_up(opened.client, full, [SHOP])

    async def recent_page(query, cursor, deadline_s):
        if cursor.next_sequence == 1:
            raise ArchiveUnavailable("unreachable")
        return await opened.client._page(query, cursor, deadline_s)

    opened.client._connection.changes.page = recent_page
    caches = caches_for_bills(opened, [SHOP, ACME])
    with current_projection(opened, [SHOP], 0, caches, rebuild=False) as (kept, _):
        assert kept.path == Cache.FULL.path(opened)
