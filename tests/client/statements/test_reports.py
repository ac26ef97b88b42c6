"""The sums that the projection keeps while booking agree with its postings."""

import threading
from collections import Counter
from dataclasses import replace
from datetime import date
from functools import partial
from itertools import pairwise
from random import Random

import pytest
from tests.client.statements.calls import INPUT, LEDGER, OWNER, SHOP, UNIT, Calls, an_id
from tests.client.statements.histories import random_ledger
from tests.client.statements.projections import (
    ACME,
    BETA,
    BLOCKS,
    END_NS,
    KEY,
    LARGE,
    OTHER_KEY,
    SEEDS,
    SMALL,
    booked,
    project,
    write_released,
)
from tests.client.statements.reference_sums import invoice_sums, sums_of

from tallystick.errors import InvalidArgument
from tallystick.reading.posting import CHARGES, GIVES_BACK, Side
from tallystick.statements import reports
from tallystick.statements.cache import sqlite_projection
from tallystick.statements.cache._booking import Batch
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.exports.export_rows import Exported
from tallystick.statements.exports.invoice import Sum
from tallystick.statements.reports import Check, Dimension, EntryKind, Group, Selection
from tallystick.texts.timestamps import in_zone, parse_instant, parse_zone, start_of

ZONES = ("UTC", "Asia/Shanghai", "Asia/Kathmandu", "America/New_York")
NOON = parse_instant("2026-11-10T12:00")
SALES = Selection([SHOP])


def total(projection, selection, *by):
    found = Sum()
    for each in reports.sums(projection, selection, *by).values():
        found.add(each)
    return found


def from_postings(projection, account, from_ns, to_ns, zone):
    period = account, from_ns, to_ns
    rows = projection.postings(*period), projection.usages(*period)
    other = partial(projection.counterparty, account)
    return sums_of(Exported(account, OWNER, "", 0, *rows, None, other), zone)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.thorough
