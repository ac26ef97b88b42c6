"""The SDK's direct TLS connections: optional, used alongside gRPC, and with the same limits."""

import asyncio
import errno
import gc
import math
import ssl
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import grpc
import pytest
from tests.node.clients.direct_clients import (
    KEYS,
    connect,
    envelope_of,
    ledger,
    make_principals,
    until_ended,
)

from tallystick import AsyncClient, Environment, Signer
from tallystick.building.envelopes import Stored
from tallystick.errors import ConnectionFailed, OutcomeUnknown, Refused
from tallystick.limits import MESSAGES_IN_FLIGHT
from tallystick.results import OUTCOME
from tallystick.transport.direct_connection import DirectConnection, open_direct_connection
from tallystick.transport.node_pool import NodePool
from tallystick.transport.submitter import Submitter
from tallystick_admin.pki import make_ca
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_node.capacities import (
    Pool,
)
from tallystick_node.clients import direct_connections
from tallystick_node.limits import MAX_STRIKES
from tallystick_proto.transport import wire

pytestmark = pytest.mark.thorough


async def until_linked(client: AsyncClient) -> DirectConnection:
    """Submits records until they travel over a direct connection."""
    async with asyncio.timeout(20):
        while (link := client._connection.pool.target._direct_connection) is None:
            await make_principals(client)
    return link


async def test_consecutive_submissions_use_direct_connection(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, _, client):
        link = await until_linked(client)
        calls = node.connections.capacities[Pool.CALLS].taken
        made = [await make_principals(client, count) for count in (1, 1, 100, 1)]
        assert len(set().union(*made)) == 103
        assert client._connection.pool.target._direct_connection is link
        assert not link.ended.is_set()
        assert node.connections.capacities[Pool.CALLS].taken <= calls


@pytest.mark.extended
@pytest.mark.parametrize("turns", [1, 2, 3])  # before and after it is sent
async def test_close_during_message_building_resolves_all_callers(
    tmp_path: Path, turns: int
) -> None:
    async with ledger(tmp_path) as (_, _, client):
        await until_linked(client)
        made = (client.principals.register(next(KEYS)) for _ in range(48))
        calls = [asyncio.create_task(each) for each in made]
        for _ in range(turns):
            await asyncio.sleep(0)
        await client.close()
        async with asyncio.timeout(30):
            ends = await asyncio.gather(*calls, return_exceptions=True)
        # After a slow commit, the ledger counts as distant, and the calls leave in parts of 16.
        sent = sum(isinstance(each, OutcomeUnknown) for each in ends)
        assert sent in ({16, 32, 48} if turns == 3 else {0})
        expected = [OutcomeUnknown] * sent + [ConnectionFailed] * (48 - sent)
        assert [type(each) for each in ends] == expected


@pytest.mark.extended
async def test_batched_callers_get_own_results_when_one_cancels(
    tmp_path: Path,
) -> None:
    async with ledger(tmp_path) as (_, _, client):
        await until_linked(client)
        good, gone, refused, last = (
            asyncio.create_task(each)
            for each in (
                client.principals.register(next(KEYS)),
                client.principals.register(next(KEYS)),
                client.principals.register(next(KEYS), signer=Signer(next(KEYS), b"p" * 16)),
                client.principals.register(next(KEYS)),
            )
        )
        for _ in range(3):  # until they are sent
            await asyncio.sleep(0)
        gone.cancel()
        first = (await good).receipt
        assert (await last).receipt.sequence == first.sequence + 2 * first.record_count
        with pytest.raises(Refused) as refusal:
            await refused
        assert refusal.value.refusal is Code.UNKNOWN_SIGNER


@pytest.mark.extended
async def test_unresponsive_direct_connection_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with ledger(tmp_path) as (_, _, client):
        link = await until_linked(client)
        node = client._connection.pool.target
        channel, node._silence_timeout_s = node._channel, 0.1
        monkeypatch.setattr(client._connection.submitter, "_attempt_timeout_s", 0.5)
        monkeypatch.setattr(link, "data_received", lambda _: None)
        assert len(await make_principals(client)) == 1
        assert link.ended.is_set()
        assert node._channel is not channel


