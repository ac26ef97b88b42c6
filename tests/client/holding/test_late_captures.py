"""A served call is paid after an outage, and nothing is capped unless its program asks for it.

The card charges 2 for each input token. `reserve` places a hold of 1,000 for 60 seconds.
"""

from unittest.mock import patch

import pytest
from tests.client.memory_network import in_memory
from tests.client.outcomes import outage, unknown

import tallystick as ts
from tallystick.holding._settlement import Settlement
from tallystick_ledger.spec import envelopes

pytestmark = in_memory


def ledger_is_down(error=outage):
    """Makes each capture or release fail, as it does once its envelope has expired."""

    def send(self):
        self.result.set_exception(failure := error())
        self._connection.loop.call_soon(self._end, failure)

    return patch.object(Settlement, "send", send)


async def spent_of_limit(market):
    (limit,) = await market.client.limits()
    return limit.used


@pytest.mark.parametrize("error", [outage, unknown])
@pytest.mark.parametrize(("usage", "cost"), [("input=20", 40), (None, 0)])
async def test_the_end_of_a_call_is_repeated_after_an_outage(
    market, reserve, wait, money, error, usage, cost
):
    await market.client.limits.set(ts.LimitOf.account(market.payer_account), market.unit, 5_000)
    hold = await reserve()
    if usage:
        await hold.observe_usage(usage)
    with ledger_is_down(error):
        with pytest.raises(ts.TallystickError):
            await hold.end()
        await wait(90)
        market.cluster.clock.advance_s(3_400)
        await wait(5)
    await wait(31)
    assert (money(), hold.is_open, await spent_of_limit(market)) == ((cost, 0), False, cost)


@pytest.mark.parametrize(("is_priced", "last_s"), [(True, 3_660), (False, 60)])
async def test_the_attempts_end_when_the_ledger_would_refuse_them(
    market, reserve, wait, money, is_priced, last_s
):
    hold = await (reserve() if is_priced else reserve(terms=None))
    await (hold.observe_usage("input=20") if is_priced else hold.observe(40))
    with ledger_is_down():
        with pytest.raises(ts.ConnectionFailed):
            await hold.end()
        market.cluster.clock.advance_s(last_s)
        await wait(2)
    records = len(market.cluster.ledger.log)
    await wait(40)
    assert (len(market.cluster.ledger.log), money()[0]) == (records, 0)


async def test_a_late_capture_under_a_mandate_waits_for_funds(market, reserve, wait, money):
    client, mine = market.client, market.payer_account
    mandate = await client.mandates.give(mine, market.payee, 5_000, expires_in_s=9_000)
    hold = await reserve(mandate=mandate.id, signer=market.payee)
    await hold.observe_usage("input=20")
    market.cluster.clock.advance_s(61)
    savings = (await client.accounts.open(market.unit)).id
    await client.payments.transfer(mine, savings, 1_000_000)
    with pytest.raises(ts.FundsRefused):
        await hold.end()
    await client.payments.transfer(savings, mine, 1_000_000)
    await wait(2)
    assert money() == (40, 0)


@pytest.mark.parametrize("is_charged", [True, False])
async def test_a_hold_that_the_ledger_has_not_yet_expired_is_closed(
    market, provider, reserve, money, monkeypatch, is_charged
):
    *_, hold = [await reserve(expires_in_s=life_s) for life_s in (10, 20, 30)]
    monkeypatch.setattr(envelopes.Sweeper.__init__, "__defaults__", (1,))
    market.cluster.clock.advance_s(61)
    records = len(market.cluster.ledger.log)
    if is_charged:
        await provider.holds.capture_usage(hold.id, "input=20", final=True)
    else:
        await provider.holds.release(hold.id)
    assert len(market.cluster.ledger.log) > records + 1, "the first attempt was not too soon"
    assert money() == (40 * is_charged, 0)
    assert market.cluster.ledger.state.holds[hold.id].status is not ts.HoldStatus.EXPIRED


async def test_a_cost_above_the_hold_is_refused_by_default(market, provider, card, reserve, money):
    hold, served = await reserve(), card.served("m-small", ts.Usage({"input": 501}))
    for capture in (
        provider.holds.capture_usage(hold.id, "input=501"),
        provider.holds.capture(hold.id, 1_002, usage=served),
        hold.capture(1_002, usage=served),
    ):
        with pytest.raises(ts.HoldRefused) as caught:
            await capture
        assert caught.value.code == "CAPTURE_EXCEEDS_HOLD"
    serving = {"sizing": ts.WorstCase(), "ask_payer": None}
    for handle in (hold, await provider.holds.serve(hold.id, 1_000, **serving)):
        with pytest.raises(ts.HoldExhausted):
            await handle.observe_usage("input=501")
    assert money() == (0, 1_000)
    await provider.holds.capture_usage(hold.id, "input=500")
    await market.client.holds.extend(hold.id, 2)  # of which the handle knows nothing
    await hold.capture(1_002, usage=served, final=True)
    assert (money(), hold.captured) == ((1_002, 0), 1_002)


async def test_a_program_can_ask_for_capping(provider, card, reserve, money):
    async with reserve(terms=card.terms("m-small", overrun=ts.Overrun.CAP)) as hold:
        await hold.observe_usage("input=501")
    hold = await reserve()
    capped = await provider.holds.capture_usage(hold.id, "input=501", final=True, cap=True)
    assert (capped.amount, money()) == (1_000, (2_000, 0))


async def test_a_repeat_finds_a_first_hold_without_late_captures(card, reserve):
    once = {"idempotency_key": "job-7", "replay": True}
    first = await reserve(terms=card.terms("m-small", overrun=ts.Overrun.REJECT), **once)
    assert (await reserve(**once)).id == first.id
    with pytest.raises(ts.ReferenceConflict):
        await reserve(terms=card.terms("m-small", overrun=ts.Overrun.DEBT, debt_limit=1), **once)
