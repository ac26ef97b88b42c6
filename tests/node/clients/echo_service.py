"""A service that only echoes and waits, and helpers for raw calls to it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import grpc
import pytest
from grpc import aio
from tests.hostile.http2 import (
    DATA,
    END_STREAM,
    RawConnection,
    frame,
    grpc_message,
)
from tests.node.client_port import ClientPort, serving

from tallystick_node.capacities import (
    Pool,
)
from tallystick_node.clients import grpc_server
from tallystick_node.clients.access import RULES
from tallystick_node.fair_queue import ConnectionTable

ECHO, STREAM, WAIT, FLOOD, LARGE = (
    f"/a.B/{x}" for x in ("Echo", "Stream", "Wait", "Flood", "Large")
)
ONCE = "/a.B/Once"
MIB = 1 << 20
Status = grpc.StatusCode


@dataclass
class Service:
    """The test's handlers, and what they have seen."""

    connections: ConnectionTable = field(default_factory=ConnectionTable)
    refusals: list[Status] = field(default_factory=list)
    release: asyncio.Event = field(default_factory=asyncio.Event)
    waiting: int = 0
    streamed: int = 0
    flooded_bytes: int = 0
    peer: str = ""
    metadata: dict = field(default_factory=dict)

    @property
    def open_calls(self) -> int:
        return self.connections.capacities[Pool.CALLS].taken

    async def echo(self, request, context):
        self.peer, self.metadata = context.peer(), dict(context.invocation_metadata())
        if request == b"abort":
            await context.abort(Status.NOT_FOUND, "100 % über\nalles", (("why", "because"),))
        return request if request != b"fail" else 1 // 0

    async def stream(self, _, context):
        while isinstance(message := await context.read(), bytes):
            self.streamed += 1
            yield message

    async def wait(self, *_):
        """Reads nothing, and waits."""
        self.waiting += 1
        try:
            await self.release.wait()
        finally:
            self.waiting -= 1
        yield b"released"

    async def flood(self, *_):
        while True:
            self.flooded_bytes += 1_000
            yield bytes(1_000)

    async def large(self, *_):
        return bytes(3 * MIB)


@pytest.fixture
def service() -> Service:
    return Service()


@pytest.fixture
def serve(service, monkeypatch):
    for method in (ECHO, STREAM, WAIT, FLOOD, LARGE, ONCE):
        monkeypatch.setitem(RULES, method, RULES["/grpc.health.v1.Health/Check"])
    handlers = {
        "Echo": grpc.unary_unary_rpc_method_handler(service.echo),
        "Stream": grpc.stream_stream_rpc_method_handler(service.stream),
        "Wait": grpc.stream_stream_rpc_method_handler(service.wait),
        "Once": grpc.unary_stream_rpc_method_handler(service.wait),
        "Flood": grpc.stream_stream_rpc_method_handler(service.flood),
        "Large": grpc.unary_unary_rpc_method_handler(service.large),
    }

    @asynccontextmanager
    async def start(host="127.0.0.1", **timeouts_s) -> AsyncIterator[ClientPort]:
        server = grpc_server.ClientServer(service.connections, service.refusals.append)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("a.B", handlers),))
        async with serving(server, host, **timeouts_s) as port:
            yield port
        await until(lambda: not service.open_calls)

    return start


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - nothing signals these conditions
            await asyncio.sleep(0.01)


async def receives(connection: RawConnection, condition: Callable[[], object]) -> None:
    await until(lambda: (connection.pump(0.001), condition())[1])


async def is_closed(connection: RawConnection) -> None:
    await until(lambda: not connection.pump(0.001))


def frames(connection: RawConnection, kind: int) -> list[bytes]:
    return [payload for each, _, _, payload in connection.seen if each == kind]


def ask(connection: RawConnection, stream: int, method: str, body: bytes, *headers) -> None:
    connection.call(stream, method, *headers)
    connection.send(frame(DATA, END_STREAM, stream, body))


async def error_of(call) -> aio.AioRpcError:
    with pytest.raises(aio.AioRpcError) as caught:
        await call
    return caught.value


def compressed(content: bytes) -> bytes:
    return b"\1" + grpc_message(content)[1:]
