"""What a call without a final usage is charged, and what counts as its customer's saving.

An input token costs 2, a cached one 1, and an output token 8.
"""

from unittest.mock import AsyncMock, Mock

import pytest
from tests.apps.gateway.billing.worker import PER_TOKEN, used

from tallystick import parse_usage
from tallystick_gateway.billing.savings import Savings
from tallystick_gateway.calls.outcome import Ending, Outcome
from tallystick_gateway.calls.paid_call import PaidCall
from tallystick_gateway.calls.settle import settle
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.upstreams.estimates import Estimator, new_tracker

COUNTS = {"prompt_tokens": 100, "completion_tokens": 5}
CACHED = COUNTS | {"prompt_tokens_details": {"cached_tokens": 60}}
AUDIO = COUNTS | {"prompt_tokens_details": {"audio_tokens": 90}}


def stopped(**fields):
    return Outcome(Ending.STOPPED, **{"has_delivered": True, "is_finished": False} | fields)


async def begin(worker, usage=None, estimate=1_000, **fields):
    """Returns a call with 5 tokens of output, and with `usage` if the server has sent any."""
    request = worker.plan(await worker.upstream(), **fields).request
    tracker, estimator = new_tracker(request, estimate), Estimator(request, None, None)
    for each in "abcde":
        tracker.add_output(each)
    if usage:
        tracker.add_usage(usage)
    return PaidCall(request, await worker.reserve(5_000), tracker, estimator, Metrics(), 10, None)


@pytest.fixture
async def paid_and_saved(worker, monkeypatch):
    worker.pricing = await worker.publish(PER_TOKEN | {"cache_read": 1, "input_audio": 10})

    async def paid_and_saved(call, outcome):
        monkeypatch.setattr(Savings, "add", add := Mock())
        result = await settle(call, outcome)
        paid, saved = (sum(x.kwargs[y] for x in add.call_args_list) for y in ("paid", "saved"))
        assert (result.charge.amount, result.has_failed) == (paid, False)
        return paid, saved

    return paid_and_saved


async def test_the_saving_is_what_the_uncached_prompt_would_have_added(worker, paid_and_saved):
    for usage, outcome, expected in (
        (None, stopped(), (40, 2_000)),
        (COUNTS, stopped(), (100 + 40, 100)),
        (CACHED, stopped(), (80 + 60 + 40, 0)),
        (AUDIO, stopped(), (10 + 900 + 40, 0)),  # a saving is never negative
        (COUNTS, stopped(has_delivered=False), (100 + 40, 0)),
        (COUNTS, Outcome(Ending.COMPLETE), (200 + 40, 0)),
    ):
        assert await paid_and_saved(await begin(worker, usage), outcome) == expected


async def test_only_a_finished_json_response_is_not_repeated_for_a_count(worker, paid_and_saved):
    for outcome, expected in (
        (stopped(), (100 + 40, 100)),
        (stopped(is_json=True), (100 + 40, 100)),
        (Outcome(Ending.COMPLETE), (200 + 40, 0)),
        (Outcome(Ending.COMPLETE, is_json=True), (2_000 + 40, 0)),
    ):
        call = await begin(worker)
        call.estimator._prompt_by_probe = AsyncMock(return_value=100)
        assert await paid_and_saved(call, outcome) == expected


async def test_a_recount_of_a_finished_call_is_no_saving(worker, paid_and_saved):
    call = await begin(worker)
    call.recount = Mock(check=AsyncMock(return_value=used("input=1")))
    assert await paid_and_saved(call, Outcome(Ending.COMPLETE)) == (2, 0)


async def test_a_call_is_abandoned_if_the_server_has_worked_unpaid(worker):
    for usage, outcome, count in (
        (None, stopped(), 0),
        (None, stopped(has_read_on=True), 1),
        (CACHED, stopped(has_read_on=True), 0),
        (CACHED, stopped(has_delivered=False), 1),
    ):
        await settle(await begin(worker, usage), outcome, on_abandoned=(on_abandoned := Mock()))
        assert on_abandoned.call_count == count


async def test_the_possible_prompt_is_its_count_or_else_the_larger_estimate(worker):
    messages = [{"role": "user", "content": "x" * 4_500}]  # 1,000 tokens by its size
    for usage, estimate, least, most in (
        (COUNTS, 4, 100, 100),
        (None, 4, 1_000, 1_020),
        (None, 3_000, 3_000, 3_000),
    ):
        call = await begin(worker, usage, estimate, messages=messages)
        assert least <= call.possible_prompt_tokens <= most


async def test_usage_without_a_price_compares_as_free(worker):
    worker.pricing = await worker.publish({"input": 2, "output_above_50": 8})
    call = await begin(worker)
    assert [call.cost(parse_usage(x)) for x in ("input=5", "input=5,output=5")] == [10, 0]
