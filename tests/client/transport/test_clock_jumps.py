"""The errors that a payer gets while nodes ignore a jump of their clocks."""

import asyncio

import pytest
from tests.client.memory_network import in_memory
from tests.client.transport.hostile_node import refusal

from tallystick import InvalidEnvelope, NodeClockJumped, NoLeader, OutcomeUnknown, Stored
from tallystick.results import OUTCOME
from tallystick.transport.clock_jumps import JumpReports
from tallystick.transport.submit_outcomes import PendingEnvelope, apply_response, record_clock_jump
from tallystick_ledger.codes import Code
from tallystick_proto.transport.wire import LeaderHint, SubmitResponse

pytestmark = in_memory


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


async def pay(market, **options):
    return await market.client.payments.transfer(
        market.payer_account, market.payee_account, 1, **options
    )


@pytest.mark.parametrize(("followers_ms", "is_safe"), [(400_000, True), (5_000, False), (0, False)])
async def test_a_hold_is_retryable_if_a_second_node_reports_the_jump(
    market, monkeypatch, followers_ms, is_safe
):
    jump(market, monkeypatch, leader_ms=399_500, followers_ms=followers_ms)
    with pytest.raises(NodeClockJumped, match=r"ledger's node.* 400 more seconds") as caught:
        await market.client.holds.reserve(market.payer_account, market.payee_account, 1)
    error = caught.value
    assert (error.code, error.retry_after_s, error.retryable) == ("ID_IN_FUTURE", 400, is_safe)


@pytest.mark.parametrize("key", [None, "invoice-1"])
async def test_a_payment_needs_a_key_because_a_lying_leader_could_still_commit_it(
    market, monkeypatch, key
):
    jump(market, monkeypatch, leader_ms=400_000, followers_ms=400_000)
    with pytest.raises(NodeClockJumped) as caught:
        await pay(market, idempotency_key=key)
    assert isinstance(caught.value, OutcomeUnknown)
    assert caught.value.retryable == bool(key)


async def test_a_follower_s_jump_does_not_hide_a_missing_leader():
    envelope = Stored(b"", b"", b"", 0, 1)
    pending = PendingEnvelope(envelope, asyncio.Future(), 0.0, is_single_node=True)
    outcome = OUTCOME.pack(Code.NOT_LEADER, 0, 0, 0, 0)
    record_clock_jump([pending], "follower:1", 400_000, 0)
    apply_response([pending], SubmitResponse(outcome, clock_jump_left_ms=400_000))
    pending.give_up("the deadline passed")
    assert isinstance(pending.future.exception(), NoLeader)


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
