"""A hub on a real node with all that the admin API needs: a float, a REGISTER key and a console."""

import asyncio

import pytest_asyncio
from tests.apps.gateway.hub.real_hub import (
    TOKEN,  # noqa: F401 - fixtures
    Place,
    home,  # noqa: F401 - fixtures
    place,  # noqa: F401 - fixtures
)

from tallystick import Client, KeyFile, Scope, SigningKey, write_key_file
from tallystick.environment import MACHINE
from tallystick_gateway import ApiKeys
from tallystick_gateway.runtime.supervisor import ConsoleProcess
from tallystick_gateway.settings import FILE_NAME, Console, as_toml
from tallystick_gateway.top_up import open_float


@pytest_asyncio.fixture
async def shop(place: Place, monkeypatch) -> Place:  # noqa: F811
    """Its gateway has not started, and its float is empty."""
    monkeypatch.setattr(ConsoleProcess, "start", lambda *_: None)
    hub, key = place.hub, SigningKey(MACHINE.random_bytes(32))
    await hub.client.keys.add(key, Scope.REGISTER)
    write_key_file(file := hub.directory / "register.key", KeyFile(key, hub.client.principal))
    owner = await hub.register()

    def create():
        with Client.from_profile(hub.home) as client:
            return open_float(client, hub.directory, owner=owner, unit="USD", daily_limit=10**12)

    more = {"top_up": await asyncio.to_thread(create), "console": Console(), "register_key": file}
    place.settings, place.keys = place.settings.model_copy(update=more), ApiKeys(hub.directory)
    (hub.directory / FILE_NAME).write_text(as_toml(place.settings))
    return place


async def fill_float(shop: Place, amount: int = 10**11) -> None:
    account = shop.settings.top_up.account
    await shop.hub.client.units.issue("USD", account, amount, signer=shop.hub.issuer)
