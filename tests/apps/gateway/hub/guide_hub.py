"""The hub of docs/guides/hub.md, in front of fake model servers, with a clock that tests move."""

import asyncio
import time
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from decimal import Decimal

import pytest_asyncio
from tests.apps.gateway.conftest import HELLO, Place
from tests.apps.gateway.fake_hub import Hub

from tallystick import AsyncClient, Client, KeyFile, NameKind, Price, Signer, write_key_file
from tallystick.environment import MACHINE
from tallystick.resources.price_lists import NO_CARD
from tallystick.texts.address_book import UnitEntry, load_book
from tallystick_gateway import ApiKeys, Gateway, Settings, issue_api_key
from tallystick_gateway.hub.joining import publish_fee_card
from tallystick_gateway.hub.providers import Providers

USD = 10**9


def usd(text):
    return int(Decimal(text) * USD)


@dataclass
class GuideHub:
    place: Place
    hub: Hub
    settings: Settings
    gateway: Gateway | None = None
    keys: dict[str, str] = field(default_factory=dict)
    owners: dict[str, tuple[Signer, bytes]] = field(default_factory=dict)

    @property
    def admin(self):
        return Providers(self.client, ApiKeys(self.place.directory).database, self.settings)

    async def start(self, **changes):
        self.settings = Settings.model_validate(dict(self.settings) | changes)
        self.gateway = await self.hub.stack.enter_async_context(Gateway(self.settings))

    def advance(self, seconds):
        self.place.ahead_ns += seconds * 10**9

    async def blocking(self, work):
        def run():
            with Client.from_profile(self.hub.home) as client:
                return work(client)

        return await asyncio.to_thread(run)

    async def join(self, name, prices, route=None, **terms):
        """Adds a lab with a rate card, whose prices are in nano-USD per token."""
        terms = {"commission": "2", "shares_price_key": False} | terms
        lab = await self.hub.join(name, prices, {"max_output": 4096} | (route or {}), **terms)
        await self.admin.add_provider(lab.file)
        self.advance(80)
        return lab

    async def add_customer(self, name, money="100"):
        client, owner = self.hub.client, await self.hub.register()
        account = (await client.accounts.open("USD", signer=owner)).id
        await client.units.issue("USD", account, usd(money), signer=self.hub.issuer)
        self.owners[name] = owner, account
        self.keys[name] = await self.blocking(
            lambda x: issue_api_key(
                x, self.place.directory, name, account, owner=owner, daily_limit=20 * USD
            )
        )

    async def publish(self, lab, prices):
        """Replaces a lab's rate card. Prices are per token, by meter or by meter and length."""
        client, keys = self.hub.client, [x if type(x) is tuple else (x, 0) for x in prices]
        model, meters = (NameKind.MODEL, "m-small"), [(NameKind.METER, x) for x, _ in keys]
        names = await client.names.ensure({model, *meters}, signer=lab.owner)
        lines = [
            Price(NO_CARD, names[model], names[meter], price * 10**6, above=above)
            for meter, (_, above), price in zip(meters, keys, prices.values(), strict=True)
        ]
        old = await client.cards.current(lab.owner.principal, "m-small")
        await client.cards.publish(
            "USD",
            lines,
            length_meters=[names[NameKind.METER, "input"]],
            effective_in_s=70,
            supersedes=old.row.card,
            signer=lab.owner,
        )
        self.advance(80)

    async def chat(self, customer="sales", **fields):
        headers = {"Authorization": f"Bearer {self.keys[customer]}"}
        body = {"messages": HELLO} | fields
        return await self.place.post(self.gateway, "chat/completions", body, **headers)

    async def spent(self, customer="sales"):
        """Returns what a customer has lost, by the ledger."""
        owner, account = self.owners[customer]
        row = await self.hub.client.accounts.get(account, signer=owner)
        assert row.debits_pending == 0
        return 100 * USD - row.available


@pytest_asyncio.fixture
async def guide(place):
    home, platform, real = place.directory.parent, place.market.payee, MACHINE.now_ns
    object.__setattr__(MACHINE, "now_ns", lambda: time.time_ns() + place.ahead_ns)
    async with AsyncExitStack() as stack:
        stack.callback(object.__setattr__, MACHINE, "now_ns", real)
        async with AsyncClient.from_profile(home) as client:
            unit = (await client.units.create("USD", exponent=9, issuer=platform.principal)).id
            account = (await client.accounts.open(unit, signer=platform)).id
        book = load_book(home)
        book.units["USD"] = UnitEntry(unit, 9)
        book.save()
        write_key_file(home / "platform.key", KeyFile(platform.key, platform.principal))
        client = await stack.enter_async_context(AsyncClient.from_profile(home))
        hub = Hub(home, place.directory, "USD", client, platform.principal, platform, stack)
        settings = place.settings(unit="USD", account=account.hex(), routes={}, commission="2")
        made = GuideHub(place, hub, settings)
        made.client = await stack.enter_async_context(
            AsyncClient.from_profile(home, key=home / "platform.key")
        )
        await made.blocking(lambda x: publish_fee_card(x, "USD", "2", owner=platform))
        await made.join("lab-a", (1_000, 4_000))
        await made.join("lab-b", (2_000, 6_000))
        await made.add_customer("sales")
        yield made
