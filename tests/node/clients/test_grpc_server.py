"""Tests the client port's server, without a ledger, with clients that read no responses."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from typing import Any, Final

import grpc
import pytest
from grpc import aio
from tests.hostile.http2 import ACK, DATA, GOAWAY, HEADERS, PING, RawConnection, frame, grpc_message

from tallystick_node.clients import grpc_server as client_port
from tallystick_node.clients.access import RULES
from tallystick_node.fair_queue import ConnectionTable
from tallystick_node.limits import CLIENT_SERVER_OPTIONS, MAX_CONNECTION_STREAMS, MAX_OPEN_CALLS

METHOD: Final = "/a.B/Echo"


class Watched(ConnectionTable):
    """A connection table that signals when the last open call ends."""

    def __init__(self) -> None:
        super().__init__()
        self.emptied = asyncio.Event()

    def end_call(self, connection: str) -> None:
        super().end_call(connection)
        if not self.open_calls:
            self.emptied.set()


async def _echo(_: object, context: "aio.ServicerContext[bytes, bytes]") -> None:
    while isinstance(message := await context.read(), bytes):
        await client_port.write(context, message)


@contextlib.asynccontextmanager
async def echoing(
    monkeypatch: pytest.MonkeyPatch, *options: tuple[str, int]
) -> AsyncIterator[tuple[str, Watched]]:
    """Runs a client port that echoes each message of a stream."""
    monkeypatch.setitem(RULES, METHOD, RULES["/grpc.health.v1.Health/Check"])
    changed = (dict(CLIENT_SERVER_OPTIONS) | dict(options)).items()
    monkeypatch.setattr(client_port, "CLIENT_SERVER_OPTIONS", tuple(changed))
    monkeypatch.setattr(client_port, "ANSWER_WRITE_TIMEOUT_S", 0.2)
    book = Watched()
    server = client_port.create_client_server(book)
    handler: grpc.RpcMethodHandler[Any, Any] = grpc.stream_stream_rpc_method_handler(_echo)
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler("a.B", {"Echo": handler}),)
    )
    port = server.add_insecure_port("localhost:0")
    await server.start()
    try:
        yield f"localhost:{port}", book
    finally:
        await server.stop(None)


def _deaf(address: str) -> RawConnection:
    """Opens a call with a zero window, so the server cannot send its response."""
    connection = RawConnection(address, None, window_bytes=0)
    connection.call(1, METHOD)
    connection.data(1, grpc_message(b"hello"), patience_s=5)
    return connection


def _trailers(connection: RawConnection, patience_s: float) -> bytes:
    """Returns the call's trailers, or empty bytes on timeout."""
    for _ in range(int(patience_s / 0.05)):
        if connection.has_ended(1) or not connection.pump(0.05):
            break
    return b"".join(payload for kind, *_, payload in connection.seen if kind == HEADERS)


async def test_client_reading_response_too_late_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    async with echoing(monkeypatch) as (address, book):
        with await asyncio.to_thread(_deaf, address) as connection:
            # Wait twice the write timeout. A longer wait does no harm.
            assert b"did not read" not in await asyncio.to_thread(_trailers, connection, 0.5)
            assert not connection.has_ended(1)
            assert book.open_calls == 1
            connection.open_window(1, 1_000)
            assert b"did not read a response within" in await asyncio.to_thread(
                _trailers, connection, 10
            )
            assert connection.has_ended(1)
        await asyncio.wait_for(book.emptied.wait(), 20)


async def test_non_reading_client_is_dropped_at_max_connection_age(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The client still answers pings, so only the maximum connection age closes it."""
    age = ("grpc.max_connection_age_ms", 500), ("grpc.max_connection_age_grace_ms", 200)
    async with echoing(monkeypatch, *age) as (address, book):
        with await asyncio.to_thread(_deaf, address):
            await asyncio.wait_for(book.emptied.wait(), 20)


async def test_calls_over_connection_limit_are_queued(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with echoing(monkeypatch) as (address, _), aio.insecure_channel(address) as channel:
        ask: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(METHOD)

        async def caller() -> None:
            for _ in range(3):
                assert await ask(b"hello", timeout=30) == b"hello"

        await asyncio.gather(*(caller() for _ in range(3 * MAX_CONNECTION_STREAMS)))


async def test_a_connection_without_calls_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    async with echoing(monkeypatch, ("grpc.max_connection_idle_ms", 300)) as (address, _):
        with await asyncio.to_thread(RawConnection, address, None) as connection:
            assert await asyncio.to_thread(_is_told_to_go, connection)
        with await asyncio.to_thread(_deaf, address) as busy:
            # A connection with an open call is never idle.
            assert not await asyncio.to_thread(_is_told_to_go, busy, patience_s=1.5)


def _is_told_to_go(connection: RawConnection, *, patience_s: float = 20) -> bool:
    until_s = time.monotonic() + patience_s
    while time.monotonic() < until_s and connection.pump(0.05):
        pass
    return any(kind == GOAWAY for kind, *_ in connection.seen)


async def test_a_burst_of_calls_at_a_busy_node_cancels_no_call_of_another_host(monkeypatch):
    """The calls wait inside gRPC, because this test blocks the event loop while it sends them."""

    def open_calls(source: str, count: int) -> RawConnection:
        connection = stack.enter_context(RawConnection(address, None, source=source))
        for number in range(count):
            connection.call(2 * number + 1, METHOD)
        connection.send(frame(PING, 0, 0, bytes(8)))
        while not any(kind == PING and flags & ACK for kind, flags, *_ in connection.seen):
            assert connection.pump(0.002)
        return connection

    async with echoing(monkeypatch) as (address, _):
        with contextlib.ExitStack() as stack:
            for _ in range(MAX_OPEN_CALLS // MAX_CONNECTION_STREAMS + 1):
                open_calls("127.0.0.2", MAX_CONNECTION_STREAMS)
            payer, streams = open_calls("127.0.0.1", 20), range(1, 40, 2)
            for stream in streams:
                payer.data(stream, grpc_message(b"hello"), patience_s=30)
            await asyncio.to_thread(payer.wait_for, DATA, len(streams))
            assert {stream for kind, _, stream, _ in payer.seen if kind == DATA} == set(streams)
