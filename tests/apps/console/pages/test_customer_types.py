"""The list of customers says how each pays, and the books say what to invoice."""

from decimal import Decimal

import pytest
from tests.apps.console.browsing import rows_of, text
from tests.apps.console.in_process import SELLER, ledger_web
from tests.apps.gateway.conftest import place
from tests.apps.gateway.customers.conftest import seller

from tallystick_console.reports.period_balances import Movement, MovementKind, PeriodBalances

__all__ = ["ledger_web", "place", "seller"]  # fixtures

DAY_S = 86_400


async def download(browser, path, *columns):
    assert await browser.get(path) == 200
    return {row["name"]: [row[each] for each in columns] for row in rows_of(browser.response)}


async def grant(market, customer, days, ratio="1"):
    client, seller = market.client, market.payee
    pool = (await client.accounts.open(market.unit, signer=seller)).id
    await client.units.issue(market.unit, pool, 700)
    terms = {"ratio": Decimal(ratio), "ends_in_s": days * DAY_S, "signer": seller}
    return (await client.grants.make(pool, bytes.fromhex(customer.principal), 700, **terms)).id


async def test_each_customer_has_its_balance_and_type(ledger_web, seller, monkeypatch):
    market, staff = seller.place.market, await ledger_web.visit(SELLER)
    money = {"=prepaid": 2_000, "debtor": 0, "trying": 0, "sponsored": 0, "hidden": 5}
    teams = {name: (await seller.team(name, amount))[0] for name, amount in money.items()}
    await market.client.units.set_credit_limit(
        market.unit, teams["debtor"].id, 3_000, signer=market.payer
    )
    owner = await seller.service.owner(teams["debtor"])
    await market.client.payments.transfer(
        teams["debtor"].id, market.payee_account, 180, signer=owner
    )
    for name, days, ratio in (
        ("debtor", 14, "1"),
        ("trying", 14, "1"),
        ("sponsored", 30, "1"),
        ("sponsored", 14, "0.5"),
    ):
        await grant(market, teams[name], days, ratio)
    lookup, hidden = ledger_web.console.lookup, teams["hidden"].id
    readers = lookup.readers
    lookup.readers = lambda accounts: [x for x in readers(accounts) if x.account != hidden]
    expected = {
        "'=prepaid": ["2.00", "0.00", "2.00", "prepaid"],
        "debtor": ["2.82", "0.70", "-0.18", "on_credit"],
        "hidden": ["", "", "", "unknown"],
        "sponsored": ["0.00", "0.00", "0.00", "prepaid"],
        "trying": ["0.00", "0.70", "0.00", "on_trial"],
    }

    assert await staff.get("/customers") == 200
    shown = [ledger_web.shown.standings[teams[name].id].type for name in sorted(teams)]
    assert shown == [row[-1] for row in expected.values()]
    monkeypatch.setattr("tallystick_console.limits.ROWS_PER_PAGE", 2)
    found = await download(staff, "/customers.csv", "available", "trial_credit", "balance", "type")
    del found["ann"]  # the sample customer
    assert [*found.items()] == [*expected.items()]


async def test_a_redeemed_code_is_not_invoiced_again(ledger_web, seller):
    staff, (team, main) = await ledger_web.visit(SELLER), await seller.team(money=0)
    assert await staff.post("/codes", amount="2", count=1, nonce="b", last_day="2098-12-31") == 200
    (code,) = ledger_web.shown.created
    assert await (await ledger_web.visit(main)).post("/top-up", code=code) == 303
    for action, amount in (("credit", "5"), ("debit", "1")):
        path = f"/customers/{team.account}/{action}"
        assert await staff.post(path, amount=amount, id=action) == 303
    books = await download(staff, "/books.csv", "top_ups", "to_invoice")
    assert books["acme"] == ["7.00", "4.00"]
    assert [*rows_of(staff.response)[0]][-2:] == ["contact", "to_invoice"]


