"""Failed requests, statements and providers, through a real gateway and node."""

import html
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from tests.apps.console.browsing import steps, table, text, tile
from tests.apps.console.conftest import COMMISSION, eventually
from tests.apps.gateway.fake_model import PROMPT_TOKENS

from tallystick_gateway import limits
from tallystick_gateway.store import failed_requests
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.failed_requests import FailedRequest
from tallystick_gateway.store.providers import ProviderStore

pytestmark = pytest.mark.thorough
PRIVATE = "my private words"


def failures(visitor, **query):
    return table(visitor.page("/requests", **query), "Failed requests")


def test_failures_are_listed_for_their_parties_and_never_with_a_prompt(shop):
    poor, ann = shop.customer("poor", money=1), shop.customer("asker")
    seller, lab = shop.staff("seller"), shop.hub.labs["lab-a"]
    said = [{"role": "user", "content": PRIVATE}]
    refused = shop.chat(poor, messages=said)
    lab.model.status = 400
    lab.model.refusal = {"error": {"message": f"Bad: {PRIVATE}", "code": PRIVATE.replace(" ", "_")}}
    failed = shop.chat(ann, messages=said, provider="lab-a")
    lab.model.status = 200
    shop.chat(ann, model=PRIVATE), shop.chat(ann, provider={PRIVATE: 1}), shop.chat(PRIVATE)
    eventually(lambda: len(failures(seller)) == 5)
    assert "private" not in seller.page("/requests")

    (row,) = failures(shop.visit(poor))
    assert row[-1] == refused.headers["x-request-id"]
    assert row[-2].startswith("402 Balance too low insufficient_funds The balance is too low.")
    assert "余额不足" in shop.visit(poor).page("/requests", lang="zh-CN")
    (row,) = failures(seller, id=f"chatcmpl-{failed.headers['x-request-id'].upper()}")
    assert row[1:5] == [
        "asker",
        "m-small",
        "lab-a",
        "400 Refused by the model server upstream_refused",
    ]
    assert len(failures(shop.visit(ann))) == 3
    assert not failures(shop.visit(ann), id=refused.headers["x-request-id"])
    assert not failures(shop.visit(shop.keys.make_child(shop.keys.get("asker"), "child")))
    assert not failures(shop.staff("provider", "lab-b"))
    (row,) = failures(shop.staff("provider", "lab-a"))
    assert "asker" not in row


@pytest.mark.extended
def test_calls_without_a_tokenizer_are_shown_as_unchecked(shop):
    shop.call(shop.customer("unchecked"), provider="lab-a")
    seller, row = shop.staff("seller"), ["lab-a", "m-small", "0%", "Unchecked"]
    eventually(lambda: row in table(seller.page("/providers"), "Token counts"))
    assert table(shop.staff("provider", "lab-a").page("/earnings"), "Token counts") == [row]


def test_a_charged_call_is_found_by_its_request_id_but_only_by_its_parties(shop):
    key, other = shop.customer("finder"), shop.customer("stranger")
    reply, _ = shop.chat(key, provider="lab-a"), shop.call(key, provider="lab-a")
    request_id, number = reply.headers["x-request-id"], reply.json()["tallystick"]["receipt"]
    for visitor in (shop.visit(key), shop.staff("seller"), shop.staff("provider", "lab-a")):
        assert visitor.get("/requests", id=request_id).headers["location"].endswith(f"/{number}")
    for visitor in (shop.visit(other), shop.staff("provider", "lab-b")):
        for wanted in (request_id, "0" * 32, "'; --"):
            assert "No call or failed request has this number or ID." in visitor.page(
                "/requests", id=wanted
            )


def test_failures_are_bounded_in_number_and_time(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "MAX_FAILURES_EACH", 3)
    monkeypatch.setattr(limits, "MAX_FAILURES", 5)
    monkeypatch.delenv("TALLYSTICK_GATEWAY_DATABASE", raising=False)
    now_s = 10**9
    database = Database(tmp_path, now_ns=lambda: now_s * 10**9)

    def add(account, *times):
        made = [FailedRequest(str(x), x, account, "", "", "", 402, "", "") for x in times]
        failed_requests.add(database, made)
        return [each.time_ns for each in failed_requests.find(database, 100, None)]

    assert add("quiet", 1) == [1]
    assert add("flood", *range(2, 20)) == [19, 18, 17, 1]
    assert add("third", 20, 21) == [21, 20, 19, 18, 17]
    now_s += limits.FAILURE_LIFE_S
    assert add("third", 22) == [22]


