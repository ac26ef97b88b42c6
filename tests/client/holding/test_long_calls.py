"""A long call costs its final usage. The card charges 2 for input, and 8 for output."""

import asyncio
from copy import copy
from unittest.mock import patch

import pytest
from tests.client.holding.replaced_sends import replaced_sends
from tests.client.memory_network import in_memory

import tallystick as ts
from tallystick.holding._meter import Report
from tallystick.prices import Meter, Usage, parse_usage, read_usage
from tallystick.transport.unconfirmed_refusals import outcome_unknown
from tallystick_ledger.records import decode

pytestmark = in_memory

ESTIMATE = {"source": ts.CaptureSource.GATEWAY_COUNTED}


async def test_a_hold_without_a_block_captures_nothing_while_reports_renew_it(reserve, wait):
    hold = await reserve()
    for count in range(1, 11):
        await hold.observe_usage(f"output={count}")
        await wait(10)
    assert hold.captured == 0
    await hold.end()
    assert hold.captured == 80


def test_the_text_of_a_usage_leaves_out_a_stated_zero():
    assert str(parse_usage("input=0,output=20")) == "output=20"


@pytest.mark.parametrize(
    ("final", "cost"),
    [
        ("input=200,output=40", 720),
        ("input=5,output=30", 250),
        ("input=1,output=5", 42),
        ("input=0", 0),
    ],
)
async def test_the_final_usage_is_paid_whatever_was_estimated(reserve, wait, money, final, cost):
    async with reserve() as hold:
        for output in (10, 20, 30):
            await hold.observe_usage(f"input=100,output={output}", **ESTIMATE)
            await wait(31)
            assert money()[0] == 8 * output
        await hold.observe_usage(final)
        await asyncio.gather(hold.end(), hold.end())
    assert money() == (cost, 0)
    assert hold.captured == cost


async def test_a_prompt_is_captured_if_it_is_reported_or_nobody_renews(reserve, wait):
    awaited = await reserve()
    await awaited.observe_usage("input=100,output=1", **ESTIMATE)
    async with reserve() as renewed:
        await renewed.observe_usage("input=100,output=1")
        await wait(46)
        assert (awaited.captured, renewed.captured) == (208, 208)


async def test_a_renewal_by_a_report_skips_no_capture(market, reserve, wait):
    async with reserve() as hold:
        market.cluster.clock.advance_s(31)
        await hold.observe_usage("output=1")
        await wait(1)
        assert hold.captured == 8


@pytest.mark.parametrize("end", ["block", "capture", "release", "by ID", "cancellation", "expiry"])
async def test_every_end_refunds_the_excess(market, provider, reserve, wait, money, end):
    hold = await reserve(terms=None)
    await hold.observe(90, **ESTIMATE)
    await wait(46)
    await (hold.capture(20, final=True) if end == "capture" else hold.observe(20))
    if end == "release":
        await hold.release()
    if end == "by ID":
        await provider.holds.release(hold.id)
    if end == "expiry":
        market.cluster.clock.advance_s(60)
    ending = asyncio.create_task(hold.end())
    await asyncio.sleep(0)
    if end == "cancellation":
        ending.cancel()
    await provider.close()
    assert money() == (20, 0)


@pytest.mark.parametrize("is_last", [False, True])
@pytest.mark.parametrize("by", ["handle", "id", "earlier handle"])
async def test_no_other_capture_is_refunded(provider, reserve, wait, money, by, is_last):
    reservation = reserve(terms=None)
    if by == "earlier handle":
        first = await reservation
        await first.capture(50)
        reservation = provider.holds.serve(first.id, 1_000, sizing=ts.WorstCase(), ask_payer=None)
    async with reservation as hold:
        await hold.observe(max(30, hold.captured), **ESTIMATE)
        await wait(31)
        if by != "earlier handle":
            await (hold.capture(50) if by == "handle" else provider.holds.capture(hold.id, 50))
        if not is_last:
            await hold.observe(90, **ESTIMATE)
            await wait(25 if by == "earlier handle" else 31)
            assert money()[0] == 90
        await hold.observe(10)
    assert money() == (50, 0)


@pytest.mark.parametrize("is_executed", [False, True])
async def test_a_capture_with_an_unknown_outcome_is_refunded_if_it_paid(
    provider, reserve, wait, money, is_executed
):
    async def capture(record):
        draft = provider.draft()
        draft.add(ts.Capture(record.hold, record.amount, ts.CaptureSource.ESTIMATED))
        envelope = draft.seal()
        if is_executed:
            await provider.submit(envelope)
        raise outcome_unknown(envelope)

    async with reserve(terms=None) as hold:
        await hold.observe(15 if is_executed else 30, **ESTIMATE)
        await wait(31)
        await hold.observe(90, **ESTIMATE)
        with replaced_sends("capture", capture):
            await wait(31)
        await hold.observe(20)
    assert money() == (20, 0)


