"""A hub on a real node: the commission, customers' own reads, and the admin API."""

import asyncio
import json

import pytest
from tests.apps.gateway.hub.real_hub import (
    TOKEN,
    commission_of,
    eventually,
    home,
    place,
)
from tests.apps.gateway.hub.stated_losses import stated
from tests.apps.gateway.monitoring.cures import cured

from tallystick import (
    AsyncClient,
    Client,
    KeyFile,
    Scope,
    SignedReceipt,
    SigningKey,
    write_key_file,
)
from tallystick.environment import MACHINE
from tallystick.statements.commission import Totals, follow
from tallystick_gateway import ApiKeys, limits
from tallystick_gateway.billing.payer import Payee
from tallystick_gateway.hub.commission import collect
from tallystick_gateway.hub.joining import leave_hub
from tallystick_gateway.monitoring import expiry_scan
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store.providers import ProviderStore

__all__ = ["home", "place"]  # fixtures

pytestmark = pytest.mark.extended


async def test_a_key_reads_its_own_calls_and_receipts_and_no_others(place, monkeypatch):
    monkeypatch.setattr(limits, "HISTORY_PAGE_RECORDS", 3)
    monkeypatch.setattr(limits, "MAX_SEARCHED_RECORDS", 5)
    hub = place.hub
    ann, payer = await hub.customer("ann")
    given = [
        (
            lab.owner.principal,
            (
                await hub.client.mandates.give(
                    payer.account,
                    lab.owner.principal,
                    90_000,
                    expires_in_s=3_600,
                    signer=payer.signer,
                )
            ).id,
        )
        for lab in hub.labs.values()
    ]
    bob, _ = await hub.customer("bob")
    await place.start()
    new = {"name": "m", "customer": payer.principal.hex(), "mandates": [x.hex() for _, x in given]}
    added = (await place.send(TOKEN, "POST /admin/v1/keys", new)).json
    assert payer.account.hex() in added["warning"]  # the hub has no name for that account
    mandated = added["api_key"]
    by_name = new | {"name": "by-name", "customer": "ann"}
    assert (await place.send(TOKEN, "POST /admin/v1/keys", by_name)).status == 200
    swapped = await place.send(TOKEN, "POST /admin/v1/keys", new | {"name": "s", "customer": "bob"})
    assert swapped.error == (400, "invalid_value")
    assert "not given by this customer" in swapped.json["error"]["message"]
    unknown = new | {"name": "n", "mandates": ["0" * 32]}
    assert (await place.send(TOKEN, "POST /admin/v1/keys", unknown)).error == (400, "invalid_value")
    receipts = {ann: [], mandated: [], bob: []}
    for provider in ("lab-a", "lab-b", "lab-b", "lab-a", "lab-a"):
        for key, own in receipts.items():
            own.append(await place.receipt(key, provider=provider))
    for key, own in receipts.items():
        calls, page = [], {"next_cursor": "", "has_more": True}
        while page["has_more"]:
            page = (
                await place.send(key, f"GET /v1/calls?limit=2&cursor={page['next_cursor']}")
            ).json
            calls += page["data"]
        assert [each["receipt"] for each in calls] == own[::-1]
        wanted = {
            "model": "m-small",
            "provider": "lab-a",
            "cost": "0.000000422",
            "estimated": False,
        }
        assert calls[0].items() >= (wanted | {"usage": {"input": 7, "output": 5}}).items()
        proof = SignedReceipt.parse((await place.send(key, f"GET /v1/calls/{own[1]}/receipt")).text)
        proof.verify(hub.client.genesis)
        assert proof.sequence == own[1]
        for other in (0, 1, 10**18, *(x[1] for x in receipts.values() if x is not own)):
            reply = await place.send(key, f"GET /v1/calls/{other}/receipt")
            assert reply.error == (404, "call_not_found")
    assert (await place.send(ann, "GET /v1/calls?limit=0")).json["error"]["param"] == "limit"
    assert (await place.send("sk-tally-no", "GET /v1/calls")).status == 401


async def test_grant_restricted_to_a_provider_pays_that_provider(place):
    hub, b = place.hub, place.hub.labs["lab-b"]
    api_key, payer = await hub.customer("ann", money=0)
    _, sponsor = await hub.customer("sponsor")
    only_b = await hub.client.grants.make_list([b.owner.principal], signer=sponsor.signer)
    await hub.client.grants.make(
        sponsor.account,
        payer.principal,
        50_000,
        ends_in_s=86_400,
        providers=only_b.id,
        signer=sponsor.signer,
    )
    await place.start()
    assert (await place.chat(api_key)).json["tallystick"]["provider"] == "lab-b"
    assert await hub.earned() == {"lab-b": b.cost()}
    (call,) = (await place.send(api_key, "GET /v1/calls")).json["data"]
    assert (call["cost"], call["paid"]) == ("0.0000012", "0.00")


