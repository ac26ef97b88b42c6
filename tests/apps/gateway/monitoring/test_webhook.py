"""The webhook and its alerts, with a real node and a receiver that checks the signatures."""

import asyncio
import sys
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial

import pytest
from tests.apps.gateway.http.admin_shop import home, place, shop
from tests.apps.gateway.monitoring.webhook_receiver import receiver
from tests.apps.gateway.replica_processes import replica, until
from tests.apps.gateway.top_up.conftest import database, on_both, server

from tallystick import AsyncClient, ConfigurationError, LimitOf, Scope, Signer, SigningKey
from tallystick_gateway import background, limits
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.teams import NewMember
from tallystick_gateway.monitoring import expiry_scan
from tallystick_gateway.monitoring.webhook import WebhookSender
from tallystick_gateway.routing.count_ratio import CountRatio
from tallystick_gateway.settings import FILE_NAME, as_toml
from tallystick_gateway.settings.webhook import SECRET_VARIABLE, Webhook, read_secret
from tallystick_gateway.store import audit_log, outbox
from tallystick_gateway.store.async_database import AsyncDatabase

__all__ = ["database", "home", "place", "receiver", "server", "shop"]  # fixtures

_SHORT_LEASE = (
    "from tallystick_gateway import limits; limits.WEBHOOK_TIMEOUT_S = 2; "
    "from tallystick.cli import main; main()"
)


@pytest.mark.parametrize("secret", ["", "whsec_", "whsec_c2hvcnQ=", "not base64!" * 9, "é" * 44])
def test_an_invalid_secret_is_refused(monkeypatch, secret):
    monkeypatch.setenv(SECRET_VARIABLE, secret)
    with pytest.raises(ConfigurationError, match=SECRET_VARIABLE):
        read_secret()


@pytest.mark.extended
@pytest.mark.cluster
async def test_events_arrive_in_order_despite_a_receiver_that_is_down_and_a_kill(shop, receiver):
    webhook = Webhook(url=f"http://{receiver.address}/hook?token=hidden", events=("test.*",))
    settings = shop.settings.model_copy(update={"webhook": webhook, "console": None})
    (settings.directory / FILE_NAME).write_text(as_toml(settings))
    for number in range(5):
        audit_log.notify(shop.keys.database, "test.sent", str(number), "")
        audit_log.notify(shop.keys.database, "other", "", "")
    start = partial(replica, settings.directory, 1, [sys.executable, "-c", _SHORT_LEASE])
    async with start() as running:
        await until(lambda: "The webhook did not take" in running.log)
        receiver.status = 307
        receiver.is_answering.set()
        await receiver.listen(shop.hub.stack)
        await until(lambda: "status 307" in running.log)
        receiver.is_answering.clear()
        seen = len(receiver.attempts)
        await until(lambda: receiver.attempts[seen:])
        assert "hidden" not in running.log
        running.kill()
    async with start():
        receiver.status = 200
        receiver.is_answering.set()
        await until(lambda: receiver.taken[4:])
    assert "".join(x["data"]["subject"] for x in receiver.taken) == "01234"
    assert len({x["data"]["id"] for x in receiver.attempts}) == 5


@pytest.mark.extended
@on_both
async def test_one_of_two_replicas_sends_and_the_other_takes_over(database, receiver, monkeypatch):
    monkeypatch.setattr(limits, "WEBHOOK_POLL_S", 0.01)
    receiver.is_answering.set()
    async with AsyncExitStack() as stack:
        await receiver.listen(stack)
        senders = {}
        for _ in range(2):
            shared = AsyncDatabase(database, is_shared=True)
            sender = WebhookSender(shared, Webhook(url=f"http://{receiver.address}"))
            senders[sender] = own = await stack.enter_async_context(AsyncExitStack())
            own.callback(shared.close)
            own.push_async_callback(sender.close)
            background.start(own, sender.run)
        for count in (20, 40):
            for number in range(count - 20, count):
                await asyncio.to_thread(audit_log.notify, database, "alert.test", str(number), "")
            await until(lambda n=count: len(receiver.taken) >= n)
            await until(
                lambda: audit_log.last_number(database) == outbox._cursor(database)["number"]
            )
            (active,) = (each for each in senders if each.has_lease)
            await senders.pop(active).aclose()
    assert [int(x["data"]["subject"]) for x in receiver.attempts] == [*range(40)]


