"""What a call pays if a renewal, a read, a capture or a refund fails.

Each hold reserves 1,000 for 60 seconds. The card charges 2 for input, and 8 for output.
"""

import asyncio
from unittest.mock import DEFAULT, patch

import pytest
from tests.client.holding.replaced_sends import replaced_sends
from tests.client.memory_network import in_memory
from tests.client.outcomes import outage, outcome, raised, rejection, summary, unconfirmed, unknown

import tallystick as ts
from tallystick.base.rate_card_reader import CardReader
from tallystick.holding._refunds import read_effects
from tallystick.holding._state import hold_state
from tallystick_ledger.codes import Code

pytestmark = in_memory

ESTIMATE = {"source": ts.CaptureSource.GATEWAY_COUNTED}


def unreadable_card():
    return patch.object(CardReader, "card_for_model", side_effect=outage())


def growing():
    """Adds 100 to a hold that has less than 25 left."""
    return ts.RollingP95(ts.PastCaptures(), slice_size=100)


async def overestimated(reserve):
    """Returns a flat hold whose periodic capture has taken 90."""
    hold = await reserve(terms=None)
    await hold.observe(90, **ESTIMATE)
    await hold.charge_so_far()
    return hold


async def test_a_failed_increase_cuts_a_call_only_when_it_is_expiring(market, reserve):
    for error, life_s, age_s, is_cut in (
        (outage(), 60, 55, False),
        (outage(), 60, 56, True),
        (outage(), 4, 0, False),
        (unknown(), 60, 0, False),
        (ts.Overloaded(Code.OVERLOADED), 60, 0, False),
        (rejection("INSUFFICIENT_FUNDS"), 60, 56, False),
        (rejection("ACCOUNT_FROZEN"), 60, 0, True),
    ):
        async with reserve(terms=None, expires_in_s=life_s) as hold:
            hold.sized_by(growing(), 2_000)
            market.cluster.clock.advance_s(age_s)
            with patch.object(hold, "extend", side_effect=error):
                call = hold.observe(990)
                await (raised(ts.HoldExhausted, call) if is_cut else call)
        assert (hold.is_cut, hold.captured) == (is_cut, 990)


async def test_a_report_renews_its_hold_and_retries_an_increase_when_needed(market, reserve, money):
    hold = await reserve()
    for age_s, left_s in ((30, 30), (1, 60)):
        market.cluster.clock.advance_s(age_s)
        await hold.observe_usage("input=1")
        assert hold.left_s() == left_s
    hold.sized_by(growing(), 2_000)
    with patch.object(hold, "extend", side_effect=outage()):
        await hold.observe_usage("input=495")
    for tokens, reserved in ((500, 1_000), (501, 1_100), (540, 1_200)):
        await hold.observe_usage(f"input={tokens}")
        assert money() == (0, reserved)


async def test_a_cut_drops_only_the_chunk_that_is_not_sent(market, reserve):
    for outputs, cost in (([6], 40), ([6, 7], 56), ([4], 32)):
        async with reserve() as hold:
            market.cluster.clock.advance_s(29)
            await hold.observe_usage("output=5", **ESTIMATE)
            market.cluster.clock.advance_s(2)
            with patch.object(hold, "extend", side_effect=rejection("ACCOUNT_FROZEN")):
                for each in outputs:
                    await raised(ts.HoldExhausted, hold.observe_usage(f"output={each}", **ESTIMATE))
        assert hold.captured == cost


async def test_only_the_provider_lowers_an_observed_estimate(reserve):
    for earlier, later, cost in ((ESTIMATE, {}, 49), (ESTIMATE, ESTIMATE, 50), ({}, {}, 50)):
        async with reserve(terms=None) as hold:
            await hold.observe(50, **earlier)
            await outcome(hold.observe(49, **later))
        assert hold.captured == cost


@pytest.mark.parametrize(("options", "periodic"), [({}, 224), (ESTIMATE, 24)])
async def test_unpriced_usage_is_charged_once_the_card_is_read(
    reserve, wait, money, options, periodic
):
    async with reserve() as hold:
        with unreadable_card():
            await hold.observe_usage("input=100", **options)
            await hold.observe_usage("output=3", **options)
        await wait(31)
        assert money()[0] == periodic
    assert money() == (224, 0)


async def test_unpriced_usage_is_cut_in_time_and_charged_after_a_failed_end(reserve, wait, money):
    hold, released = await reserve(), await reserve()
    with unreadable_card():
        await released.observe_usage("output=9")
        await released.release()
        await released.end()
        await wait(56)
        await raised(ts.HoldExhausted, hold.observe_usage("output=3"))
        await wait(2)  # the last scheduled capture fails
        await raised(ts.ConnectionFailed, hold.end())
    await wait(1)
    assert money()[0] == 24


