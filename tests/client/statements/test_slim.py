"""A slim projection gives the answers of a full one, from its sums or from the ledger."""

from dataclasses import replace
from datetime import date
from functools import cache
from random import Random
from types import SimpleNamespace

import pytest
from tests.client.statements.calls import LEDGER, OWNER, SHOP, UNIT, Calls, an_id
from tests.client.statements.fake_stream import FakeStream
from tests.client.statements.histories import random_ledger
from tests.client.statements.projections import (
    ACME,
    BETA,
    BLOCKS,
    KEY,
    LARGE,
    OTHER_KEY,
    SEEDS,
    SMALL,
    project,
)
from tests.client.statements.projections import booked as fully_booked
from tests.client.statements.reference_sums import invoice_sums

from tallystick.errors import AccessDenied, ConfigurationError, ConnectionFailed, ProtocolError
from tallystick.reading.history import RecordPage
from tallystick.reading.posting import Side
from tallystick.statements import _old_charges, reports
from tallystick.statements._old_charges import ChargeReader, OldChargesUnreadable
from tallystick.statements.cache import _sums
from tallystick.statements.cache._slim import Retention, SlimProjection, SlimSync
from tallystick.statements.cache.sqlite_projection import DAY_NS, Projection
from tallystick.statements.reports import Dimension, EntryKind, Selection
from tallystick.texts.timestamps import parse_zone, start_of
from tallystick_ledger.results import Cause, Effect

ZONE = "America/New_York"
KEPT = Retention(100, ZONE, 3_600 * 10**9)
START_NS = start_of(date(2026, 9, 20), parse_zone(ZONE))
SALES = Selection([SHOP])


class Node(FakeStream):
    """A client that serves one account's history in short pages, and counts what it returns."""

    ledger_id, genesis = LEDGER, True

    def __init__(self, entries, decisions=(), error=None):
        super().__init__(entries, decisions, lambda size: min(size, 25))
        self.error, self.accounts = error, self

    def get(self, account, **_):
        if self.error:
            raise self.error
        return SimpleNamespace(account=account, owner=OWNER, unit=UNIT)

    def get_many(self, accounts, **_):
        return [*map(self.get, accounts)]

    def __call__(self, _, wanted, *, oldest_first=False, **__):
        self.get(SHOP)
        return [
            each
            for each in self.entries[:: 1 if oldest_first else -1]
            if wanted.since_ns <= each.timestamp_ns < (wanted.until_ns or 2**64)
            and each.kind in (wanted.kinds or [each.kind])
        ]

    def page(self, account, page_token, page_size, **options):
        found, start = self(account, **options), int(page_token or 0)
        end = start + min(page_size, 25)
        self.count += len(found[start:end])
        return RecordPage(found[start:end], b"%d" % end if end < len(found) else b"", 0)


@cache
def half_a_year():
    """Has a busy day, holds that overlap and pass midnight, and refunds of up to 89 days."""
    rng, calls, paid = Random(1), Calls(), []
    times = {START_NS + rng.randrange(200 * DAY_NS) for _ in range(60)}
    times |= {START_NS + 3 * DAY_NS + 100 * number for number in range(70)}
    for at_ns in sorted(times):
        customer, ids = rng.choice([ACME, BETA]), rng.choice([(SMALL, KEY), (LARGE, OTHER_KEY)])
        paid.append((at_ns, customer, calls.charge(at_ns, customer, rng.randrange(9, 2**34), *ids)))
        if rng.random() < 0.1:
            _, customer, cited = next(each for each in paid if each[0] > at_ns - 89 * DAY_NS)
            calls.refund(at_ns + 10, customer, 1, cited)
    return calls.entries


def follow(projection, node, saved=None):
    sync = SlimSync(node, projection, None, saved)
    for _ in sync.catch_up([SHOP]):
        projection.trim(SHOP)
    projection.trim(SHOP)
    return projection


def slim(entries, path=":memory:", retention=KEPT):
    return follow(SlimProjection(path, LEDGER, retention), Node(entries))


def reader_of(projection, node):
    return ChargeReader(node, lambda query: query(projection), dict.fromkeys(projection.accounts()))


def listed(reader, selection, size):
    found = reader.charges(selection, None, size)
    while found and (page := reader.charges(selection, found[-1].sequence, size)):
        found += page
    return found


def all_sums(projection, zone=ZONE):
    zone, found = parse_zone(zone), []
    days = date(2026, 9, 23), date(2026, 11, 1), date(2026, 12, 1), date(2027, 2, 10)
    starts = [start_of(each, zone) for each in days]
    for period in (), starts[:2], starts[1:3], starts[2:], starts[3:]:
        sales = Selection([SHOP], *period)
        found += [
            reports.sums(projection, sales),
            reports.sums(projection, sales, Dimension.DAY, Dimension.MODEL, zone=zone),
            reports.sums(projection, replace(sales, customers=[ACME]), Dimension.END_USER),
            reports.net_amounts(projection, sales, Dimension.CUSTOMER),
            reports.largest(projection, sales, Dimension.CUSTOMER, 1),
            invoice_sums(projection, sales, zone),
        ]
    return found, projection.followed(SHOP).columns


