"""Unary calls carry a client's payments until a direct connection to the announced port is open."""

import asyncio
import math
from unittest.mock import AsyncMock

import grpc
import pytest
from tests.client.conftest import Market
from tests.client.fake_node import Manner

from tallystick import limits
from tallystick.transport import nodes
from tallystick.transport.direct_connection import announced_port

ANNOUNCEMENT = ("tallystick-links", "7701"), ("tallystick-links-node", "1")


async def _pay(market: Market, count: int = 1) -> None:
    for _ in range(count):
        await market.client.payments.transfer(*market.accounts, 1)
        await asyncio.sleep(0)


@pytest.fixture
def dial(market, monkeypatch):
    """Records the attempts to open a direct connection, which a firewall refuses."""
    monkeypatch.setattr(limits, "FREQUENT_SUBMISSIONS_S", 60.0)
    monkeypatch.setattr(nodes, "open_direct_connection", AsyncMock(side_effect=OSError))
    target = market.client._connection.pool.target
    monkeypatch.setattr(target, "_tls", b"a CA")
    target._submitted_s = -math.inf  # as before its first submission
    market.cluster.nodes[0].announcement = ANNOUNCEMENT
    return nodes.open_direct_connection


async def test_the_second_payment_dials_the_announced_port(market, dial) -> None:
    await _pay(market)
    dial.assert_not_called()
    await _pay(market)
    dial.assert_called_once_with(market.cluster.endpoints[0], 7701, b"a CA", "node-1")


async def test_a_port_that_cannot_be_reached_is_dialled_only_after_a_pause(market, dial) -> None:
    await _pay(market, 6)
    assert (dial.call_count, market.earned) == (1, 6)
    market.client._connection.pool.target._no_direct_until_s -= limits.LINK_RETRY_S
    await _pay(market, 3)
    assert dial.call_count == 2


async def test_rare_payments_stay_on_grpc(market, dial, monkeypatch) -> None:
    monkeypatch.setattr(limits, "FREQUENT_SUBMISSIONS_S", 0.0)
    await _pay(market, 3)
    dial.assert_not_called()


async def test_a_node_that_announces_no_port_keeps_the_client_on_grpc(market, dial) -> None:
    market.cluster.nodes[0].announcement = ()
    await _pay(market, 3)
    assert (dial.call_count, market.earned) == (0, 3)


@pytest.mark.parametrize(
    ("port", "raft_id"), [("65536", "1"), ("-1", "1"), ("9" * 5_000, "1"), ("1", ""), ("1", "1.x")]
)
def test_an_invalid_announcement_is_ignored(port, raft_id) -> None:
    metadata = grpc.aio.Metadata(("tallystick-links", port), ("tallystick-links-node", raft_id))
    assert announced_port(metadata) is None


@pytest.mark.parametrize("manner", [Manner.DROP_ANSWER, Manner.BREAK, Manner.LOSE_STATUS])
async def test_a_payment_whose_call_breaks_is_made_once(market: Market, manner: Manner) -> None:
    leader = market.cluster.nodes[0]
    await _pay(market, 2)
    leader.manners.append(manner)
    await _pay(market)
    assert (market.earned, len(leader.manners)) == (3, 0)


@pytest.mark.thorough
async def test_unanswered_payment_is_retried_and_paid_once(market: Market) -> None:
    leader = market.cluster.nodes[0]
    async with market.new_client(attempt_timeout_s=0.5) as client:
        for manner in (None, None, Manner.HANG, Manner.COMMIT_AND_HANG, None):
            leader.manners.extend([] if manner is None else [manner])
            await client.payments.transfer(*market.accounts, 1)
    assert market.earned == 5


async def test_in_flight_payment_survives_connection_replacement(market: Market) -> None:
    """A timeout replaces the connection, but requests in flight on the old one may still finish."""
    leader = market.cluster.nodes[0]
    leader.gate = asyncio.Event()
    slow = asyncio.create_task(_pay(market))
    await leader.received(1)
    market.client._connection.pool.target.replace()
    leader.gate.set()
    await slow
    assert (market.earned, len(leader.messages)) == (1, 1)