@pytest.mark.parametrize(
    ("overrun", "debt_limit", "output", "cost"),
    [("CAP", 0, 150, 1_000), ("CAP", 0, 100, 800), ("DEBT", 900, 150, 1_200)],
)
async def test_an_estimate_beyond_the_hold(
    card, reserve, wait, money, overrun, debt_limit, output, cost
):
    terms = card.terms("m-small", overrun=ts.Overrun[overrun], debt_limit=debt_limit)
    async with reserve(terms=terms) as hold:
        await hold.observe_usage("output=200", **ESTIMATE)
        await wait(31)
        assert hold.captured <= 1_000
        await hold.charge_so_far()
        await hold.observe_usage(f"output={output}")
    assert money() == (cost, 0)


async def test_a_refused_refund_names_its_amount_and_is_not_repeated(
    market, provider, reserve, wait, money
):
    async with reserve() as hold:
        await hold.observe_usage("output=10", **ESTIMATE)
        await wait(31)
        await hold.observe_usage("output=3")
        savings = (await provider.accounts.open(market.unit)).id
        await provider.payments.transfer(market.payee_account, savings, 80)
        with pytest.raises(ts.InsufficientFunds, match="56 minor units too much"):
            await hold.end()
        await provider.payments.transfer(savings, market.payee_account, 80)
    assert money() == (80, 0)


@pytest.mark.parametrize(
    ("reports", "cost", "warning_count"),
    [
        ("input=100,output=1 output=2 output=20", 360, 1),
        ("input=100 input=3,output=20", 166, 0),
        ("input=100,output=9 input=3", 6, 0),
        ("output=9 output=2", 16, 0),
        ("input=100 input=0,output=20", 160, 0),
        ("input=100 cache_read=0,output=20", 360, 1),
        ("input=100 input=0,output=1 output=20", 160, 0),
    ],
)
async def test_only_output_alone_keeps_the_input(
    reserve, money, caplog, reports, cost, warning_count
):
    async with reserve() as hold:
        for report in reports.split():
            await hold.observe_usage(report)
    assert (money(), len(caplog.records)) == ((cost, 0), warning_count)


@pytest.mark.parametrize(
    ("final", "cost"),
    [
        (Usage({Meter.INPUT: 0, Meter.OUTPUT: 20}), 160),
        (Usage({Meter.OUTPUT: 20}) + Usage({Meter.INPUT: 0}), 160),
        (Usage({Meter.OUTPUT: 15}) + Usage({Meter.OUTPUT: 5}), 360),
        (read_usage({"usage": {"prompt_tokens": 0, "completion_tokens": 20}}).usage, 160),
        (
            read_usage(
                {"type": "message", "usage": {"input_tokens": 0, "output_tokens": 20}}
            ).usage,
            160,
        ),
    ],
)
async def test_a_stated_zero_erases_the_prompt(reserve, money, final, cost):
    async with reserve() as hold:
        await hold.observe_usage("input=100", **ESTIMATE)
        await hold.observe_usage(copy(final))
    assert money() == (cost, 0)


@pytest.mark.parametrize(("stated", "kept"), [({}, 100), ({"input_tokens": 0}, 0)])
def test_an_adapters_zero_for_an_absent_field_erases_nothing(stated, kept):
    billed = {"search_units": 1, "output_tokens": 20} | stated
    source = ts.CaptureSource.PROVIDER_REPORTED
    final = Report(source, 0, read_usage({"meta": {"billed_units": billed}}).usage)
    final.keep_input(Report(source, 0, Usage({Meter.INPUT: 100})))
    assert final.usage[Meter.INPUT] == kept


@pytest.mark.parametrize(
    ("earlier", "gap_s", "last", "options", "cost"),
    [
        (ESTIMATE, 2, 50, ESTIMATE, 18),
        (ESTIMATE, 9, 2, ESTIMATE, 26),
        (ESTIMATE, 2, 2, {}, 26),
        ({}, 2, 3, {}, 18),
        ({}, 2, 4, {}, 42),
    ],
)
async def test_a_refused_renewal_cuts_a_stream_but_keeps_a_final_usage(
    market, reserve, wait, money, earlier, gap_s, last, options, cost
):
    mandates = market.client.mandates
    mandate = await mandates.give(market.payer_account, market.payee, 5_000, expires_in_s=600)
    async with reserve(mandate=mandate.id, signer=market.payee) as hold:
        await mandates.end(mandate.id)
        await wait(29)
        await hold.observe_usage("input=5", **earlier)
        await hold.observe_usage("output=1", **earlier)
        await wait(gap_s)
        with pytest.raises(ts.HoldExhausted) as caught:
            await hold.observe_usage(f"output={last}", **options)
    error = copy(caught.value)
    assert isinstance(error, ts.MandateRefused)
    assert (error.code, error.pinned, hold.is_cut) == ("MANDATE_ENDED", cost, True)
    assert money() == (cost, 0)


