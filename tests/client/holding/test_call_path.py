"""What a call may cost, and how it survives cancellations, slow captures and full quotas."""

import asyncio
import gc
import weakref
from collections import Counter
from dataclasses import replace
from decimal import Decimal
from itertools import product
from random import Random
from unittest.mock import AsyncMock, patch

import numpy as np
import pytest
from tests.client.memory_network import in_memory

import tallystick as ts
from tallystick import limits
from tallystick.holding._prices_fast_path import ModelPrices
from tallystick.holding._records_fast_path import PricedCapture, ReserveRecord
from tallystick.holding._state import hold_state
from tallystick.texts.amounts import format_amount
from tallystick_ledger.pricing import Window

pytestmark = in_memory


@pytest.fixture
def reserve(market, provider):
    keys = {"signer": market.payer, "payee": market.payee}
    accounts = market.payer_account, market.payee_account
    return lambda client=provider, **options: client.holds.reserve(
        *accounts, 100, **keys, **options
    )


def result_of(function, *arguments):
    try:
        return function(*arguments)
    except ts.TallystickError as error:
        return str(error)


def test_records_match_the_ledgers_own():
    random, card, model = Random(1), b"c" * 16, b"m" * 16
    debt = ts.CardTerms(card, model, (b"t" * 16,), overrun=ts.Overrun.DEBT, debt_limit=5)
    for *fields, mandate in product(
        (b"a" * 16, b"b" * 16, b"a"),
        (b"b" * 16,),
        (0, 2**128 - 1, 2**128),
        (-1, 7),
        (0, 9),
        (False, True),
        (ts.CardTerms(card, model), debt, ts.CardTerms(bytes(16), model, quote=card)),
        (bytes(16), b"d" * 16, b"d"),
    ):
        record = ReserveRecord(*fields, mandate=mandate)
        expected, nonces = result_of(record.to_record), random.randbytes(record.nonce_bytes)
        if isinstance(expected, str):
            assert result_of(record.check) == expected
        else:
            assert record.encode(nonces) == expected.encode(nonces)
    for size, final in product(range(33), (False, True)):
        usage = ts.ServedUsage(lines=tuple((bytes([x + 1]) * 16, x + 1) for x in range(size)))
        fields = card, 2**100, ts.CaptureSource.GATEWAY_COUNTED, final
        capture = PricedCapture(*fields, usage.encode())
        nonces = random.randbytes(capture.nonce_bytes)
        assert capture.encode(nonces) == ts.Capture(*fields, usage=usage).encode(nonces)


async def test_prepared_prices_match_the_card(card):
    first, *others = card.lines
    night = replace(first, window=Window(0, 60), price=1_500_000)
    card = replace(card, lines=(night, replace(first, window=Window(60, 1_440)), *others))
    prices = ModelPrices(card, first.model)

    def general(usage, tier, region, _terms, at_ns):
        served = card.served(first.model, usage, tier, region)
        return card.price(first.model, served, at_ns), served.encode()

    meters = ts.Meter.INPUT, ts.Meter.OUTPUT, ts.Meter.CACHE_READ
    for counts, lengths, tier, region, at_ns in product(
        product((0, 1, 1_000, 1_001), (0, 3, 2_000), (0, 1)),
        ((), (1, 1_000)),
        ("standard", "batch"),
        ("", "eu"),
        (0, 3_600 * 10**9),
    ):
        usage = ts.Usage(dict(zip(meters, counts, strict=True)), lengths)
        terms = card.terms(first.model, tiers=[tier], regions=[region])
        case = usage, tier, region, terms, at_ns
        assert result_of(prices.price, *case) == result_of(general, *case)


async def test_a_call_has_no_task_timer_or_cycle_of_its_own(card, reserve):
    async def call():
        async with reserve(terms=card.terms("m-small")) as hold:
            await hold.observe_usage("input=1")
        return weakref.ref(hold)

    await call()
    loop, calls = asyncio.get_running_loop(), asyncio.gather(*(call() for _ in range(40)))
    gc.disable()
    try:
        with (
            patch.object(loop, "create_task", wraps=loop.create_task) as tasks,
            patch.object(loop, "call_at", wraps=loop.call_at) as timers,
        ):
            assert not any(hold() for hold in await calls)
    finally:
        gc.enable()
    assert max(tasks.call_count, timers.call_count) < 40