@pytest.mark.extended
async def test_broken_direct_connection_keeps_exactly_once_delivery(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with ledger(tmp_path) as (node, _, client):
        link = await until_linked(client)
        await make_principals(client)  # a link that has never responded is not tried again soon
        monkeypatch.setattr(
            direct_connections, "encode_submit_response", lambda _: link.end() or b""
        )
        before = node.reads.next_sequence
        await make_principals(client)  # resent over gRPC, and gets its original outcome
        monkeypatch.undo()
        assert link.ended.is_set()
        assert node.reads.next_sequence <= before + 2  # the node's own ticks count, too
        assert await until_linked(client) is not link or link.ended.is_set()
        await make_principals(client, 3)


async def test_response_timeout_does_not_block_other_responses() -> None:
    answer = wire.encode_submit_response(wire.SubmitResponse(bytes(32)))
    answer = len(answer).to_bytes(4, "little") + answer
    link = DirectConnection()
    link.connection_made(SimpleNamespace(write=len, abort=lambda: None))
    late, other = (link.send(b"", seconds) for seconds in (0.1, 10))
    await asyncio.sleep(0.05)
    link.data_received(answer[:1])
    with pytest.raises(grpc.aio.AioRpcError, match="timed out waiting for a response"):
        await late
    assert not link.ended.is_set()
    link.data_received(answer[1:] + answer)
    assert (await other).outcomes == bytes(32)


@pytest.mark.extended
async def test_a_message_waits_while_earlier_messages_get_responses() -> None:
    answer = wire.encode_submit_response(wire.SubmitResponse(bytes(32)))
    link = DirectConnection()
    link.connection_made(SimpleNamespace(write=len, abort=lambda: None))
    *earlier, last = (link.send(b"", 1) for _ in range(16))
    for each in earlier:
        await asyncio.sleep(0.1)
        link.data_received(len(answer).to_bytes(4, "little") + answer)
        await each
    with pytest.raises(grpc.aio.AioRpcError, match="timed out waiting for a response"):
        await last
    assert link.ended.is_set()


async def test_each_message_has_its_own_timeout() -> None:
    link = DirectConnection()
    link.connection_made(SimpleNamespace(write=len, abort=lambda: None))
    answers = [link.send(b"", seconds) for seconds in (60, 0.2, 0.05)]
    link.data_received(b"\1")  # the node is alive
    await asyncio.wait(answers[1:], timeout=10)
    assert [each.done() for each in answers] == [False, True, True]
    link.end()
    late, broken = grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE
    assert [each.exception().code() for each in answers] == [broken, late, late]


@pytest.mark.parametrize("case", ["sent", "cancelled", "defect"])
def test_an_envelope_is_sent_in_the_next_loop_iteration(case: str) -> None:
    pool, sent, reported = NodePool(["127.0.0.1:1"], None), list[bytes](), list[object]()
    submitter = Submitter(pool, None, Environment(), 60)

    async def send() -> None:
        loop, link = asyncio.get_running_loop(), DirectConnection()
        loop.set_exception_handler(lambda _, told: reported.append(type(told["exception"])))
        write = divmod if case == "defect" else sent.append
        link.connection_made(SimpleNamespace(write=write, abort=bool, is_closing=bool))
        pool.target._direct_connection, pool.target.connect = link, AsyncMock()
        await asyncio.sleep(0.01)
        if case == "cancelled":
            asyncio.current_task().cancel()
        answer = submitter.begin(Stored(bytes(384), bytes(16), bytes(16), 0, 1), 0.05)
        assert not sent
        with pytest.raises(asyncio.CancelledError if case == "cancelled" else OutcomeUnknown):
            await answer
        await asyncio.sleep(0.01)
        await pool.close()
        gc.collect()  # a task reports its exception when it is collected

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(send())
    assert len(sent) == (case == "sent")
    assert reported == ([TypeError] if case == "defect" else [])


def test_envelope_past_deadline_is_not_sent_over_grpc(monkeypatch: pytest.MonkeyPatch) -> None:
    pool, node = NodePool(["127.0.0.1:1"], None), Mock(connect=AsyncMock(), submit=AsyncMock())
    monkeypatch.setattr(NodePool, "node", lambda *_: node)
    submitter = Submitter(pool, None, Environment(), 60)

    async def send() -> None:
        with pytest.raises(ConnectionFailed):
            await submitter.begin(Stored(bytes(384), bytes(16), bytes(16), 0, 1), 0)
        await submitter.close()

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(send())
    node.submit.assert_not_called()


@pytest.mark.parametrize("end", ["deadline", "cancellation"])
async def test_envelope_timed_out_during_slow_connect_is_not_sent(monkeypatch, end):
    connected = asyncio.Event()
    node = Mock(connect=lambda _: connected.wait(), submit=AsyncMock())
    monkeypatch.setattr(NodePool, "node", lambda *_: node)
    submitter = Submitter(NodePool(["127.0.0.1:1"], None), None, Environment(), 60)
    envelope = Stored(bytes(384), bytes(16), bytes(16), 0, 1)
    deadline_s, cancel_after_s = (0.05, 30) if end == "deadline" else (60, 0.3)
    with pytest.raises(ConnectionFailed if end == "deadline" else TimeoutError):
        await asyncio.wait_for(submitter.begin(envelope, deadline_s), cancel_after_s)
    connected.set()
    await asyncio.gather(*submitter._deliveries, return_exceptions=True)
    node.submit.assert_not_called()


def test_sending_resumes_after_connection_closed_between_loop_runs() -> None:
    """This happens after a fork between two runs of one event loop."""
    pool, sent = NodePool(["127.0.0.1:1"], None), list[bytes]()
    submitter = Submitter(pool, None, Environment(), 60)
    envelope = Stored(bytes(384), bytes(16), bytes(16), 0, 1)

    async def send(count: int) -> None:
        link = pool.target._direct_connection = DirectConnection()
        pool.target.connect = AsyncMock()
        link.connection_made(SimpleNamespace(write=sent.append, abort=bool, is_closing=bool))
        futures = []
        for _ in range(count):
            futures.append(submitter.enqueue(envelope, math.inf))
            await asyncio.sleep(0.001)
        for each in futures:
            each.cancel()

    with asyncio.Runner() as runner:
        runner.run(send(MESSAGES_IN_FLIGHT + 1))
        pool.drop_connections()
        runner.run(send(MESSAGES_IN_FLIGHT))
        runner.run(pool.close())
    assert len(sent) == 2 * MESSAGES_IN_FLIGHT


class Gone:
    """A connection whose peer has closed it before the event loop noticed."""

    def __init__(self, connection: asyncio.Transport) -> None:
        self._connection = connection

    def __getattr__(self, name: str) -> object:
        return getattr(self._connection, name)

    def write_eof(self) -> None:
        raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")


async def test_node_stops_cleanly_right_after_client_disconnects(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, layout, _):
        await connect(node, layout)
        while not node.direct_connections._clients:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        (client,) = node.direct_connections._clients
        client.link._transport._connection = Gone(client.link._transport._connection)


async def test_client_falls_back_to_grpc_without_direct_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TALLYSTICK_LISTEN_LINKS", "")
    async with ledger(tmp_path) as (node, _, client):
        assert not node.direct_connections.port
        for _ in range(4):
            await make_principals(client)
        assert client._connection.pool.target._direct_task is None


async def test_direct_connection_verifies_node_certificate(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, layout, _):
        (await connect(node, layout)).end()
        other = make_ca(now_ns=time.time_ns()).certificate_pem
        for authority, name in ((other, ""), (layout.ca_pem, "another.example")):
            with pytest.raises(ssl.SSLCertVerificationError):
                await open_direct_connection(
                    layout.endpoints[0], node.direct_connections.port, authority, name
                )


def too_long() -> Iterator[bytes]:
    yield (wire.MAX_LINK_MESSAGE_BYTES + 1).to_bytes(4, "little")


def half_a_message() -> Iterator[bytes]:
    yield (100).to_bytes(4, "little") + bytes(50)


@pytest.mark.extended
@pytest.mark.parametrize("say", [too_long, half_a_message])
async def test_incomplete_message_closes_direct_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, say: "object"
) -> None:
    monkeypatch.setattr(direct_connections, "REQUEST_TIMEOUT_S", 0.1)
    async with ledger(tmp_path) as (node, layout, client):
        link = await connect(node, layout)
        await asyncio.sleep(0.3)
        assert not link.ended.is_set(), "silence is all right for a while"
        for part in say():
            link._transport.write(part)
        await until_ended(link)
        await make_principals(client)


