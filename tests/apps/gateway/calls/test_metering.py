"""What a running call journals and holds, and what it is charged in the end."""

from unittest.mock import AsyncMock, Mock

import pytest
from tests.apps.gateway.billing.worker import used

from tallystick import CaptureSource
from tallystick_gateway.apis import APIS
from tallystick_gateway.billing.hold import Charge
from tallystick_gateway.calls.outcome import Ending, Outcome
from tallystick_gateway.calls.paid_call import PaidCall
from tallystick_gateway.calls.settle import settle
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.upstreams.estimates import Estimator, new_tracker

ESTIMATE = CaptureSource.GATEWAY_COUNTED


async def begin(worker, cap=10, payer=None, payee=None):
    """Returns a call whose hold is for `cap` and for 10 prompt tokens, of an estimated 4."""
    request = worker.plan(await worker.upstream({"max_output": cap}, payee)).request
    hold = await worker.reserve(20 + 8 * cap, payer, payee)
    tracker, estimator = new_tracker(request, 4), Estimator(request, None, None)
    return PaidCall(request, hold, tracker, estimator, Metrics(), 10, None)


def report(call, prompt, output, **more):
    call.tracker.add_usage({"prompt_tokens": prompt, "completion_tokens": output} | more)


async def test_the_journal_follows_each_chunk_and_each_report(worker):
    call = await begin(worker)

    def journaled(*chunks):
        for each in chunks:
            call.tracker.add_output(each)
        call.record()
        return worker.journaled[call.hold.id].used

    assert journaled("x" * 30) == used("output=6", ESTIMATE)
    assert journaled(*"abcd") == used("output=5", ESTIMATE)  # now one for each chunk
    assert journaled(*"ef") == used("output=7", ESTIMATE)
    report(call, 9, 8)
    assert journaled() == used("input=9,output=8")
    report(call, 9, 2)  # a count cannot fall
    assert journaled() == used("input=9,output=8")


@pytest.mark.parametrize(
    ("cap", "counts", "funds", "held"),
    [
        (10, (10, 11), 99_999, 108 + 8 * 1_024),
        (10, (10, 11), 700, 108 + 8 * 64),
        (10, (10, 11), 108, 108),
        (10, (10, 11), 107, 100),
        (2_000, (11, 50), 99_999, 22 + 8 * 2_000),
    ],
)
async def test_a_hold_grows_with_the_headroom_that_is_affordable(worker, cap, counts, funds, held):
    call = await begin(worker, cap, await worker.mandated(funds))
    report(call, 10, 10)
    assert call.is_within_hold
    report(call, *counts)
    assert not call.is_within_hold
    assert (await call.grow_hold(), worker.held) == (held > 100, held)
    paid_tokens = (held - 2 * counts[0]) // 8
    report(call, counts[0], paid_tokens)
    assert call.is_within_hold == (held > 100)
    report(call, counts[0], paid_tokens + 1)
    assert not call.is_within_hold


async def test_output_without_a_price_is_not_covered(worker):
    worker.pricing = await worker.publish({"input": 2, "output_above_50": 8})
    assert not await (await begin(worker)).grow_hold()


async def test_the_paid_share_of_the_output_comes_after_the_prompt(worker):
    call, usage = await begin(worker), used("input=10,output=10")
    shares = {(100, 0): 1, (60, 40): 0.5, (10, 90): 0, (10, 10): 0, (20, 0): 1}
    assert {x: call.paid_share(usage, Charge(x[0], loss=x[1])) for x in shares} == shares
    call.request.api = APIS["embeddings"]
    assert call.paid_share(used("input=10"), Charge(5, loss=15)) == 0.25


async def test_each_ending_is_charged_what_it_pays_for(worker, monkeypatch):
    monkeypatch.setattr("tallystick_gateway.calls.settle.log_bug", Mock())
    cut = Outcome(Ending.STOPPED, has_delivered=True, cut_at_tokens=3)
    lowers, fails = AsyncMock(return_value=used("input=1")), AsyncMock(side_effect=KeyError)
    for outcome, payee, recount, paid in (
        (Outcome(Ending.COMPLETE), worker.joined, None, 54),
        (Outcome(Ending.COMPLETE), worker.joined, lowers, 2),
        (Outcome(Ending.COMPLETE), worker.joined, fails, 22),
        (Outcome(Ending.FAILED, cut_at_tokens=0), worker.joined, lowers, 0),
        (Outcome(Ending.STOPPED, is_finished=False), worker.own, None, 54),
        (Outcome(Ending.UNRECORDED), worker.own, None, 22),
        (cut, worker.own, None, 54),
        (cut, worker.joined, None, 38),
    ):
        call = await begin(worker, payee=payee)
        call.recount = recount and Mock(check=recount)
        report(call, 7, 1)
        call.record()
        report(call, 7, 5)
        result = await settle(call, outcome)
        assert (result.charge.amount, result.has_failed) == (paid, recount is fails)
    assert await worker.earned() == (130, 116)