@pytest.mark.parametrize("shares", [False, True])
async def test_a_call_that_is_cancelled_at_any_moment_ends_once(
    market, provider, reserve, shares, caplog
):
    client, seen = provider if shares else market.client, Counter()
    served = asyncio.Event()

    async def call():
        async with reserve(client) as hold:
            seen["served"] += 1
            served.set()
            await hold.observe(1)

    calls = [asyncio.create_task(call()) for _ in range(12)]
    for is_served in (False, True):
        if is_served:
            await served.wait()
        for _ in range(6):
            calls.pop().cancel()
            await asyncio.sleep(0)
    await client.close()
    state = market.cluster.ledger.state
    account = state.accounts[market.payee_account]
    assert (account.credits_posted, account.credits_pending) == (seen["served"], 0)
    assert not caplog.records


async def test_the_end_of_an_unused_hold_calls_its_release(reserve):
    with patch.object(ts.Hold, "release", autospec=True, side_effect=ts.Hold.release) as release:
        async with reserve() as hold:
            await asyncio.gather(hold.end(), hold.end())
    release.assert_awaited_once_with(hold)


async def test_an_unconfirmed_capture_delays_captures_but_no_extension(provider, reserve):
    asked, confirmed = asyncio.Event(), asyncio.Event()

    async def confirm(_envelope, receipt, _source):
        asked.set()
        await confirmed.wait()
        return receipt

    hold = await reserve()
    with patch.object(provider._connection.submitter, "_lookup", confirm):
        rejected, later = (asyncio.create_task(hold.capture(x)) for x in (101, 5))
        await asked.wait()
        await asyncio.wait_for(hold.prolong(), 10)
        rejected.cancel()
        extended = [await hold.extend(1) for _ in range(2)]
        confirmed.set()
        assert (await later).sequence > extended[-1].sequence


async def use_quota(market, provider, percent):
    unused = ts.Quota(0, 10**12)
    quotas = ts.Quotas(ts.Quota(percent * 10**4, 10**6), unused, unused, unused, 0, 1)
    hold_state(provider._connection).admission._read_quotas = AsyncMock(return_value=quotas)
    market.cluster.loop_clock.advance_s(limits.QUOTAS_UNREADABLE_S)
    await provider.holds.check_capacity()


@pytest.mark.parametrize("end", ["time", "deadline", "expiry", "close"])
async def test_captures_wait_for_each_other_near_the_quota(
    market, provider, reserve, end, monkeypatch
):
    monkeypatch.setattr(limits, "MAX_CAPTURE_DELAY_S", 30)
    await use_quota(market, provider, 80)
    first, second = await reserve(), await reserve(expires_in_s=2 if end == "expiry" else 60)
    calls = [asyncio.create_task(first.capture(1))]
    await asyncio.sleep(0.02)
    deadline_s = 2 if end == "deadline" else None
    calls.append(asyncio.create_task(provider.holds.capture(second.id, 1, deadline_s=deadline_s)))
    await asyncio.sleep(0)
    if end == "time":
        market.cluster.loop_clock.advance_s(30)
    if end == "close":
        await provider.close()
    one, other = await asyncio.wait_for(asyncio.gather(*calls), 10)
    assert one.envelope_id == other.envelope_id


async def test_a_capture_waits_for_nobody_with_room_in_the_quota(
    market, provider, reserve, monkeypatch
):
    monkeypatch.setattr(limits, "MAX_CAPTURE_DELAY_S", 10**6)
    await use_quota(market, provider, 40)
    assert (await asyncio.wait_for((await reserve()).capture(1), 10)).ok


