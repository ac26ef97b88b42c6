"""Each way of booking `sample_day` gives the sums and bills that were worked out by hand."""

import csv
from collections import Counter
from dataclasses import astuple, replace
from datetime import UTC
from functools import partial
from unittest import mock

import pytest
from tests.client.statements.calls import INPUT, LEDGER, OWNER, SHOP, UNIT, Calls
from tests.client.statements.projections import ACME, BETA, END_NS, booked, slim, write_released
from tests.client.statements.reference_sums import bills_of, invoice_sums, purchases_of, sums_of
from tests.client.statements.sample_day import (
    CITY,
    DAY,
    DISCOUNT,
    EUR,
    LAB,
    SAVINGS,
    SHOP_EUR,
    SUBSIDY,
    TERMS,
    Day,
    moved,
)

from tallystick.reading.posting import Side
from tallystick.statements import reports
from tallystick.statements._cached_bills import CachedBills
from tallystick.statements._charges import billed, moved_amounts
from tallystick.statements._figures import Figures, compute_figures
from tallystick.statements._sales import largest_customers, read_payers, sums_by_payer
from tallystick.statements.cache._booking import Batch
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.exports.export_rows import Exported, Names
from tallystick.statements.exports.invoice import Sum
from tallystick.statements.reports import Dimension, EntryKind, Selection
from tallystick.statements.statement import Columns
from tallystick_ledger.records import CaptureSource, ServedUsage
from tallystick_ledger.results import Cause

HISTORY = DAY.history(SHOP)
SALES = {  # by customer and paying account
    (ACME, ACME): Sum(6, 100 + 20 + 60 + 120 + 9, 7 + 6, {INPUT: 10 + 8 + 20 + 6}, 1, 20),
    (ACME, SUBSIDY): Sum(0, 80 + 8, 4),
    (ACME, CITY): Sum(0, 0, 3),
    (BETA, BETA): Sum(5, 40 + 270 + 19 + 13, 45, {INPUT: 4 + 30 + 10 + 50}, 1, 40),
    (BETA, DISCOUNT): Sum(0, 30),
    (BETA, SHOP): Sum(0, 0, 5),
    (BETA, SAVINGS): Sum(1, 35),
}
BALANCES = Columns(0, 70 + 300 + 17 + 500, 0, 804 + 9_000 + 1_000 + 21 + 55 + 1 + 470 + 5)


def sales(cache, **wanted):
    by = Dimension.CUSTOMER, Dimension.COUNTERPARTY
    found = reports.sums(cache, Selection([SHOP], **wanted), *by)
    return {(group.customer, group.counterparty): each for group, each in found.items()}


def exported(cache, account):
    rows = cache.postings(account, 0, END_NS), cache.usages(account, 0, END_NS)
    return Exported(account, OWNER, "USD", 2, *rows, None, partial(cache.counterparty, account))


@pytest.fixture(params=["full", "slim"])
def cache(request):
    with slim() if request.param == "slim" else Projection(":memory:", LEDGER) as made:
        made.add(SHOP, OWNER, UNIT)
        yield made


@pytest.mark.parametrize("page_size", [1, 2, 99])
def test_each_sale_is_booked_to_its_customer_model_and_end_user(cache, page_size):
    for start in range(0, len(HISTORY), page_size):
        cache.book(SHOP, HISTORY[: start + page_size], 0)
    assert (sales(cache), cache.followed(SHOP).columns) == (SALES, BALANCES)
    for customer, (model, key) in TERMS.items():
        own = {group: each for group, each in SALES.items() if group[0] == customer}
        assert sales(cache, models=[model], end_users=[key], kinds=list(EntryKind)) == own
        listed = reports.charges(cache, Selection([SHOP], end_users=[key]))
        assert [each.customer for each in listed] == [customer] * {ACME: 9, BETA: 8}[customer]
    assert all(customer == payer for customer, payer in sales(cache, kinds=[EntryKind.TRANSFER]))
    assert cache.sponsored(SHOP) == {SUBSIDY: ACME, DISCOUNT: BETA}
    assert cache.counterparty(SHOP, DAY.hold) == BETA  # although SAVINGS has paid its claim


