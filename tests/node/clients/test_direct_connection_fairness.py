"""A client's direct TLS connection gets no larger share of a node than gRPC calls would."""

import asyncio
import socket
import ssl
import tracemalloc
from contextlib import suppress
from pathlib import Path

import pytest
from tests.node.clients.direct_clients import (
    connect,
    envelope_of,
    ledger,
    make_principals,
    until_ended,
)

from tallystick_ledger.codes import Code
from tallystick_node import listener
from tallystick_node.clients import direct_connections
from tallystick_node.limits import STREAM_WINDOW
from tallystick_node.peers.direct_connections import DirectConnection
from tallystick_node.writing.submission import Submission
from tallystick_proto.transport.wire import MAX_LINK_MESSAGE_BYTES

JUNK = (1).to_bytes(4, "little") + b"x"
EMPTY = bytes(4)


def pour(port: int, authority: bytes, data: bytes) -> None:
    """Sends everything on a new direct connection without reading responses."""
    context = ssl.create_default_context(cadata=authority.decode())
    with (
        socket.create_connection(("127.0.0.1", port)) as connection,
        context.wrap_socket(connection, server_hostname="127.0.0.1") as link,
    ):
        link.settimeout(1)
        with suppress(OSError):
            link.sendall(data)
            while link.recv(1 << 16):
                pass


@pytest.mark.extended
async def test_in_flight_messages_per_connection_are_bounded_by_window(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, layout, client):
        await make_principals(client)
        taken_before, most = list[Submission](), 0
        take = node.pipeline.enqueue

        def note(message: bytes, connection: str, **options: bool) -> object:
            nonlocal most
            taken = take(message, connection, **options)
            if connection and isinstance(taken, Submission):
                taken_before.append(taken)
                most = max(most, sum(not each.reply.done() for each in taken_before))
            return taken

        node.pipeline.enqueue = note
        await asyncio.to_thread(pour, node.direct_connections.port, layout.ca_pem, JUNK * 500)
        assert 0 < most <= STREAM_WINDOW


@pytest.mark.extended
@pytest.mark.parametrize("message", [EMPTY, JUNK])
async def test_small_message_flood_does_not_starve_event_loop(
    tmp_path: Path, message: bytes
) -> None:
    async with ledger(tmp_path) as (node, layout, client):
        await make_principals(client)
        taken, most = 0, 0
        take = node.pipeline.enqueue

        def note(message: bytes, connection: str, **options: bool) -> object:
            nonlocal taken
            taken += 1
            return take(message, connection, **options)

        node.pipeline.enqueue = note
        data = message * 2_000
        pouring = asyncio.create_task(
            asyncio.to_thread(pour, node.direct_connections.port, layout.ca_pem, data)
        )
        while not pouring.done():
            before = taken
            await asyncio.sleep(0)
            most = max(most, taken - before)
        assert 0 < most <= 2 * STREAM_WINDOW


@pytest.mark.extended
async def test_direct_connection_enforces_message_size_bounds(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, layout, client):
        await make_principals(client)
        link = await connect(node, layout)
        for size in (0, MAX_LINK_MESSAGE_BYTES):
            answer = await link.send(bytes(size), 10)
            assert answer.outcomes[0] == Code.MALFORMED
        link._transport.write((MAX_LINK_MESSAGE_BYTES + 1).to_bytes(4, "little"))
        await until_ended(link)


@pytest.mark.extended
async def test_busy_direct_connection_closes_at_max_age(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(direct_connections, "REQUEST_TIMEOUT_S", 0.05)
    monkeypatch.setattr(direct_connections, "MAX_CONNECTION_AGE_MS", 500)
    async with ledger(tmp_path) as (node, layout, client):
        message = await envelope_of(client)
        link = await connect(node, layout)

        async def keep_busy() -> None:
            while not link.ended.is_set():
                await link.send(message, 10)

        busy = [asyncio.create_task(keep_busy()) for _ in range(STREAM_WINDOW)]
        done, _ = await asyncio.wait(busy, timeout=30)
        link.end()
        await asyncio.gather(*busy, return_exceptions=True)
        assert done, "the connection outlived its maximum age"


@pytest.mark.extended
async def test_slowly_sent_message_uses_bounded_memory() -> None:
    link = DirectConnection(lambda _: None, MAX_LINK_MESSAGE_BYTES)
    link.data_received(MAX_LINK_MESSAGE_BYTES.to_bytes(4, "little"))
    tracemalloc.start()
    try:
        for number in range(MAX_LINK_MESSAGE_BYTES - 1):
            link.data_received(bytes([number % 256]))
        taken, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert taken < 4 * MAX_LINK_MESSAGE_BYTES


@pytest.mark.extended
async def test_stopping_node_responds_to_accepted_messages(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, layout, client):
        message = await envelope_of(client)
        link = await connect(node, layout)
        taken = asyncio.Event()
        take = node.pipeline.enqueue

        def note(message: bytes, connection: str, **options: bool) -> object:
            taken.set()
            return take(message, connection, **options)

        node.pipeline.enqueue = note
        asked = link.send(message, 10)
        await taken.wait()
        await client.close()
        await node.stop()
        assert (await asked).outcomes


async def test_listener_uses_same_port_on_all_host_addresses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kind = (socket.AF_INET, socket.SOCK_STREAM, 6, "")
    found = [(*kind, (host, 0)) for host in ("127.0.0.1", "127.0.0.2")]
    monkeypatch.setattr(listener.socket, "getaddrinfo", lambda *_, **__: found)
    listening = listener.listen("node.example:0")
    try:
        assert len({each.getsockname()[1] for each in listening}) == 1
    finally:
        for each in listening:
            each.close()
