"""After a restore of its ledger or its database, a gateway makes them agree before it serves."""

import asyncio
from contextlib import AsyncExitStack, closing
from unittest.mock import Mock

import pytest
from tests.apps.gateway.top_up.conftest import TopUpShop, on_both

from tallystick import (
    AccessDenied,
    AccountFlags,
    ConnectionFailed,
    LimitExceeded,
    Scope,
    SigningKey,
)
from tallystick.environment import MACHINE
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_gateway import Gateway
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.customers import custody, repair
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.repair import Repairs
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.runtime.components import open_components
from tallystick_gateway.store import audit_log, debits, maintenance
from tallystick_gateway.store.audit_log import LOST_CHANGE
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import RETURN

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


async def allow_registering(shop: TopUpShop) -> None:
    key = SigningKey(MACHINE.random_bytes(32))
    await shop.client.keys.add(key, Scope.REGISTER)
    write_key_file(shop.settings.directory / "register.key", KeyFile(key, shop.client.principal))
    shop.configure(register_key="register.key")


async def add(teams: Customers, team, name: str, monthly: int) -> None:
    await teams.add(team, [NewMember(name, {"monthly": monthly}, name)])


async def spends_exactly(shop: TopUpShop, name: str, amount: int) -> None:
    payer = shop.customers.keys.payer_of(name)
    accounts = payer.account, shop.settings.account
    await shop.client.payments.transfer(*accounts, amount, signer=payer.signer)
    with pytest.raises(LimitExceeded):
        await shop.client.payments.transfer(*accounts, 1, signer=payer.signer)


async def start(shop: TopUpShop) -> bool:
    """Catches up as a starting gateway does. Returns whether there was a restore to handle."""
    handler = Repairs(shop.customers, shop.top_ups.retry_pending)
    handler.on_restore = Mock()
    await handler.catch_up()
    await handler.finish_pending()
    return handler.on_restore.called


def alerts(shop: TopUpShop) -> list[tuple[str, str]]:
    found = audit_log.latest(shop.database, LOST_CHANGE, 100)
    return sorted((each.subject, each.text("problem")) for each in found)


@on_both
async def test_a_restored_ledger_gets_all_that_the_gateway_can_sign(shop: TopUpShop, kind):
    await allow_registering(shop)
    teams, files = shop.customers, []
    team, capped, leaving = [await shop.team(name, 1000) for name in ("team", "capped", "leaving")]
    for name in ("lowered", "raised", "leaked"):
        await add(teams, team, name, 50)
    own, _ = await teams.create(CustomerDetails("own", limit={"monthly": 50}), None, files.append)
    as_owner = Customers(teams.client, teams.keys, teams.settings, files[0].signer())
    await add(as_owner, own, "gone", 5)
    revoked = [teams.keys.payer_of(name) for name in ("leaked", "gone")]
    async with shop.losing_records():
        await teams.set_budget(team, "lowered", {"monthly": 2})
        await teams.set_budget(team, "raised", {"monthly": 70})
        await teams.set_limit(capped, {"daily": 3})
        await add(teams, team, "late", 5)
        for name in ("leaked", "gone"):
            await teams.revoke(name)
        await teams.add(team, [NewMember("leaked", name="leaked")])
        await teams.close(leaving)
        new, secret = await teams.create(CustomerDetails("new", limit={"total": 8}))
        await shop.top_ups.credit("bank", "new", new.id, 100)
        await teams.withdraw(new, RETURN, "payout", 60)
        await as_owner.set_limit(own, {"monthly": 10**9})
        await add(as_owner, own, "unsigned", 5)
    if kind == "postgresql":  # a command has given up on the lost customer, and replicas race
        await shop.top_ups.retry_pending()
        handlers = [Repairs(teams, shop.top_ups.retry_pending) for _ in range(2)]
        await asyncio.gather(*(each.catch_up() for each in handlers))

    async with Gateway(shop.settings):
        assert (await teams.account(await teams.customer("new"))).available == 40
    assert teams.keys.get("new").hash == hash_of(secret)
    allowed = {"lowered": 2, "raised": 70, "late": 5, "leaked": 50, "capped": 3, "new": 8}
    for name, amount in allowed.items():
        await spends_exactly(shop, name, amount)
    for payer in revoked:
        with pytest.raises(AccessDenied):
            await shop.client.accounts.get(payer.account, signer=payer.signer)
    assert AccountFlags.CLOSED in (await teams.account(leaving)).flags
    assert [(name, text[:48]) for name, text in alerts(shop)] == [
        ("own", "Its owner must set its limit again: monthly 1.00"),
        ("own", "The SPEND key or the mandate of unsigned is lost"),
    ]


