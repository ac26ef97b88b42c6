"""What a prompt costs after the seller's failure, and how often."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
from tests.apps.gateway.billing.worker import PER_TOKEN, used

from tallystick import (
    CaptureSource,
    Code,
    ConnectionFailed,
    OutcomeUnknown,
    Overloaded,
    UnknownKey,
    parse_usage,
)
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.billing.rebates import rebated_prompt
from tallystick_gateway.calls.outcome import Ending, Outcome
from tallystick_gateway.calls.paid_call import PaidCall
from tallystick_gateway.calls.settle import settle
from tallystick_gateway.customers.rate_limits import RebateLimit
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.problems.server_faults import Outage
from tallystick_gateway.upstreams.estimates import Estimator, new_tracker

CACHED = PER_TOKEN | {"cache_read": 1}
FULL, REBATED = 2 * 100 + 8 * 2, 100 + 8 * 2


async def begin(worker, payee=None, payer=None, **usage):
    """Returns a call that has delivered two tokens, after a prompt of an estimated 100."""
    request = worker.plan(await worker.upstream(payee=payee)).request
    hold, tracker = await worker.reserve(500, payer, payee), new_tracker(request, 100)
    call = PaidCall(request, hold, tracker, Estimator(request, None, None), Metrics(), 100, None)
    if usage:
        tracker.add_usage(usage)
    for chunk in "ab":
        tracker.add_output(chunk)
        call.record()
    return call


async def fail(call, outage=Outage.SERVER):
    return (await settle(call, Outcome(Ending.FAILED, has_delivered=True, outage=outage))).charge


async def test_only_plain_input_is_cached_and_only_a_near_estimate_is_lowered(worker):
    bands = {"input_above_100": 4, "input_above_110": 5, "input_above_400": 6}
    for prices, cases in (
        (
            CACHED | bands | {"cache_write": 3},
            [
                ("input=100", True, "cache_read=100"),
                ("input=101", True, "cache_read=100"),
                ("input=124", True, "cache_read=100"),
                ("input=125", True, "cache_read=110"),
                ("input=138", True, "cache_read=138"),
                ("input=101", False, "cache_read=101"),
                ("input=21,cache_write=80", True, "cache_read=20,cache_write=80"),
                ("cache_write=101", True, None),
            ],
        ),
        (PER_TOKEN | bands, [("input=499", True, "input=400"), ("input=500", True, None)]),
        (PER_TOKEN | {"cache_read": 3}, [("input=100", True, None)]),
        (PER_TOKEN | {"output_above_100": 7}, [("input=101", True, None)]),
    ):
        pricing = await worker.publish(prices)
        for prompt, is_estimate, expected in cases:
            found = rebated_prompt(pricing, parse_usage(prompt), 0, is_estimate=is_estimate)
            assert found == (expected and parse_usage(expected)), prompt


async def test_the_journal_opens_after_a_call_whose_prompt_has_no_price(worker):
    worker.pricing = await worker.publish({"output": 8})
    call = await begin(worker)
    entry = Journal(worker.directory / "journal").open_holds[call.hold.id]
    assert (str(entry.used.usage), entry.rebate) == ("output=2", None)


async def test_a_provider_bears_only_its_own_failures(worker, monkeypatch):
    monkeypatch.setattr("tallystick_gateway.limits.MAX_REBATES", 9)
    worker.pricing = await worker.publish(CACHED)
    uncached = {"prompt_tokens": 100, "prompt_tokens_details": {"cached_tokens": 0}}
    for payee, outage, usage, cost in (
        (worker.own, Outage.SERVER, {}, REBATED),
        (worker.own, Outage.GATEWAY, {}, REBATED),
        (worker.own, None, {}, FULL),
        (worker.joined, Outage.SERVER, {}, REBATED),
        (worker.joined, Outage.GATEWAY, {}, FULL),
        (worker.own, Outage.SERVER, {"prompt_tokens": 100}, REBATED),
        (worker.own, Outage.SERVER, uncached, FULL),
    ):
        assert (await fail(await begin(worker, payee, **usage), outage)).amount == cost


async def test_a_crash_rebates_all_own_calls_that_nothing_else_has_ended(worker):
    worker.pricing = await worker.publish(CACHED)
    left, ended, joined = [await begin(worker, x) for x in (None, None, worker.joined)]
    left.hold.forgo_rebate()
    left.tracker.add_output("c")
    left.record()
    ended.hold.record(used("input=100,output=2", CaptureSource.GATEWAY_COUNTED))
    running = [await begin(worker) for _ in range(4)]
    worker.holds = worker.new_holds("first")
    worker.holds.journal.adopt(worker.directory / "journal")
    worker.holds.journal.compact()
    worker.holds = worker.new_holds("first")
    worker.holds.settlement.recover([worker.own, worker.joined], {})
    assert not Journal(worker.directory / "first").open_holds[left.hold.id].rebate
    await worker.finish_tasks()
    costs = [worker.ledger.state.holds[x.hold.id].captured for x in (left, ended, joined, *running)]
    assert (costs[:3], sorted(costs[3:])) == ([FULL + 8, FULL, FULL], [REBATED] * 4)
    assert (await fail(await begin(worker))).amount == REBATED  # none of them has counted


async def test_only_the_gateways_stop_is_rebated_beyond_the_limit(worker):
    worker.pricing = await worker.publish(CACHED)
    stop, suspension = refusals.shutting_down().outage, refusals.hold_expired().outage
    server, full_disk = Outage.SERVER, refusals.journal_full().outage
    endings = [stop, suspension, server, full_disk, server, server, full_disk, stop, suspension]
    costs = [(await fail(await begin(worker), each)).amount for each in endings]
    assert costs == [REBATED] * 5 + [FULL] * 2 + [REBATED] * 2
    assert (await fail(await begin(worker, worker.joined), stop)).amount == FULL


@pytest.mark.parametrize(("was_refused", "cost"), [(False, REBATED), (True, FULL)])
async def test_a_suspended_gateway_rebates_unless_a_renewal_was_refused(worker, was_refused, cost):
    worker.pricing = await worker.publish(CACHED)
    call = await begin(worker)
    call.hold.renew_at = 0
    if was_refused:
        worker.before(worker.client.holds, "extend", UnknownKey(Code.UNKNOWN_SIGNER))
        await worker.holds.renew_due()
    worker.pass_time(1_000)
    await worker.holds.renew_due()
    assert (await fail(call, Outage.STOP)).amount == cost


async def test_only_an_outage_of_the_ledger_excuses_a_failed_renewal(worker, monkeypatch):
    worker.pricing, unknown = (
        await worker.publish(CACHED),
        OutcomeUnknown(b"", b"e" * 16, b"p" * 16, 0),
    )
    for error, has_quorum, cost in (
        (ConnectionFailed("Down."), False, REBATED),
        (unknown, False, REBATED),
        (unknown, True, FULL),
        (Overloaded(Code.OVERLOADED), False, FULL),
        (UnknownKey(Code.UNKNOWN_SIGNER), False, FULL),
    ):
        monkeypatch.setattr(worker.holds.health, "has_quorum", AsyncMock(return_value=has_quorum))
        call = await begin(worker)
        call.hold.renew_at = 0
        worker.before(worker.client.holds, "extend", error)
        await worker.holds.renew_due()
        assert (await fail(call, Outage.GATEWAY)).amount == cost


@pytest.mark.parametrize(("has_expired", "cost"), [(False, REBATED), (True, FULL)])
async def test_an_x402_payer_cannot_wait_for_its_hold_to_expire(worker, has_expired, cost):
    worker.pricing = await worker.publish(CACHED)
    call = await begin(worker)
    call.hold = await worker.x402().accept(worker.payment(500), worker.own, worker.pricing, 500)
    assert call.hold.is_expiring(call.hold.serve_until - (not has_expired)) == has_expired
    assert (await fail(call, Outage.GATEWAY)).amount == cost


async def test_a_hold_that_the_gateway_could_have_renewed_keeps_its_rebate(worker):
    worker.pricing = await worker.publish(CACHED)
    mandated = await worker.mandated(500)
    for payer in (worker.payer, replace(mandated, mandate=mandated.mandate_to(worker.own))):
        call = await begin(worker, payer=payer)
        assert call.hold.is_expiring(call.hold.serve_until)
        assert (await fail(call, Outage.GATEWAY)).amount == REBATED


async def test_no_hour_has_more_than_three_rebates_across_workers(worker):
    first, second = (RebateLimit(worker.database).admit for _ in range(2))
    ann, bob, granted = b"a" * 16, b"b" * 16, []
    for minutes, admit in (
        (0, first),
        (58, second),
        (0, first),
        (1, second),
        (2, second),
        (0, first),
    ):
        worker.pass_time(60 * minutes)
        granted.append(await admit(ann))
    assert granted == [True, True, True, False, True, False]
    assert await first(bob)


async def test_neither_other_customers_nor_refused_rebates_count(worker):
    first, second = (RebateLimit(worker.database).admit for _ in range(2))
    ann, bob = b"a" * 16, b"b" * 16
    assert [await first(each) for each in (ann, ann, ann, bob)] == [True] * 4
    worker.pass_time(59 * 60)
    assert [await second(ann) for _ in range(3)] == [False] * 3
    worker.pass_time(2 * 60)
    assert await second(ann)


async def test_each_worker_counts_by_itself_while_the_database_is_down(worker, monkeypatch):
    monkeypatch.setattr(worker.database, "run", AsyncMock(side_effect=DatabaseUnavailable("Gone.")))
    admit = RebateLimit(worker.database).admit
    assert await asyncio.gather(*(admit(b"a" * 16) for _ in range(4))) == [True] * 3 + [False]
    worker.pass_time(3_601)
    assert await admit(b"a" * 16)
