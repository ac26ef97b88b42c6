"""A fake cluster in which one node lies about what it received."""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import Any

import pytest_asyncio
from tests.client.conftest import Market, populate
from tests.client.fake_ledger import _split
from tests.client.fake_node import Context, FakeCluster, FakeNode

from tallystick.results import OUTCOME
from tallystick_ledger.codes import Code
from tallystick_node.errors import DeniedError
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb


@dataclass
class Liar(FakeNode):
    """A follower that returns arbitrary responses."""

    lies: list[Callable[[bytes], wire.SubmitResponse]] = field(default_factory=list)
    kept: list[bytes] = field(default_factory=list)
    orders_at_once: bool = False
    envelope_lie: pb.GetEnvelopeResponse | None = None
    time_lie_ns: int = 0
    is_silent: bool = False
    denies: bool = False

    async def _submit(self, message: bytes, context: Context) -> wire.SubmitResponse:
        if not self.lies:
            return await super()._submit(message, context)
        self.kept.append(message)
        if self.orders_at_once:
            self.cluster.ledger.submit(message)
        return self.lies.pop(0)(message)

    def order_all(self) -> None:
        for message in self.kept:
            self.cluster.ledger.submit(message)

    async def _get_envelope(self, request: Any, caller: Any) -> pb.GetEnvelopeResponse:
        if self.is_silent:
            await asyncio.Event().wait()
        if self.denies:
            raise DeniedError("not you")
        return self.envelope_lie or await super()._get_envelope(request, caller)

    async def _get_status(self, request: Any, caller: Any) -> pb.GetStatusResponse:
        answer = await super()._get_status(request, caller)
        answer.log_time_ns += self.time_lie_ns
        return answer


@pytest_asyncio.fixture
async def market() -> AsyncIterator[Market]:
    cluster = FakeCluster()
    cluster.nodes[0] = Liar(cluster, 1)
    cluster.leader = cluster.nodes[1]
    async with cluster:
        made = await populate(cluster)
        # a client that contacts the liar first
        async with made.client, made.new_client() as made.client:
            yield made


def refusal(code: Code, **more: Any) -> Callable[[bytes], wire.SubmitResponse]:
    def answer(message: bytes) -> wire.SubmitResponse:
        return wire.SubmitResponse(OUTCOME.pack(code, 0, 0, 0, 0) * len(_split(message)[0]), **more)

    return answer


def liar(market: Market) -> Liar:
    node = market.cluster.nodes[0]
    assert isinstance(node, Liar)
    return node