def test_a_batch_is_undone_wherever_a_restore_cuts_it():
    with booked(Calls(entries=HISTORY)) as full:
        for entry in HISTORY:
            full.rewind(full.followed(SHOP), entry.timestamp_ns)
            full.book(SHOP, HISTORY, 0)
            assert (sales(full), full.followed(SHOP).columns) == (SALES, BALANCES)


def test_undoing_a_capture_without_quantities_restores_the_earlier_ones():
    day = Day()
    day.reserve(ACME, 5)
    free = day.capture(3, final=False)
    lost = day.add(replace(free.record, usage=replace(free.record.usage, lines=())))
    with booked(day) as full:
        full.rewind(full.followed(SHOP), lost.timestamp_ns)
        full.book(SHOP, [day.capture(8, day.share("CAPTURE", 5))], 0)
        assert sales(full)[ACME, ACME].used == {INPUT: 8}
        full._db.executescript("UPDATE origin SET lines = x''")  # as 0.9.0 can have left it
        full.rewind(full.followed(SHOP), free.timestamp_ns)
        assert not sales(full)


@pytest.mark.parametrize(
    ("count", "last_payer"),
    [(1, BETA), (-4, BETA), (-3, BETA), (None, SAVINGS)],
    ids=["open", "late", "owed", "paid"],
)
def test_a_migrated_file_has_the_same_sums(tmp_path, count, last_payer):
    with booked(Calls(entries=HISTORY[:count])) as old:
        as_released = "UPDATE origin SET counterparty = ? WHERE origin = ?"
        old._db.execute(as_released, (last_payer, DAY.hold))
        write_released(tmp_path / "cache", old)
    with booked(Calls(entries=HISTORY), tmp_path / "cache") as migrated:
        assert sales(migrated) == SALES
        assert migrated.counterparty(SHOP, DAY.hold) == BETA


def test_an_upgrade_corrects_the_counterparty_of_a_hold_whose_claim_another_account_paid(tmp_path):
    with booked(Calls(entries=HISTORY), tmp_path / "cache") as old:
        old._db.execute("UPDATE origin SET counterparty = ? WHERE origin = ?", (SAVINGS, DAY.hold))
        old.add(BETA, OWNER, UNIT)
        old.book(BETA, [each for each in HISTORY if each.made == DAY.hold], 0)
        old._db.executescript("CREATE TABLE sponsored (account); UPDATE meta SET version = 8")
    with Projection(tmp_path / "cache", LEDGER) as upgraded:
        assert [upgraded.counterparty(each, DAY.hold) for each in (SHOP, BETA)] == [BETA, SHOP]


def test_a_claim_stays_its_customers_in_a_slim_file_with_another_counterparty():
    with slim() as cache:
        cache.add(SHOP, OWNER, UNIT)
        cache.book(SHOP, HISTORY[:-1], 0)
        # A console of 0.9.0 stores this when another account pays a part of the claim.
        as_released = "UPDATE origin SET counterparty = ? WHERE origin = ?"
        cache._db.execute(as_released, (SAVINGS, DAY.hold))
        cache.book(SHOP, HISTORY, 0)
        assert sales(cache) == SALES


def test_a_buyer_stays_the_customer_of_a_hold_that_is_open_during_a_migration(tmp_path):
    with Projection(":memory:", LEDGER) as old:
        old.add(ACME, OWNER, UNIT)
        old.book(ACME, HISTORY[:1], 0)
        write_released(tmp_path / "cache", old)
    with Projection(tmp_path / "cache", LEDGER) as migrated:
        migrated.book(ACME, HISTORY[:3], 0)
        (charge,) = reports.charges(migrated, Selection([ACME], side=Side.DEBIT))
    assert charge.customer == ACME


