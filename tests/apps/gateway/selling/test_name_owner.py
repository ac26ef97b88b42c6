"""Models are sold under names that the gateway has registered without the seller's OWNER key."""

import asyncio

import pytest

from tallystick import AccountRow, NameKind
from tallystick_gateway import ApiKeys, Gateway
from tallystick_gateway.selling.name_owner import NameOwner
from tallystick_gateway.store import name_owner
from tallystick_ledger.records import Reserve

pytestmark = pytest.mark.thorough

NEW = NameKind.MODEL, "m-new"


@pytest.fixture
def settings(place):
    return place.settings({"sold_as": NEW[1]}, register_key="../operator.key")


async def model_of_a_call(place, settings):
    async with Gateway(settings) as gateway:
        assert (await place.chat(gateway)).status == 200
    return place.sent(Reserve)[-1].terms.model


async def test_only_the_sellers_names_count_and_then_the_name_owners(place, settings):
    market, names = place.market, place.market.client.names
    await names.register(*NEW, signer=market.payer)
    used = await model_of_a_call(place, settings)
    owner = name_owner.read(ApiKeys(place.directory).database)
    assert (await names.get([used]))[used].owner == owner.principal != market.payer.principal
    assert not [each async for each in market.client.rows(AccountRow, signer=owner)]
    assert place.charged[0][:2] == (7, 5), "the meters are the seller's"
    assert await model_of_a_call(place, place.settings({"sold_as": NEW[1]})) == used
    sellers = await names.register(*NEW, signer=market.payee)
    assert await model_of_a_call(place, settings) == sellers.id


async def test_concurrent_workers_agree_on_a_name(place, settings):
    database = ApiKeys(place.directory).database
    owners = [NameOwner(place.market.client, database, settings) for _ in range(3)]
    found = await asyncio.gather(*(each.register([NEW]) for each in owners))
    assert found == [found[0]] * 3


async def test_a_key_that_cannot_register_disables_only_the_new_model(place, settings, caplog):
    routes = place.settings().routes | {"new": settings.routes["m-small"]}
    await model_of_a_call(place, place.settings(routes=routes, register_key="meter.key"))
    assert "m-new. The gateway cannot register it" in caplog.text
