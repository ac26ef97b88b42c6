"""With `batch_holds`, each caller still has its own hold, receipt and error."""

import asyncio
from contextvars import ContextVar
from unittest.mock import patch

import pytest
from tests.client.memory_network import in_memory

import tallystick as ts
from tallystick.transport.unconfirmed_refusals import as_outcome_unknown
from tallystick_ledger.state_rows import HoldStatus

pytestmark = in_memory


@pytest.fixture
def reserve(market, provider):
    keys = {"signer": market.payer, "payee": market.payee}
    accounts = market.payer_account, market.payee_account
    return lambda amount, **options: provider.holds.reserve(*accounts, amount, **keys | options)


def outcomes(*calls):
    return asyncio.gather(*calls, return_exceptions=True)


def statuses(market):
    return sorted((row.maximum, row.status) for row in market.cluster.ledger.state.holds)


async def test_each_caller_gets_its_own_hold_or_error(market, card, reserve):
    priced, rejected, flat = await outcomes(
        reserve(1, terms=card.terms("m-small")), reserve(10**7), reserve(3)
    )
    assert len({each.receipt.envelope_id for each in (priced, rejected, flat)}) == 1
    assert (type(rejected), rejected.index, rejected.needed) == (ts.InsufficientFunds, 0, 10**7)
    for hold in (priced, flat):
        row = market.cluster.ledger.state.holds[hold.id]
        assert (row.maximum, row.created_at_ns) == (hold.maximum, hold.receipt.timestamp_ns)


async def test_some_holds_never_share(reserve):
    destination = ts.Destination.of(b"l" * 32, b"a" * 16, 1)
    options = {}, {"idempotency_key": 1}, {"valid_for_s": 60}, {"destination": destination}
    holds = await outcomes(*(reserve(1, **each) for each in options))
    assert len({hold.receipt.envelope_id for hold in holds}) == 4


async def test_a_noted_id_never_passes_to_another_caller(market, reserve):
    noted, caller = {}, ContextVar("caller")

    def note(hold):
        noted[caller.get()] = hold
        if caller.get() == 2:
            raise OSError("the journal is full")

    async def call(number):
        caller.set(number)
        return await reserve(number, note_id=note)

    first, failed, third = await outcomes(*map(call, (1, 2, 3)))
    assert (first.id, type(failed), third.id) == (noted[1], OSError, noted[3])
    assert noted[2] not in market.cluster.ledger.state.holds


async def test_only_a_rejected_hold_is_signed_again(market, reserve):
    await asyncio.gather(reserve(1), reserve(1_200_000, sizing=ts.RollingP95(ts.PastCaptures())))
    assert statuses(market) == [(1, HoldStatus.OPEN), (600_000, HoldStatus.OPEN)]


async def test_an_unconfirmed_rejection_is_the_callers_own_and_is_not_retried(provider, reserve):
    async def unconfirmed(envelope, receipt, _source):
        return as_outcome_unknown(receipt.error(), envelope)

    noted, sizing = [], ts.RollingP95(ts.PastCaptures())
    with patch.object(provider._connection.submitter, "_lookup", unconfirmed):
        short, large, good = await outcomes(
            reserve(1, expires_in_s=0),
            reserve(1_200_000, sizing=sizing, note_id=noted.append),
            reserve(3),
        )
    assert (short.code, large.code, good.maximum) == ("EXPIRY_INVALID", "INSUFFICIENT_FUNDS", 3)
    assert (large.record_indexes, len(noted)) == (range(1, 2), 1)


async def test_the_holds_of_callers_that_give_up_are_released(market, provider, reserve):
    market.cluster.leader.gate = gate = asyncio.Event()
    calls = reserve(1), reserve(2), reserve(3, deadline_s=20), reserve(4)
    unsent, cancelled, late, patient = map(asyncio.ensure_future, calls)
    await asyncio.sleep(0)
    unsent.cancel()
    await market.cluster.leader.received(1)
    cancelled.cancel()
    market.cluster.loop_clock.advance_s(21)
    with pytest.raises(ts.OutcomeUnknown):
        await late
    gate.set()
    await patient
    await provider.close()
    assert [amount for amount, status in statuses(market) if status is HoldStatus.OPEN] == [4]


@pytest.mark.parametrize("options", [{}, {"payee": None}, {"valid_for_s": 30}])
async def test_a_hold_is_released_although_all_callers_have_timed_out(
    market, provider, reserve, options
):
    market.cluster.leader.gate = gate = asyncio.Event()
    late = asyncio.ensure_future(reserve(1, deadline_s=2, **options))
    await market.cluster.leader.received(1)
    market.cluster.loop_clock.advance_s(2)
    with pytest.raises(ts.OutcomeUnknown):
        await late
    gate.set()
    await provider.close()
    assert statuses(market) == [(1, HoldStatus.RELEASED)]


async def test_a_cancelled_replay_leaves_the_first_hold_open(market, provider, reserve):
    await reserve(1, idempotency_key=1)
    replay = asyncio.ensure_future(reserve(1, idempotency_key=1, replay=True))
    await asyncio.sleep(0)
    replay.cancel()
    await provider.close()
    assert statuses(market) == [(1, HoldStatus.OPEN)]


@pytest.mark.parametrize("wrong", [{"usage": ts.Usage({ts.Meter.INPUT: 1})}, {"source": "me"}])
async def test_a_wrong_argument_fails_only_its_own_capture(reserve, wrong):
    bad, good = await outcomes(reserve(5), reserve(5))
    error, receipt = await outcomes(bad.capture(1, **wrong), good.capture(1))
    assert isinstance(error, TypeError)
    assert receipt.ok


async def test_a_timed_out_hold_that_nobody_could_release_is_not_sent_again(market):
    market.client._connection.shared_kinds = {ts.Kind.RESERVE}
    market.cluster.leader.gate, submitter = asyncio.Event(), market.client._connection.submitter
    accounts = market.payer_account, market.payee_account
    late = asyncio.ensure_future(market.client.holds.reserve(*accounts, 1, deadline_s=2))
    await market.cluster.leader.received(1)
    market.cluster.loop_clock.advance_s(2)
    with patch.object(submitter, "enqueue") as enqueue, pytest.raises(ts.OutcomeUnknown):
        await late
    assert not enqueue.called


async def test_a_deadline_counts_from_its_own_call(market, reserve):
    async def later():
        market.cluster.loop_clock.advance_s(30)
        return await reserve(2, deadline_s=20)

    first, second = await asyncio.gather(reserve(1), later())
    assert first.receipt.envelope_id == second.receipt.envelope_id


async def test_an_exhausted_iterator_in_note_id_fails_only_its_caller(reserve):
    good, bad = await outcomes(reserve(1), reserve(2, note_id=lambda _: next(iter(()))))
    assert (type(good), type(bad)) == (ts.Hold, RuntimeError)