async def test_a_failed_end_stops_renewals_and_promises_only_a_useful_capture(reserve, wait):
    for amount, error, is_promised in (
        (7, outage(), True),
        (0, outage(), False),
        (7, rejection("ACCOUNT_FROZEN"), False),
        (7, unconfirmed("CAPTURE_LOWERED"), False),
        (7, rejection("CAPTURE_EXCEEDS_HOLD"), False),
    ):
        block = reserve(terms=None)
        hold = await block.__aenter__()
        await hold.observe(amount)
        with replaced_sends("capture" if amount else "release", error):
            await raised(type(error), block.__aexit__(None, None, None))
        assert (error.retryable, "still be charged" in error.advice) == (False, is_promised)
        await wait(46)
        assert (hold.captured, round(hold.left_s())) == (amount, 14)


async def test_an_error_that_leaves_a_paid_block_is_not_retryable(reserve, money):
    async def serve():
        async with reserve() as hold:
            await hold.observe_usage("output=1")
            raise outage()

    assert not (await raised(ts.ConnectionFailed, serve())).retryable
    assert money() == (8, 0)


async def test_a_lower_capture_refunds_only_a_confirmed_excess(provider, reserve, money):
    hold = await reserve(terms=None)
    await hold.capture(30)
    await provider.holds.capture(hold.id, 40)
    await raised(ts.HoldRefused, hold.capture(35, final=True))
    await hold.capture(40)
    await hold.observe(90, **ESTIMATE)
    await hold.charge_so_far()
    await raised(ts.InvalidArgument, hold.observe(89, **ESTIMATE))
    for amount, final in ((39, True), (40, False), (1_001, True)):
        await raised(ts.HoldRefused, hold.capture(amount, final=final))
    with replaced_sends("capture", unconfirmed("CAPTURE_LOWERED")):
        await raised(ts.OutcomeUnknown, hold.capture(40, final=True))
    assert money() == (90, 910)
    await hold.capture(40, final=True)
    assert money() == (40, 0)


async def test_close_and_refund_reports_unpaid_usage_and_can_be_repeated(provider, reserve, money):
    hold = await overestimated(reserve)
    with replaced_sends("release", unconfirmed("HOLD_ENDED")):
        await raised(ts.OutcomeUnknown, hold.end())
    await hold.observe(91, **ESTIMATE)
    with replaced_sends("capture", outage()):
        assert (await raised(ts.ConnectionFailed, hold.end())).retryable
    await provider.holds.release(hold.id)
    await raised(ts.HoldRefused, hold.end())
    await hold.observe(20)
    await hold.end()
    assert (money(), hold.is_open) == ((20, 0), False)


async def test_an_excess_refund_is_sent_again_only_after_a_full_block(
    network, provider, reserve, money
):
    connection, full = provider._connection, rejection("CITATIONS_FULL")
    for failures, result, cost, took_s in (
        ([full] * 3, "Receipt", 20, 3),
        ([unconfirmed("CITATIONS_FULL")], "CitationsFull?", 90, 0),
        ([outage()], "ConnectionFailed", 90, 0),
    ):
        before, start_s, hold = money()[0], network.now_s, await overestimated(reserve)
        await hold.observe(20)
        effects = [*failures, DEFAULT]
        with patch.object(connection, "send", wraps=connection.send, side_effect=effects):
            ended = await outcome(hold.end())
        assert (summary(ended), getattr(ended, "retryable", False)) == (result, False)
        assert (money()[0] - before, round(network.now_s - start_s)) == (cost, took_s)


async def test_a_refund_does_not_depend_on_reading_older_captures(provider, reserve, money):
    hold, confirmer = await overestimated(reserve), provider._connection.confirmer
    await hold.observe(120, **ESTIMATE)
    await hold.charge_so_far()
    await hold.observe(90)
    with patch.object(confirmer, "find", wraps=confirmer.find, side_effect=[DEFAULT, outage()]):
        await hold.end()
    assert money() == (90, 0)


async def test_a_refund_keeps_an_explicit_capture_that_a_restore_has_lost(reserve, money):
    hold = await overestimated(reserve)
    hold._captures.floor = 70  # confirmed before the periodic capture, but not on the ledger
    await hold.observe(50)
    await hold.end()
    assert money() == (70, 0)


async def test_an_excess_that_became_a_debt_is_reported(market, card, reserve, money):
    await market.client.payments.transfer(market.payer_account, market.payee_account, 999_000)
    hold = await reserve(terms=card.terms("m-small", overrun=ts.Overrun.DEBT, debt_limit=900))
    await hold.observe_usage("output=200", **ESTIMATE)
    await hold.charge_so_far()
    await hold.observe_usage("output=10")
    await raised(ts.LookupFailed, hold.end())
    assert (money(), hold.captured) == ((999_000, 0), 600)