@pytest.mark.extended
def test_a_statement_has_the_months_total_in_cents_and_can_be_sent(shop):
    key, lab = shop.customer("billed", money=10**9), shop.hub.labs["lab-a"]
    costly = shop.run(shop.hub.join("costly", (10**6, 1_234_567), commission=COMMISSION))
    child = shop.keys.make_child(shop.keys.get("billed"), "<b>laptop")
    eventually(lambda: shop.chat(child, provider="costly").is_success)
    shop.call(key, provider="lab-a")
    assert costly.cost() + lab.cost() == 13_173_257 == 10**9 - shop.balance("billed")
    account, seller = shop.keys.get("billed").account, shop.staff("seller")
    eventually(
        lambda: tile(seller.page("/statement", customer=account), "Number of charges") == "2"
    )
    page = seller.page("/statement", customer=account)
    assert tile(page, "Total") == "0.013173257 USD"
    assert tile(page, "Seller").startswith("Not stated")
    assert [row[0] for row in table(page, "Usage")[:2]] == [
        "m-small · input · lab-a",
        "m-small · input · costly",
    ]
    overview = shop.visit(key).page("/account")
    assert '"0.986826743">0<span>.99<' in overview
    assert '"0.013173257">0<span>.01<' in page
    assert "<data title" not in seller.page("/statement", customer=account, exact=1)
    assert "Exactly 0.986826743 USD" in text(overview)
    assert "Exactly 0.013173257 USD" in text(page)
    assert [row[0] for row in table(page, "API key")] == ["<b>laptop", "billed"]
    assert tile(shop.visit(child).page("/statement"), "Number of charges") == "1"
    assert tile(seller.page("/statement", customer=account, month="2020-01"), "Total") == "0.00 USD"
    assert shop.visit(shop.customer("nosy")).get("/statement", customer=account).status_code == 404

    file = seller.get("/statement", customer=account, download=1)
    assert file.headers["content-disposition"].startswith("attachment")
    assert tile(file.text, "Total") == "0.013173257 USD"
    assert not re.search("<script|<link|href=|src=|<b>|<data title", file.text)


@pytest.mark.extended
def test_a_statement_leads_from_the_opening_to_the_closing_balance(shop):
    team, seller, lab = shop.team("stated"), shop.staff("seller"), shop.hub.labs["lab-a"]
    account, member = team.customer.account, team.add("ann")
    seller.post(f"/customers/{account}/credit", amount="0.5", id="stated")
    seller.post(
        f"/calls/{shop.call(member, provider='lab-a')}/refund",
        amount="0.000000007",
        rest=lab.cost(),
    )

    def rows():
        page = seller.page("/statement", customer=account)
        return [(label, steps(amount)) for _, label, amount in table(page, "Balance")]

    start = [("Opening balance", 0), ("Top-up", 100_000), ("Top-up", 5 * 10**8)]
    calls, left = ("Net usage", 7 - lab.cost()), 500_100_007 - lab.cost()
    eventually(lambda: rows() == [*start, calls, ("Closing balance", left)])
    assert shop.run(shop.service.account(team.customer)).available == left
    lead = shop.visit(team.secret)
    eventually(lambda: "Opening balance" in lead.get("/statement", download=1).text)
    assert "Opening balance" not in shop.visit(member).page("/statement")
    seller.post(f"/customers/{account}/close", name="stated")
    eventually(
        lambda: rows() == [*start, ("Returned credit", -left), calls, ("Closing balance", 0)]
    )


@pytest.mark.extended
def test_a_statement_has_the_balance_of_an_account_that_also_pays_elsewhere(shop):
    shop.customer("roaming")
    shop.customer("sponsored")
    payer, other = shop.owners["roaming"], shop.owners["sponsored"]
    statement = partial(shop.staff("seller").page, "/statement", customer=payer.account.hex())
    eventually(lambda: table(statement(), "Balance"))
    grants = shop.hub.client.grants
    shop.run(grants.make(payer.account, other.principal, 9, ends_in_s=9_000, signer=payer.signer))
    eventually(lambda: steps(table(statement(), "Balance")[-1][-1]) == 100_000 - 9)