async def test_a_stream_ends_in_time_if_renewals_keep_failing(reserve, wait, money):
    async with reserve() as hold:
        with patch.object(hold, "extend", side_effect=ts.ConnectionFailed("no node")):
            await wait(54)
            await hold.observe_usage("output=1")
            await wait(2)
            with pytest.raises(ts.HoldExhausted):
                await hold.observe_usage("output=2")
    assert money() == (16, 0)


@pytest.mark.parametrize(("life_s", "captured_each"), [(60, 8), (3_000, 0)])
async def test_an_accepted_hold_follows_its_payers_renewals(
    market, card, accept, wait, money, life_s, captured_each
):
    accounts, terms = (market.payer_account, market.payee_account), card.terms("m-small")
    async with (
        market.client.holds.reserve(*accounts, 1_000, terms=terms, expires_in_s=life_s) as placed,
        accept(placed.id) as hold,
    ):
        await wait(58)
        for output in (1, 2, 3):
            await hold.observe_usage(f"input=100,output={output}", **ESTIMATE)
            await wait(31)
            assert money()[0] == captured_each * output
        await hold.observe_usage("input=1,output=2")
    assert money() == (18, 0)


async def test_an_accepted_hold_uses_what_its_payer_has_added(market, place, accept, money):
    async with accept(await place(100)) as hold:
        hold.sized_by(ts.RollingP95(ts.PastCaptures()), 1_000)
        await market.client.holds.extend(hold.id, 60)
        await hold.observe_usage("output=20")
    assert money() == (160, 0)


async def test_an_accepted_hold_that_nobody_renews_captures_its_prompt(place, accept, wait):
    async with accept(await place()) as hold:
        await hold.observe_usage("input=10,output=1", **ESTIMATE)
        await wait(46)
        assert hold.captured == 28


async def test_a_refused_increase_keeps_a_usage_that_the_hold_covers(market, reserve, money):
    mandate = await market.client.mandates.give(
        market.payer_account, market.payee, 1_000, expires_in_s=600
    )
    async with reserve(mandate=mandate.id, signer=market.payee) as hold:
        hold.sized_by(ts.RollingP95(ts.PastCaptures()), 4_000)
        await hold.observe_usage("input=10", **ESTIMATE)
        with pytest.raises(ts.MandateRefused):
            await hold.observe_usage("input=10,output=120", **ESTIMATE)
    assert money() == (980, 0)


@pytest.mark.parametrize("other", ["a final capture by ID", "the parent process"])
async def test_a_periodic_total_that_is_anothers_stays(provider, reserve, wait, money, other):
    async with reserve(terms=None) as hold:
        await hold.observe(90, **ESTIMATE)
        await wait(31)
        if other == "the parent process":
            hold._captures.periodic[0].process = 0
        else:
            await provider.holds.capture(hold.id, 90, final=True)
        await hold.observe(10)
    assert money() == (90, 0)


async def test_an_accepted_hold_charges_the_report_that_it_cuts(place, accept, wait, money):
    async with accept(await place()) as hold:
        await wait(54)
        await hold.observe_usage("output=1", **ESTIMATE)
        await wait(2)
        with pytest.raises(ts.HoldExhausted):
            await hold.observe_usage("output=2", **ESTIMATE)
    assert money() == (16, 0)


async def test_the_clients_own_signer_captures_under_a_mandate(market, reserve, money):
    give = market.client.mandates.give
    mandate = await give(market.payer_account, market.payee, 1_000, expires_in_s=600)
    async with reserve(mandate=mandate.id, signer=None, payee=None) as hold:
        await hold.observe_usage("output=3")
    assert money() == (24, 0)


async def test_a_call_that_is_cancelled_at_its_start_reserves_nothing(
    provider, place, reserve, money
):
    served = provider.holds.serve(await place(), 100, sizing=ts.WorstCase(), ask_payer=None)
    for call in (served, reserve()):
        task = asyncio.ensure_future(call)
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.sleep(1)
        assert money() == (0, 0)


async def test_a_capture_by_id_keeps_its_region_source_and_time(
    market, provider, card, place, money
):
    hold = await place(terms=card.terms("m-small", regions=["eu"]))
    options = {"occurred_at_ns": market.client.now_ns(), **ESTIMATE}
    for tokens, final, expected in ((1, False, (9, 91)), (3, True, (27, 0))):
        await provider.holds.capture_usage(
            hold, f"output={tokens}", region="eu", final=final, **options
        )
        record = decode(market.cluster.ledger.log[-1].envelope[256:])
        assert ({name: getattr(record, name) for name in options}, money()) == (options, expected)
