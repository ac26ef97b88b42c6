"""A seller runs a customer, and a lead its team, in the console."""

import base64
import csv
import html
import io
import re

import pytest
from tests.apps.console.actions import add_customer, secrets
from tests.apps.console.browsing import steps, table, text, tile
from tests.apps.console.conftest import eventually

from tallystick import PrincipalId, SigningKey
from tallystick_gateway.customers.managed import takeover_code
from tallystick_gateway.store import audit_log, debits, members
from tallystick_gateway.store.payments import HELD, Payments
from tallystick_gateway.store.wanted import PENDING, Wanted

pytestmark = pytest.mark.extended
HOSTILE = "=市场部<img src=x>"


def alert(response) -> str:
    return text(re.search(r'role="alert">(.*?)</p>', response.text)[1])


def test_lead_imports_members_and_raises_a_budget_that_was_reached(shop):
    seller, path, key = add_customer(shop, HOSTILE, monthly="0.5")
    lead, rows = shop.visit(key), "".join(f"m{x}@x.org\t{HOSTILE}\t0.01\r\n" for x in range(20))
    bad = lead.post("/team/import", table=f"email\tname\tmonthly\n{rows}z@x.org\t\tmuch")
    assert alert(bad).startswith("CSV file: Line 22: Monthly: Invalid amount: much.")
    assert "z@x.org\t\tmuch</textarea>" in html.unescape(bad.text)
    data = f"email\tname\tmonthly\r\n{rows}".encode("utf-16")
    keys = secrets(lead.post("/team/import", file=base64.b64encode(data).decode()))
    assert len({*keys}) == 20
    number = shop.call(keys[0])
    assert lead.post(
        f"/team/member?key={shop.keys.select(member='m0@x.org')[0].tag}", monthly="0.000000001"
    ).is_redirect
    while (refused := shop.chat(keys[0])).status_code == 200:
        pass
    assert "this API key's monthly limit" in refused.json()["error"]["message"]
    tag = shop.keys.select(member="m0@x.org")[0].tag
    assert lead.post(f"/team/member?key={tag}", monthly="0.1").status_code == 303
    child = shop.keys.make_child(shop.keys.select(tag=tag)[0], "bot")
    eventually(lambda: shop.chat(child).status_code == 200)
    shop.call(keys[0]), shop.call(keys[1])

    member = shop.visit(keys[1])
    assert "/team" not in member.page("/account")
    assert member.get(f"/calls/{number}").status_code == 404
    assert len(table(member.page("/calls"), "Calls")) == 1
    assert "<img src=x>" not in lead.page("/team") + seller.page(path) + seller.page("/customers")
    assert lead.post(f"/team/member/remove?key={tag}").status_code == 303
    eventually(lambda: shop.chat(child).status_code == 401)
    report = [*csv.DictReader(io.StringIO(lead.get("/team.csv").content.decode("utf-8-sig")))]
    assert [x["member"] for x in report] == ["m0@x.org", "m1@x.org"]
    assert not report[0]["name"].startswith("=")
    spent = 10**9 - steps(tile(seller.page(path), "Available"))
    assert sum(steps(x["amount"]) for x in report) == spent
    assert HOSTILE in seller.get("/calls.csv", key=tag).text
    assert HOSTILE not in shop.staff("provider", "lab-a").get("/calls.csv").text


def test_seller_sees_a_held_credit_and_a_shortfall(shop):
    seller, path, _ = add_customer(shop, "Twice Ltd")
    database, account = shop.keys.database, path.rpartition("/")[2]
    payments = Payments(database)
    payments.record("stripe", "cs_twice", bytes.fromhex(account), 10**9, "", HELD)
    response = seller.post(f"{path}/credit", amount="1", reference="cs_twice")
    assert response.headers["location"].endswith("done=held")
    debits.swap(database, None, debits.Debit(account, "1", debits.RETURN, 9, 4, 1, shortfall=5))
    page = seller.page(path, done="held")
    assert "Nothing was credited" in page
    assert "Shortfall after a restore" in page
    assert "then credit it under another ID" in seller.page("/codes")
    for source in ("stripe", "console"):
        payments.cancel_again(source, "cs_twice")


