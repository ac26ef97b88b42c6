"""The persistent gRPC stream for consecutive messages."""

import asyncio

import grpc
import pytest
from tests.client.conftest import Market
from tests.client.fake_node import Manner

from tallystick import limits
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
    for manner in (Manner.DROP_ANSWER, Manner.BREAK, Manner.LOSE_STATUS):
        await _pay(market)
        assert leader.streams == 1
        leader.manners.append(manner)
        await _pay(market)
        assert not leader.manners
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == 7


async def test_client_falls_back_to_unary_calls_without_stream_support(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Uses a whole client, because gRPC sometimes loses the rejection and only a retry can help."""
    monkeypatch.setattr(limits, "LINE_IDLE_S", 30.0)
    monkeypatch.setattr(wire, "SUBMIT_STREAM_METHOD", f"/{wire.SERVICE}/Unimplemented")
    async with market.new_client() as client:
        stream = client._connection.pool.target._persistent_stream
        for _ in range(10):
            await client.payments.transfer(*market.accounts, 1)
        assert not stream.is_worthwhile
    assert market.earned == len(market.cluster.nodes[0].messages) == 10


async def test_a_message_on_a_stream_above_the_quota_is_sent_as_a_unary_call(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LINE_IDLE_S", 30.0)
    leader = market.cluster.nodes[0]
    await _pay(market)
    leader.manners.append(Manner.PUSH_BACK)
    await market.client._connection.pool.target.submit(market.payment().envelope, timeout=30)
    assert market.earned == 2
    assert len(leader.messages) == 3


async def test_a_message_whose_status_was_lost_is_not_treated_as_unsent(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LINE_IDLE_S", 30.0)
    leader = market.cluster.nodes[0]
    await _pay(market)
    await _pay(market)
    assert leader.streams == 1
    leader.manners.append(Manner.LOSE_STATUS)
    with pytest.raises(grpc.aio.AioRpcError, match="Internal error from Core"):
        await market.client._connection.pool.target.submit(market.payment().envelope, timeout=30)
    assert market.earned == len(leader.messages) == 3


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
