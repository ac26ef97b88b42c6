"""A hold whose TAKE, extension or price lookup fails or ends at an awkward moment."""

import asyncio
from unittest.mock import AsyncMock, patch

import pytest
from tests.client.holding.replaced_sends import replaced_sends
from tests.client.memory_network import in_memory
from tests.client.outcomes import outage, raised, rejection

import tallystick as ts
from tallystick.base.rate_card_reader import CardReader
from tallystick.holding._prices_fast_path import PriceCache
from tallystick.holding._settlement import Settlement
from tallystick_ledger.records import Take

pytestmark = in_memory


async def test_a_hold_can_be_presented_again_after_its_take_failed(place, accept):
    hold = await place()
    with replaced_sends("capture", outage()):  # which includes a TAKE
        await raised(ts.ConnectionFailed, accept(hold))
    assert (await accept(hold)).id == hold


@pytest.mark.parametrize(("is_taken", "status"), [(True, "RELEASED"), (False, "OPEN")])
async def test_a_call_that_is_cancelled_as_its_take_ends_releases_only_its_own_hold(
    market, provider, place, accept, monkeypatch, is_taken, status
):
    hold, send = await place(), Settlement.send

    def send_and_cancel(settlement):
        if not isinstance(settlement._record, Take):
            return send(settlement)
        settlement.result.add_done_callback(lambda _: call.cancel())
        if is_taken:
            return send(settlement)
        return settlement._follow(AsyncMock(side_effect=rejection("HOLD_TAKEN"))())

    monkeypatch.setattr(Settlement, "send", send_and_cancel)
    call = asyncio.ensure_future(accept(hold))
    await raised(asyncio.CancelledError, call)
    await provider._connection.background_tasks.close(5)
    assert market.cluster.ledger.state.holds[hold].status.name == status


async def test_a_short_accepted_hold_is_cut_before_half_of_its_lifetime(market, place, accept):
    held = await accept(await place(expires_in_s=8), duration_s=0)
    market.cluster.clock.advance_s(3.5)
    await raised(ts.HoldExhausted, held.observe_usage("output=1"))


async def test_a_capture_within_the_hold_needs_no_read(card, reserve, money):
    hold, served = await reserve(), card.served("m-small", ts.Usage({"input": 500}))
    with patch.object(CardReader, "holds_with_terms", side_effect=outage()):
        await hold.capture(1_000, usage=served, final=True)
    assert money() == (1_000, 0)


async def test_a_capture_above_the_hold_waits_for_a_pending_increase(card, reserve, money):
    hold, served = await reserve(), card.served("m-small", ts.Usage({"input": 501}))
    async with hold._extension_lock:
        calls = asyncio.gather(hold.extend(2), hold.capture(1_002, usage=served, final=True))
        await asyncio.sleep(1)
    await calls
    assert money() == (1_002, 0)


async def test_usage_that_an_outage_left_unpriced_is_charged_soon_after(card, reserve, wait, money):
    hold = await reserve(terms=card.terms("m-small", overrun=ts.Overrun.REJECT))
    with (
        patch.object(PriceCache, "get", return_value=None),
        patch.object(CardReader, "card_for_model", side_effect=outage()),
    ):
        await hold.observe_usage("input=20")
        await raised(ts.ConnectionFailed, hold.end())
    await wait(2)
    assert money() == (40, 0)


async def test_terms_without_late_captures_end_the_attempts_at_expiry(market, card, reserve, wait):
    hold = await reserve(terms=card.terms("m-small", overrun=ts.Overrun.REJECT))
    await hold.observe_usage("input=20")
    market.cluster.clock.advance_s(61)
    with replaced_sends("capture", outage()):
        await raised(ts.ConnectionFailed, hold.end())
    records = len(market.cluster.ledger.log)
    await wait(2)
    assert len(market.cluster.ledger.log) == records