def test_the_fast_path_books_any_captured_and_released_amounts_alike(monkeypatch):
    day = Day(entries=[*HISTORY], sequence=DAY.sequence)
    for change in {"cause": Cause.EXPIRY}, {"origin": LAB}, {"grant": SUBSIDY}:
        for first, second in (change, {}), ({}, change):
            day.reserve(ACME, 5)
            captured, released = day.share("CAPTURE", 3), day.share("RELEASE", 2)
            day.capture(1, replace(captured, **first), replace(released, **second))
    day.reserve(ACME, 5)
    day.add(replace(HISTORY[2].record, hold=day.hold, usage=None), day.share("CAPTURE", 5))
    day.reserve(ACME, 5)  # with as many effects as one has bytes
    day.capture(1, *[moved("GRANT_RETURN", DISCOUNT, SHOP, 1)] * 127, day.share("CAPTURE", 5))
    with booked(day) as fast:
        monkeypatch.setattr(Batch, "_call_fast_path", lambda *_: None)
        with booked(day) as general:
            assert fast.rows() == general.rows()


@pytest.mark.parametrize("account", [SHOP, ACME, SUBSIDY])
def test_the_fast_path_books_any_metered_payment_alike(monkeypatch, account):
    day = Day()
    for shares in {ACME: 2**100}, {SUBSIDY: 5}, {ACME: 3, SUBSIDY: 4}, {ACME: 7}:
        plain = day.meter(ACME, SHOP, shares)
    (effect,) = plain.effects
    many = ServedUsage(LAB, CITY, tuple((bytes([n]) * 16, n) for n in range(1, 8)))
    for change in (
        {"mandate": LAB},
        {"source": CaptureSource.ESTIMATED, "usage": many},
        {"reference": 77, "unique": True, "occurred_at_ns": 5, "is_dated": True},
        {"end_user": bytes(16)},
    ):
        origin = change.get("mandate", effect.origin)
        day.add(replace(plain.record, **change), replace(effect, origin=origin))

    def rows():
        with Projection(":memory:", LEDGER) as cache:
            cache.add(account, OWNER, UNIT)
            cache.book(account, day.history(account), 0)
            return cache.rows()

    with monkeypatch.context() as patch:
        patch.setattr(Batch, "_call_fast_path", lambda *_: None)
        general = rows()
    with mock.patch.object(Batch, "_add", autospec=True, side_effect=Batch._add) as slow:
        assert rows() == general
    assert slow.call_count == (1 if account == ACME else 2)  # those that show a grant


def test_the_captures_of_an_unknown_hold_are_booked_once(cache):
    day, unrelated = Day(), moved("GRANT_RETURN", DISCOUNT, SHOP, 2)
    for tokens, payer, amount in (1, SUBSIDY, 10), (3, ACME, 20), (7, SUBSIDY, 40):
        paid = day.share("CAPTURE", amount, payer, beyond=amount)
        cache.book(SHOP, [day.capture(tokens, unrelated, paid, final=False)], 0)
    assert sales(cache) == {
        (SUBSIDY, SUBSIDY): Sum(1, 10, used={INPUT: 1}),
        (ACME, ACME): Sum(1, 20, used={INPUT: 2}),
        (ACME, SUBSIDY): Sum(1, 40, used={INPUT: 4}),
    }


def test_a_full_file_books_and_undoes_unpaid_records_of_unknown_holds():
    day = Day()
    day.capture(3)
    expiry = day.effect(moved("EXPIRY", SUBSIDY, SHOP, 0, origin=LAB))
    with booked(day) as full:
        full.rewind(full.followed(SHOP), expiry.timestamp_ns)
        assert sales(full) == {(b"", b""): Sum(1, used={INPUT: 3})}


