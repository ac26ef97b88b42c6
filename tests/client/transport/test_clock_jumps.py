"""The errors that a payer gets while nodes ignore a jump of their clocks."""

import pytest
from tests.client.transport.hostile_node import refusal

from tallystick import InvalidEnvelope, NodeClockJumped, OutcomeUnknown
from tallystick.transport.clock_jumps import JumpReports
from tallystick_ledger.codes import Code
from tallystick_proto.transport.wire import LeaderHint


def jump(market, monkeypatch, *, leader_ms, followers_ms, attempts=1_000):
    """Makes each node respond as in tests/node/writing/test_clock_jump.py, for some attempts."""
    leader = market.cluster.leader
    hint = LeaderHint(leader.raft_id, leader.address)

    async def respond(node, _manner, message, _context):
        if node is leader:
            return refusal(Code.ID_IN_FUTURE, clock_jump_left_ms=leader_ms)(message)
        return refusal(Code.NOT_LEADER, leader=hint, clock_jump_left_ms=followers_ms)(message)

    monkeypatch.setattr(type(leader), "_misbehave", respond)
    for node in market.cluster.nodes:
        node.manners.extend([None] * attempts)


async def pay(market):
    return await market.client.payments.transfer(market.payer_account, market.payee_account, 1)


@pytest.mark.parametrize(("followers_ms", "is_safe"), [(400_000, True), (5_000, False), (0, False)])
async def test_a_retry_is_safe_if_a_second_node_outlasts_the_envelope(
    market, monkeypatch, followers_ms, is_safe
):
    jump(market, monkeypatch, leader_ms=399_500, followers_ms=followers_ms)
    with pytest.raises(NodeClockJumped, match=r"ledger's node.* 400 more seconds") as caught:
        await pay(market)
    error = caught.value
    assert (error.code, error.retry_after_s) == ("ID_IN_FUTURE", 400)
    assert (error.retryable, isinstance(error, OutcomeUnknown)) == (is_safe, not is_safe)


async def test_a_payment_waits_for_a_jump_that_ends_soon(market, monkeypatch):
    jump(market, monkeypatch, leader_ms=2_000, followers_ms=2_000, attempts=3)
    assert (await pay(market)).ok


async def test_without_a_jump_the_payer_s_clock_is_blamed(market, monkeypatch):
    jump(market, monkeypatch, leader_ms=0, followers_ms=0)
    with pytest.raises(InvalidEnvelope, match="Fix your system clock") as caught:
        await pay(market)
    assert not caught.value.retryable


def test_a_node_cannot_confirm_itself_under_a_hinted_address():
    reports = JumpReports()
    for source in ("first:1", "", "first:1"):
        reports.add(source, 500_000, 60 * 10**9)
    assert not reports.is_confirmed