async def test_a_debit_without_a_float_and_a_customers_gift_are_not_invoiced(ledger_web, seller):
    market, staff = seller.place.market, await ledger_web.visit(SELLER)
    (giver, _), (taker, _) = await seller.team("giver", 9_000), await seller.team("taker", 0)
    seller.service.settings = seller.settings.model_copy(update={"top_up": None})
    await seller.service.withdraw(giver, "chargeback", "bank", 2_000)
    for payer, payee, amount in ((giver, taker.id, 500), (taker, market.payee_account, 400)):
        owner = await seller.service.owner(payer)
        await market.client.payments.transfer(payer.id, payee, amount, signer=owner)
    books = await download(staff, "/books.csv", "closing_balance", "to_invoice")
    assert (books["giver"], books["taker"]) == (["6.50", "7.00"], ["0.10", "0.00"])


async def test_a_row_whose_movements_cancel_is_listed_if_it_has_an_invoice(ledger_web, seller):
    market, staff = seller.place.market, await ledger_web.visit(SELLER)
    (team, _), _ = await seller.team(money=0), await seller.team("idle", 0)
    savings = (await market.client.accounts.open(market.unit)).id
    await market.client.units.issue(market.unit, savings, 500)
    await market.client.payments.transfer(savings, team.id, 500)
    owner = await seller.service.owner(team)
    await market.client.payments.transfer(team.id, market.payee_account, 500, signer=owner)
    books = await download(staff, "/books.csv", "to_invoice")
    assert (books.get("acme"), books.get("idle")) == (["0.50"], None)


async def test_the_page_explains_an_empty_cell(ledger_web, seller):
    ledger_web.render_pages()
    staff, (team, main) = await ledger_web.visit(SELLER), await seller.team(money=0)
    assert await staff.post("/codes", amount="2", count=1, nonce="b", last_day="2098-12-31") == 200
    (code,) = ledger_web.shown.created
    assert await (await ledger_web.visit(main)).post("/top-up", code=code) == 303
    assert await staff.post(f"/customers/{team.account}/credit", amount="5", id="wire") == 303
    ledger_web.console.lookup.readers = lambda _: []
    assert (await download(staff, "/books.csv", "top_ups", "to_invoice"))["acme"] == ["7.00", ""]
    assert await staff.get("/books") == 200
    explained = "that it has recorded. Top-ups less redeemed codes: 5.00"
    assert explained in text(staff.response.text.replace("</p>", " "))


@pytest.mark.parametrize(
    ("opening", "paid", "returned", "usage", "refunds", "expected"),
    [
        pytest.param(40, 100, 0, 70, 5, 100, id="prepaid"),
        pytest.param(40, 0, 0, 30, 0, 0, id="uses earlier credit"),
        pytest.param(40, 0, 25, 10, 0, -25, id="a return needs a credit note"),
        pytest.param(-20, 20, 0, 30, 4, 26, id="on credit, and pays the last invoice"),
        pytest.param(-20, 0, 0, 30, 0, 30, id="on credit, and pays nothing"),
        pytest.param(-20, 50, 0, 10, 0, 30, id="pays the last invoice, and prepays 30"),
        pytest.param(40, 0, 0, 55, 0, 15, id="goes from prepaid to credit"),
    ],
)
def test_each_amount_is_invoiced_once(opening, paid, returned, usage, refunds, expected):
    transfers = [
        Movement(1, MovementKind.TOP_UP, paid, 1, is_with_bank=True),
        Movement(2, MovementKind.TRANSFER, -returned, 2, is_with_bank=True),
    ]
    assert PeriodBalances(opening, usage, refunds, 0, transfers).to_invoice({0, 3}) == expected


@pytest.mark.parametrize(
    ("opening", "paid", "transferred", "elsewhere", "expected"),
    [
        pytest.param(0, 100, -40, 0, 100, id="prepaid, and funds a grant"),
        pytest.param(0, 0, -40, 0, 40, id="on credit, and funds a grant"),
        pytest.param(50, 0, 0, -30, 0, id="spends earlier credit at another seller"),
        pytest.param(0, 0, 20, 5, 0, id="is paid by others"),
    ],
)
def test_payments_with_others_are_no_top_ups_or_returns(
    opening, paid, transferred, elsewhere, expected
):
    transfers = [
        Movement(1, MovementKind.TOP_UP, paid, 1, is_with_bank=True),
        Movement(2, MovementKind.TRANSFER, transferred, 2),
    ]
    assert PeriodBalances(opening, 0, 0, elsewhere, transfers).to_invoice(()) == expected
