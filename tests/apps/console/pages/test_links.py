"""Calls and customers link to each other, and their lists can be filtered and sorted."""

import html
import re
from functools import partial

import pytest
from tests.apps.console.browsing import rows_of, table, text
from tests.apps.console.in_process import SELLER, ledger_web
from tests.apps.gateway.conftest import place
from tests.apps.gateway.customers.conftest import seller

from tallystick import NameKind, Price
from tallystick_gateway.store.logins import Login, Role
from tallystick_ledger.ids import NO_ID
from tallystick_ledger.records import CardTerms, Overrun, ServedUsage

__all__ = ["ledger_web", "place", "seller"]  # fixtures


async def buy(seller, team, amount):
    market, owner = seller.place.market, await seller.service.owner(team)
    hold = await market.client.holds.reserve(team.id, market.payee_account, amount, signer=owner)
    await market.client.holds.capture(hold.id, amount, final=True, signer=market.payee)


async def overrun(seller, team, *costs):
    """Holds 10 for each call, and charges its cost. Returns the holds."""
    market, owner = seller.place.market, await seller.service.owner(team)
    client, payee = market.client, market.payee
    model = await client.names.register(NameKind.MODEL, "overrun", signer=payee)
    meter = await client.names.register(NameKind.METER, "steps", signer=payee)
    line = Price(NO_ID, model.id, meter.id, 1_000_000)
    card = await client.cards.publish(market.unit, [line], effective_in_s=0, signer=payee)
    terms = CardTerms(card.id, model.id, overrun=Overrun.DEBT, debt_limit=500)
    reserve = partial(client.holds.reserve, team.id, market.payee_account, 10, terms=terms)
    holds = [(await reserve(signer=owner)).id for _ in costs]
    for hold, cost in zip(holds, costs, strict=True):
        used = ServedUsage(lines=((meter.id, cost),))
        await client.holds.capture(hold, cost, usage=used, final=True, signer=payee)
    return holds


@pytest.fixture
async def teams(ledger_web, seller):
    """bea has spent 0.3, cid 0.7 and dan 0.5. The sample customer, ann, has spent nothing."""
    ledger_web.render_pages()
    teams = {}
    for name, amount in {"bea": 300, "cid": 700, "dan": 500}.items():
        teams[name] = (await seller.team(name))[0]
        await buy(seller, teams[name], amount)
    return teams


async def page(browser, path, **query):
    assert await browser.get(path, **query) == 200
    return browser.response.text


async def follow(browser, label):
    links = re.findall('<a [^>]*?href="/console([^"]*)"[^>]*>(.*?)</a>', browser.response.text)
    path = next(path for path, inner in links if re.fullmatch(label, text(inner)))
    return await page(browser, html.unescape(path))


async def test_a_call_leads_to_its_customer_and_back(ledger_web, teams):
    staff = await ledger_web.visit(SELLER)
    await page(staff, "/calls")
    await follow(staff, "cid")
    assert ledger_web.shown.customer == teams["cid"]
    assert "0.70" in await follow(staff, r". Call \d+")
    await follow(staff, "cid")
    assert ledger_web.shown.customer == teams["cid"]


@pytest.mark.usefixtures("teams")
async def test_only_the_seller_finds_calls_by_a_customers_name(ledger_web):
    staff, provider = [await ledger_web.visit(x) for x in (SELLER, Login(Role.PROVIDER))]
    assert [x[2] for x in table(await page(staff, "/calls", customer="dan"), "Calls")] == ["dan"]
    assert "No customer is named dx." in await page(staff, "/calls", customer="dx")
    assert not ledger_web.shown.lines
    await page(provider, "/calls", customer="dan")
    assert not ledger_web.shown.lines
    assert not re.search(r"/customers|\b(bea|dan)\b", await page(provider, "/calls"))
    await follow(provider, ledger_web.shown.lines[0].customer)
    assert [each.row.net for each in ledger_web.shown.lines] == [500]


@pytest.mark.usefixtures("teams")
async def test_customers_are_sorted_by_spending_across_pages(ledger_web, monkeypatch):
    def names(shown):
        return [row[0] for row in table(shown, "All customers")]

    monkeypatch.setattr("tallystick_console.limits.ROWS_PER_PAGE", 2)
    staff = await ledger_web.visit(SELLER)
    assert names(await page(staff, "/customers")) == ["ann", "bea"]
    assert names(await follow(staff, "Spending")) == ["cid", "dan"]
    assert names(await follow(staff, "Next page")) == ["bea", "ann"]
    assert names(await page(staff, "/customers", sort="spent", search="N")) == ["dan", "ann"]


async def test_open_claims_are_added_up(ledger_web, seller, monkeypatch):
    monkeypatch.setattr("tallystick_ledger.limits.MIN_NOTICE_NS", -60 * 10**9)
    ledger_web.render_pages()
    staff, (team, _) = await ledger_web.visit(SELLER), await seller.team(money=30)
    holds, market = await overrun(seller, team, 110, 210, 410), seller.place.market
    await market.client.claims.waive(holds[0], signer=market.payee)
    balances = {x[0]: x[1] for x in table(await page(staff, "/customers"), "All customers")}
    assert (balances["acme"], "claims" in balances["ann"]) == ("0.00 Open claims: 0.60", False)
    (alert,) = re.findall('(?s)<p class="alert bad">.*?</p>', await follow(staff, "acme"))
    assert re.search("owes .* 0.60 .* open claims: 2", text(alert))
    await page(staff, "/customers.csv")
    assert {x["name"]: x["open_claims"] for x in rows_of(staff.response)}["acme"] == "0.60"


@pytest.mark.parametrize(
    ("language", "meaning"), [("en", "The float is"), ("zh-CN", "备付金是商家")]
)
async def test_a_term_is_explained_only_where_it_is_used(ledger_web, language, meaning):
    ledger_web.render_pages()
    staff = await ledger_web.visit(SELLER)
    assert meaning in await page(staff, "/codes", lang=language)
    assert staff.response.text.count('"muted term"') == 2  # the other is the OWNER key
    assert '"muted term"' not in await page(staff, "/calls", lang=language)
