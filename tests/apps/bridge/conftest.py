"""Two single-node ledgers, shared or in memory. Each test gets its own payer, payee and relayer."""

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest
import pytest_asyncio
from prometheus_client import generate_latest
from tests.apps.bridge import world
from tests.apps.bridge.world import HOLD_S, Company, Party, Side, make_ledger
from tests.client.memory_ledger import MemoryLedger, memory_ledgers

from tallystick import AccountId, AsyncClient, Destination, HoldId
from tallystick.base import blocking_calls
from tallystick_bridge import Relayer, limits, payment_worker, refunds, routes
from tallystick_bridge.relayer import open_ledgers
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

    @asynccontextmanager
    async def route(self, **terms: Any) -> AsyncIterator[routes.Route]:
        async with AsyncExitStack() as stack:
            settings = self.company.settings(**terms)
            ledgers = await open_ledgers(stack, settings)
            yield await routes.open_route(settings, "south-north", ledgers)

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
            idempotency_key=int.from_bytes(hold, "little"),
            signer=self.pool.signer,
        )
        return receipt.sequence


async def get(url: str) -> tuple[int, str]:
    async with aiohttp.ClientSession() as session, session.get(url) as answer:
        return answer.status, await answer.text()


async def metric(agent: Relayer, name: str, label: str = "") -> float:
    text = generate_latest(agent._metrics.registry).decode()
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


@pytest.fixture
def in_memory() -> bool:
    """`also_in_memory` and `only_in_memory` override it."""
    return False


@pytest.fixture
def quick_retries(in_memory, monkeypatch) -> None:
    monkeypatch.setattr(limits, "POSITION_AGE_S", 0)
    monkeypatch.setattr(limits, "POSITION_EVERY_S", 1 if in_memory else 0.1)
    if not in_memory:
        monkeypatch.setattr(limits, "RETRY_FIRST_S", 0.05)
        monkeypatch.setattr(limits, "RETRY_MAX_S", 0.2)


@pytest_asyncio.fixture
async def memory(in_memory, tmp_path, monkeypatch, caplog) -> AsyncIterator[list[MemoryLedger]]:
    """The south and north ledgers, if they are in memory. The relayer must then log no bug."""
    if not in_memory:
        yield []
        return
    with memory_ledgers(tmp_path / "south", tmp_path / "north") as ledgers:
        clock = SimpleNamespace(monotonic=asyncio.get_running_loop().time)
        for module in (payment_worker, refunds, routes):
            monkeypatch.setattr(module, "time", clock)
        monkeypatch.setattr("tallystick.limits.POLL_PAUSE_S", 1)
        monkeypatch.setattr(world, "POLL_S", 0.6)
        monkeypatch.setattr(world, "PATIENCE_S", 12)
        yield ledgers
    assert [each.exc_info for each in caplog.get_records("call") if each.exc_info] == []


@pytest.fixture
def shared_sides(memory, request) -> list[Side]:
    return [] if memory else request.getfixturevalue("sides")


@pytest_asyncio.fixture
async def scene(shared_sides: list[Side], tmp_path) -> AsyncIterator[Scene]:
    south, north = [
        replace(it, client=AsyncClient.from_profile(it.directory)) for it in shared_sides
    ] or [await Side.open(tmp_path / "south", "USD"), await Side.open(tmp_path / "north", "CNY")]
    async with south.client, north.client:
        payer, payee = await south.party("payer"), await north.party("payee", 0)
        yield Scene(south, north, payer, payee, await Company.open(south, north))