async def test_a_refusal_advises_only_options_that_are_off(market, provider):
    for client, option_count in ((provider, 0), (market.client, 2)):
        with pytest.raises(ts.PayeeOverloaded) as caught:
            await use_quota(market, client, 99)
        assert caught.value.advice.count("batch_") == option_count


async def test_numpys_integers_are_amounts(market):
    client, accounts = market.client, (market.payer_account, market.payee_account)
    await client.payments.transfer(*accounts, np.int64(1))
    await client.payments.transfer_many(*([each] * 2 for each in accounts), np.array([2, 3]))
    async with client.holds.reserve(*accounts, np.uint8(200), payee=market.payee) as hold:
        await hold.extend(np.uint8(200))
        await hold.observe(np.int32(300))
    assert await client.accounts.balance(accounts[1], signer=market.payee) == 306
    for wrong in (np.float64(1), np.True_, True, 1.0):
        with pytest.raises(TypeError):
            await client.payments.transfer(*accounts, wrong)
        with pytest.raises(TypeError):
            await client.payments.transfer_many(*accounts, np.array([wrong]))


def test_only_whole_minor_units_are_formatted():
    for whole in (1_250, np.int16(1_250), Decimal(1_250), Decimal("1.25E+3"), 1_250.0):
        assert format_amount(whole, "USD", 2) == "12.50 USD"
    for wrong in (12.5, Decimal("12.5"), np.nan, np.inf, True):
        with pytest.raises(ts.InvalidArgument, match="whole number"):
            format_amount(wrong, "USD", 2)


async def test_a_hold_is_renewed_until_the_capture_of_a_cancelled_exit_ends(
    market, provider, reserve
):
    reservation = reserve()
    hold = await reservation.__aenter__()
    market.cluster.leader.gate = gate = asyncio.Event()
    leaving = asyncio.create_task(reservation.__aexit__(None, None, None))
    await asyncio.sleep(0)
    leaving.cancel()
    await asyncio.wait([leaving])
    gate.set()
    assert hold_state(provider._connection).renewer._holds[hold].is_renewed


async def test_the_final_capture_waits_for_a_pending_increase(market, reserve):
    past = ts.PastCaptures()
    past.add(market.payee_account, "", np.int64(10))
    hold = await reserve(sizing=ts.RollingP95(past, slice_size=np.int64(5), min_samples=1))
    await asyncio.gather(hold.observe(50), hold.end())
    assert hold.captured == 50


async def test_an_invalid_source_is_refused_at_once(card, reserve):
    async with reserve(terms=card.terms("m-small")) as hold:
        with pytest.raises(ts.InvalidArgument, match="source"):
            await hold.observe_usage("input=1", source=99)


async def test_caches_do_not_confuse_terms(card):
    card.terms("m-small", overrun=int(ts.Overrun.CAP))
    assert card.terms("m-small", overrun=ts.Overrun.CAP).overrun is ts.Overrun.CAP
    terms = ts.CardTerms(b"c" * 16, b"m" * 16, tiers=[])
    record = ReserveRecord(b"a" * 16, b"b" * 16, 1, 1, terms=terms)
    before = record.encode(b"n" * 64)
    terms.tiers.append(b"t" * 16)
    assert record.encode(b"n" * 64) != before


async def test_a_fraction_among_past_captures_is_not_truncated(market, reserve):
    past = ts.PastCaptures()
    past.add(market.payee_account, "", 12.5)
    with pytest.raises(TypeError):
        await reserve(sizing=ts.RollingP95(past, min_samples=1))


async def test_a_deadline_does_not_end_a_paid_capture_again(market, provider, reserve, caplog):
    async def confirm(_envelope, receipt, _source):
        await asyncio.sleep(25)
        return receipt

    hold = await reserve()
    with patch.object(provider._connection.submitter, "_lookup", confirm):
        rejected = asyncio.create_task(provider.holds.capture(hold.id, 101))
        assert (await provider.holds.capture(hold.id, 5, deadline_s=20)).ok
        market.cluster.loop_clock.advance_s(25)
        with pytest.raises(ts.HoldRefused):
            await rejected
    assert not caplog.records
