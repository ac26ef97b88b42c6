"""The slim file for bills agrees with the full cache, through restores and other writers."""

from contextlib import contextmanager, nullcontext
from dataclasses import asdict, replace
from random import Random
from types import SimpleNamespace

import pytest
from tests.client.statements.calls import INPUT, LEDGER, OUTPUT, OWNER, SHOP, UNIT, Calls, an_id
from tests.client.statements.fake_stream import FakeStream
from tests.client.statements.histories import random_ledger
from tests.client.statements.projections import (
    ACME,
    BETA,
    BLOCKS,
    HOUR_NS,
    KEY,
    SMALL,
    booked,
    slim,
)
from tests.client.statements.reference_sums import invoice_sums

from tallystick.errors import ArchiveUnavailable, ConfigurationError
from tallystick.reading.posting import Side
from tallystick.statements import reports
from tallystick.statements.cache import _corrections, _migrations, _slim, _sums
from tallystick.statements.cache._booking import Batch
from tallystick.statements.cache._slim import SlimProjection
from tallystick.statements.cache._third_parties import read_third_parties
from tallystick.statements.cache.projection_sync import catch_up, compare, follow
from tallystick.statements.cache.sqlite_projection import DAY_NS, Projection, ProjectionDamaged
from tallystick.statements.reports import Dimension, EntryKind, Selection
from tallystick.texts.text_files import locked
from tallystick.texts.timestamps import month_of, parse_instant, parse_zone
from tallystick_cli.support import history_cache
from tallystick_cli.support.history_cache import Cache, caches_for_bills, current_projection
from tallystick_ledger.encoding.continuation_records import cont_hash
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.state_rows import AccountFlags

START_NS = parse_instant("2026-10-31")
GRANT = an_id(50)


class Node(FakeStream):
    """A client that serves one account's history in short pages."""

    ledger_id, genesis = LEDGER, SimpleNamespace(hold_retention_ns=HOUR_NS)
    archived_ns = 0  # earlier entries are in an unreachable archive

    def __init__(self, entries, decisions=(), balances=None):
        super().__init__(entries, decisions, lambda _: 3)
        self.accounts, self.balances = self, asdict(balances) if balances else {}

    def get_many(self, accounts, **_):
        return [
            SimpleNamespace(
                account=x,
                owner=OWNER,
                unit=UNIT,
                flags=AccountFlags.GRANT * (x == GRANT),
                **self.balances,
            )
            for x in accounts
        ]

    def status(self, **_):
        return SimpleNamespace(log_time_ns=1)

    def _require_log(self, first, wanted):
        times = (x.timestamp_ns for x in self.entries if x.sequence >= first)
        if any(wanted.since_ns <= each < self.archived_ns for each in times):
            raise ArchiveUnavailable("unreachable")

    async def _page(self, query, cursor, deadline_s):
        self._require_log(cursor.next_sequence, query.wanted)
        return await super()._page(query, cursor, deadline_s)

    def page(self, account, *, wanted, deadline_s, **_):  # noqa: ARG002 - it must be passed
        return SimpleNamespace(records=self(account, wanted, 1)[-1:], page_token=b"")

    def __call__(self, _, wanted, page_size, **__):
        assert page_size == 1, "a longer page could reach into the archive"
        self._require_log(1, wanted)
        return [
            x for x in self.entries[::-1] if wanted.since_ns <= x.timestamp_ns < wanted.until_ns
        ]