async def test_an_idle_gateway_catches_up_before_it_takes_calls_again(shop: TopUpShop, monkeypatch):
    async def fail(*_, **__):
        raise ConnectionFailed("The ledger is down.")

    team = await shop.team("team", 100)
    async with AsyncExitStack() as stack:
        parts = await open_components(stack, shop.settings)
        with monkeypatch.context() as outage:
            outage.setattr(repair, "read_restores", fail)
            outage.setattr(type(parts.client), "status", fail)
            await parts.check_for_restore()
            await asyncio.sleep(0)
            assert parts.holds.health.is_unreachable
            outage.undo()
            outage.setattr(repair, "read_restores", fail)
            async with shop.losing_records():
                await shop.customers.set_limit(team, {"daily": 3})
        await parts.holds.health.pause(120)
        await spends_exactly(shop, "team", 3)


async def test_a_lost_customer_comes_back_once_the_gateway_can_register_it(shop: TopUpShop):
    async with shop.losing_records():
        team = await shop.team("new", 100)
        await shop.customers.withdraw(team, RETURN, "payout", 60)
        await shop.customers.pause(team)
    await start(shop)
    ((_, problem),) = alerts(shop)
    assert "Restart the gateway with a valid register_key" in problem
    await allow_registering(shop)
    await start(shop)
    team = await shop.customers.customer("new")
    assert (team.state, (await shop.customers.account(team)).available) == ("paused", 40)


async def test_the_advice_after_a_lost_custody_rotation_works(shop: TopUpShop, tmp_path):
    await allow_registering(shop)
    teams = shop.customers
    await start(shop)  # handles the restores of other tests
    custody.export_seed(shop.database, tmp_path / "old")
    team = await shop.team("team")
    await shop.top_ups.credit("bank", "team", team.id, 100)
    leaving = await shop.team("leaving", 100)
    await add(teams, team, "ann", 50)
    stolen = [await teams.owner(team), teams.keys.payer_of("ann").signer]
    limits = await shop.client.limits(signer=stolen[0])
    async with shop.losing_records():
        await custody.replace_seed(teams, MACHINE.random_bytes(32))
        await teams.set_budget(team, "ann", {"monthly": 2})
        await teams.withdraw(team, RETURN, "payout", 60)
        await teams.close(leaving)
    assert await start(shop)
    assert not await start(shop)  # the seller may never find the old seed
    assert (await teams.customer("team")).account == team.account
    assert "with the old seed" in dict(alerts(shop))["team"]

    await custody.recover(teams, custody.read_seed(tmp_path / "old"), gap=20)
    assert await custody.replace_seed(teams, MACHINE.random_bytes(32)) == (2, [])
    await start(shop)
    assert (await teams.account(team)).available == 100
    assert debits.get(shop.database, team.account, "payout").shortfall == 60
    assert AccountFlags.CLOSED in (await teams.account(leaving)).flags
    assert len(await shop.client.limits(signer=await teams.owner(team))) == len(limits)
    await spends_exactly(shop, "ann", 2)
    for signer in stolen:
        with pytest.raises(AccessDenied):
            await shop.client.accounts.get(team.id, signer=signer)


async def test_a_lost_rotation_does_not_replace_a_reopened_account(shop: TopUpShop):
    await allow_registering(shop)
    async with shop.losing_records():
        await shop.team("team")
    await start(shop)
    reopened = await shop.customers.customer("team")
    async with shop.losing_records():
        await custody.replace_seed(shop.customers, MACHINE.random_bytes(32))
    await start(shop)
    assert (await shop.customers.customer("team")).account == reopened.account
    assert "with the old seed" in dict(alerts(shop))["team"]


async def test_every_worker_learns_of_a_restore_without_an_outage(shop: TopUpShop):
    handlers = [Repairs(shop.customers, shop.top_ups.retry_pending) for _ in range(2)]
    for handler in handlers:
        await handler.catch_up()
        handler.on_restore = Mock()
    async with shop.losing_records():
        pass
    for handler in handlers * 2:
        await handler.catch_up()
        handler.on_restore.assert_called_once()


async def test_an_older_database_follows_the_ledger(shop: TopUpShop, tmp_path):
    teams = shop.customers
    await start(shop)  # handles the restores of other tests
    team, leaving = await shop.team("team", 100), await shop.team("leaving")
    for name in ("lowered", "leaked"):
        await add(teams, team, name, 50)
    maintenance.back_up(shop.database, tmp_path / "backup")
    await teams.set_budget(team, "lowered", {"monthly": 2})
    await teams.revoke("leaked")
    await teams.close(leaving)
    async with shop.losing_records():
        pass
    with closing(Database(tmp_path / "restored")) as database:
        maintenance.restore(database, tmp_path / "backup")
        shop.database = database
        await start(shop)
        active = {key.name for key in shop.customers.keys.select(revoked_at=0)}
        assert (active, alerts(shop)) == ({"team", "lowered"}, [])
        await spends_exactly(shop, "lowered", 2)
