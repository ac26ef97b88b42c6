"""What the gateway, its admin API, its commands and the console show equals the accountant's."""

import csv
import re
import time
from functools import partial
from random import Random

import pytest
from tests.accountant.ledger import DAY_S, USD
from tests.accountant.model import owner, totals
from tests.accountant.shop import COMMISSION_PERCENT, FLOAT, SALES, download, running_shop
from tests.apps.console.browsing import rows_of, steps, table, tile

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(600)]
DAY_NS = DAY_S * 10**9


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with running_shop(tmp_path_factory.mktemp("shop")) as made:
        yield made


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(each, marks=pytest.mark.extended) for each in range(1, 5))]
)
def test_a_shops_story(shop, seed):
    shop.rng, first_call = Random(seed), len(shop.books.calls)
    shop.wait_for_month_end(-shop.rng.randrange(1, 15) * DAY_S - 3_600)
    customers = ann, bob, _ = [shop.add_customer(f"{x}{seed}") for x in ("ann", "bob", "eve")]
    for customer in customers:
        shop.credit(customer)
    shop.subsidize(ann, "shop.usd")
    shop.subsidize(bob, "city.usd")
    trade(shop, customers, first_call)
    shop.wait_for_month_end(600)
    last_calls = [*map(shop.short_call, customers)]
    shop.wait(1_200)
    closed = check_month(shop, shop.months[-2], customers)

    shop.end_grants(shop.books.grants)
    for call in (*last_calls, *shop.books.calls[first_call : first_call + 2]):
        shop.refund(call)
    shop.credit(shop.add_customer(f"late{seed}"))
    shop.call_by_sdk(bob, "lab.usd")  # from now on, his balances need his whole history
    trade(shop, customers, first_call)
    check_month(shop, shop.months[-1], customers)
    assert check_month(shop, shop.months[-2], customers) == closed
    check_overview(shop)
    for customer in customers:
        check_balance(shop, customer)
        check_lists(shop, customer)


def test_the_books_have_a_buyer_without_an_api_key(shop):
    shop.rng = Random(0)
    shop.wait_for_month_end(-60)
    call = shop.call_by_sdk("lab.usd", SALES)
    rows = rows_of(download(shop.visit(), "/books.csv", shop.months[-1]))
    unseen = [(x["account"].strip(), steps(x["usage"])) for x in rows if not x["closing_balance"]]
    assert unseen == [(shop.ids["lab.usd"].hex(), call.cost)]


@pytest.mark.extended
def test_a_closed_customer_keeps_its_row_in_closed_months(shop):
    shop.rng = Random(0)
    shop.wait_for_month_end(-60)
    before, month = shop.months[-2:]
    shop.credit(shop.add_unmanaged_customer("acme"))
    prepaid = shop.payments[-1][1].amount
    shop.wait_for_month_end(-60)
    shop.wait_for_month_end(-60)
    shop.command("gateway customer close acme")
    seller = shop.visit()
    for shown, expected in (before, []), (month, [(prepaid, "")]), (shop.months[-2], [(0, "")]):
        rows = [x for x in rows_of(download(seller, "/books.csv", shown)) if x["name"] == "acme"]
        assert [(steps(each["top_ups"]), each["closing_balance"]) for each in rows] == expected
    page = download(seller, "/books", month).text
    assert steps(tile(page, "Top-ups")) == prepaid
    assert "A balance is not visible" in page


@pytest.mark.extended
def test_a_provider_does_not_earn_its_own_discount(shop):
    shop.rng, farm = Random(0), "farm.usd"
    shop.wait_for_month_end(-60)
    shop.add_provider(farm)
    month, customers = shop.months[-1], [shop.add_customer(name) for name in ("kim", "lee")]
    for customer, pool in zip(customers, (farm, "shop.usd"), strict=True):
        shop.credit(customer)
        shop.grant(pool, owner(customer), "0.5")
    calls = [shop.call_by_sdk(each, seller) for each in customers for seller in (farm, SALES)]
    shop.end_grants(shop.books.grants)
    shop.refund(calls[0])
    sold = [each for each in shop.books.during(month.period) if each.payee == farm]
    revenue = [each for each in sold if not each.is_discount]  # the hub's grant is real money
    commission = (sum(each.amount for each in sold) * COMMISSION_PERCENT + 50) // 100
    provider = shop.visit(role="provider farm")
    page = provider.page("/earnings", month=month.name)
    assert steps(tile(page, "Earned in")) == sum(each.amount for each in revenue) - commission
    rows = rows_of(download(provider, "/invoice.csv", month))
    earned = [
        x for x in rows if x["direction"] == "earned" and "discount" not in x["counterparty_name"]
    ]
    assert sum(steps(x["net"].strip()) for x in earned) == sum(each.amount for each in revenue)

    revenue += [each for each in sales(shop, month.period) if not each.is_discount]
    page = shop.visit().page("/revenue", month=month.name)
    assert steps(tile(page, "Revenue in")) == sum(each.amount for each in revenue)
    assert {row[0]: steps(row[-2]) for row in table(page, "Customer")} == by_customer(revenue)