def test_a_charge_names_its_hold_even_without_usage_or_payment():
    free, claim = HISTORY[9], HISTORY[-1]
    with slim() as kept:
        kept.add(SHOP, OWNER, UNIT)
        kept.book(SHOP, HISTORY, 0)
        holds = kept.holds(SHOP, 0, END_NS)
    assert (holds[free.sequence], holds[claim.sequence]) == (free.record.hold, claim.record.claim)


def bills_for(cache, *accounts):
    for account in accounts:
        cache.add(account, OWNER, EUR if account == SHOP_EUR else UNIT)
        cache.book(account, DAY.history(account), 0)
    return CachedBills(cache, [exported(cache, each) for each in accounts], 0, END_NS)


def figures(bills, *names):
    return {key[0]: [getattr(bill, x) for x in names] for key, bill in bills.items()}


def test_a_sellers_bills_tell_discounts_sponsors_and_transfers_apart(cache):
    shop = bills_for(cache, SHOP, SHOP_EUR, DISCOUNT)
    bills = shop.sales(shop.accounts, None, by_model=True)
    assert figures(bills, "charges", "charged", "given_back", "estimates", "estimated") == {
        ACME: [6, 397, 20, 1, 20],
        BETA: [6, 407, 50, 1, 40],
    }
    assert figures(bills, "discount", "total", "paid_by_sponsors", "paid_by_customer") == {
        ACME: [0, 377, 81, 296],
        BETA: [25, 332, 0, 332],
    }
    assert figures(shop.sales([SHOP], [BETA], by_model=False), "total") == {BETA: [332]}
    assert (shop.transfers(None), shop.transfers([LAB])) == ({UNIT: 700 + 21}, {UNIT: 21})
    for query, expected in (
        ((SHOP, Side.CREDIT, None), {ACME: 377, BETA: 332}),
        ((SHOP, Side.CREDIT, [ACME]), {ACME: 377}),
        ((SHOP, Side.DEBIT, None), {SHOP: 16}),
        ((DISCOUNT, Side.DEBIT, None), {}),
    ):
        found = shop.by_key(*query).items()
        assert {customer: each.revenue for (customer, _), (_, each) in found} == expected


def test_a_buyers_bill_leaves_out_what_grants_paid_and_got_back(cache):
    buyers = bills_for(cache, ACME, SHOP, DISCOUNT, CITY)
    shops = {SHOP: [16, {(LAB, b""): Sum(1, 17, 1, {INPUT: 30})}]}
    # With one owner for all, what ACME paid SHOP is only a sale.
    assert figures(buyers.purchases(buyers.accounts, by_model=False), "total", "purchases") == shops
    assert buyers.by_key(ACME, Side.DEBIT, None) == {}
    acme = replace(buyers.exported[0], owner=b"a" * 16)
    buyers = replace(buyers, exported=[acme, *buyers.exported[1:]])
    bills = buyers.purchases(buyers.accounts, by_model=False)
    acmes = {ACME: [296, {(SHOP, b""): SALES[ACME, ACME]}]}
    assert figures(bills, "total", "purchases") == acmes | shops
    assert not cache.returns_transfer(CITY, DAY.history(CITY)[-1].sequence)


def test_a_sponsor_is_told_what_its_grants_paid_other_sellers(cache):
    city = bills_for(cache, CITY, SUBSIDY)
    assert [*city.sponsored([CITY]).values()] == [80 + 8 - 4 - 3]  # the last refund went to CITY
    assert not bills_for(cache, SHOP, DISCOUNT).sponsored([SHOP])


def shops_payers(cache):
    cache.book(SHOP, HISTORY, 0)
    payers = read_payers(cache, Selection([SHOP]))
    assert payers.third_parties == {SHOP: {SUBSIDY, CITY, DISCOUNT, SHOP, SAVINGS}}
    return replace(payers, own_accounts={SHOP: {DISCOUNT}})