@pytest.mark.extended
async def test_garbage_gets_response_and_bad_signatures_close_connection(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, layout, client):
        forged = bytearray(await envelope_of(client))
        forged[HEADER.slice_of("envelope_id").start] ^= 1  # another payment, with this signature
        link = await connect(node, layout)
        answer = await link.send(b"junk", 10)
        assert answer.outcomes[0] == Code.MALFORMED
        assert len(answer.outcomes) == OUTCOME.size
        answers = [await link.send(bytes(forged), 10) for _ in range(MAX_STRIKES)]
        assert {answer.outcomes[0] for answer in answers} == {Code.BAD_SIGNATURE}
        link._transport.write((4).to_bytes(4, "little") + b"junk")
        await until_ended(link)
        await make_principals(client)


@pytest.mark.extended
async def test_host_is_limited_to_half_of_free_direct_connections(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick_node.capacities.max_direct_connections", lambda: 8)
    async with ledger(tmp_path) as (node, layout, client):
        open_links = [await connect(node, layout) for _ in range(4)]
        with pytest.raises(ConnectionError):
            await connect(node, layout)
        await make_principals(client)
        open_links.pop().end()
        async with asyncio.timeout(20):
            while len(open_links) < 4:  # until the node has noticed
                await asyncio.sleep(0.05)
                with suppress(ConnectionError):
                    open_links.append(await connect(node, layout))
        assert not any(each.ended.is_set() for each in open_links)
        for each in open_links:
            each.end()