def test_seller_replaces_a_key_takes_money_back_and_closes(shop):
    seller, path, leaked = add_customer(shop, "Acme GmbH")
    again = seller.post("/customers", name="Acme GmbH", contact="kept@x.org")
    assert (again.status_code, "kept@x.org" in again.text) == (409, True)
    shop.visit(leaked).post("/keys/revoke", key=shop.keys.get("acme-gmbh").tag)
    (key,) = secrets(seller.post(f"{path}/key"))
    assert shop.chat(key).status_code == 200
    for form, status in (({}, 403), ({"resume": "1"}, 200)):
        seller.post(f"{path}/pause", **form)
        eventually(lambda status=status: shop.chat(key).status_code == status)
    assert alert(seller.post(f"{path}/limit", daily="1", total="x")).startswith("In total: ")
    assert alert(seller.post(f"{path}/debit", amount="5", id="a")).startswith("Amount: ")
    for _ in range(2):
        seller.post(f"{path}/debit", amount="0.25", id="a", kind="chargeback")
    assert len(table(seller.page(path), "Taken back")) == 1
    assert seller.post(f"{path}/close", name="other").status_code == 400
    eventually(lambda: seller.post(f"{path}/close", name="acme-gmbh").status_code == 303)
    assert steps(tile(seller.page(path, lang="en"), "Available")) == 0
    assert "已关闭" in seller.page("/customers", search="gmbh", lang="zh-CN")
    eventually(lambda: shop.chat(key).status_code == 401)
    entries = [x for x in audit_log.entries(shop.keys.database) if x.subject == "acme-gmbh"]
    done = {x.action for x in entries if x.actor.startswith("seller")}
    assert {f"customer.{x}" for x in ("created", "paused", "resumed", "debited", "closed")} <= done


def test_seller_approves_only_the_takeover_that_it_saw(shop):
    seller, path, key = add_customer(shop, "leaver")
    lead, principal = shop.visit(key), bytes.fromhex(shop.keys.get("leaver").principal)
    own, other = (
        takeover_code(SigningKey(x * 32), shop.hub.client.ledger_id, PrincipalId(principal))
        for x in (b"1", b"2")
    )
    assert alert(lead.post("/team/takeover", code="ab")).startswith("Takeover code: ")
    lead.post("/team/takeover", code=own)
    assert own in seller.page(path)
    lead.post("/team/takeover", code=other)
    assert seller.post(f"{path}/takeover", code=own).status_code == 303
    assert audit_log.page(shop.keys.database, 1)[0].action == "customer.taken_over"
    assert "It holds the key that controls its money" in seller.page(path)
    assert "does not hold" in alert(lead.post("/team/members", member="ann"))
    assert shop.chat(key).status_code == 200


def test_member_cannot_book_its_calls_on_another_and_its_lead_sees_its_failures(shop):
    lead = shop.visit(add_customer(shop, "namesakes")[2])
    rows = "email,name,expires\nw1@x.org,Wei,2099-01-31T18:00\nw2@x.org,Wei,\nbob@x.org,,"
    keys, (first,) = (
        secrets(lead.post("/team/import", table=rows)),
        shop.keys.select(member="w1@x.org"),
    )
    for key in (*keys, shop.keys.make_child(first, "bob@x.org")):
        shop.call(key)
    names = {row[0] for row in table(lead.page("/statement"), "API key")}
    assert names >= {"Wei (w1@x.org)", "Wei (w2@x.org)", "bob@x.org", "bob@x.org (w1@x.org)"}

    assert shop.chat(keys[2], model="unknown").status_code == 404
    eventually(lambda: "bob@x.org" in lead.page("/requests"))
    assert "bob@x.org" not in shop.visit(keys[1]).page("/requests")

    lead.post(f"/team/member?key={first.tag}", monthly="1", expires="2099-01-31")
    assert shop.keys.get(first.name).expires_at == first.expires_at


def test_a_lead_marks_a_front_end_and_sees_the_cost_by_person(shop):
    team = shop.team("chatters")
    team.add("ann@x.org", monthly=50_000)
    secret, lead = team.add("webui"), shop.visit(team.secret)
    ann, webui = (shop.run(shop.service.key_of(team.customer, x)) for x in ("ann@x.org", "webui"))
    assert "cannot both" in alert(lead.post(f"/team/member/acts-for?key={ann.tag}", source="user"))
    lead.post(f"/team/member/acts-for?key={webui.tag}", source="header", header="X-Who")
    assert shop.keys.get(webui.name).acts_for == "header:x-who"
    assert 'value="header" selected' in lead.page("/team/member", key=webui.tag)
    lead.post(f"/team/member/acts-for?key={webui.tag}", source="user", header="X-Who")
    assert shop.chat(secret, user="ann@x.org").status_code == 200
    eventually(lambda: f"ann@x.org,,{ann.name},1," in lead.get("/team.csv").text)
    assert shop.visit(secret).get("/team").status_code == 404


def test_saving_a_stopped_members_page_does_not_start_it_without_a_budget(shop):
    _, _, key = add_customer(shop, "restored")
    lead, database = shop.visit(key), shop.keys.database
    secrets(lead.post("/team/import", table="email,monthly\nlost@x.org,0.5"))
    (found,) = shop.keys.select(member="lost@x.org")
    with database.change() as change:  # as after a restore of both ledger and database
        member = members.find(database, found.member_id).with_spend_key(SigningKey(b"l" * 32))
        members.save(change, [member.with_wanted(Wanted(cursor=PENDING))])
    path = f"/team/member?key={found.tag}"
    assert lead.post(path, expires="2099-01-01").is_redirect
    assert all("Stopped" in lead.page(each) for each in (path, "/team"))
    assert lead.post(path, monthly="0.1").is_redirect
    assert "Stopped" not in lead.page(path)
