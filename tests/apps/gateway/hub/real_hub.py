"""A hub with a commission on a real node."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass

import aiohttp
import pytest
import pytest_asyncio
from tests.apps.gateway.conftest import HELLO, Reply
from tests.apps.gateway.fake_hub import Hub
from tests.apps.gateway.processes import SHOP, hub_ledger, whose

from tallystick import AsyncClient, Client, Signer
from tallystick_gateway import Gateway, Settings, open_gateway
from tallystick_gateway.http.admin import TOKEN_VARIABLE

TOKEN = "t" * 32
COMMISSION = "2.5"


def commission_of(routed: int) -> int:
    return (routed * 25 + 500) // 1_000


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    directory = tmp_path_factory.mktemp("hub") / "ledger"
    with hub_ledger(directory, 1, COMMISSION):
        yield directory


@dataclass
class Place:
    hub: Hub
    settings: Settings
    session: aiohttp.ClientSession
    url: str = ""

    async def start(self, **changes) -> None:
        gateway = Gateway(self.settings.model_copy(update=changes))
        self.url = (await self.hub.stack.enter_async_context(gateway)).url.removesuffix("/v1")

    async def send(self, key: str, request: str, body=None) -> Reply:
        method, path = request.split()
        headers = {"Authorization": f"Bearer {key}"}
        async with self.session.request(method, self.url + path, json=body, headers=headers) as got:
            return Reply(got.status, got.headers, await got.text())

    async def chat(self, key: str, **fields) -> Reply:
        body = {"model": "m-small", "messages": HELLO, "max_tokens": 5} | fields
        return await self.send(key, "POST /v1/chat/completions", body)

    async def receipt(self, key: str, **fields) -> int:
        return (await self.chat(key, **fields)).json["tallystick"]["receipt"]

    async def commission(self) -> int:
        return await self.hub.client.accounts.balance(self.settings.account, signer=self.hub.issuer)


@pytest_asyncio.fixture
async def place(home, tmp_path, monkeypatch):
    monkeypatch.setenv(TOKEN_VARIABLE, TOKEN)
    shop = Signer(SHOP, whose(home, "shop"))

    def create() -> Settings:
        with Client.from_profile(home) as client:
            options = {"profile": home, "listen": "127.0.0.1:0", "commission": COMMISSION}
            return open_gateway(client, tmp_path, unit="USD", owner=shop, routes={}, **options)

    settings = await asyncio.to_thread(create)
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(AsyncClient.from_profile(home))
        hub = Hub(home, tmp_path, "USD", client, shop.principal, shop, stack)
        await hub.join("lab-a", (31, 41), commission=COMMISSION)
        await hub.join("lab-b", (100, 100), commission=COMMISSION)
        yield Place(hub, settings, await stack.enter_async_context(aiohttp.ClientSession()))


async def eventually(check) -> None:
    async with asyncio.timeout(150):
        while not await check():  # noqa: ASYNC110 - the ledger has no event for it
            await asyncio.sleep(0.1)
