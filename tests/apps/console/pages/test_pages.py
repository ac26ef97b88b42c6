"""The console through a real gateway and node: who may see and do what, and what the pages say."""

import html
import os
import re
import sqlite3
import subprocess
import sys
import tomllib
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import UTC, date
from types import SimpleNamespace

import pytest
from starlette.responses import HTMLResponse
from tests.apps.console.browsing import Visitor, rows_of, steps, table, text, tile
from tests.apps.console.conftest import eventually
from tests.apps.console.permissions import ALLOWED, CUSTOMERS, EVERYBODY, STAFF

from tallystick import ConfigurationError, SignedReceipt, read_key_file
from tallystick_console import limits
from tallystick_console.errors import PageError
from tallystick_console.pages import ALL_PAGES, calls, invoice
from tallystick_console.reports.projection_sync import FILE_NAME
from tallystick_console.web.site import Period
from tallystick_gateway import Payer, Restrictions, Route
from tallystick_gateway.store import sign_ups
from tallystick_gateway.store.providers import ProviderStore

pytestmark = [pytest.mark.thorough]
HOSTILE = '=1+1<img src=x onerror="alert(1)">'


@dataclass
class People:
    keys: dict[str, str]
    calls: dict[str, int]
    visitors: dict[str, Visitor]


@pytest.fixture(scope="module")
def people(shop):
    keys = {name: shop.customer(name) for name in ("ann", "bob", "mandated-owner")}
    ann, owner = shop.keys.get("ann"), shop.owners["mandated-owner"]
    keys |= {label: shop.keys.make_child(ann, label) for label in ("child", "sibling")}
    keys["colleague"] = shop.keys.make("colleague", shop.keys.payer_of("ann"))
    lab = shop.hub.labs["lab-b"].owner.principal
    give = shop.hub.client.mandates.give
    mandate = shop.run(give(owner.account, lab, 90_000, expires_in_s=3_600, signer=owner.signer)).id
    keys["mandated"] = shop.keys.make(
        "mandated", replace(owner, signer=None, mandates=((lab, mandate),))
    )
    del keys["mandated-owner"]
    team = shop.team("lead")
    keys |= {"lead": team.secret, "member": team.add("member")}
    calls = {
        name: shop.call(key, provider="lab-b" if name in {"bob", "mandated"} else "lab-a")
        for name, key in keys.items()
    }
    visitors = {name: shop.visit(key) for name, key in keys.items()}
    visitors |= {name: shop.staff("provider", name) for name in shop.hub.labs}
    visitors |= {name: shop.staff(name) for name in ("seller", "operator")}
    return People(keys, calls, visitors | {"anonymous": shop.visit()})


def test_each_login_lists_and_exports_only_its_own_calls(people):
    own = {name: {name} for name in CUSTOMERS} | {
        "ann": {"ann", "child", "sibling"},
        "lead": {"lead", "member"},
        "lab-a": {"ann", "child", "sibling", "colleague", "lead", "member"},
        "lab-b": {"bob", "mandated"},
        "seller": CUSTOMERS,
    }
    everything = {*people.calls.values()}
    for name, callers in own.items():
        visitor, expected = people.visitors[name], {people.calls[each] for each in callers}
        listed = {*map(int, re.findall(r"/calls/(\d+)", visitor.page("/calls")))}
        exported = {int(each["receipt"]) for each in rows_of(visitor.get("/calls.csv"))}
        assert listed & everything == exported & everything == expected, name
        assert name in STAFF or listed == expected


def test_filter_never_widens_a_logins_access(shop, people):
    bob, child = shop.keys.get("bob"), people.visitors["child"]
    assert not rows_of(child.get("/calls.csv", key=shop.keys.get("ann").tag))
    mine = rows_of(child.get("/calls.csv", customer=bob.account))
    assert [int(each["receipt"]) for each in mine] == [people.calls["child"]]
    assert not rows_of(people.visitors["lab-a"].get("/calls.csv", provider="lab-b"))
    seller = people.visitors["seller"]
    assert [x["customer"] for x in rows_of(seller.get("/calls.csv", customer=bob.account))] == [
        "bob"
    ]
    assert not rows_of(seller.get("/calls.csv", model="m-large"))