def full_sums(entries, zone=ZONE):
    with fully_booked(Calls(entries=entries)) as full:
        return all_sums(full, zone)


@pytest.mark.parametrize("is_converted", [pytest.param(False, marks=pytest.mark.thorough), True])
def test_sums_lists_and_searches_survive_trimming_and_a_restart(is_converted, tmp_path):
    entries, path = half_a_year(), tmp_path / "cache"
    if is_converted:
        fully_booked(Calls(entries=entries[:-31]), path).close()
    with slim(entries, path) as projection:
        projection.compact()
    with SlimProjection(path, LEDGER, KEPT) as kept, fully_booked(Calls(entries=entries)) as full:
        everything = reports.charges(full, SALES, limit=1_000)
        recent = [x for x in everything if x.timestamp_ns > entries[-1].timestamp_ns - 100 * DAY_NS]
        assert {row[2] for row in kept.rows() if row[0] == "charge"} == {x.sequence for x in recent}
        assert not [row for row in kept.rows() if row[0] == "origin"]
        assert all_sums(kept) == all_sums(full)
        reader = reader_of(kept, Node(entries))
        assert listed(reader, SALES, 17) == everything
        own = replace(SALES, customers=[ACME], end_users=[KEY])
        assert listed(reader, own, 20) == reports.charges(full, own, limit=1_000)
        for number in {0, 2**64, *(x.cited or x.sequence for x in everything[::9])}:
            assert reader.charge(own, number) == reports.charge(full, own, number)
        for entry in [each for each in entries if each.effects and each.conts][::12]:
            for selection in SALES, own:
                found = reader.charge_of_hold(selection, entry.effects[0].origin, is_recent=False)
                assert found == (reports.charge(full, selection, entry.sequence) and entry.sequence)
        assert reader.charge_of_hold(SALES, an_id(9), is_recent=False) is None


@pytest.mark.extended
@pytest.mark.parametrize("seed", SEEDS)
def test_random_ledgers_have_the_same_charges(seed):
    made = random_ledger(seed, BLOCKS)
    retention = Retention(36_500, "UTC", made.state.genesis.hold_retention_ns)
    with project(made) as full, SlimProjection(":memory:", made.ledger_id, retention) as kept:
        for row in made.state.accounts:
            account, entries = row.account, made.histories[row.account]
            kept.add(account, row.owner, row.unit)
            for entry in entries:
                kept.book(account, [entry], 0)
                kept.trim(account)
            assert kept.followed(account).columns == full.followed(account).columns
        kept._keep_ns = 0
        for account in kept.accounts():
            kept.trim(account)
            for side in Side:
                every = Selection([account], side=side, kinds=list(EntryKind))
                assert reports.sums(kept, every, *Dimension) == reports.sums(
                    full, every, *Dimension
                )
                found = listed(reader_of(kept, Node(made.histories[account])), every, 3)
                assert found == reports.charges(full, every, limit=1_000)


@pytest.mark.parametrize("cause", [None, Cause.EXPIRY, Cause.CLAIM])
def test_a_hold_is_kept_until_it_can_no_longer_be_charged(cause):
    calls = Calls()
    for at_ns in START_NS, START_NS + 10, START_NS + 20:
        calls.charge(at_ns, ACME, 7, SMALL, KEY)
    reserve, capture, *later = calls.entries
    effect = Effect(cause or Cause.CAPTURE, 0, ACME, SHOP, 12, reserve.made)
    again = replace(capture, sequence=1_000, timestamp_ns=START_NS + 30, effects=())  # a replay
    if cause is Cause.EXPIRY:
        again = replace(again, effects=(replace(effect, cause=Cause.CAPTURE, beyond=12),))
        capture = replace(capture, data=b"", conts=b"", effects=(effect,))
    elif cause is Cause.CLAIM:
        paid = (replace(effect, cause=Cause.PAY_CLAIM),)
        again = replace(again, timestamp_ns=START_NS + DAY_NS, data=b"", conts=b"", effects=paid)
        capture = replace(capture, effects=(*capture.effects, effect))
    entries = [reserve, capture, *later, again]
    with slim(entries[:-1]) as kept, fully_booked(Calls(entries=entries)) as full:
        follow(kept, Node(entries))
        assert reports.charges(kept, SALES) == reports.charges(full, SALES)


