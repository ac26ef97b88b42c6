"""`holds.accept` serves only a hold that will pay for the call, and only once."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace
from unittest.mock import Mock

import pytest
from tests.client.fake_node import OPERATOR
from tests.client.memory_network import in_memory
from tests.client.resources.sellers import CardSeller

import tallystick as ts
from tallystick.holding._state import hold_state
from tallystick.transport.nodes import GET_HOLDS
from tallystick_ledger.pricing import Window, minute_of_week
from tallystick_proto.v1.ledger_pb2 import GetHoldsRequest

pytestmark = in_memory


@pytest.fixture
def refusal(market, accept):
    async def reason(hold, **options):
        before = len(market.cluster.ledger.log)
        with pytest.raises(ts.HoldNotAccepted) as caught:
            async with accept(hold, **options):
                pytest.fail("the call was served")
        assert len(market.cluster.ledger.log) == before
        return caught.value.reason

    return reason


@pytest.mark.usefixtures("network")
async def test_a_matching_hold_pays_for_one_call(market, place, accept, refusal):
    hold = await place()
    async with accept(hold.hex()) as held, market.new_client(market.payee) as other:
        assert await refusal(hold, client=other) == "used"
        await held.observe_usage("output=5")
    assert market.cluster.ledger.state.holds[hold].captured == 40
    assert await refusal(hold) == "used"


async def test_one_of_ten_concurrent_calls_is_served(place, accept):
    hold = await place()
    results = await asyncio.gather(*(accept(hold) for _ in range(10)), return_exceptions=True)
    assert [each.reason for each in results if not isinstance(each, ts.Hold)] == ["used"] * 9


@pytest.mark.usefixtures("network")
async def test_other_terms_are_refused(card, place, refusal):
    for change in (
        {"overrun": ts.Overrun.DEBT, "debt_limit": 1},
        {"tiers": ["batch"]},
        {"regions": ["eu"]},
    ):
        assert await refusal(await place(terms=card.terms("m-small", **change))) == "terms"
    assert await refusal(await place(terms=None)) == "terms"
    destination = ts.Destination.of(b"l" * 32, b"a" * 16, 1)
    assert await refusal(await place(terms=None, destination=destination), terms=None) == "terms"


async def test_a_small_or_short_hold_is_refused_until_it_is_extended(
    market, place, accept, refusal
):
    hold = await place(99, expires_in_s=34)
    assert await refusal(hold) == "amount"
    await market.client.holds.extend(hold, 1)
    assert await refusal(hold) == "expiry"
    await market.client.holds.extend(hold, expires_in_s=36)
    assert (await accept(hold)).maximum == 100


async def test_only_the_callers_hold_for_this_payee_is_found(market, place, refusal):
    hold = await place()
    for options in (
        {"payer_account": b"x" * 16},
        {"payee_account": b"x" * 16},
        {"signer": market.payer},
    ):
        assert await refusal(hold, **options) == "not_found"
    for wrong in (b"x" * 16, hold * 2, "", "zz", None, 7):
        assert await refusal(wrong) == "not_found"


@pytest.mark.usefixtures("network")
async def test_a_hold_that_pays_for_another_call_is_refused(market, provider, card, place, refusal):
    mandate = await market.client.mandates.give(
        market.payer_account, market.payee, 1_000, expires_in_s=600
    )
    mandated = await place(mandate=mandate.id, signer=market.payee)
    assert await refusal(mandated) == "mandate"
    same_terms = replace(card.terms("m-small"), mandate=mandate.id)
    assert await refusal(mandated, terms=same_terms) == "mandate"
    begun = await place(1_000)
    await provider.holds.capture_usage(begun, "input=1")
    assert await refusal(begun) == "used"
    own = await place(payee=market.payee)
    assert await refusal(own, client=market.client, signer=market.payee) == "used"


async def test_one_of_several_workers_takes_a_hold(market, place, accept):
    """All have read the hold before the first takes it, so only the ledger can decide."""
    hold = await place()
    async with AsyncExitStack() as stack:
        workers = [await stack.enter_async_context(market.new_client(market.payee)) for _ in "abc"]
        calls = (accept(hold, client=each) for each in workers)
        results = await asyncio.gather(*calls, return_exceptions=True)
        (served,) = [each for each in results if isinstance(each, ts.Hold)]
        refused = [(x.reason, x.__cause__.code) for x in results if x is not served]
        assert refused == [("used", "HOLD_TAKEN")] * 2
        await served.observe_usage("output=5")
    assert market.cluster.ledger.state.holds[hold].captured == 40


async def test_default_terms_accept_a_hold_that_allows_no_late_capture(
    card, place, accept, refusal
):
    strict, capped = (card.terms("m-small", overrun=x) for x in (ts.Overrun.REJECT, ts.Overrun.CAP))
    assert await refusal(await place(terms=strict), terms=capped) == "terms"
    assert await refusal(await place(), terms=strict) == "terms"
    async with accept(await place(terms=strict)) as held:
        await held.observe_usage("output=5")
    assert held.captured == 40


@pytest.mark.parametrize("mishap", ["cancelled", "slow"])
async def test_a_hold_that_is_taken_in_vain_is_released(market, provider, place, accept, mishap):
    hold, admission = await place(), hold_state(provider._connection).admission
    call = asyncio.ensure_future(accept(hold))

    def just_before_the_take(*arguments, on_placed=admission.on_placed):
        on_placed(*arguments)
        if mishap == "cancelled":
            call.cancel()
        else:
            market.cluster.clock.advance_s(26)

    admission.on_placed = just_before_the_take
    with pytest.raises(asyncio.CancelledError if mishap == "cancelled" else ts.HoldNotAccepted):
        await call
    for _ in range(2):  # the TAKE, and then the release
        await provider._connection.background_tasks.close(5)
    row = market.cluster.ledger.state.holds[hold]
    assert (row.is_taken, row.status) == (True, ts.HoldStatus.RELEASED)


async def test_a_slow_call_is_cut_while_it_can_still_be_paid(market, place, accept):
    async with accept(await place()) as held:
        await held.observe_usage("output=1")
        market.cluster.clock.advance_s(56)
        with pytest.raises(ts.HoldExhausted, match="expire"):
            await held.observe_usage("output=2")
    assert held.captured == 16


@pytest.mark.usefixtures("network")
async def test_a_quote_prices_an_accepted_hold(market, provider, card, place, accept):
    model, meter = card.lines[0].model, card.lines[0].meter
    parties = market.payee, provider.ledger_id, market.payer.principal
    limits = {"cap": 500, "valid_for_s": 600, "environment": market.surroundings}
    quote = ts.make_quote(*parties, market.unit, [ts.QuoteLine(model, meter, 10**6)], **limits)
    priced = {"terms": quote.terms(model), "quote": quote}
    async with accept(await place(**priced), **priced) as held:
        await held.observe_usage("input=7")
    assert held.captured == 7
    with pytest.raises(ts.InvalidArgument, match="quote"):
        accept(held.id, terms=quote.terms(model))


async def test_a_hold_from_a_cheaper_time_is_refused(market, place, accept, refusal):
    shop, start = await CardSeller.open(market), minute_of_week(market.cluster.clock()) % 1_440
    end = (start + 60) % 1_440
    windows = {1: Window(start, end or 1_440), 9: Window(end, start or 1_440)}
    lines = [replace(shop.line("m-large", "input", x), window=windows[x]) for x in windows]
    terms = (await market.client.cards.read(await shop.publish(lines))).terms("m-large")
    first, second = [await place(terms=terms, expires_in_s=9_000) for _ in range(2)]
    market.cluster.clock.advance_s(600)
    await accept(first, terms=terms)
    market.cluster.clock.advance_s(2_890)  # ten seconds before the price rises
    recent, stale, flat = [await place(terms=x, expires_in_s=900) for x in (terms, terms, None)]
    market.cluster.clock.advance_s(59)
    await accept(recent, terms=terms)
    market.cluster.clock.advance_s(2)
    await accept(flat, terms=None)
    assert await refusal(stale, terms=terms) == "terms"
    assert await refusal(second, terms=terms) == "terms"


async def test_concurrent_checks_share_one_read(provider, place, accept):
    first, *holds = [await place() for _ in range(6)]
    await accept(first)
    reader = provider._connection.reader
    reader.call = Mock(wraps=reader.call)
    cancelled, *calls = (asyncio.ensure_future(accept(each)) for each in holds)
    await asyncio.sleep(0)
    cancelled.cancel()
    assert [each.id for each in await asyncio.gather(*calls)] == holds[1:]
    assert reader.call.call_count == 1


async def test_only_the_parties_see_a_holds_mandate(market, place):
    client, stranger = market.client, ts.SigningKey(b"s" * 32)
    await client.principals.register(stranger, signer=OPERATOR)
    mandate = await client.mandates.give(market.payer_account, market.payee, 100, expires_in_s=600)
    hold = await place(mandate=mandate.id, signer=market.payee)
    request = GetHoldsRequest(ids=hold, with_mandates=True)
    for key, row in ((market.payer, hold + mandate.id), (stranger, bytes(32))):
        assert (await client._connection.call(GET_HOLDS, request, key, None)).mandates == row


async def test_a_refusal_names_what_is_needed(card, place, accept):
    for options, needed in (
        ({"amount": 99}, "100 minor units"),
        ({"expires_in_s": 20}, "35 seconds"),
        ({"terms": None}, card.row.card.hex()),
        ({"terms": card.terms("m-small", tiers=["batch"])}, "in: tiers."),
    ):
        with pytest.raises(ts.HoldNotAccepted) as caught:
            await accept(await place(**options))
        assert needed in caught.value.message


async def test_a_call_lasts_as_long_as_its_payer_renews(market, place, accept, refusal):
    hold = await place()
    async with accept(hold) as held:
        await market.client.holds.extend(hold, expires_in_s=86_400)
        market.cluster.clock.advance_s(7_200)
        assert await refusal(hold, client=market.client, signer=market.payee) == "used"
        await held.observe_usage("output=5")
    assert held.captured == 40


async def test_a_stream_is_cut_after_another_process_closed_its_hold(provider, place, accept, wait):
    held = await accept(await place(expires_in_s=600))
    held.keep_open()
    await held.observe_usage("input=0")
    await provider.holds.release(held.id)
    await wait(451)  # the hold is read again in its last quarter
    with pytest.raises(ts.HoldExhausted):
        await held.observe_usage("output=1")


async def test_a_hold_must_be_open_and_last_five_seconds_longer(
    market, provider, place, accept, refusal
):
    short, exact, released = [await place(expires_in_s=each) for each in (34.9, 35, 60)]
    await provider.holds.release(released)
    assert await refusal(released) == "used"
    assert await refusal(short) == "expiry"
    held = await accept(exact)
    with pytest.raises(ts.LookupFailed):
        _ = held.receipt
    assert await refusal(exact) == "used"
    market.cluster.clock.advance_s(36)
    await place()  # the ledger now expires the hold
    assert await refusal(short) == "expiry"


async def test_a_request_that_would_accept_any_hold_is_invalid(accept):
    for wrong in ({"min_amount": 0}, {"duration_s": -1}, {"duration_s": float("nan")}):
        with pytest.raises(ts.InvalidArgument):
            accept(b"h" * 16, **wrong)
