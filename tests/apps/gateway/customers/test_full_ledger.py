"""A gateway starts while the ledger refuses writes, and finishes pending changes later."""

import asyncio

import pytest
from tests.apps.gateway.conftest import PRICES
from tests.apps.gateway.waiting import until
from tests.client.fake_node import Manner

from tallystick_gateway import Gateway, limits
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.settings import Route
from tallystick_gateway.store import customers, members

pytestmark = pytest.mark.asyncio


async def test_a_revocation_and_a_new_model_wait_for_room(seller, monkeypatch):
    monkeypatch.setattr(limits, "FINISH_EVERY_S", 0.05)
    monkeypatch.setattr(limits, "RELOAD_EVERY_S", 0.02)
    service, place, (team, main) = seller.service, seller.place, await seller.team()
    ((name, secret),) = await service.add(team, [NewMember("ann")])
    new = Route(upstream=place.model.url, max_output=9, prices=PRICES)
    settings = seller.settings.model_copy(update={"routes": seller.settings.routes | {"new": new}})
    manners = place.market.cluster.nodes[0].manners
    manners.extend([Manner.STORAGE_FULL] * 100_000)

    await service.revoke(name)
    customers.change_wanted(service.database, team, is_unchecked=True)
    async with Gateway(settings) as gateway:
        assert (await seller.chat(gateway, secret)).error == (401, "invalid_api_key")
        assert members.unfinished_accounts(service.database) == {team.account}
        manners.clear()
        await until(lambda: not members.unfinished_accounts(service.database))
        await until(lambda: not customers.unfinished(service.database))
        for _ in range(600):
            if (reply := await seller.chat(gateway, main, model="new")).status == 200:
                break
            await asyncio.sleep(0.05)
        assert reply.status == 200
