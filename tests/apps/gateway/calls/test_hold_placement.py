"""At which upstream, price and size a call gets its hold."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from tests.apps.gateway.billing.worker import NO_LAG, PER_TOKEN, S, used
from tests.apps.gateway.conftest import PRICES

from tallystick import Code, StorageFull
from tallystick_gateway.billing.hold import NoHold
from tallystick_gateway.billing.payer import ANONYMOUS, ProviderState
from tallystick_gateway.calls.route import Router
from tallystick_gateway.hub.terms import AcceptedPrices
from tallystick_gateway.problems.errors import ApiError, PaymentRequired
from tallystick_gateway.routing.plan import Caller

FREE = {"input": "free", "output": "free"}


async def refusal(awaitable):
    with pytest.raises(ApiError) as caught:
        await awaitable
    return caught.value.code


async def test_three_providers_are_tried_unless_the_error_concerns_them_all(worker):
    own, paused = await worker.upstream(), await worker.upstream(payee=worker.joined)
    third, fourth = (worker.plan(*[paused] * count, own) for count in (2, 3))
    worker.joined.state = ProviderState.PAUSED
    call = await worker.call(third)
    assert (call.hold.payee, third.attempts, bool(call.recount)) == (worker.own, 1, True)
    assert await refusal(worker.call(fourth)) == "no_provider"
    worker.before(worker.client.holds, "reserve", StorageFull(Code.OVERLOADED))
    await refusal(worker.call(worker.plan(own, own)))
    assert worker.held == 2 * call.request.prompt_bound() + 800


async def test_a_joined_providers_call_never_costs_more_than_the_hubs_maximum(worker):
    lab = await worker.upstream(payee=worker.joined)
    lab = replace(lab, max_cost=2 * worker.plan(lab).request.prompt_bound() + 8 * 30)
    assert await refusal(worker.call(worker.plan(lab, max_tokens=31))) == "max_call_cost_exceeded"
    for fields in ({"max_tokens": 30}, {}):
        call = await worker.call(worker.plan(lab, **fields))
        assert (call.request.cap, bool(call.recount)) == (30, True)
        assert (await call.charge(used("output=999"))).amount == lab.max_cost
    plan, x402 = worker.plan(lab, lab, caller=Caller("", ANONYMOUS)), worker.x402()
    plan.candidates[1] = replace(lab, max_cost=10**6)
    with pytest.raises(PaymentRequired):
        await worker.call(plan, x402)
    assert (await x402.offers(plan))[0]["amount"] == str(lab.max_cost)


async def test_only_the_sellers_own_wholly_free_model_needs_no_funds(worker):
    await worker.client.units.burn(worker.market.unit, worker.payer.account, 10**6)
    await worker.publish({"input": 0, "output": 0})
    for prices in (FREE, None):
        call = await worker.call(worker.plan(await worker.upstream({"prices": prices})))
        assert isinstance(call.hold, NoHold)
    for prices, payee in ((FREE | {"input": "1"}, worker.own), (FREE, worker.joined)):
        plan = worker.plan(await worker.upstream({"prices": prices}, payee))
        assert await refusal(worker.call(plan)) == "insufficient_funds"


async def test_upstreams_are_ranked_by_cost_within_the_callers_ceiling(worker):
    await worker.publish(PER_TOKEN | {"input": 5, "input_above_9": 2})
    by_card = await worker.upstream()
    cheap = await worker.upstream({"prices": {"input": "3000", "output": "1000"}})
    prices = {"input": "1", "output": "1", "reasoning": "900000"}
    bait = await worker.upstream({"prices": prices}, worker.joined)
    router = Router(None, None, NO_LAG, worker.client.now_ns)
    for ceiling, ranked in (
        ({"input": "5000"}, [cheap, by_card, bait]),
        ({"input": "4999"}, [cheap, bait]),
        ({"output": "8000"}, [cheap, by_card]),
    ):
        plan = worker.plan(bait, by_card, cheap, provider={"max_price": ceiling})
        await router.route(plan)
        assert plan.candidates == ranked
    plan = worker.plan(cheap, provider={"max_price": {"output": "999"}})
    assert await refusal(router.route(plan)) == "no_matching_provider"
    assert await refusal(worker.call(plan)) == "no_price"


async def test_a_replaced_card_gives_way_to_a_quote_or_to_an_accepted_card(worker):
    quoted, by_card = await worker.upstream({"prices": PRICES}), await worker.upstream()
    quotes = by_card.provider.quotes = quoted.provider.quotes
    by_card.provider.cards.pricing = AsyncMock(return_value=worker.pricing)  # a stale cache
    old = worker.pricing.card
    await worker.publish({"input": 5, "output": 8}, supersedes=old.row.card)
    for card in (old, replace(old, row=replace(old.row, card=b"lost in restore!"))):
        quotes.use_cards([card], ())
        assert (await worker.call(worker.plan(quoted))).hold.cost(used("input=1").usage) == 2
        assert quotes.card_pricing(quoted.prices) is None
    assert (await worker.call(worker.plan(by_card))).hold.cost(used("input=1").usage) == 5
    accepted = AcceptedPrices({0: {"input": 2 * 10**6, "output": 8 * 10**6}})
    plan = worker.plan(replace(by_card, accepted=accepted))
    assert await refusal(worker.call(plan)) == "no_price"


async def test_a_card_that_has_ended_only_by_the_ledgers_clock_is_not_tried_again(worker):
    upstream, old = await worker.upstream({"prices": PRICES}), worker.pricing.terms.card
    await worker.publish({"input": 5, "output": 8}, supersedes=old)
    quotes, card = upstream.provider.quotes, worker.pricing.card
    row = replace(card.row, superseded_from_ns=worker.client.now_ns() - 10 * S)
    quotes.use_cards([replace(card, row=row)], ())
    quotes.now_ns = lambda: worker.client.now_ns() - 30 * S
    assert quotes.card_pricing(upstream.prices)
    assert (await worker.call(worker.plan(upstream))).hold.cost(used("input=1").usage) == 2
    assert quotes.card_pricing(upstream.prices) is None


async def test_a_call_tries_three_cards_at_most(worker):
    upstream, old = await worker.upstream(), worker.pricing
    new = await worker.publish({"input": 5, "output": 8}, supersedes=old.terms.card)
    cards = upstream.provider.cards
    cards.pricing = cards.pricing_at = AsyncMock(side_effect=[old, old, new, old, old, old, new])
    assert (await worker.call(worker.plan(upstream))).hold.cost(used("input=1").usage) == 5
    assert await refusal(worker.call(worker.plan(upstream))) == "payments_unavailable"


async def test_only_a_pdf_on_the_sellers_own_server_may_fill_the_context(worker):
    pdf = [{"type": "file", "file": {"file_data": "data:application/pdf;base64,JVBERi0x"}}]
    route = {"image_tokens": 9, "context_length": 50_000}
    for content, payee, tokens in (
        (pdf, worker.own, 50_000),
        (pdf, worker.joined, 0),
        ("Hi", worker.own, 0),
    ):
        upstream = await worker.upstream(route, payee)
        plan = worker.plan(upstream, messages=[{"role": "user", "content": content}])
        assert (await worker.call(plan)).request.max_file_tokens == tokens


async def test_an_added_cap_fits_the_funds_the_route_and_the_context(worker):
    auto = {"max_output": 128_000, "default_output": "auto"}
    for route, payer, cap in (
        ({}, worker.payer, 15_625),  # an eighth of the balance
        ({}, await worker.mandated(640_000), 10_000),
        ({}, await worker.mandated(64_000), 4_096),
        ({}, await worker.mandated(10**9), 32_768),
        ({"max_output": 9_000}, worker.payer, 9_000),
        ({"context_length": 9_002}, worker.payer, 9_000),
        ({"default_output": 20_000}, worker.payer, 20_000),
        ({"context_length": 52}, None, 50),
    ):
        payment = None if payer else worker.payment(10**5)
        caller = Caller("ann", worker.payer.principal, payer, payment=payment)
        plan = worker.plan(await worker.upstream(auto | route), caller=caller)
        call = await worker.call(plan, worker.x402())
        assert call.request.cap == cap
        await call.charge(None)


async def test_a_discount_applies_even_where_a_card_has_the_routes_prices(worker):
    upstream = await worker.upstream({"prices": PRICES})
    upstream.provider.quotes.use_cards([worker.pricing.card], ())
    caller = Caller("ann", worker.payer.principal, replace(worker.payer, discount=2_500))
    call = await worker.call(worker.plan(upstream, caller=caller))
    await call.charge(used("input=10,output=5"))
    assert await worker.earned() == (45, 0)


async def test_a_key_keeps_to_its_models_providers_regions_and_rate_limits(worker):
    upstream = await worker.upstream(region="eu")
    rate_limits = Mock(count_call=AsyncMock(side_effect=lambda key: int(key.rate_limit == 1)))

    async def route(payer=worker.payer, front_end=None, **changes):
        terms = {"models": ["m"], "providers": ["lab"], "regions": ["eu"], "rate_limit": 9}
        key = Mock(**terms | {"max_price": ""} | changes)
        caller = Caller("ann", payer.principal, payer, key, front_end=front_end)
        await Router(rate_limits, None, NO_LAG, None).route(worker.plan(upstream, caller=caller))

    await route()
    await worker.client.units.load(worker.market.unit)
    assert await refusal(route(models=["other"])) == "model_not_allowed"
    assert await refusal(route(providers=["other"])) == "provider_not_allowed"
    assert await refusal(route(regions=["us"])) == "provider_not_allowed"
    assert await refusal(route(replace(worker.payer, signer=None))) == "provider_not_allowed"
    assert await refusal(route(max_price="output=7999")) == "no_matching_provider"
    assert await refusal(route(rate_limit=1)) == "rate_limit_exceeded"
    assert await refusal(route(front_end=Mock(rate_limit=1))) == "rate_limit_exceeded"


async def test_a_prompt_that_is_too_large_to_encode_keeps_to_the_input_limit(worker, monkeypatch):
    monkeypatch.setattr("tallystick_gateway.limits.MAX_ENCODED_BYTES", 99)
    upstream = await worker.upstream({"max_input": 500}, tokenizer=Mock())
    plan = worker.plan(upstream, messages=[{"role": "user", "content": "a " * 501}])
    assert await refusal(worker.call(plan)) == "context_length_exceeded"


async def test_a_prompt_whose_bound_fits_is_not_refused_for_its_estimate(worker):
    pdf = {"type": "file", "file": {"file_data": "data:application/pdf;base64,JVBERi0x"}}
    upstream = await worker.upstream({"max_input": 2500, "file_tokens": 1000, "image_tokens": 1000})
    content = [pdf, {"type": "text", "text": "7" * 600}]
    call = await worker.call(worker.plan(upstream, messages=[{"role": "user", "content": content}]))
    assert call.request.prompt_bound() <= 2500
