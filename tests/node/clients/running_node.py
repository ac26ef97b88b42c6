"""A node in the test's process, and calls to it without the SDK's retries."""

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import grpc
from grpc import aio
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from tests.node.history_tools import Market, client_of, new_market, node_at

from tallystick import AsyncClient, Signer, Transfer
from tallystick.results import OUTCOME
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_ledger.signing import read_token
from tallystick_node.app import Node
from tallystick_proto.v1 import changes_pb2, ledger_pb2
from tallystick_proto.v1.ledger_pb2_grpc import LedgerStub

WATCH = "/tallystick.v1.Changes/WatchChanges"
HEALTH_WATCH = "/grpc.health.v1.Health/Watch"
REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"


@dataclass
class RunningNode:
    node: Node
    layout: ClusterLayout
    stack: AsyncExitStack
    client: AsyncClient | None = None
    market: Market | None = None

    async def fund(self) -> None:
        self.client = await self.stack.enter_async_context(client_of(self.layout))
        self.market = await new_market(self.client)

    def channel(self, address: str = "") -> aio.Channel:
        """Returns a channel with a connection of its own, which closes before the node stops."""
        options = (
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.enable_http_proxy", 0),
            ("grpc.ssl_target_name_override", "node-1"),
        )
        credentials = grpc.ssl_channel_credentials(self.layout.ca_pem)
        channel = aio.secure_channel(address or self.layout.endpoints[0], credentials, options)
        self.stack.push_async_callback(channel.close)
        return channel

    def payment(self) -> ledger_pb2.SubmitRequest:
        draft = self.client.draft(self.market.alice)
        draft.add(Transfer(self.market.accounts["alice"], self.market.accounts["bob"], 1))
        return ledger_pb2.SubmitRequest(envelopes=draft.seal().envelope)

    def read(self, channel: aio.Channel, method: str, request, signer: Signer):
        sent, expiry_ns = request.SerializeToString(), time.time_ns() + 60 * 10**9
        token = read_token.sign(signer.key, self.layout.ledger_id, method, sent, expiry_ns)
        metadata = ((read_token.METADATA_KEY, token.encode()),)
        return channel.unary_stream(method)(sent, metadata=metadata, timeout=120)

    def watch(self, channel: aio.Channel, signer: Signer):
        request = changes_pb2.ListChangesRequest(accounts=self.market.accounts["stranger"])
        return self.read(channel, WATCH, request, signer)

    async def assert_serves(self, channel: aio.Channel) -> None:
        """Checks that both kinds of payment, a read and a health check succeed at once."""
        ledger = LedgerStub(channel)
        responses = [await ledger.Submit(self.payment(), timeout=30)]
        responses += [x async for x in ledger.SubmitStream(iter([self.payment()]), timeout=30)]
        assert [(OUTCOME.unpack(x.outcomes)[0], x.results) for x in responses] == [(0, b"")] * 2
        request = ledger_pb2.GetAccountsRequest(ids=self.market.accounts["bob"])
        call = self.read(channel, "/tallystick.v1.Ledger/GetAccounts", request, self.market.bob)
        assert request.ids in await call.read()
        await assert_healthy(channel)

    def metric(self, name: str, pool: str) -> float:
        registry = self.node.metrics.registry
        return registry.get_sample_value(f"tallystick_pool_{name}", {"pool": pool})


async def assert_healthy(channel: aio.Channel, service: str = "") -> None:
    response = await HealthStub(channel).Check(HealthCheckRequest(service=service), timeout=30)
    assert response.status == HealthCheckResponse.SERVING


async def until_refused(start) -> list:
    """Opens streams with `start` until the node has no room, and returns the open streams."""
    calls = []
    while True:
        call = start()
        try:
            await call.read()
        except aio.AioRpcError:
            assert await call.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            return calls
        calls.append(call)


@asynccontextmanager
async def running_node(directory: Path) -> AsyncIterator[RunningNode]:
    """Runs the node of a new ledger, or of the ledger that is already in `directory`."""
    if (home := directory / "ledger").exists():
        layout = ClusterLayout.open(home)
    else:
        layout = create_cluster(home, node_count=1, now_ns=time.time_ns())
    async with node_at(layout.node_directory(1)) as node, AsyncExitStack() as stack:
        yield RunningNode(node, layout, stack)
