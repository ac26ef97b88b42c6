"""The persistent gRPC stream for consecutive messages."""

import asyncio

import pytest
from tests.client.conftest import Market
from tests.client.fake_node import Manner
from tests.client.transport.grpc_server import Server

from tallystick import limits
from tallystick.transport.nodes import Node
from tallystick_proto.transport import wire


async def _pay(market: Market) -> None:
    await market.client.payments.transfer(market.payer_account, market.payee_account, 1)


async def test_consecutive_payments_share_a_stream_that_closes_when_idle(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LINE_IDLE_S", 30.0)
    leader = market.cluster.nodes[0]
    for _ in range(3):
        await _pay(market)
    assert leader.streams == 1
    monkeypatch.setattr(limits, "LINE_IDLE_S", 0.01)
    line = market.client._connection.pool.target._persistent_stream
    line._close_if_idle()
    async with asyncio.timeout(10):
        while leader.streams:
            leader.arrived.clear()
            await leader.arrived.wait()
    await _pay(market)
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == 4


async def test_payment_on_a_broken_stream_is_made_once(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LINE_IDLE_S", 30.0)
    leader = market.cluster.nodes[0]
    await _pay(market)
    for manner in (Manner.DROP_ANSWER, Manner.BREAK):
        await _pay(market)
        assert leader.streams == 1
        leader.manners.append(manner)
        await _pay(market)
        assert not leader.manners
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == 5


async def test_client_falls_back_to_unary_calls_without_stream_support() -> None:
    answered: list[bytes] = []

    async def submit(request: bytes, context: object) -> bytes:
        del context
        answered.append(request)
        return wire.encode_submit_response(wire.SubmitResponse(bytes(32)))

    async with Server({"Submit": submit}) as address:
        node = Node(address, None)
        await node.connect(30)
        for _ in range(3):
            assert (await node.submit(b"an envelope", timeout=30)).outcomes == bytes(32)
        assert len(answered) == 3
        await node.close()


@pytest.mark.thorough
async def test_unanswered_payment_is_retried_and_paid_once(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LINE_IDLE_S", 30.0)
    leader = market.cluster.nodes[0]
    async with market.new_client(attempt_timeout_s=0.5) as client:
        for manner in (None, None, Manner.HANG, Manner.COMMIT_AND_HANG, None):
            leader.manners.extend([] if manner is None else [manner])
            await client.payments.transfer(market.payer_account, market.payee_account, 1)
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == 5


async def test_in_flight_payment_survives_connection_replacement(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A timeout replaces the connection, but requests in flight on the old one may still finish."""
    monkeypatch.setattr(limits, "LINE_IDLE_S", 30.0)
    leader = market.cluster.nodes[0]
    await _pay(market)
    await _pay(market)
    leader.gate = asyncio.Event()
    slow = asyncio.create_task(_pay(market))
    await leader.received(3)
    target = market.client._connection.pool.target
    line = target._persistent_stream
    target.replace()
    assert line._call is not None
    leader.gate.set()
    await slow
    assert line._call is None
    assert len(leader.messages) == 3