def test_sums_equal_statements_and_invoices_from_postings(seed):
    made, zone = random_ledger(seed, BLOCKS), parse_zone("Asia/Kathmandu")
    with project(made) as projection:
        for account in projection.accounts():
            times = [each.timestamp_ns for each in made.histories[account]] or [1]
            for period in (0, END_NS), (times[len(times) // 3], times[-1]):
                expected = from_postings(projection, account, *period, zone)
                causes = projection.statement(account, *period).flows["cause"]
                for side in Side:
                    selection = Selection([account], *period, side)
                    found = invoice_sums(projection, selection, zone)
                    assert found == {key: each for key, each in expected.items() if key[1] is side}
                    summed = total(projection, selection, Dimension.CUSTOMER, Dimension.END_USER)
                    back = Side.DEBIT if side is Side.CREDIT else Side.CREDIT
                    assert summed.charged == posted(causes, CHARGES, side)
                    assert summed.given_back == posted(causes, GIVES_BACK, back)
                    assert summed == total(projection, selection)
            projection.note_check(account, 5, agrees=True)
            assert reports.check(projection, account) == Check(agrees=True, log_time_ns=5)


def posted(flows, causes, side):
    return sum(getattr(flows[each].change, f"{side}s_posted") for each in causes & flows.keys())


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.thorough
def test_the_fast_path_agrees_with_the_general_path(seed, monkeypatch):
    def rows():
        with project(random_ledger(seed, BLOCKS)) as random, booked(november_calls(40)) as calls:
            return random.rows(), calls.rows()

    fast = rows()
    monkeypatch.setattr(Batch, "_call_fast_path", lambda *_: None)
    assert rows() == fast


def november_calls(count):
    """Calls around a month in which New York's clocks go back, and on both sides of midnights."""
    rng, calls = Random(1), Calls()
    first, last = parse_instant("2026-10-30"), parse_instant("2026-12-03")
    times = {rng.randrange(first, last) for _ in range(count)}
    for zone in map(parse_zone, ZONES):
        for day in date(2026, 11, 1), date(2026, 11, 2), date(2026, 12, 1):
            times |= {start_of(day, zone) - 2, start_of(day, zone)}
    for at_ns in sorted(times):
        ids = rng.choice([SMALL, LARGE]), rng.choice([KEY, OTHER_KEY])
        calls.charge(at_ns, rng.choice([ACME, BETA]), rng.randrange(1, 2**40), *ids)
    return calls


@pytest.fixture(scope="module")
def november():
    with booked(november_calls(200)) as projection:
        yield projection


@pytest.mark.parametrize("name", ZONES)
def test_days_add_up_to_the_month(november, name):
    zone = parse_zone(name)
    period = start_of(date(2026, 11, 1), zone), start_of(date(2026, 12, 1), zone)
    expected = Counter()
    for each in november.postings(SHOP, *period):
        expected[in_zone(each.timestamp_ns, zone).date()] += each.posted_change
    month = november.statement(SHOP, *period).movements.change.credits_posted
    everybody = Selection([SHOP], *period)
    # Each of these reads another table.
    for selection, by in (
        (everybody, ()),
        (everybody, (Dimension.END_USER,)),
        (everybody, (Dimension.CUSTOMER,)),
        (replace(everybody, customers=[ACME, BETA]), ()),
        (replace(everybody, customers=[ACME, BETA]), (Dimension.MODEL,)),
    ):
        days = Counter()
        for group, each in reports.sums(november, selection, Dimension.DAY, *by, zone=zone).items():
            days[group.day] += each.charged
        assert days == expected
        assert days.total() == total(november, selection, *by).charged == month


def test_sums_of_large_amounts_and_many_meters_are_exact():
    calls, used = Calls(), {an_id(100 + number): 2**64 - 1 - number for number in range(32)}
    for number in range(3):
        calls.charge(NOON + 10 * number, ACME, 2**126 - 1, SMALL, used=used)
    expected = Sum(3, 3 * (2**126 - 1), used={meter: 3 * each for meter, each in used.items()})
    with booked(calls) as projection:
        assert total(projection, SALES) == total(projection, SALES, Dimension.CUSTOMER) == expected
        assert [each.total.used for each in reports.charges(projection, SALES)] == [used] * 3


@pytest.mark.parametrize("page_size", [1, 100])
def test_a_refund_belongs_to_the_charge_that_it_cites(page_size):
    calls = Calls()
    first = calls.charge(NOON, ACME, 100, SMALL, KEY)
    other = calls.charge(NOON + 10, ACME, 200, LARGE, OTHER_KEY)
    refunds = [calls.refund(NOON + 20 + amount, ACME, amount, first) for amount in (10, 20)]
    with booked(Calls()) as projection:
        for at in range(0, len(calls.entries), page_size):
            projection.book(SHOP, calls.entries[at : at + page_size], 0)
        by = Dimension.PROVIDER, Dimension.MODEL, Dimension.END_USER
        found = reports.sums(projection, SALES, *by)
        assert {group: (each.charged, each.given_back) for group, each in found.items()} == {
            Group(UNIT, provider=SHOP, model=SMALL, end_user=KEY): (100, 30),
            Group(UNIT, provider=SHOP, model=LARGE, end_user=OTHER_KEY): (200, 0),
        }
        own = replace(SALES, customers=[ACME], end_users=[KEY])
        charge = reports.charge(projection, own, first)
        assert (charge.total.charged, charge.total.used[INPUT]) == (100, 7)
        assert [(each.sequence, each.kind, each.cited) for each in charge.corrections] == [
            (each, EntryKind.CORRECTION, first) for each in refunds
        ]
        for hidden in other, first + 1, -1, 2**64:
            assert reports.charge(projection, own, hidden) is None


def test_pages_list_each_selected_charge_once(november):
    selection = replace(SALES, from_ns=NOON, customers=[ACME], models=[SMALL], end_users=[KEY])
    found = reports.charges(november, selection, limit=4)
    while page := reports.charges(november, selection, before=found[-1].sequence, limit=4):
        found += page
    assert all(newer.sequence > older.sequence for newer, older in pairwise(found))
    assert {(each.customer, each.model, each.end_user) for each in found} == {(ACME, SMALL, KEY)}
    assert len(found) == total(november, selection).charges > 8
    for nothing in (
        replace(SALES, end_users=[]),
        replace(SALES, providers=[ACME]),
        Selection([ACME]),
    ):
        assert (reports.charges(november, nothing), reports.sums(november, nothing)) == ([], {})
    with pytest.raises(InvalidArgument, match="Invalid limit: 0"):
        reports.charges(november, SALES, limit=0)


@pytest.mark.parametrize("by", [Dimension.CUSTOMER, Dimension.MODEL, Dimension.END_USER])
def test_the_largest_net_amount_is_ranked_first(by):
    calls = Calls()
    refunded = calls.charge(NOON, ACME, 2**70 + 5, SMALL, KEY)
    calls.charge(NOON + 10, BETA, 2**70, LARGE, OTHER_KEY)
    calls.refund(NOON + 20, ACME, 6, refunded)
    for number in range(10, 30):  # smaller, but with more in their low bits
        calls.charge(NOON + 10 * number, an_id(number), 2**40 - 1, an_id(number), an_id(number))
    with booked(calls) as projection:
        second, first, *_ = reports.sums(projection, SALES, by).items()
        assert reports.largest(projection, SALES, by, 1) == dict([first])
        assert list(reports.largest(projection, SALES, by, 5).items())[:2] == [first, second]
        amounts = sorted(reports.net_amounts(projection, SALES, by).values())
        assert amounts[-2:] == [2**70 - 1, 2**70]
        with pytest.raises(InvalidArgument, match="Invalid dimension: day"):
            reports.largest(projection, SALES, Dimension.DAY, 1)


@pytest.mark.parametrize(
    "wanted",
    [
        {"customers": [ACME, KEY]},
        {"end_users": [KEY]},
        {"models": [SMALL]},
        {"models": [KEY]},
        {"kinds": [EntryKind.CORRECTION]},
        {"side": Side.DEBIT},
        {"providers": [ACME]},
        {"to_ns": NOON + 1},
    ],
)
@pytest.mark.thorough
def test_a_page_does_not_scan_the_charges_that_it_skips(wanted):
    calls, steps = Calls(), []
    calls.charge(NOON, ACME, 1, SMALL, KEY)
    for number in range(1, 500):
        calls.charge(NOON + 10 * number, BETA, 1, LARGE, OTHER_KEY)
    with booked(calls) as projection:
        selection = replace(SALES, **wanted)
        expected = total(projection, selection).charges
        projection._db.set_progress_handler(lambda: steps.append(1), 1)
        assert len(reports.charges(projection, selection)) == expected
        assert len(steps) < 500


def test_check_fails_before_first_comparison_and_after_sums_change():
    with booked(november_calls(1)) as projection:
        assert reports.check(projection, SHOP) == Check(agrees=False, log_time_ns=0)
        projection.note_check(SHOP, 5, agrees=True)
        assert reports.check(projection, SHOP).agrees
        projection._db.execute("UPDATE total SET v1 = v1 + 1")
        assert not reports.check(projection, SHOP).agrees


def test_readers_and_a_writer_do_not_wait_for_each_other(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite_projection, "_BUSY_S", 0)
    path, calls = tmp_path / "cache", Calls()
    calls.charge(NOON, ACME, 1, SMALL)

    def read_during_the_write():
        yield from calls.entries
        with Projection(path, LEDGER) as opened:
            assert total(opened, SALES).charged == 1

    with booked(calls, path) as writer, Projection(path, LEDGER) as reader:
        calls.charge(NOON + 10, ACME, 2, SMALL)
        with reader.snapshot():
            export = reader.postings(SHOP, 0, END_NS)
            next(export)
            writer.book(SHOP, read_during_the_write(), 0)
            assert (total(reader, SALES).charged, len(list(export))) == (1, 2)
        assert total(reader, SALES).charged == 3
        assert {each.stat().st_mode & 0o777 for each in tmp_path.iterdir()} == {0o600}


@pytest.mark.thorough
def test_concurrent_writers_of_a_new_file_book_each_charge_once(tmp_path):
    calls, found = november_calls(10), []

    def write():
        with booked(calls, tmp_path / "cache") as projection:
            found.append(total(projection, SALES).charges)

    threads = [threading.Thread(target=write) for _ in range(4)]
    for each in threads:
        each.start()
    for each in threads:
        each.join()
    assert found == [len(calls.entries) // 2] * 4


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.thorough
def test_projection_from_a_release_migrates_offline_and_resumes(seed, tmp_path):
    made, path = random_ledger(seed, BLOCKS), tmp_path / "cache"
    halves = {account: each[: len(each) * 2 // 3] for account, each in made.histories.items()}
    with project(
        replace(made, histories={row.account: [] for row in made.state.accounts} | halves)
    ) as half:
        write_released(path, half)
        with Projection(path, made.ledger_id) as migrated:
            assert contents(migrated) == contents(half)
    with Projection(path, made.ledger_id) as migrated, project(made) as whole:
        for account in migrated.accounts():
            migrated.book(account, made.histories[account], 0)
        assert contents(migrated) == contents(whole)


def contents(projection):
    return [
        (
            projection.followed(account).columns,
            projection.sponsored(account),
            list(projection.postings(account, 0, END_NS)),
            list(projection.usages(account, 0, END_NS)),
            [invoice_sums(projection, Selection([account], side=s), None) for s in Side],
        )
        for account in projection.accounts()
    ]