def test_what_was_deleted_is_never_reported_as_missing(tmp_path, monkeypatch):
    entries, path = half_a_year(), tmp_path / "cache"
    first = entries[1]
    with slim(entries, path) as kept, Projection(path, LEDGER) as public:
        for query in (
            lambda: reports.charges(public, SALES, limit=1_000),
            lambda: reports.charge(public, SALES, first.sequence),
            lambda: reports.sums(public, Selection([SHOP], first.timestamp_ns)),
            lambda: public.statement(SHOP, 0, 2**62),
            lambda: public.columns_at(SHOP, 2**62),
        ):
            with pytest.raises(ConfigurationError, match="only daily sums"):
                query()
        with pytest.raises(ProtocolError, match="differs from the cached sums"):
            reader_of(kept, Node(entries[2:])).charges(SALES, None, 1_000)
        for error, expected, limit in (
            (ConnectionFailed("unavailable"), ConnectionFailed, 1_000),
            (AccessDenied("revoked"), OldChargesUnreadable, 1_000),
            (None, OldChargesUnreadable, 1),
        ):
            monkeypatch.setattr(_old_charges, "MAX_READ_RECORDS", limit)
            reader = reader_of(kept, Node(entries, error=error))
            assert reader.charges(SALES, None, 5) == reports.charges(public, SALES, limit=5)
            with pytest.raises(expected):
                reader.charges(SALES, None, 1_000)
            with pytest.raises(expected):
                reader.charge(SALES, first.sequence)
            with pytest.raises(expected):
                reader.charge_of_hold(SALES, entries[0].made, is_recent=False)


@pytest.mark.parametrize(
    ("lost", "is_rebuilt"),
    [
        (4, False),
        (25, True),
        *(pytest.param(*x, marks=pytest.mark.thorough) for x in [(1, False), (150, True)]),
    ],
)
def test_a_restore_removes_the_lost_charges(lost, is_rebuilt):
    entries, saved = half_a_year(), []
    surviving, last = entries[:-lost], entries[-1]
    calls = Calls(entries=[*surviving], sequence=surviving[-1].sequence + 9)
    calls.charge(last.timestamp_ns + DAY_NS, BETA, 5, SMALL)
    node = Node(calls.entries, [(surviving[-1].sequence, last.timestamp_ns)])
    with SlimProjection(":memory:", LEDGER, KEPT) as kept:
        for count in range(len(entries) - 8, len(entries) + 1):  # also between hold and capture
            follow(kept, Node(entries[:count]))
        follow(kept, node, lambda _, __, from_ns: saved.append(from_ns))
        assert (node.count >= len(surviving)) == is_rebuilt
        assert saved[0] <= entries[-lost].timestamp_ns
        assert all_sums(kept) == full_sums(calls.entries)


@pytest.mark.extended
def test_an_unreadable_account_keeps_its_sums_through_a_restore_and_a_change_of_zone(tmp_path):
    entries, path = half_a_year(), tmp_path / "cache"
    surviving = entries[: [at for at, each in enumerate(entries) if each.made][-5]]
    decisions = [(surviving[-1].sequence, entries[-1].timestamp_ns + 1)]
    revoked = Node([], decisions, AccessDenied("revoked"))
    with slim(entries, path) as kept:
        sync, state = SlimSync(revoked, kept), kept.followed(SHOP)
        sync.rewind(state, sync.discarded_from_ns(state))
        assert all_sums(kept)[0] == full_sums(surviving)[0]
    with SlimProjection(path, LEDGER, replace(KEPT, zone="Asia/Kathmandu")) as kept:
        with pytest.raises(AccessDenied):
            follow(kept, revoked)
        assert all_sums(kept, "Asia/Kathmandu")[0][:6] == full_sums(surviving)[0][:6]
        follow(kept, Node(surviving, decisions))
        assert all_sums(kept, "Asia/Kathmandu") == full_sums(surviving, "Asia/Kathmandu")


@pytest.mark.extended
def test_only_the_sums_grow_with_age(tmp_path):
    rng, calls, path, sizes = Random(1), Calls(sequence=10**6), tmp_path / "cache", []
    with slim([], path) as kept:
        for day in range(1, 251):
            for at_ns in sorted(rng.sample(range(0, DAY_NS, 10), 100)):
                customer, model = rng.randrange(10, 15), rng.choice([SMALL, LARGE])
                ids = an_id(customer), rng.randrange(10**7), model, an_id(customer + 10)
                calls.charge(START_NS + day * DAY_NS + at_ns, *ids)
            kept.book(SHOP, calls.entries[-200:], 0)
            kept.trim(SHOP)
            if day in {125, 250}:
                kept.compact()
                assert sum(each.stat().st_size for each in tmp_path.iterdir()) < 250 * 10_000
                sizes.append(sum(row[0] not in _sums.SLIM_SUMS for row in kept.rows()))
    assert sizes[1] < 1.01 * sizes[0]


def test_a_file_east_of_utc_that_has_deleted_nothing_opens_again(tmp_path):
    path, retention = tmp_path / "cache", replace(KEPT, zone="Europe/Berlin")
    with slim(half_a_year()[:5], path, retention) as kept:
        state = kept.followed(SHOP)
    with SlimProjection(path, LEDGER, retention) as kept:
        assert kept.followed(SHOP) == state
