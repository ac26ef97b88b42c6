"""A hub with providers, each in front of a fake model server, on any ledger."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.apps.gateway import fake_model
from tests.apps.gateway.fake_model import PROMPT_TOKENS, FakeModel

from tallystick import AsyncClient, Client, PrincipalId, Signer, SigningKey
from tallystick.environment import MACHINE
from tallystick_gateway import ApiKeys, Payer, Restrictions, Route
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.store.providers import ProviderFile, ProviderStore


@dataclass
class Lab:
    """A provider that has joined. Its prices are per token, in minor units."""

    owner: Signer
    model: FakeModel
    file: ProviderFile
    prices: tuple[int, int]

    def cost(self, output: int = 5) -> int:
        return PROMPT_TOKENS * self.prices[0] + output * self.prices[1]


@dataclass
class Hub:
    """`client` signs as an operator, and `issuer` issues `unit`."""

    home: Path
    directory: Path
    unit: str
    client: AsyncClient
    principal: PrincipalId
    issuer: Signer
    stack: AsyncExitStack
    labs: dict[str, Lab] = field(default_factory=dict)

    async def register(self) -> Signer:
        key = SigningKey(MACHINE.random_bytes(32))
        return Signer(key, (await self.client.principals.register(key)).id)

    async def join(self, name: str, prices: tuple[int, int], route=None, **terms: Any) -> Lab:
        owner, model = (
            await self.register(),
            await self.stack.enter_async_context(fake_model.running()),
        )
        per_million = (self.client.write_amount(x * 10**6, self.unit).split()[0] for x in prices)
        priced = {"prices": dict(zip(("input", "output"), per_million, strict=True))}
        routes = {
            "m-small": Route(**{"upstream": model.url, "max_output": 100} | priced | (route or {}))
        }
        terms = {"commission": "0", "shares_price_key": True} | terms

        def join() -> ProviderFile:
            with Client.from_profile(self.home) as client:
                return join_hub(
                    client, name, self.principal, routes, unit=self.unit, owner=owner, **terms
                )

        lab = self.labs[name] = Lab(owner, model, await asyncio.to_thread(join), prices)
        ProviderStore(ApiKeys(self.directory).database).add(lab.file)
        return lab

    async def customer(self, name: str, money: int = 100_000, **limits: Any) -> tuple[str, Payer]:
        """Returns a new customer's API key, and its payer with the OWNER key."""
        owner = await self.register()
        account = (await self.client.accounts.open(self.unit, signer=owner)).id
        if money:
            await self.client.units.issue(self.unit, account, money, signer=self.issuer)
        payer = Payer(account, owner.principal, owner)
        return ApiKeys(self.directory).make(name, payer, Restrictions(**limits)), payer

    async def earned(self) -> dict[str, int]:
        """Returns what each lab has been paid, after checking that none has an open hold."""
        found = {}
        for name, lab in self.labs.items():
            row = await self.client.accounts.get(lab.file.account_id, signer=lab.owner)
            assert row.credits_pending == 0, name
            found[name] = row.credits_posted
        return {name: amount for name, amount in found.items() if amount}