async def test_a_refund_reads_only_the_effects_of_its_own_capture(market, provider, reserve):
    hold, expired = await reserve(terms=None), await reserve(expires_in_s=2)
    market.cluster.clock.advance_s(3)  # the expiry becomes an effect of the next record
    receipts = await asyncio.gather(*(provider.holds.capture(hold.id, x) for x in (10, 35)))
    for receipt, amount in zip(receipts, (10, 25), strict=True):
        effects = await read_effects(provider._connection, hold.id, receipt, market.payee)
        assert [(number, x.amount) for number, x in effects] == [(receipt.sequence, amount)]
    await expired.end()
    assert not expired.is_open


async def test_captures_wait_in_order_for_a_slow_increase(provider, reserve, money):
    def slow(method, *delays_s):
        async def call(*arguments, **options):
            await asyncio.sleep(next(delays))
            return await method(*arguments, **options)

        delays = iter(delays_s)
        return call

    def capture(record):
        return holds.capture(record.hold, record.amount, final=record.final)

    hold, holds = await reserve(terms=None), provider.holds
    holds.extend = slow(holds.extend, 9, 9)
    with replaced_sends("capture", slow(capture, 5, 4, 3, 2, 1)):
        await asyncio.gather(hold.capture(1), hold.capture(2))
        await asyncio.gather(hold.extend(100), hold.capture(1_010), hold.capture(1_020))
        hold.sized_by(growing(), 2_000)
        await asyncio.gather(hold.observe(1_150), hold.end())
    assert money() == (1_150, 0)


async def test_a_cancelled_observe_is_charged_and_a_cancelled_capture_ends(reserve, money):
    async with reserve(terms=None) as hold:
        hold.sized_by(growing(), 2_000)
        with patch.object(hold, "extend", side_effect=asyncio.CancelledError):
            await raised(asyncio.CancelledError, hold.observe(990))
        with replaced_sends("capture", asyncio.CancelledError):
            await raised(asyncio.CancelledError, hold.capture(5))
    assert money() == (990, 0)


async def test_a_child_process_ends_only_a_hold_that_it_has_adopted(reserve):
    for use in (None, "observe", "extend", "capture"):
        async with (block := reserve(terms=None)) as hold:
            hold._process_id = 0  # as after a fork
            if use:
                await getattr(hold, use)(5)
        assert hold.is_open == (use is None)
        async with block:
            pass
        assert not hold.is_open


async def test_a_block_captures_nothing_without_a_payee_or_for_a_destination(
    market, card, reserve, wait, money
):
    destination = ts.Destination.of(b"l" * 32, b"a" * 16, 1)
    as_payer = market.client.holds.reserve(*market.accounts, 1_000, terms=card.terms("m-small"))
    async with as_payer as hold, reserve(terms=None, destination=destination) as other:
        await hold.observe_usage("output=3", **ESTIMATE)
        await raised(ts.InvalidArgument, other.observe(1))
        await wait(31)
    assert (money(), round(other.left_s())) == ((0, 2_000), 29)


async def test_sizing_learns_only_from_the_end_of_a_complete_call(market, reserve):
    for amount, is_complete, count in ((5, True, 1), (5, False, 0), (0, True, 0), (1_001, True, 0)):
        past = ts.PastCaptures()
        hold = await reserve(terms=None, sizing=ts.RollingP95(past))
        await outcome(hold.observe(amount))
        await hold.end(is_complete=is_complete)
        assert past.count(market.payee_account, "") == count


async def test_a_settlement_frees_the_quota_and_the_client(network, market, provider, reserve):
    for ahead_s in (0, 10):  # a receipt from the future is checked in a task
        hold = await reserve(terms=None)
        await hold.observe(5)
        market.cluster.ledger.state.min_timestamp_ns += ahead_s * 10**9
        await hold.release()
        await hold.charge_so_far()
        assert not hold_state(provider._connection).admission.has_admitted(hold.id)
    await provider.close()
    assert network.now_s < 1


async def test_an_accepted_hold_that_cannot_be_read_is_cut_and_charged(market, place, accept):
    async with accept(await place()) as hold:
        market.cluster.clock.advance_s(56)
        with patch.object(CardReader, "hold_with_terms", side_effect=ts.AccessDenied("Denied.")):
            await raised(ts.HoldExhausted, hold.observe_usage("output=2"))
    assert hold.captured == 16


async def test_an_accepted_hold_with_any_usage_has_not_lapsed(market, place, accept, money):
    observed, captured = [await accept(await place(terms=None), terms=None) for _ in range(2)]
    unpriced = await accept(await place())
    await observed.observe(1)
    await captured.capture(2)
    with unreadable_card():
        await unpriced.observe_usage("input=2")
    for hold in (observed, captured, unpriced):
        await market.client.holds.extend(hold.id, expires_in_s=86_400)
    market.cluster.clock.advance_s(3_601)
    await asyncio.gather(observed.end(), captured.end(), unpriced.end())
    assert money() == (7, 0)
