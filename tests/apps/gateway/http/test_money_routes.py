"""What the admin API changes and the customer API shows, in a unit with three decimals."""

from types import SimpleNamespace

import aiohttp
import pytest
from tests.apps.gateway.conftest import HELLO, MODEL, Reply
from tests.apps.gateway.customers.conftest import seller

from tallystick_gateway import Gateway
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.store import key_changes
from tallystick_gateway.store.admin_tokens import AdminTokens

__all__ = ["seller"]  # a fixture


@pytest.fixture
async def send(seller):
    """Sends a request with an API key or a token, by default one with all scopes."""
    await seller.open_float()
    root = AdminTokens(seller.service.database).create("root", ["all"])
    async with Gateway(seller.settings) as gateway, aiohttp.ClientSession() as session:

        async def send(line, secret=root, **body):
            (method, path), headers = line.split(), {"authorization": f"Bearer {secret}"}
            base = gateway.url if secret.startswith("sk-") else f"{gateway.url[:-3]}/admin/v1"
            async with session.request(
                method, base + path, json=body or None, headers=headers
            ) as got:
                return Reply(got.status, got.headers, await got.text())

        yield send


async def test_admin_requests_apply_their_amounts_and_terms(seller, send):
    keys, credit = seller.service.keys, {"payment_id": "1", "account": "acme", "amount": "5"}
    reader = AdminTokens(keys.database).create("reader", ["credits:read"])
    assert (await send("POST /credits", reader, source="bank", **credit)).status == 403
    for line, body, status in (
        ("POST /customers", {"name": "acme"}, 400),
        (
            "POST /customers",
            {"name": "acme", "managed": True, "daily_limit": "1", "regions": ["eu"]},
            200,
        ),
        (
            "PATCH /customers/acme",
            {"total_limit": "9", "default_budget": {"daily_limit": "2"}},
            200,
        ),
        ("PATCH /customers/acme", {"total_limit": " "}, 400),
        ("POST /credits", credit | {"source": "bank"}, 200),
        ("POST /credits", credit | {"source": "bank", "amount": "6"}, 409),
        ("POST /credits", credit | {"source": "code"}, 400),
        ("POST /customers/acme/debits", {"id": "1", "amount": "2"}, 200),
        (
            "POST /keys",
            {"name": "bot", "customer": "acme", "total_limit": "3", "rate_limit": 7},
            200,
        ),
        ("POST /keys", {"name": "copy", "like": "bot", "total_limit": "1"}, 400),
        ("POST /keys", {"name": "copy", "like": "bot", "models": ["m-small"]}, 200),
        ("PATCH /keys/bot", {"monthly_limit": "4", "discount": "5"}, 200),
        ("PATCH /keys/bot", {"monthly_limit": "8", "discount": "100"}, 400),
        ("PATCH /keys/copy", {"monthly_limit": "8"}, 400),
        ("DELETE /keys/copy", {}, 200),
        ("POST /customers/acme/pause", {}, 200),
    ):
        assert (await send(line, **body)).status == status, (line, body)
    copy = (await send("GET /keys/copy")).json
    expected = {"regions": ["eu"], "models": ["m-small"], "rate_limit": 7, "discount": 500}
    assert copy == copy | expected | {"hash": None, "is_paused": True}
    assert (copy["revoked_at"] > 0, keys.get("bot").is_lead) == (True, False)
    team = (await send("POST /customers/acme/resume")).json
    assert team == team | {
        "state": "active",
        "available": "3.00",
        "default_budget": {"daily": "2.00"},
    }
    limits = team["limit"], team["members"][1]["budget"]
    assert [{name: row["amount"] for name, row in each.items()} for each in limits] == [
        {"daily": "1.00", "total": "9.00"},
        {"monthly": "4.00", "total": "3.00"},
    ]
    assert (await send("GET /credits?account=ann", reader)).json["data"] == []
    rest = (await send("POST /customers/acme/debits", id="2", kind="chargeback")).json
    assert (rest["kind"], rest["amount"]) == ("chargeback", "3.00")
    await send("POST /keys", name="boss", customer="acme", member="amy", is_lead=True)
    await send("PATCH /keys/boss", acts_for="user", daily_limit="none")
    boss = keys.get("boss")
    assert (boss.identity, boss.is_lead, boss.acts_for) == ("amy", True, "user")
    for path, name in (("/keys/bot/rotate", "bot"), ("/customers/acme/replace-key", "acme")):
        old, secret = keys.get(name), (await send(f"POST {path}")).json["api_key"]
        assert (keys.payer(secret)[0], keys.payer_by_hash(old.hash)) == (name, None)


async def test_a_key_reads_its_own_calls_and_only_a_lead_the_payments(seller, send, monkeypatch):
    async def receipt(_, account, sequence, *, signer):  # the fake ledger signs none
        times = {x.sequence: x.timestamp_ns async for x in client.history(account, signer=signer)}
        return SimpleNamespace(timestamp_ns=times[sequence], encode=lambda: str(sequence))

    async def labeled(_, found, *__, **___):
        return found

    keys, client = seller.service.keys, seller.service.client
    monkeypatch.setattr(type(client.proofs), "receipt", receipt)
    monkeypatch.setattr(type(client.proofs), "labeled", labeled)
    team, main = await seller.team(money=0)
    new = NewMember("amy", {"total": 900}), NewMember("webui", name="webui", is_lead=True)
    (_, amy), (_, front_end) = await seller.service.add(team, new)
    key_changes.set_acts_for(keys.database, keys.get("webui"), "user")
    for name, amount in (("acme", "5"), ("ann", "6")):
        await send("POST /credits", source="bank", payment_id=name, account=name, amount=amount)
    calls = [
        await send("POST /chat/completions", x, **MODEL, messages=HELLO, max_tokens=5)
        for x in (amy, main)
    ]
    own, other = (each.json["tallystick"]["receipt"] for each in calls)

    balance = (await send("GET /balance", amy)).json
    assert (balance["available"], balance["binding_limit"]["remaining"]) == ("4.892", "0.846")
    (call,) = (await send("GET /calls", amy)).json["data"]
    (payment,) = (await send("GET /payments", main)).json["data"]
    assert (call["receipt"], call["cost"], payment["amount"]) == (own, "0.054", "5.00")
    for secret, path, status in (
        (amy, f"calls/{own}/receipt", 200),
        (amy, f"calls/{other}/receipt", 404),
        (main, f"payments/{payment['receipt']}/receipt", 200),
        (main, f"payments/{own}/receipt", 404),
        (amy, f"payments/{payment['receipt']}/receipt", 403),
        *((x, "payments", 403) for x in (amy, front_end, keys.make_child(keys.get("acme"), "c"))),
    ):
        assert (await send(f"GET /{path}", secret)).status == status, path