def test_a_charts_sums_have_each_models_discounts_and_sponsors(cache):
    payers = shops_payers(cache)
    sums = sums_by_payer(cache, Selection([SHOP]), payers, Dimension.DAY, Dimension.MODEL, zone=UTC)
    found = {
        model: compute_figures([each for each in sums.items() if each[0].model == model], payers)
        for model, _ in TERMS.values()
    }
    assert found == {
        TERMS[ACME][0]: Figures(charged=397, refunds=20, discounts=0, paid_by_sponsors=81),
        TERMS[BETA][0]: Figures(charged=407, refunds=50, discounts=25, paid_by_sponsors=0),
    }
    assert sum(each.charges for each in sums.values()) == 12


def test_customers_are_ranked_without_their_discounts(cache):
    payers = shops_payers(cache)
    as_if_own = replace(payers, own_accounts={SHOP: {SUBSIDY, CITY}})  # 296 against 362
    for known, first, revenue in (payers, ACME, 377), (as_if_own, BETA, 362):
        sums = largest_customers(cache, Selection([SHOP]), known, 1)
        assert {group.customer for group in sums} == {first}
        assert compute_figures(sums.items(), known).revenue == revenue


def test_an_invoice_labels_each_share_by_its_payer(cache, tmp_path):
    shop, path = bills_for(cache, SHOP), tmp_path / "invoice.csv"
    names = Names({ACME: "acme", BETA: "beta", SAVINGS: "savings"}.get)
    period, own = (0, END_NS, UTC), shop.own_accounts
    reports.write_invoice_of(cache, path, shop.exported, names, *period, own_accounts=own)
    earned = Counter()
    for row in csv.DictReader(path.read_text().splitlines()):
        if row["direction"] == "earned":
            net = int(row["charged_steps"]) - int(row["given_back_steps"])
            earned[row["counterparty_name"]] += net
    assert earned == {
        "acme": 296,
        "grant for acme": 84,
        "sponsor of acme": -3,
        "beta": 297,
        "savings": 35,
        "discount for beta": 25,
    }


def test_a_claim_is_no_grant_even_in_a_file_that_stored_it_as_one():
    with booked(Calls(entries=HISTORY)) as full:
        stored = full._db.execute("SELECT DISTINCT grant_id FROM posting").fetchall()
        assert {*stored} == {(b"",), (SUBSIDY,), (DISCOUNT,)}
        full._db.execute("UPDATE posting SET grant_id = origin WHERE cause LIKE '%CLAIM'")
        assert {each.grant for each in full.postings(SHOP, 0, END_NS)} == {b"", SUBSIDY, DISCOUNT}


def test_bills_and_invoices_from_postings():
    with booked(Calls(entries=HISTORY)) as full:
        sold, bought = (invoice_sums(full, Selection([SHOP], side=x), UTC) for x in Side)
        assert sums_of(exported(full, SHOP), UTC) == sold | bought
        bills = bills_of([exported(full, SHOP)], UTC, full.sponsored(SHOP), [DISCOUNT])
        purchases = purchases_of([exported(full, SHOP)], UTC)
    assert figures(purchases, "charged") == {SHOP: [17]}
    assert figures(bills, "total", "discount", "paid_by_sponsors") == {
        ACME: [380, 0, 84],
        BETA: [297, 30, 0],
        SAVINGS: [35, 0, 0],
        CITY: [-3, 0, 0],
        SHOP: [-5, 0, 0],
    }


@pytest.mark.parametrize(
    ("account", "expected"), [(SHOP, [804, 118, 370, 17, 703]), (ACME, [0, 0, 0, 309, 309])]
)
def test_the_moved_amounts_of_single_charges_add_up(account, expected):
    amounts = [moved_amounts(each, account) for each in DAY.history(account)]
    rows = [(*astuple(each), each.payer_share) for each in amounts]
    assert [*map(sum, zip(*rows, strict=True))] == expected


def test_a_capped_hold_is_billed_at_most_what_it_held():
    assert [billed(price, held=5) for price in (4, 5, 6)] == [4, 5, 5]