@pytest.mark.extended
def test_a_grant_is_shown_with_its_share(shop):
    key, client, sponsor = shop.customer("grantee"), shop.hub.client, shop.hub.issuer
    pool = shop.run(client.accounts.open("USD", signer=sponsor)).id
    shop.run(client.units.issue("USD", pool, 50_000, signer=sponsor))
    grantee = shop.owners["grantee"].principal
    shop.run(client.grants.make(pool, grantee, 50_000, ratio=0.5, ends_in_s=3_600, signer=sponsor))
    number, cost = shop.call(key, provider="lab-b"), shop.hub.labs["lab-b"].cost()
    visitor, share = shop.visit(key), f"Grants paid 0.{cost // 2:09}".rstrip("0")
    page = visitor.page("/account")
    assert steps(tile(page, "Spent in")) == cost
    assert steps(tile(page, "Available")) == 100_000 - cost // 2
    assert [(steps(x[0]), x[1]) for x in table(page, "Grants")] == [(50_000 - cost // 2, "50%")]
    assert steps(tile(page, "Credit from grants")) == 50_000 - cost // 2
    assert share in text(page)
    assert share in text(visitor.page(f"/calls/{number}"))

    shop.run(client.payments.refund(number, 100, signer=shop.hub.labs["lab-b"].owner))
    eventually(lambda: steps(tile(visitor.page("/account"), "Spent in")) == cost - 100)
    paid, account = 100_000 - shop.balance("grantee"), shop.keys.get("grantee").account
    own = ("/account", "/account?period=30d", "/calls", "/keys")
    sellers = (f"/customers/{account}", f"/team?customer={account}", "/customers?search=grantee")
    for page in (*map(visitor.page, own), *map(shop.staff("seller").page, sellers)):
        note = re.search(r"before grants: (\S+) .*? paid (\S+) .*? usage of (\S+)", text(page))
        assert [*map(steps, note.groups())] == [cost - 100, cost - 100 - paid, paid]
    assert steps(tile(visitor.page("/statement"), "Total")) == paid


@pytest.mark.extended
def test_a_statement_has_a_line_for_each_price_of_a_day(shop):
    key = shop.customer("repriced", money=10**9)
    lab, costs = shop.run(shop.hub.join("changing", (1_000, 2_000), commission=COMMISSION)), []

    def is_charged(cost):
        if (reply := shop.chat(key, provider="changing")).is_success:
            costs.append(steps(reply.headers["x-tallystick-cost"]))
        return cost in costs

    eventually(lambda: is_charged(lab.cost()))
    route = lab.file.routes["m-small"].model_copy(update={"prices": {"input": "1", "output": "3"}})
    ProviderStore(shop.keys.database).add(
        lab.file.model_copy(update={"routes": {"m-small": route}})
    )
    eventually(lambda: is_charged(lab.cost() + 5_000))
    visitor = shop.visit(key)
    eventually(lambda: tile(visitor.page("/statement"), "Number of charges") == str(len(costs)))
    page = visitor.page("/statement")
    lines = table(page, "Usage")
    assert [line[:3] for line in lines] == [
        ["m-small · input", f"{PROMPT_TOKENS * len(costs):,}", "1.00"],
        ["m-small · output", f"{5 * (len(costs) - 1):,}", "2.00"],
        ["m-small · output", "5", "3.00"],
    ]
    assert sum(steps(line[3]) for line in lines) == steps(tile(page, "Total")) == sum(costs)


@pytest.mark.extended
def test_a_statement_adds_up_while_calls_go_on(shop):
    key = shop.customer("busy", money=10**9)
    shop.call(key)
    visitor = shop.visit(key)
    eventually(lambda: tile(visitor.page("/statement"), "Number of charges") == "1")

    def call_and_read(_):
        assert shop.chat(key).is_success
        return visitor.page("/statement")

    with ThreadPoolExecutor(3) as threads:
        assert not any("Other calls" in page for page in threads.map(call_and_read, range(45)))


def test_the_seller_sees_an_offer_accepts_it_pauses_and_removes_the_provider(shop):
    seller, key = shop.staff("seller"), shop.customer("buyer")
    lab = shop.run(shop.hub.join("new", (7, 9), commission=COMMISSION))
    ProviderStore(shop.keys.database).remove("new")

    def status():
        return shop.chat(key, provider="new").status_code

    bad = seller.post("/providers/accept", file="<b>{")
    assert (bad.status_code, "Provider file: Expected" in bad.text) == (400, True)
    assert "&lt;b&gt;{</textarea>" in bad.text
    shown = seller.post("/providers/accept", file=lab.file.encode()).text
    (row,) = table(shown, "The offer of new")
    assert row[:3] == ["m-small", "input 0.007, output 0.009", "100"]
    seen = html.unescape(re.search('name="seen" value="(.*?)"', shown)[1])
    route = lab.file.routes["m-small"].model_copy(update={"prices": {"input": "7", "output": "9"}})
    higher = lab.file.model_copy(update={"routes": {"m-small": route}})
    assert "has changed" in seller.post("/providers/accept", file=higher.encode(), seen=seen).text
    eventually(lambda: status() == 400)
    assert seller.post("/providers/accept", file=lab.file.encode(), seen=seen).status_code == 303
    assert lab.file.meter_key not in seller.page("/providers")
    eventually(lambda: status() == 200)
    for action, expected in (("pause", 503), ("resume", 200), ("remove", 400)):
        assert seller.post("/providers/change", provider="new", action=action).status_code == 303
        eventually(lambda x=expected: status() == x)


@pytest.mark.extended
def test_a_provider_is_not_active_before_it_has_a_price(shop):
    shop.run(shop.hub.join("unpriced", (1, 1), {"prices": None}, commission=COMMISSION))
    seller = shop.staff("seller")
    eventually(lambda: "lab-a Active" in text(seller.page("/providers")))
    assert "unpriced No price in effect yet" in text(seller.page("/providers"))