def test_a_provider_learns_neither_names_nor_figures_of_others(shop, people):
    lab, other = people.visitors["lab-a"], shop.hub.labs["lab-b"]
    for path in ("/earnings", "/calls", "/calls.csv", "/invoice.csv", "/disputes"):
        page = lab.page(path)
        for secret in ("lab-b", other.file.account, other.model.url, "colleague", ">ann", ",ann"):
            assert secret not in page, (path, secret)
    assert steps(tile(lab.page("/earnings"), "Commission")) == round(
        6 * shop.hub.labs["lab-a"].cost() * 0.025
    )


def test_revenue_equals_provider_earnings_and_counts_commission_once(shop, people):
    seller, earned = people.visitors["seller"], shop.run(shop.hub.earned())
    page = seller.page("/revenue")
    assert steps(tile(page, "Revenue in")) == sum(earned.values())
    assert {row[0]: steps(row[5]) for row in table(page, "Provider")[:-1]} == earned
    assert sum(steps(row[5]) for row in table(page, "Customer")) == sum(earned.values())
    assert steps(tile(page, "Commission")) == sum((x + 20) // 40 for x in earned.values())
    assert "Agrees with the ledger" in page
    invoice = [
        each for each in rows_of(seller.get("/invoice.csv")) if each["model_name"] == "m-small"
    ]
    assert sum(int(each["charged_steps"]) for each in invoice) == sum(earned.values())
    assert {each["counterparty_name"] for each in invoice} == {
        "ann",
        "bob",
        "lead",
        "mandated-owner",
    }


@pytest.mark.extended
def test_every_route_enforces_role_permissions(shop, people):
    shop.keys.make_child(shop.keys.get("ann"), "spare")
    spare = shop.keys.children(shop.keys.get("ann"))[-1]
    people.visitors["seller"].post("/codes", amount="1", nonce="batch")
    form = {"key": spare.tag, "batch": "batch"}  # otherwise invalid, so that nothing is paid
    form["invitation"] = sign_ups.invite(shop.keys.database, "", 1)[0].id
    team, other = shop.team("lead"), shop.team("other").customer.account
    for route, allowed in ALLOWED.items():
        method, path = route.format(sequence=people.calls["child"], account=other).split()
        for name in sorted(EVERYBODY, key=lambda each: each in allowed):
            visitor = people.visitors[name]
            if path == "/logout":
                visitor = shop.visit(people.keys.get(name, ""))
            if route.split()[1].startswith("/team"):
                if not shop.keys.select(member="spare", revoked_at=0):
                    team.add("spare")
                tag = shop.keys.select(member="spare", revoked_at=0)[0].tag
                path = f"{route.split()[1]}?customer={team.customer.account}&key={tag}"
            response = visitor.get(path) if method == "GET" else visitor.post(path, **form)
            is_refused = response.status_code in {403, 404} or (
                name == "anonymous" and response.status_code == 303 and allowed != EVERYBODY
            )
            assert response.status_code < 500, (route, name)
            assert is_refused == (name not in allowed), (route, name, response.status_code)
            assert response.headers["cache-control"] == "no-store"
            assert "default-src 'none'" in response.headers["content-security-policy"]
            if path == "/keys/revoke":
                assert bool(shop.keys.get(spare.name).revoked_at) == (name in allowed)


def test_a_form_from_another_site_or_for_another_host_is_refused(shop, people):
    ann = people.visitors["ann"].http
    for headers in (
        {},
        {"origin": "https://evil.example"},
        {"origin": "null"},
        {"sec-fetch-site": "same-site", "origin": shop.origin},
    ):
        assert ann.post("/keys", data={"label": "forged"}, headers=headers).status_code == 403
    assert ann.post("/keys", data={"label": "own"}, headers={"origin": shop.origin}).is_success
    assert "forged" not in ann.get("/keys").text
    assert ann.get("/account", headers={"host": "evil.example"}).status_code == 421
    assert "access-control-allow-origin" not in ann.get("/account", headers={"origin": "x"}).headers
    cookie = "; ".join(f"{name}={value}" for name, value in ann.cookies.items())
    assert "sk-tally" not in cookie
    assert ann.get(f"{shop.origin}/v1/balance", headers={"cookie": cookie}).status_code == 401


def test_login_url_is_single_use_and_not_a_session_cookie(shop):
    link, visitor = shop.link("seller"), shop.visit()
    name = next(iter(shop.staff("seller").http.cookies))
    as_cookie = {"cookie": f"{name}={link.partition('#')[2]}"}
    assert visitor.http.get("/revenue", headers=as_cookie).status_code == 303
    with ThreadPoolExecutor(8) as threads:
        visitors = [shop.visit() for _ in range(8)]
        statuses = [*threads.map(lambda x: x.post("/login", secret=link).status_code, visitors)]
    assert sorted(statuses) == [303] + [401] * 7
    assert visitor.post("/login", secret=shop.link("seller", life_s=-1)).status_code == 401


def test_failed_logins_are_limited_by_address_but_valid_ones_succeed(shop, people):
    guesser, most = shop.visit(), limits.MAX_FAILED_LOGINS_PER_MINUTE
    with ThreadPoolExecutor(2 * most) as threads:
        tries = threads.map(
            lambda x: guesser.post("/login", secret=f"sk-tally-{x}"), range(2 * most)
        )
        assert sorted(each.status_code for each in tries) == [401] * most + [429] * most
    assert guesser.post("/login", secret=people.keys["ann"]).status_code == 303
    assert guesser.post("/login", secret="#guess").status_code == 429
    assert guesser.post("/login", secret=shop.link("seller")).status_code == 303


def test_a_refund_form_is_void_after_a_refund_by_other_means(shop):
    number, lab = shop.call(shop.customer("stale"), provider="lab-a"), shop.hub.labs["lab-a"]
    shop.run(shop.hub.client.payments.refund(number, 3, signer=lab.owner))
    form = {"amount": "0.000000003", "rest": lab.cost()}
    response = shop.staff("seller").post(f"/calls/{number}/refund", **form)
    assert response.headers["location"].endswith("done=repeated")
    assert shop.balance("stale") == 100_000 - lab.cost() + 3


@pytest.mark.parametrize("ending", ["revoke", "rotate", "expire", "logout"])
def test_session_ends_when_its_api_key_becomes_invalid(shop, ending):
    parent = shop.visit(shop.customer(ending))
    secret = re.search("sk-tally-[0-9a-f]+", parent.post("/keys", label="ci").text)[0]
    child, cookies = shop.visit(secret), dict(parent.http.cookies)
    assert shop.chat(secret).is_success
    if ending == "logout":
        parent.post("/logout")
        parent.http.cookies = cookies
    elif ending == "expire":
        shop.keys.restrict(ending, Restrictions(expires_at=1))
    else:
        getattr(shop.keys, ending)(ending)
    assert parent.get("/account").status_code == 303
    assert child.get("/account").status_code == (200 if ending == "logout" else 303)


def test_a_double_click_creates_one_key_and_shows_it(shop):
    visitor = shop.visit(shop.customer("clicker"))
    with ThreadPoolExecutor(2) as threads:
        pages = [*threads.map(lambda _: visitor.post("/keys", label="k", nonce="n").text, "ab")]
    assert len({re.search("sk-tally-[0-9a-f]+", each)[0] for each in pages}) == 1
    assert len(shop.keys.children(shop.keys.get("clicker"))) == 1
    stranger = shop.visit(shop.customer("stranger")).post("/keys", label="k", nonce="n").text
    assert re.search("sk-tally-[0-9a-f]+", stranger)[0] not in pages[0]


def test_one_refund_form_sent_from_many_sessions_refunds_once(shop):
    number, cost = shop.call(shop.customer("refunded")), shop.hub.labs["lab-a"].cost()
    before, sellers = shop.balance("refunded"), [shop.staff("seller") for _ in range(6)]
    form = {"amount": "0.000000007", "rest": cost}
    with ThreadPoolExecutor(6) as threads:
        sent = [*threads.map(lambda x: x.post(f"/calls/{number}/refund", **form), sellers)]
    assert sorted(x.headers["location"].partition("=")[2] for x in sent) == [
        "refunded",
        *["repeated"] * 5,
    ]
    assert shop.balance("refunded") == before + 7
    assert f'name="rest" value="{cost - 7}"' in sellers[0].page(f"/calls/{number}")
    sellers[0].post(f"/calls/{number}/refund", amount="0.000000001", rest=cost - 7)
    assert shop.balance("refunded") == before + 8


def test_a_call_shows_tokens_times_prices_and_a_receipt(shop, people):
    for name, lab in (("ann", "lab-a"), ("mandated", "lab-b"), ("seller", "lab-a")):
        visitor, number = people.visitors[name], people.calls.get(name, people.calls["ann"])
        page, (per_input, per_output) = visitor.page(f"/calls/{number}"), shop.hub.labs[lab].prices
        *meters, charged = table(page, "Charge")
        assert [steps(each[0].split()[-1]) for each in meters] == [
            per_input * 10**6,
            per_output * 10**6,
        ]
        assert (
            sum(steps(each[1]) for each in meters) == steps(charged[1]) == shop.hub.labs[lab].cost()
        )
        assert "The provider's server" in text(page)
        assert name != "mandated" or table(visitor.page("/account"), "Mandates")[0][0] == lab
        assert ("tallystick dispute open" in page) == (name == "mandated")
        assert SignedReceipt.parse(visitor.get(f"/calls/{number}/receipt").text).sequence == number


@pytest.mark.extended
def test_a_refund_beyond_the_providers_limit_shows_the_command(shop):
    key = shop.customer("large")
    number, seller = shop.call(key, provider="lab-b"), shop.staff("seller")
    cost, visitor = shop.hub.labs["lab-b"].cost(), shop.visit(key)
    amount = f"0.{cost:09}"
    assert visitor.post(f"/calls/{number}/dispute", amount=amount).status_code == 303
    assert visitor.post(f"/calls/{number}/dispute", amount=amount).status_code == 409
    assert [row[1] for row in table(seller.page("/disputes"), "Waiting for an answer")] == ["large"]
    assert not table(shop.staff("provider", "lab-a").page("/disputes"), "Waiting for an answer")
    opened = re.search(r'name="opened" value="(\d+)"', seller.page(f"/calls/{number}"))[1]
    refused = seller.post(f"/calls/{number}/answer", amount=amount, opened=opened)
    assert refused.status_code == 409
    assert "exceeds the refund limit" in refused.text
    assert f"tallystick dispute accept {number} " in refused.text
    assert seller.post(f"/calls/{number}/answer", reject=1, opened=1).status_code == 409
    assert seller.post(f"/calls/{number}/answer", reject=1, opened=opened).status_code == 303
    assert "Rejected" in visitor.page(f"/calls/{number}")
    assert shop.balance("large") == 100_000 - cost


def test_a_running_call_is_listed_only_for_its_own_key(shop, people):
    model = shop.hub.labs["lab-a"].model
    model.stops_at = 1
    with ThreadPoolExecutor(1) as threads:
        try:
            running = threads.submit(shop.chat, people.keys["colleague"], provider="lab-a")
            own = people.visitors["colleague"]
            eventually(lambda: table(own.page("/account"), "Running calls"))
            ((_, provider, held, _),) = table(own.page("/account"), "Running calls")
            others = people.visitors["ann"].page("/account")
        finally:
            model.stops_at = None
            shop.loop.call_soon_threadsafe(model.goes_on.set)
    assert running.result().is_success
    assert (provider, held) == ("lab-a", tile(others, "On hold"))
    assert not table(others, "Running calls")


@pytest.mark.extended
def test_the_snippets_make_paid_calls(shop):
    key, visitor = shop.customer("reader", money=10**6), shop.visit()
    eventually(lambda: "m-small" in visitor.page("/prices"))
    snippets = re.findall("<pre[^>]*>(.*?)</pre>", visitor.page("/prices"), re.DOTALL)
    programs = [("sh", "-c"), (sys.executable, "-c"), (sys.executable, "-c")]
    environment = os.environ | {"TALLYSTICK_API_KEY": key, "no_proxy": "127.0.0.1"}
    for program, snippet in zip(programs, snippets, strict=False):
        subprocess.run([*program, html.unescape(snippet)], env=environment, check=True)
    assert len(rows_of(shop.visit(key).get("/calls.csv"))) == 3
    assert tomllib.loads(html.unescape(snippets[-1]))["model"] == "m-small"


def test_names_are_escaped_in_pages_and_exports(shop):
    lab, key = shop.hub.labs["lab-a"], shop.customer("named")
    evil = shop.run(shop.hub.join("evil", (1, 1), {"sold_as": HOSTILE}, commission="2.5"))
    routes = {
        "m-small": evil.file.routes["m-small"],
        HOSTILE: Route(upstream=lab.model.url, max_output=1),
    }
    ProviderStore(shop.keys.database).add(evil.file.model_copy(update={"routes": routes}))
    child = shop.keys.make_child(shop.keys.get("named"), HOSTILE)
    eventually(lambda: shop.chat(child, provider="evil").is_success)
    number, visitor, seller = (
        shop.call(child, provider="evil"),
        shop.visit(key),
        shop.staff("seller"),
    )
    eventually(lambda: "onerror" in visitor.page("/prices"))
    pages = [
        visitor.page(x) for x in ("/account", "/calls", f"/calls/{number}", "/keys", "/prices")
    ]
    pages += [seller.page("/revenue"), visitor.page("/prices", search=HOSTILE)]
    for page in pages:
        assert "<img src=x" not in page
        assert HOSTILE in text(page)
    assert {(x["key"], x["model"]) for x in rows_of(visitor.get("/calls.csv"))} == {
        (f"'{HOSTILE}", f"'{HOSTILE}")
    }
    assert f"'{HOSTILE}" in {each["model_name"] for each in rows_of(seller.get("/invoice.csv"))}
    provider = shop.staff("provider", "evil")
    ProviderStore(shop.keys.database).remove("evil")
    assert provider.get("/earnings").status_code == 303
    assert visitor.get(f"/calls/{number}").is_success
    ProviderStore(shop.keys.database).add(evil.file)
    assert provider.get("/earnings").status_code == 303
    revoked = evil.file.signer(evil.file.meter_key).public_key
    shop.run(shop.hub.client.keys.revoke(revoked, signer=evil.owner))
    eventually(lambda: "except for providers that left" in seller.page("/revenue"))
    assert all(seller.get(x).is_success for x in ("/disputes", f"/calls/{number}", "/invoice.csv"))


@pytest.mark.extended
@pytest.mark.parametrize("value", ["9" * 30, "\0", "\N{SUPERSCRIPT TWO}", "9999-12-31"])
def test_bad_queries_and_forms_get_no_server_error(shop, people, value):
    names = "month from to before start after search model provider key customer done lang period"
    fields = "amount count last_day note label code batch rest reason opened"
    fields += " member daily expires models file table reference days"
    account = shop.team("other").customer.account
    for page in ALL_PAGES:
        allowed = ALLOWED[f"{page.method} {page.path}"] or {"seller"}
        name = next(x for x in ("seller", "ann", "lead", "lab-a", "operator") if x in allowed)
        visitor, path = (
            people.visitors[name],
            page.path.format(sequence=people.calls["child"], account=account),
        )
        visitor = people.visitors["lead"] if path.startswith("/team") else visitor
        if path.endswith((f"{account}/key", f"{account}/pause", "/invitations/allow")):
            continue  # their forms have no text fields
        if page.method == "POST":
            form = dict.fromkeys(fields.split(), value) | {"amount": f"x{value}", "label": "\0"}
            form["contact"] = "\0"
            assert 400 <= visitor.post(path, **form).status_code < 500, path
        elif page.menu:
            for query in ({"month": value}, {"to": value}, {"before": value, "start": value}):
                assert visitor.get(path, **query).status_code < 500, (path, query)
            response = visitor.get(path, **dict.fromkeys(names.split()[5:], value[:99]))
            assert response.status_code == (404 if path == "/statement" else 200)


def test_the_books_claim_no_balance_under_a_mandate(shop, people):
    seller, cost = people.visitors["seller"], shop.hub.labs["lab-b"].cost()
    client, lab = shop.hub.client, shop.hub.labs["lab-b"].owner.principal
    owner = shop.run(shop.hub.register())
    account = shop.run(client.accounts.open("USD", signer=owner)).id
    shop.run(client.units.issue("USD", account, 90_000, signer=shop.hub.issuer))
    mandate = shop.run(client.mandates.give(account, lab, 90_000, expires_in_s=3_600, signer=owner))
    payer = Payer(account, owner.principal, None, mandates=((lab, mandate.id),))
    shop.call(shop.keys.make("unseen", payer), provider="lab-b")
    rows = {each["name"]: each for each in rows_of(seller.get("/books.csv"))}
    assert (steps(rows["unseen"]["usage"]), rows["unseen"]["closing_balance"]) == (cost, "")
    assert steps(rows["bob"]["closing_balance"]) == shop.balance("bob")
    *moves, closing, _ = map(steps, table(seller.page("/books"), "Balances")[-1][1:])
    assert sum(moves) == closing


@pytest.mark.extended
def test_customers_with_low_balances_are_listed(shop):
    cost = shop.hub.labs["lab-a"].cost()
    trial, _ = shop.customer("trial", money=1), shop.customer("patron")
    patron, grantee = shop.owners["patron"], shop.owners["trial"].principal
    make = shop.hub.client.grants.make
    shop.run(make(patron.account, grantee, 100_000, ends_in_s=3_600, signer=patron.signer))
    shop.call(trial, provider="lab-a")  # which needs no balance
    key, owner = shop.customer("low"), shop.owners["low"]
    shop.call(key, provider="lab-a")
    rest = 100_000 - cost - cost // 7
    pay = shop.hub.client.payments.transfer
    shop.run(pay(owner.account, shop.settings.top_up.account, rest, signer=owner.signer))
    seller = shop.staff("seller")
    eventually(lambda: table(seller.page("/overview"), "Running low"))
    low = table(seller.page("/overview"), "Running low")
    assert [(x[0], x[3]) for x in low] == [("low", "1.0")]
    assert "Running low" not in seller.page("/customers")
    assert [x[0] for x in table(seller.page("/customers", search="LO"), "All customers")] == [
        "logout",
        "Low low",
    ]


def test_the_commission_is_not_listed_as_calls_or_shown_to_a_provider(shop):
    seller = shop.staff("seller")
    eventually(lambda: "Collected: 0.00 " not in text(seller.page("/revenue")))
    assert "hub-commission" not in seller.page("/calls")
    listed = sum(int(each["amount_steps"]) for each in rows_of(seller.get("/calls.csv")))
    assert listed == steps(tile(seller.page("/revenue"), "Revenue in"))
    with pytest.raises(ConfigurationError, match="is the hub itself"):
        shop.link("provider", shop.settings.name)


def test_codes_can_be_managed_after_the_floats_key_was_revoked(shop):
    key = read_key_file(shop.settings.file(shop.settings.top_up.key)).signer()
    shop.run(shop.hub.client.keys.revoke(key.public_key, signer=key))
    page = shop.staff("seller").post("/codes", amount="1", nonce="late").text
    assert "key does not work" in page
    assert "Your new codes" in page


def test_call_lost_in_a_restore_grants_no_access_to_its_reused_sequence(shop, people):
    """The projection has the mandated key's call under the number of bob's."""
    number, lost = people.calls["bob"], people.calls["mandated"]
    with closing(sqlite3.connect(shop.settings.directory / FILE_NAME)) as projection, projection:
        projection.execute("DELETE FROM charge WHERE sequence = ?", (number,))
        projection.execute("UPDATE charge SET sequence = ? WHERE sequence = ?", (number, lost))
    for path in (f"/calls/{number}", f"/calls/{number}/receipt"):
        assert people.visitors["mandated"].get(path).status_code == 404
    before, form = (
        shop.balance("bob"),
        {"amount": "0.000000001", "rest": shop.hub.labs["lab-b"].cost()},
    )
    assert people.visitors["seller"].post(f"/calls/{number}/refund", **form).status_code == 404
    assert shop.balance("bob") == before


def test_no_refund_is_paid_while_the_projection_is_behind(shop):
    number, cost = (
        shop.call(shop.customer("patient"), provider="lab-a"),
        shop.hub.labs["lab-a"].cost(),
    )
    seller, form = shop.staff("seller"), {"amount": "0.000000001", "rest": cost}
    with closing(sqlite3.connect(shop.settings.directory / FILE_NAME)) as projection:
        projection.execute("BEGIN IMMEDIATE")  # stops the follower
        assert seller.post(f"/calls/{number}/refund", **form).status_code == 503
    assert shop.balance("patient") == 100_000 - cost
    assert seller.post(f"/calls/{number}/refund", **form).status_code == 303


@pytest.mark.extended
def test_an_export_waits_for_a_projection_that_is_behind(shop):
    key = shop.customer("exporter")
    visitor = shop.visit(key)
    path = shop.settings.directory / FILE_NAME
    with closing(sqlite3.connect(path)) as projection, ThreadPoolExecutor() as pool:
        projection.execute("BEGIN IMMEDIATE")  # stops the follower
        assert shop.chat(key).is_success
        eventually(lambda: visitor.get("/calls.csv").status_code == 503)
        tiles = re.search(r'<dl class="tiles">.*?</dl>', visitor.get("/account").text, re.DOTALL)
        assert tiles[0].count("Catching up") == 2
        export = pool.submit(visitor.get, "/calls.csv", model="m-small")
        wait([export], 4 * limits.FRESH_WAIT_S)  # longer than a page would wait
        projection.rollback()
    assert len(rows_of(export.result())) == 1


def test_a_slow_invoice_is_delivered_by_a_later_request(monkeypatch, tmp_path):
    monkeypatch.setattr(limits, "EXPORT_WAIT_S", 0)
    written, month = [Future(), Future()], Period(date.min, date.min, UTC)
    for name in ("check_exportable", "visible_charges"):
        monkeypatch.setattr(invoice, name, lambda *_: None)
    follower = SimpleNamespace(submit=lambda *_, **__: written.pop())
    console, first = SimpleNamespace(follower=follower), written[-1]
    visit = SimpleNamespace(
        month=lambda: month, who=SimpleNamespace(budget="login"), gettext=str, render=HTMLResponse
    )
    assert [invoice.invoice(console, visit).status_code for _ in range(2)] == [202, 202]
    other = SimpleNamespace(**vars(visit) | {"month": lambda: replace(month, first=date.max)})
    with pytest.raises(PageError, match="Another month"):
        invoice.invoice(console, other)
    first.set_result(SimpleNamespace(path=tmp_path))
    assert invoice.invoice(console, visit).path == tmp_path
    assert invoice.invoice(console, visit).status_code == 202  # a new export


@pytest.mark.extended
def test_concurrent_exports_per_login_are_limited(monkeypatch):
    monkeypatch.setattr(calls, "_export_page", lambda *_: [])
    monkeypatch.setattr(
        calls, "_apply_filters", lambda *_, **__: (Period(date.min, date.min, UTC), None, None)
    )
    visit = SimpleNamespace(who=SimpleNamespace(budget="login"), gettext=str)
    running = [calls.calls_csv(None, visit) for _ in range(limits.MAX_EXPORTS_EACH)]
    with pytest.raises(PageError, match="other downloads"):
        calls.calls_csv(None, visit)
    running.pop()  # its client has disconnected
    assert calls.calls_csv(None, visit).status_code == 200