async def test_the_admin_api_adds_a_customer_and_manages_its_keys(place):
    hub, key = place.hub, SigningKey(MACHINE.random_bytes(32))
    await hub.client.keys.add(key, Scope.REGISTER)
    write_key_file(hub.directory / "register.key", KeyFile(key, hub.client.principal))
    await place.start(register_key=hub.directory.joinpath("register.key"))

    async def admin(request, body=None):
        return await place.send(TOKEN, request.replace(" /", " /admin/v1/"), body)

    new = {"name": "ann", "daily_limit": "0.50", "regions": []}
    made = (await admin("POST /customers", new)).json
    owner, api_key = KeyFile.decode(made["owner_key_file"]), made["api_key"]
    stored = b"".join(path.read_bytes() for path in hub.directory.iterdir())
    assert not any(x in stored for x in (owner.key.seed, owner.key.seed.hex().encode()))
    await hub.client.units.issue("USD", made["account"], 10**6, signer=hub.issuer)
    assert (await place.chat(api_key)).status == 200
    balance = (await place.send(api_key, "GET /v1/balance")).json
    assert [balance[x] for x in ("available", "held", "unit")] == ["0.000999578", "0.00", "USD"]
    (limit,) = balance["limits"]
    assert (limit["remaining"], limit["resets_at"] % 86_400) == ("0.499999578", 0)
    assert [x["available"] for x in (await admin("GET /customers")).json["data"]] == ["0.000999578"]

    second = (
        await admin("POST /keys", {"name": "two", "like": "ann", "providers": ["lab-b"]})
    ).json
    assert (await admin("PATCH /keys/two", {"discount": "50"})).json["providers"] == ["lab-b"]
    assert (await admin("DELETE /keys/ann")).json["revoked_at"]
    rotated = (await admin("POST /keys/two/rotate")).json["api_key"]
    assert (await place.chat(rotated)).json["tallystick"]["cost"] == "0.0000006 USD"
    assert (await place.chat(second["api_key"])).status == 401
    page = (await admin("GET /keys?limit=1&cursor=ann")).json
    assert [(x["name"], x["hash"]) for x in page["data"]] == [("two", None)]

    for request, body, status, said in (
        ("POST /customers", new, 409, "ann"),
        ("POST /customers", new | {"name": "b", "daily_limit": "x"}, 400, "daily_limit"),
        ("POST /customers", {"name": "../b", "daily_limit": "1"}, 400, "name"),
        ("PATCH /keys/two", {"rate_limit": "9"}, 400, "rate_limit"),
        ("PATCH /keys/two", {"hash": "0"}, 400, "hash"),
        ("GET /keys/nobody", None, 404, "nobody"),
        ("DELETE /providers/nobody", None, 404, "nobody"),
        ("PUT /keys", None, 404, "Expected"),
    ):
        reply = await admin(request, body)
        assert (reply.status, said in reply.json["error"]["message"]) == (status, True), request
    for wrong in ("", rotated, TOKEN[1:]):
        assert (await place.send(wrong, "GET /admin/v1/keys")).error == (401, "invalid_admin_token")
    assert (await place.chat(TOKEN)).status == 401


async def test_a_provider_is_added_only_if_the_hub_can_charge_and_collect(place):
    hub, (a, b) = place.hub, place.hub.labs.values()
    await place.start()
    reader = SigningKey(MACHINE.random_bytes(32))
    await hub.client.keys.add(reader, Scope.READ, signer=a.owner)
    for change, said in (
        ({"fee_card": None}, "commission of 2.50 %"),
        ({"meter_key": reader.seed.hex()}, "not a valid METER key"),
        ({"meter_key": a.owner.key.seed.hex()}, "not a valid METER key"),
        ({"meter_key": b.file.meter_key}, "not a valid METER key"),
        ({"account": b.file.account}, "does not belong to it"),
        ({"name": "lab-b"}, "already exists"),
        ({"name": "default"}, "own provider"),
        ({}, '"lab-a"'),
    ):
        reply = await place.send(
            TOKEN, "POST /admin/v1/providers", json.loads(a.file.encode()) | change
        )
        assert (said in reply.text, reply.status == 200) == (True, not change), reply.text
    assert a.file.meter_key not in (await place.send(TOKEN, "GET /admin/v1/providers")).text
    api_key, _ = await hub.customer("ann")
    assert (await place.send(TOKEN, "DELETE /admin/v1/providers/lab-a")).status == 200

    async def avoids_a():
        return (await place.chat(api_key)).json["tallystick"]["provider"] == "lab-b"

    await eventually(avoids_a)