@pytest.mark.extended
@pytest.mark.cluster
async def test_each_alert_is_sent_once(shop, receiver, monkeypatch):
    monkeypatch.setattr(limits, "ALERTS_EVERY_S", 0.1)
    monkeypatch.setattr(limits, "WEBHOOK_POLL_S", 0.1)
    monkeypatch.setattr(expiry_scan, "EVERY_S", 0.5)
    client, issuer = shop.hub.client, shop.hub.issuer
    receiver.is_answering.set()
    await receiver.listen(shop.hub.stack)
    _, payer = await shop.hub.customer("owner")
    spender = Signer(SigningKey(bytes(32)), payer.principal)
    await client.keys.add(spender.key, Scope.SPEND, signer=payer.signer)
    key = shop.keys.make("ann", replace(payer, signer=spender))
    await shop.hub.customer("idle", money=0)
    of_key = LimitOf.key(spender.public_key)
    await client.limits.set(of_key, "USD", 10**6, signer=payer.signer)
    await shop.start(webhook=Webhook(url=f"http://{receiver.address}", low_balance="0.0000992"))

    async def some_rounds():
        await asyncio.sleep(1)
        return [len(receiver.of(x)) for x in ("budget", "low_balance", "dispute", "float_empty")]

    receipt = await shop.receipt(key, provider="lab-a")
    await until(lambda: receiver.of("float_empty"))
    assert await some_rounds() == [0, 0, 0, 1]
    await shop.receipt(key, provider="lab-a")
    await client.disputes.open(receipt, 5, signer=payer.signer)
    await client.limits.set(of_key, "USD", 1_056, signer=payer.signer)
    await until(lambda: receiver.taken[2:])
    assert await some_rounds() == [0, 1, 1, 1]
    await client.limits.set(of_key, "USD", 1_055, signer=payer.signer)  # two calls are 80 %
    await until(lambda: receiver.taken[3:])
    assert await some_rounds() == [1, 1, 1, 1]
    budget, low, dispute = (receiver.of(x)[0] for x in ("budget", "low_balance", "dispute"))
    assert (budget["keys"], budget["used"], budget["window"]) == (["ann"], "0.000000844", "day")
    assert (low["balance"], dispute["receipt"]) == ("0.000099156", receipt)
    await client.units.issue("USD", payer.account, 1, signer=issuer)
    await until(lambda: receiver.of("low_balance")[1:])

    assert not receiver.of("inflated_counts")
    monkeypatch.setattr(CountRatio, "shown", 1.5)
    await until(lambda: receiver.of("inflated_counts")[1:])
    await some_rounds()
    assert receiver.of("inflated_counts") == [{"model": "m-small", "ratio": 1.5}] * 2  # both labs


@pytest.mark.extended
@pytest.mark.cluster
async def test_a_members_budget_and_its_teams_are_reported(shop, receiver, monkeypatch):
    monkeypatch.setattr(limits, "ALERTS_EVERY_S", 0.1)
    receiver.is_answering.set()
    await receiver.listen(shop.hub.stack)
    await shop.start(webhook=Webhook(url=f"http://{receiver.address}", events=("alert.budget",)))
    key = shop.settings.file(shop.settings.key)
    async with AsyncClient.from_profile(shop.hub.home, key=key) as client:
        teams, ample = Customers(client, shop.keys, shop.settings), {"monthly": 10**6}
        team, _ = await teams.create(CustomerDetails("team", limit=ample))
        (name, secret), _ = await teams.add(team, [NewMember(x, ample) for x in ("ann", "bob")])
        await shop.hub.client.units.issue("USD", team.id, 10**6, signer=shop.hub.issuer)
        await shop.receipt(secret, provider="lab-a")
        await teams.set_budget(team, "ann", {"monthly": 500})
        await until(lambda: receiver.taken)
        await teams.set_limit(team, {"monthly": 500})
        await until(lambda: receiver.taken[1:])
    assert [(x["keys"], x["window"]) for x in receiver.of("budget")] == [
        ([name], "month"),
        ([], "month"),
    ]


@pytest.mark.extended
@pytest.mark.cluster
async def test_a_team_without_its_main_key_is_reported_once(shop, receiver, monkeypatch):
    monkeypatch.setattr(limits, "ALERTS_EVERY_S", 0.1)
    receiver.is_answering.set()
    await receiver.listen(shop.hub.stack)
    await shop.start(webhook=Webhook(url=f"http://{receiver.address}"))
    key = shop.settings.file(shop.settings.key)
    async with AsyncClient.from_profile(shop.hub.home, key=key) as client:
        teams = Customers(client, shop.keys, shop.settings)
        team, _ = await teams.create(CustomerDetails("team"))
        ((name, secret),) = await teams.add(team, [NewMember("ann")])
        await Customers(client, shop.keys, shop.settings).revoke("team")
        await shop.hub.client.units.issue("USD", team.id, 10**6, signer=shop.hub.issuer)
        receipt = await shop.receipt(secret, provider="lab-a")
        await client.disputes.open(receipt, 5, signer=shop.keys.payer_of(name).signer)
    await until(lambda: receiver.of("dispute") and receiver.of("low_balance"))
    await asyncio.sleep(1)
    for kind in ("dispute", "low_balance"):
        assert [each["account"] for each in receiver.of(kind)] == [team.account]
