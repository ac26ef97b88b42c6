"""Two shared single-node ledgers. Each test gets its own payer, payee and relayer."""

import re
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, replace
from typing import Any

import aiohttp
import pytest
import pytest_asyncio
from tests.apps.bridge.world import HOLD_S, Company, Party, Side, make_ledger

from tallystick import AccountId, AsyncClient, Destination, HoldId
from tallystick.base import blocking_calls
from tallystick_bridge import Relayer
from tallystick_cluster.manage import start_node, stop_nodes, wait_ready


@dataclass
class Scene:
    """A payer on the south ledger, an unfunded payee on the north, and a relayer's accounts."""

    south: Side
    north: Side
    payer: Party
    payee: Party
    company: Company

    @property
    def inbox(self) -> Party:
        return self.company.parties[0]

    @property
    def pool(self) -> Party:
        return self.company.parties[1]

    def agent(self, **terms: Any) -> Relayer:
        return Relayer(self.company.settings(**terms))

    async def send(
        self,
        amount: int = 700,
        price: int | None = None,
        *,
        to: AccountId | None = None,
        life_s: float = HOLD_S,
    ) -> HoldId:
        named = Destination.of(self.north.client.ledger_id, to or self.payee.account, amount)
        price = price or -(-amount // 7) + 5
        return await self.south.reserve(self.payer, self.inbox.account, price, named, life_s)

    async def ended(self, hold: HoldId) -> Any:
        return await self.south.ended(self.payer, hold)

    async def pay_by_hand(
        self, hold: HoldId, amount: int = 700, to: AccountId | None = None
    ) -> int:
        """Simulates a payment that the relayer made before it crashed."""
        receipt = await self.north.client.payments.transfer(
            self.pool.account,
            to or self.payee.account,
            amount,
            reference=int.from_bytes(hold, "little"),
            unique=True,
            signer=self.pool.signer,
        )
        return receipt.sequence


async def get(url: str) -> tuple[int, str]:
    async with aiohttp.ClientSession() as session, session.get(url) as answer:
        return answer.status, await answer.text()


async def metric(agent: Relayer, name: str, label: str = "") -> float:
    _, text = await get(agent.metrics_url)
    found = re.findall(rf"^tallystick_bridge_{name}{{.*{label}.*}} (.*)$", text, re.MULTILINE)
    return sum(map(float, found))


@pytest.fixture(scope="module")
def sides(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Side]]:
    home = tmp_path_factory.mktemp("bridge")
    layouts = {"USD": make_ledger(home, "south", 1), "CNY": make_ledger(home, "north", 1)}

    async def opened(symbol: str) -> Side:
        side = await Side.open(layouts[symbol].directory, symbol)
        await side.client.close()
        return side

    try:
        for layout in layouts.values():
            start_node(layout, 1)
        for layout in layouts.values():
            wait_ready(layout, 60)
        yield [blocking_calls.run(opened(symbol)) for symbol in layouts]
    finally:
        for layout in layouts.values():
            stop_nodes(layout)


@pytest_asyncio.fixture
async def scene(sides: list[Side]) -> AsyncIterator[Scene]:
    south, north = (replace(it, client=AsyncClient.from_profile(it.directory)) for it in sides)
    async with south.client, north.client:
        payer, payee = await south.party("payer"), await north.party("payee", 0)
        yield Scene(south, north, payer, payee, await Company.open(south, north))