async def test_a_provider_leaves_during_a_call_and_no_money_stays_held(place):
    hub, a = place.hub, place.hub.labs["lab-a"]
    api_key, payer = await hub.customer("ann")
    await place.start()
    a.model.stops_at = 2
    running = asyncio.create_task(place.chat(api_key, stream=True))

    async def has_begun():
        return a.model.sent == 2

    def leave():
        with Client.from_profile(hub.home) as client:
            return [leave_hub(client, a.file, owner=a.owner) for _ in range(2)]

    await eventually(has_begun)
    assert await asyncio.to_thread(leave) == [1, 0]
    a.model.goes_on.set()
    assert (await running).status == 200
    assert await hub.client.accounts.balance(payer.account, signer=payer.signer) == 100_000
    assert (await place.chat(api_key)).json["tallystick"]["provider"] == "lab-b"


async def test_the_commission_is_rounded_once_less_refunds_and_taken_once(place, monkeypatch):
    monkeypatch.setattr(limits, "COMMISSION_EVERY_S", 3_600)
    hub, client, a = place.hub, place.hub.client, place.hub.labs["lab-a"]
    api_key, payer = await hub.customer("ann")
    await place.start()
    card = await client.cards.read(a.file.fee_card_id)
    payee = Payee(a.file.account_id, a.file.signer(a.file.meter_key))
    own = await hub.stack.enter_async_context(
        AsyncClient.from_profile(hub.home, key=hub.directory / "meter.key")
    )

    async def collected():
        """Three replicas collect at once, each without any state."""
        account = bytes.fromhex(place.settings.account)
        totals = await follow(own, payee.account, card.row.card, Totals(), payee.signer)
        await asyncio.gather(*(collect(own, account, payee, card, totals) for _ in range(3)))
        return await place.commission()

    for calls in (1, 2, 3):  # each is 10.55, so rounding them one by one would give 33
        receipt = await place.receipt(api_key)
        assert await collected() == commission_of(calls * a.cost())
    assert await collected() == 32
    await client.payments.refund(receipt, 400, signer=a.owner)
    gift = await client.payments.transfer(payer.account, payee.account, 5_000, signer=payer.signer)
    await client.payments.refund(gift.sequence, 4_000, signer=a.owner)  # must not lower it
    assert await collected() == 32
    await place.receipt(api_key), await place.receipt(api_key)
    assert await collected() == commission_of(5 * a.cost() - 400) == 43


async def test_a_provider_withholds_no_more_commission_than_stated(place, monkeypatch):
    monkeypatch.setattr(limits, "COMMISSION_EVERY_S", 0.2)
    client, a, worst = place.hub.client, place.hub.labs["lab-a"], stated("commission unpaid")
    (mandate,) = await client.mandates(signer=a.owner)
    await client.mandates.end(mandate.mandate, signer=a.owner)
    api_key, payer = await place.hub.customer("ann", money=100 * worst)
    hold = await client.holds.reserve(
        payer.account, a.file.account_id, 40 * worst, signer=payer.signer
    )
    await client.holds.capture(hold.id, 40 * worst, final=True, signer=a.owner)
    await place.start()
    store = ProviderStore(ApiKeys(place.hub.directory).database)
    await eventually(lambda: asyncio.to_thread(lambda: store.all()[0].arrears == worst))
    assert (await place.chat(api_key)).json["tallystick"]["provider"] == "lab-a"
    await eventually(lambda: asyncio.to_thread(lambda: store.all()[0].is_suspended))


async def test_arrears_stop_routing_until_they_are_paid(place, monkeypatch):
    monkeypatch.setattr(expiry_scan, "EVERY_S", 0.5)
    monkeypatch.setattr(limits, "COMMISSION_EVERY_S", 0.2)
    hub, client, a = place.hub, place.hub.client, place.hub.labs["lab-a"]
    api_key, _ = await hub.customer("ann", money=10**9)
    (mandate,) = await client.mandates(signer=a.owner)
    await client.mandates.end(mandate.mandate, signer=a.owner)
    await place.start(max_arrears="0.00000003")

    async def serves(name):
        return (await place.chat(api_key)).json["tallystick"]["provider"] == name

    await eventually(lambda: serves("lab-b"))
    member = ProviderStore(ApiKeys(hub.directory).database).all()[0]
    assert (member.is_suspended, member.arrears > 30, member.totals.collected) == (True, True, 0)
    async with cured(hub.directory, ProblemKind.PROVIDER_SUSPENDED, "lab-a"):
        await client.mandates.give(
            a.file.account_id,
            hub.principal,
            10**9,
            expires_in_s=3_600,
            card=mandate.card,
            signer=a.owner,
        )
    await eventually(lambda: serves("lab-a"))

    async def is_exact():
        return await place.commission() == sum(map(commission_of, (await hub.earned()).values()))

    await eventually(is_exact)
