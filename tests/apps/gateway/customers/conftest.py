"""A gateway that can add managed customers, on the ledger of `place`."""

from dataclasses import dataclass

import pytest_asyncio
from tests.apps.gateway.conftest import Place

from tallystick import AsyncClient, KeyFile, write_key_file
from tallystick_gateway import ApiKeys, Settings
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.teams import MemberState
from tallystick_gateway.settings import TopUp
from tallystick_gateway.store.customers import Customer


@dataclass
class Seller:
    place: Place
    settings: Settings
    service: Customers

    async def team(self, name="acme", money=10_000, **details) -> tuple[Customer, str]:
        customer, secret = await self.service.create(CustomerDetails(name, **details))
        if money:
            market = self.place.market
            await market.client.units.issue(market.unit, customer.id, money, signer=market.payer)
        return customer, secret

    async def open_float(self) -> None:
        market = self.place.market
        account = (await market.client.accounts.open(market.unit)).id
        await market.client.units.issue(market.unit, account, 100_000)
        top_up, owner = TopUp(account=account.hex()), market.payer
        write_key_file(self.settings.file(top_up.key), KeyFile(owner.key, owner.principal))
        self.settings = self.service.settings = self.settings.model_copy(update={"top_up": top_up})

    def balance(self, team: Customer) -> int:
        return self.place.market.cluster.ledger.state.accounts[team.id].available

    async def chat(self, gateway, key: str, **fields):
        body = {"messages": [{"role": "user", "content": "Hello!"}], "max_tokens": 5} | fields
        return await self.place.post(
            gateway, "chat/completions", body, Authorization=f"Bearer {key}"
        )

    async def used(self, team: Customer, member: str = "", window: str = "monthly") -> int:
        state = await self.service.state(team)
        return ((await self.members(team))[member].budget if member else state.limit)[window].used

    async def members(self, team: Customer) -> dict[str, MemberState]:
        state = await self.service.state(team)
        return {each.member.identity or each.key.name: each for each in state.members}

    async def rotate(self, team: Customer, identity: str) -> str:
        return self.service.rotate_key(await self.service.key_of(team, identity))


@pytest_asyncio.fixture
async def seller(place: Place):
    settings = place.settings(register_key="../operator.key")
    key = settings.file(settings.key)
    async with AsyncClient.from_profile(settings.profile, key=key) as client:
        yield Seller(place, settings, Customers(client, ApiKeys(place.directory), settings))