def trade(shop, customers, first_call):
    """Takes each step, in random order. The last customer also pays another seller."""
    choice = shop.rng.choice
    for customer in customers:
        shop.long_call(customer)
    actions = [
        *(shop.short_call, shop.free_call, shop.long_call, shop.credit, shop.debit),
        *(partial(shop.subsidize, pool=each) for each in (SALES, "city.usd")),
        partial(shop.call_by_sdk, seller=SALES),
        lambda customer: shop.refund(shop.transfer((customer, SALES))),
        lambda customer: shop.refund(shop.transfer(("lab.usd", customer))),
        lambda _: shop.refund(shop.call_by_sdk(customers[-1], "lab.usd")),
        *[lambda _: shop.refund(choice(shop.books.calls[first_call:]))] * 3,
        *[lambda _: shop.wait(2 * DAY_S)] * 2,
    ]
    for action in shop.rng.sample(actions, len(actions)):
        action(choice(customers))


def sales(shop, period):
    return [each for each in shop.books.during(period) if each.payee == SALES]


def charges(shop, period):
    return [each for each in shop.books.charges(period) if each.call.seller == SALES]


def by_customer(entries):
    return totals((owner(each.call.customer), each.amount) for each in entries)


def last_column(page, label):
    return totals((row[0], steps(row[-1])) for row in table(page, label))


def figures(shop, month, customer):
    """Returns a row of the books. No column is derived from the others."""
    top_ups = usage = refunds = other = 0
    for each in (x for x in shop.books.entries if x.at_ns in month.period):
        if (each.payer, each.payee) == (FLOAT, customer):
            top_ups += each.amount
        elif (each.kind, each.payer, each.payee) == ("charge", customer, SALES):
            usage, refunds = usage + max(0, each.amount), refunds + max(0, -each.amount)
        else:
            other += each.amount * ((each.payee == customer) - (each.payer == customer))
    balance = partial(shop.books.balance, customer)
    return [balance(month.period.start), top_ups, usage, refunds, other, balance(month.period.stop)]


def check_month(shop, month, customers):
    """Checks a month's reports, and returns its files."""
    seller = shop.visit()
    files = [check(shop, month, seller) for check in (check_books, check_invoice)]
    files += [check_statement(shop, month, seller, each) for each in customers]
    page = seller.page("/revenue", month=month.name)
    check_revenue(shop, month.period, page, "Customer", "Model", "Day", "Provider")
    listed = table(seller.page("/customers", month=month.name), "All customers")
    assert totals((x[0], steps(x[3])) for x in listed) == by_customer(sales(shop, month.period))
    return *files, check_top_ups(shop, month)


def check_books(shop, month, seller):
    expected = {owner(each): figures(shop, month, each) for each in shop.api_keys}
    expected = {name: row for name, row in expected.items() if any(row)}
    rows = rows_of(download(seller, "/books.csv", month))
    assert {x["name"]: [*map(steps, [*x.values()][1:7])] for x in rows} == expected
    page = download(seller, "/books", month).text
    for name, row in expected.items():
        row.append(shop.books.to_invoice(f"{name}.usd", month.period, is_on_credit=False))
    assert {x["name"]: steps(x["to_invoice"]) for x in rows} == {
        x: y[-1] for x, y in expected.items()
    }
    expected["All customers"] = [*map(sum, zip(*expected.values(), strict=True))]
    for row in expected.values():
        row[2] = -row[2]
        assert sum(row[:-2]) == row[-2]
    assert {x[0]: [*map(steps, x[1:])] for x in table(page, "Balances")} == expected
    assert steps(tile(page, "Unused credit")) == expected["All customers"][-2]
    return rows


def check_invoice(shop, month, seller):
    def label(entry):
        prefix = entry.grant and ("sponsor of" if entry.payer == entry.grant.pool else "grant for")
        prefix = "discount for" if entry.is_discount else prefix
        return f"{prefix or ''} {owner(entry.call.customer)}".strip()

    rows = rows_of(download(seller, "/invoice.csv", month))
    earned = [each for each in rows if each["direction"] == "earned"]
    expected = totals((label(each), each.amount) for each in sales(shop, month.period))
    assert totals((x["counterparty_name"], steps(x["net"].strip())) for x in earned) == expected
    paid = charges(shop, month.period)
    assert sum(int(each["charges"]) for each in earned) == len(paid)
    assert sum(int(x["output"]) for x in earned) == sum(x.added.get("output", 0) for x in paid)
    return rows