@contextmanager
def creating_slim_files_as_0_9():
    """That release created a full file, converted it, and had no layout for bills."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SlimProjection, "_create", Projection._create)
        patch.setattr(_migrations, "convert_for_bills", lambda _: None)
        yield


def open_as_0_9(cache, opened):
    with creating_slim_files_as_0_9():
        old = cache.open(opened)
    if not isinstance(old, SlimProjection):
        old._db.executescript("UPDATE meta SET version = 8; CREATE TABLE sponsored (account)")
    return old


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
            list(invoice_sums(cache, every, None).items()),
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


def test_a_grant_keeps_its_payer_only_if_their_charge_survives_a_restore():
    *earlier, capture, _ = sales(2).entries
    own, *released = capture.effects
    share = replace(own, debit_account=GRANT, grant=GRANT, amount=4)
    capture = replace(capture, effects=(replace(own, amount=5), share, *released))
    with slim() as kept:
        catch_up(Node([*earlier, capture]), kept, [SHOP])
        assert kept.sponsored(SHOP) == {GRANT: BETA}
        for other_period in (0, capture.timestamp_ns), (START_NS + 200 * DAY_NS, 2**62):
            assert not read_third_parties(kept.kept(SHOP), *other_period).grants
        catch_up(Node(earlier, [(earlier[-1].sequence, 2**62)]), kept, [SHOP])
        assert not kept.sponsored(SHOP)


@pytest.mark.parametrize("cache", Cache)
@pytest.mark.parametrize("is_of_0_9", [False, True])
def test_a_returned_transfer_is_not_revenue(tmp_path, cache, is_of_0_9, monkeypatch):
    calls = sales(2)  # for 1 and 9, of which 1 is refunded
    number = calls.transfer(START_NS + DAY_NS, ACME, 100)
    refund = calls.refund(START_NS + 40 * DAY_NS, ACME, 30, number)
    opened = session(tmp_path, calls.entries)
    with open_as_0_9(cache, opened) if is_of_0_9 else cache.open(opened) as kept:
        if is_of_0_9:
            monkeypatch.setattr(Batch, "_is_transfer", lambda *_: False)
        catch_up(opened.client, kept, [SHOP])
        assert kept.returns_transfer(SHOP, refund) != is_of_0_9
    sold, transferred = Selection([SHOP]), Selection([SHOP], kinds=[EntryKind.TRANSFER])
    with cache.open(opened) as kept:
        for selection, net in (sold, 9), (transferred, 70):
            for by in Dimension.MODEL, Dimension.CUSTOMER, Dimension.PROVIDER:
                assert sum(reports.net_amounts(kept, selection, by).values()) == net
    scans = []
    monkeypatch.setattr(_corrections, "find_misbooked", scans.append)
    cache.open(opened).close()
    assert not scans


@pytest.mark.extended
@pytest.mark.parametrize("seed", [7, 20])
def test_random_ledgers_have_the_same_bills_before_and_after_a_restore(seed):
    made, rng = random_ledger(seed, BLOCKS), Random(seed)
    retention_ns = made.state.genesis.hold_retention_ns
    with slim(":memory:", retention_ns) as kept, Projection(":memory:", LEDGER) as full:
        for account in (x.account for x in made.state.accounts if made.histories[x.account]):
            entries = made.histories[account]
            surviving = entries[: rng.randint(1, len(entries))]
            last, at_ns = surviving[-1].sequence, entries[-1].timestamp_ns + 9
            restored = Calls(account, surviving, last)  # which reuses the lost sequence numbers
            restored.refund(at_ns + 9, ACME, 1, restored.charge(at_ns, ACME, 2, SMALL))
            for node in Node(entries), Node(restored.entries, [(last, 2**62)]):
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
            assert has_follower or not kept._db.in_transaction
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


def bill(opened, *, rebuild=False):
    caches = caches_for_bills(opened, [SHOP])
    with current_projection(opened, [SHOP], 0, caches, rebuild=rebuild) as (kept, compared):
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
    node, sales_page = opened.client, opened.client._page
    node.archived_ns = START_NS + 1

    async def page(query, *rest):
        return await (sales_page if SHOP in query.accounts else Node([])._page)(query, *rest)

    node._connection.changes.page = page
    caches = caches_for_bills(opened, [SHOP, ACME])
    assert caches[0] is Cache.SLIM
    with current_projection(opened, [SHOP, ACME], 0, caches, rebuild=False) as (kept, _):
        assert kept.path == Cache.FULL.path(opened)
        assert kept.followed(ACME)


@pytest.mark.parametrize("lost", [2, 4])
def test_a_restore_removes_no_charge_that_is_only_in_an_unreachable_archive(lost):
    calls = Calls()
    for day in 0, 100, 300, 330, 360:
        calls.charge(START_NS + day * DAY_NS, ACME, 1 + day, SMALL)
    first, surviving = Node(calls.entries), calls.entries[:-lost]
    restored = Node(surviving, [(surviving[-1].sequence, 2**62)])
    first.lengths, restored.archived_ns = int, START_NS + 200 * DAY_NS
    with slim() as kept, booked(Calls(entries=surviving)) as full:
        catch_up(first, kept, [SHOP])
        is_within_resume_points = lost == 2
        with nullcontext() if is_within_resume_points else pytest.raises(ArchiveUnavailable):
            catch_up(restored, kept, [SHOP])
        assert billed(kept)[1:] == billed(full)[1:]


def test_an_expired_hold_is_charged_late_but_not_by_a_replay():
    calls = Calls()
    for at_ns in START_NS, START_NS + HOUR_NS // 2, START_NS + DAY_NS:
        calls.charge(at_ns, ACME, 7, SMALL, KEY)
        calls.sequence += 9
    reserve, capture, *others = calls.entries
    freed = Effect(Cause.EXPIRY, 0, ACME, SHOP, 12, reserve.made)

    def capture_after(entry, *effects):
        place = {"sequence": entry.sequence + 2, "timestamp_ns": entry.timestamp_ns + 2}
        return replace(capture, effects=effects, **place)

    expiry = replace(capture, data=b"", conts=b"", effects=(freed,))
    late = capture_after(others[1], replace(freed, cause=Cause.CAPTURE, beyond=12))
    entries = [reserve, expiry, *others[:2], late, *others[2:], capture_after(others[3])]
    with slim() as kept, booked(Calls(entries=entries)) as full:
        for count in range(len(entries)):
            catch_up(Node(entries[: count + 1]), kept, [SHOP])
        assert billed(kept) == billed(full)
        assert not kept.counterparty(SHOP, reserve.made)


def with_full_cache(directory):
    opened = session(directory, sales(3).entries)
    with Cache.FULL.open(opened) as full:
        catch_up(opened.client, full, [SHOP])
    return opened


def test_a_new_grant_does_not_abandon_the_full_cache(tmp_path):
    assert caches_for_bills(with_full_cache(tmp_path), [SHOP, GRANT]) == [Cache.FULL]


def test_a_full_cache_under_the_other_name_is_not_converted(tmp_path):
    opened = with_full_cache(tmp_path)
    path = Cache.FULL.path(opened).rename(Cache.SLIM.path(opened))
    with pytest.raises(ConfigurationError, match="is a full cache"):
        bill(opened)
    with Projection(path, LEDGER) as full:
        assert full.statement(SHOP, 0, 2**62).adds_up


def test_a_locked_and_damaged_full_cache_does_not_stop_a_bill(tmp_path):
    opened = with_full_cache(tmp_path)
    expected, path = bill(opened), Cache.FULL.path(opened)
    path.write_bytes(b"damaged" * 999)
    with locked(path):
        assert bill(opened) == expected


@pytest.mark.parametrize(
    "damage",
    [
        lambda data: data[: len(data) // 2],
        lambda data: b"no database" + data,
        lambda data: data[:8_192] + bytes(4_096) + data[12_288:],
    ],
)
def test_a_rebuild_cures_a_damaged_cache(tmp_path, damage):
    opened = session(tmp_path, sales(3).entries)
    expected, path = bill(opened), Cache.SLIM.path(opened)
    path.write_bytes(damage(path.read_bytes()))
    with pytest.raises(ProjectionDamaged):
        bill(opened)
    assert bill(opened, rebuild=True) == bill(opened) == expected


def test_a_follower_does_not_go_on_writing_a_deleted_file(tmp_path):
    opened = session(tmp_path, sales(3).entries)
    stop = SimpleNamespace(is_set=lambda: False, wait=lambda _: Cache.SLIM.path(opened).unlink())
    with Cache.SLIM.open(opened) as kept, pytest.raises(ConfigurationError, match="deleted"):
        follow(opened.client, kept, [SHOP], stop)


def test_a_read_only_profile_gets_a_temporary_cache(tmp_path, monkeypatch, capsys):
    calls = sales(3)
    monkeypatch.setattr("os.access", lambda *_: False)  # root ignores a folder's mode
    with booked(calls) as full:
        assert bill(session(tmp_path, calls.entries)) == billed(full)
    assert "temporary cache" in capsys.readouterr().err
    assert not [*tmp_path.iterdir()]


def test_a_bill_resumes_after_a_full_disk(tmp_path, monkeypatch):
    calls, pragma = sales(3), "tallystick.statements.cache.sqlite_projection._PRAGMAS"
    opened = session(tmp_path, calls.entries)
    with monkeypatch.context() as patch:
        patch.setattr(pragma, "PRAGMA max_page_count = 9")
        with pytest.raises(ConfigurationError, match="Free some space"):
            bill(opened)
    with booked(calls) as full:
        assert bill(opened) == billed(full)


def test_wrong_sums_are_noticed_and_a_rebuild_names_the_other_cache(tmp_path, capsys):
    opened, caches = with_full_cache(tmp_path), [Cache.SLIM, Cache.FULL]
    with Cache.SLIM.open(opened) as kept:
        catch_up(opened.client, kept, [SHOP])
        _sums.roll_up(kept.kept(SHOP), 0)
    for rebuild in False, True:
        with current_projection(opened, [SHOP], 0, caches, rebuild=rebuild) as (_, compared):
            assert compared.differing == (() if rebuild else (SHOP,))
        assert (Cache.FULL.value in capsys.readouterr().err) == rebuild


@pytest.mark.parametrize("fault", ["source", "meter twice", "line count", "short terms"])
def test_a_malformed_call_is_rejected(fault):
    reserve, capture, _ = sales(1).entries
    data, conts = capture.data, capture.conts
    if fault == "source":
        data = data[:6] + b"\x63" + data[7:]
    elif fault == "meter twice":
        conts = conts.replace(OUTPUT, INPUT)
    elif fault == "line count":
        conts = conts[:40] + b"\x09" + conts[41:]
    else:
        reserve = replace(reserve, conts=reserve.conts[:128])
    capture = replace(capture, data=data[:80] + cont_hash(conts) + data[112:], conts=conts)
    with slim() as kept:
        kept.add(SHOP, OWNER, UNIT)
        with pytest.raises(LedgerError):
            kept.book(SHOP, [reserve, capture], 0)


@pytest.mark.parametrize("batch", [1, 5, 99])
def test_sums_by_customer_are_exact_whenever_they_are_updated(batch, monkeypatch):
    monkeypatch.setattr(_sums, "MAX_UNSUMMED_ROWS", batch)
    entries = sales().entries
    with slim() as kept:
        for count, decisions in (8, []), (25, []), (18, [(entries[17].sequence, 2**62)]):
            catch_up(Node(entries[:count], decisions), kept, [SHOP])
            with booked(Calls(entries=entries[:count])) as full:
                assert billed(kept, zone="UTC") == billed(full, zone="UTC")
            assert any(row[0] == "batched_daily" for row in kept.rows()) == (batch <= count // 2)


def test_a_file_of_the_previous_schema_keeps_every_charge(tmp_path):
    calls, path = sales(), tmp_path / "bills"
    with creating_slim_files_as_0_9(), slim(path) as old:
        catch_up(Node(calls.entries[:9]), old, [SHOP])
    with slim(path) as kept, booked(calls) as full:
        kept.book(SHOP, calls.entries[9:], 0)
        assert billed(kept, zone="UTC") == billed(full, zone="UTC")
        assert kept._db.execute("PRAGMA max_page_count").fetchone()[0] * 4_096 > 17e12


@pytest.mark.parametrize("is_for_console", [False, True])
def test_a_file_with_the_trigger_of_an_earlier_upgrade_takes_new_calls(tmp_path, is_for_console):
    entries = sales().entries
    opened = session(tmp_path, entries[:4])
    with Cache.FULL.open(opened) as old:
        catch_up(opened.client, old, [SHOP])
        old._db.execute(
            "CREATE TRIGGER fence BEFORE UPDATE OF resume_ns ON account "
            "BEGIN SELECT needs_tallystick_0_10(); END"
        )
    path = Cache.FULL.path(opened)
    with (
        SlimProjection(path, LEDGER, _slim.Retention())
        if is_for_console
        else Cache.FULL.open(opened) as kept,
        booked(sales()) as rebuilt,
    ):
        kept.book(SHOP, entries[4:], 0)
        assert kept.followed(SHOP).columns == rebuilt.followed(SHOP).columns


@pytest.mark.parametrize("cache", Cache)
def test_sums_stay_exact_beyond_63_bits(tmp_path, cache, monkeypatch):
    """With 57 bits in a row, 65 charges overflow as billions do with 32."""
    sizes = {"_LIMB_BITS": 57, "_LIMB": 2**57, "_RECORDS_BETWEEN_CARRIES": 30}
    for name, size in (sizes | {"MAX_UNSUMMED_ROWS": 9}).items():
        monkeypatch.setattr(_sums, name, size)
    calls, large = Calls(), 2**57 - 1
    for number in range(150):
        at_ns = START_NS + 5 * DAY_NS + 9 * number
        calls.charge(at_ns, [ACME, BETA][number % 2], large, SMALL, used={INPUT: large})
    with cache.open(session(tmp_path, [])) as kept:
        kept.add(SHOP, OWNER, UNIT)
        kept.book(SHOP, calls.entries, 0)
        for by in Dimension:
            found = reports.sums(kept, Selection([SHOP]), by).values()
            totals = [(x.charges, x.charged, x.used[INPUT]) for x in found]
            assert [*map(sum, zip(*totals, strict=True))] == [150, 150 * large, 150 * large]


@pytest.mark.parametrize("batch", [1, 999])
def test_a_customers_charges_are_searched_only_on_its_days(batch, monkeypatch):
    monkeypatch.setattr(_sums, "MAX_UNSUMMED_ROWS", 1)

    def steps(others):
        calls, counted = Calls(), []
        own = [calls.charge(START_NS + day * DAY_NS, ACME, 1, SMALL) for day in (3, 4)]
        for number in range(others):
            calls.charge(START_NS + 5 * DAY_NS + 9 * number, BETA, 1, SMALL)
        own.append(calls.charge(START_NS + 6 * DAY_NS, ACME, 1, SMALL))
        with slim() as kept, monkeypatch.context() as patch:
            kept.add(SHOP, OWNER, UNIT)
            kept.book(SHOP, calls.entries[:-2], 0)
            patch.setattr(_sums, "MAX_UNSUMMED_ROWS", batch)
            kept.book(SHOP, calls.entries, 0)
            kept._db.set_progress_handler(lambda: counted.append(1), 1)
            for before, expected in (None, [own[2], own[1]]), (own[1], [own[0]]):
                acme = Selection([SHOP], customers=[ACME])
                page = reports.charges(kept, acme, before=before, limit=2)
                assert [each.sequence for each in page] == expected
        return len(counted)

    assert steps(100) < steps(5) + 95
