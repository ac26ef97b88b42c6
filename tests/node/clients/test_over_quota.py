"""Submits above a connection's open call limit get a response, not just a gRPC status."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any, Final

import grpc
import pytest
import pytest_asyncio
from grpc import aio
from tests.node.client_port import serving

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import seal
from tallystick_ledger.ids import LedgerId, TimestampNs, new_envelope_id
from tallystick_ledger.records.tick import Tick
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.capacities import (
    Pool,
)
from tallystick_node.clients import grpc_server as client_port
from tallystick_node.fair_queue import ConnectionTable
from tallystick_node.limits import MAX_TURNED_AWAY, RETRY_AFTER_MS
from tallystick_proto.transport import wire

ENVELOPES: Final = 3
OUTCOME_BYTES: Final = 32
ENVELOPE: Final = seal(
    SigningKey(b"\x11" * 32),
    LedgerId(bytes(32)),
    new_envelope_id(1_000, bytes(10)),
    TimestampNs(60_000_000_000),
    Tick().encode(b"\1" + bytes(15)),
)
MESSAGE: Final = ENVELOPE * ENVELOPES
ORDERED: Final = wire.SubmitResponse(bytes(OUTCOME_BYTES) * ENVELOPES, b"")


class Port:
    """A client port whose Submit records its requests, and a channel to it."""

    def __init__(self, channel: aio.Channel, book: ConnectionTable, taken: list[bytes]) -> None:
        self.calls = book.capacities[Pool.CALLS]
        self.taken = taken
        self._submit: aio.UnaryUnaryMultiCallable[bytes, wire.SubmitResponse] = channel.unary_unary(
            wire.SUBMIT_METHOD, response_deserializer=wire.decode_submit_response
        )

    async def submit(self, request: bytes) -> wire.SubmitResponse:
        return await self._submit(request, timeout=10)


@pytest_asyncio.fixture
async def port() -> AsyncIterator[Port]:
    book, taken = ConnectionTable(), list[bytes]()

    async def submit(message: bytes, _: object) -> wire.SubmitResponse:
        taken.append(message)
        return ORDERED

    handler: grpc.RpcMethodHandler[Any, Any] = grpc.unary_unary_rpc_method_handler(
        submit,
        request_deserializer=wire.decode_submit_request,
        response_serializer=wire.encode_submit_response,
    )
    server = client_port.ClientServer(book)
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler(wire.SERVICE, {"Submit": handler}),)
    )
    async with serving(server) as served, served.channel() as channel:
        yield Port(channel, book, taken)


async def test_submit_over_quota_gets_rejection_per_envelope(port: Port) -> None:
    request = wire.encode_submit_request(MESSAGE)
    port.calls.size = 0
    answer = await port.submit(request)
    outcome = Code.OVERLOADED.to_bytes(2, "little") + bytes(OUTCOME_BYTES - 2)
    assert answer == wire.SubmitResponse(outcome * ENVELOPES, b"", RETRY_AFTER_MS)
    assert port.taken == []
    port.calls.size = 10
    assert await port.submit(request) == ORDERED
    assert port.taken == [MESSAGE]
    async with asyncio.timeout(20):
        while port.calls.taken:  # noqa: ASYNC110 - the response can overtake the call's end
            await asyncio.sleep(0.01)


async def test_excess_over_quota_submits_get_resource_exhausted(
    port: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    port.calls.size = 0
    monkeypatch.setattr(client_port, "MAX_TURNED_AWAY", 0)
    with pytest.raises(aio.AioRpcError) as caught:
        await port.submit(wire.encode_submit_request(MESSAGE))
    assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    trailing = dict(caught.value.trailing_metadata() or ())
    assert trailing[client_port.PUSHBACK_KEY] == str(RETRY_AFTER_MS)


async def test_malformed_over_quota_request_gets_invalid_argument(port: Port) -> None:
    port.calls.size = 0
    for _ in range(2 * MAX_TURNED_AWAY):  # each releases its slot
        with pytest.raises(aio.AioRpcError) as caught:
            await port.submit(b"\xff\xff")
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