def check_statement(shop, month, seller, customer):
    page = download(seller, "/statement", month, customer=shop.ids[customer].hex(), download=1).text
    opening, top_ups, usage, refunds, _, closing = figures(shop, month, customer)
    lines, own = last_column(page, "Usage"), lambda each: each.call.customer == customer
    assert steps(tile(page, "Total")) == sum(lines.values()) == usage - refunds
    granted = sum(x.amount for x in sales(shop, month.period) if own(x) and x.grant)
    assert lines.get("Paid by grants", 0) == -granted
    assert int(tile(page, "Number of charges")) == sum(map(own, charges(shop, month.period)))
    moves = [(label, steps(amount)) for _, label, amount in table(page, "Balance")]
    assert (moves[0][1], totals(moves).get("Top-up", 0)) == (opening, top_ups)
    assert sum(amount for _, amount in moves[:-1]) == moves[-1][1] == closing
    return page


def check_revenue(shop, period, page, customers, models, *others):
    """The tile, the chart and the tables with these labels all show the same revenue."""
    sold = [each for each in sales(shop, period) if not each.is_discount]
    revenue = sum(each.amount for each in sold)
    assert steps(tile(page, "Revenue in")) == revenue
    assert int(tile(page, "Charges")) == len(charges(shop, period))
    assert last_column(page, customers) == by_customer(sold)
    by_model = totals((each.call.model or "Other", each.amount) for each in sold)
    assert last_column(page, models) | {"Total": revenue} == by_model | {"Total": revenue}
    for label in others:
        assert sum(steps(row[-1]) for row in table(page, label) if row[0] != "Total") == revenue
    # The chart rounds to cents, and has no bar for a day on which a model had more refunds.
    days = totals(((x.at_ns // DAY_NS, x.call.model), x.amount) for x in sold).values()
    bars = [steps(each) for each in re.findall(r" · ([\d,.]+) USD</title></rect>", page)]
    assert sorted(bars) == pytest.approx(sorted(x for x in days if x > 0), abs=USD // 200)


def check_overview(shop):
    period = range((time.time_ns() // DAY_NS - 29) * DAY_NS, 2**63)
    check_revenue(shop, period, shop.visit().page("/overview"), "Top customers", "Top models")


def check_top_ups(shop, month):
    file = shop.profile.directory / "top-ups.csv"
    report = shop.command(f"top-up list {month.options} --csv {file}")
    paid = [x for kind, x in shop.payments[::-1] if kind == "top_up" and x.at_ns in month.period]
    _, *rows = csv.reader(file.read_text().splitlines())
    assert [(x[-1], steps(x[4])) for x in rows] == [(owner(x.payee), x.amount) for x in paid]
    assert steps(report["credited"]) == sum(each.amount for each in paid)
    assert steps(report["float_available"]) == shop.books.balance(FLOAT)
    return rows


def check_balance(shop, customer):
    books, name = shop.books, owner(customer)
    own = shop.request("/v1/balance", customer).json()
    listed = shop.request("/admin/v1/customers?limit=100").json()["data"]
    for shown in (
        own,
        next(each for each in listed if each["name"] == name),
        shop.request(f"/admin/v1/customers/{name}").json(),
        shop.command(f"gateway customer show {name}"),
    ):
        assert (steps(shown["available"]), steps(shown["held"])) == (books.available(customer), 0)
    grants = [each.account for each in books.grants if each.grantee == name]
    left = totals((shop.ids[each].hex(), books.available(each)) for each in grants)
    assert totals((each["id"], steps(each["remaining"])) for each in own["grants"]) == left
    page = shop.visit(customer).page("/account", month=shop.months[-1].name)
    assert steps(tile(page, "Available")) == books.available(customer)
    spent = by_customer(sales(shop, shop.months[-1].period))[name]
    assert steps(tile(page, "Spent in")) == steps(table(page, "Day")[-1][-1]) == spent


def check_lists(shop, customer):
    calls = [x.payments[0] for x in shop.books.calls[::-1] if x.customer == customer and x.model]
    listed = shop.request("/v1/calls?limit=100", customer).json()["data"]
    assert [(x["receipt"], x["usage"], steps(x["cost"]), steps(x["paid"])) for x in listed] == [
        (x.number, x.usage, x.amount, x.amount - sum(x.shares.values())) for x in calls
    ]
    paid = [(kind, x.amount) for kind, x in shop.payments[::-1] if customer in (x.payer, x.payee)]
    listed = shop.request("/v1/payments", customer).json()["data"]
    assert [(each["kind"], steps(each["amount"])) for each in listed] == paid
    listed = shop.request(f"/admin/v1/credits?account={shop.ids[customer].hex()}").json()["data"]
    assert [steps(each["amount"]) for each in listed] == [x for kind, x in paid if kind == "top_up"]
