"""What usage costs, and which card or quote applies."""

from dataclasses import replace

import pytest
from tests.apps.gateway.billing.worker import PER_TOKEN, S
from tests.apps.gateway.conftest import PRICES

from tallystick import Unpriced, parse_usage
from tallystick_gateway import limits
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.pricing import (
    RateCards,
    RoutePrices,
    card_marker,
    discounted,
    pricing_from_card,
)

ROUTE = RoutePrices.of("m", PRICES)
BANDED = RoutePrices.of("m", PRICES | {"input_above_100": "4000"})
ANN, BOB = b"a" * 16, b"b" * 16


@pytest.mark.parametrize(
    ("more", "costs", "maximum", "is_flat"),
    [
        ({}, {"cache_write_1h=10,input=1,reasoning=5": 62, "input=1,request=9": 2}, 60, True),
        ({"request": 100}, {"input=10,output=5": 160, "input=1,request=9": 102}, 160, True),
        ({"cache_read": 1}, {"cache_read_audio=10,input_audio=3": 16}, 60, True),
        ({"cache_write": 3, "reasoning": 9}, {"cache_write_1h=10,output=5": 70}, 75, False),
        ({"output_above_9": 1}, {"input=9,output=5": 58, "input=10,output=5": 25}, 58, False),
        ({"output_above_11": 1}, {"input=11,output=5": 62}, 60, False),
    ],
)
async def test_each_meter_costs_its_price_or_a_broader_one(worker, more, costs, maximum, is_flat):
    pricing = await worker.publish(PER_TOKEN | more)
    assert {x: pricing.bill(parse_usage(x), pricing.now_ns())[0] for x in costs} == costs
    assert (pricing.maximum(10, 5), pricing.is_flat) == (maximum, is_flat)


async def test_another_models_finer_meter_does_not_apply(worker):
    card = (await worker.publish(PER_TOKEN | {"cache_read": 1})).card
    lines = [replace(x, model=BOB) if x.price == 10**6 else x for x in card.lines]
    pricing = pricing_from_card(replace(card, lines=lines), "m", worker.client.now_ns)
    assert pricing.bill(parse_usage("cache_read=10"), 0)[0] == 20


async def test_another_models_threshold_does_not_apply(worker):
    card = (await worker.publish(PER_TOKEN | {"input_above_100": 4, "input_above_200": 5})).card
    lines = [replace(x, model=BOB) if x.above == 100 else x for x in card.lines]
    pricing = pricing_from_card(replace(card, lines=lines), "m", worker.client.now_ns)
    assert [pricing.bill(parse_usage(f"input={x}"), 0)[0] for x in (150, 250)] == [300, 1_250]


@pytest.mark.parametrize(
    ("price", "discount", "expected"),
    [(999, 0, 999), (1_000, 1_250, 875), (5, 5_000, 3), (5, 5_001, 2), (9, 9_999, 1)],
)
def test_a_discount_rounds_half_up_and_never_to_zero(price, discount, expected):
    assert discounted(price, discount) == expected


async def test_a_quote_has_its_own_customer_route_discount_and_week(worker):
    free = RoutePrices.of("gift", {"input": "free", "output": "free"})
    fast = RoutePrices.of("m", {"input": "3000", "output": "9000"})
    quotes = await worker.quotes(ROUTE, free, fast)
    for route, discount, prices in (
        (ROUTE, 0, {"input": 2_000_000, "output": 8_000_000}),
        (ROUTE, 2_500, {"input": 1_500_000, "output": 6_000_000}),
        (fast, 0, {"input": 3_000_000, "output": 9_000_000}),
        (free, 0, {"input": 0, "output": 0}),
    ):
        assert quotes.pricing(route, ANN, discount).listed() == prices
        assert quotes.list_prices(route, discount) == prices
    first = quotes.pricing(ROUTE, ANN).quote_hex
    await quotes.load(quotes.routes, frozenset({"other"}))
    assert quotes.pricing(ROUTE, BOB).quote_hex != first == quotes.pricing(ROUTE, ANN).quote_hex
    assert (quotes.count, quotes.revision) == (2, 2)
    worker.pass_time(7 * 86_400)
    assert quotes.pricing(ROUTE, ANN).quote_hex != first
    assert AmountFormat(worker.client, "TOKEN").format(1_234) == "1.234 TOKEN"
    assert AmountFormat(None, "EUR", 2).decimal(1_234) == "12.34"


async def test_routes_with_bands_share_no_quote_with_others_and_are_not_counted(worker):
    quotes = await worker.quotes(ROUTE, BANDED._replace(model="long"), BANDED)
    pricing = quotes.pricing(ROUTE, ANN)
    assert {line.model for line in pricing.quote.signed.lines} == {pricing.terms.model}
    assert quotes.count == 1


async def test_a_card_replaces_quotes_only_with_equal_prices_and_within_its_life(worker):
    other = RoutePrices.of("m", PRICES | {"input": "0"})
    quotes, card = await worker.quotes(ROUTE, other), worker.pricing.card
    row = replace(card.row, effective_from_ns=100 * S, superseded_from_ns=200 * S, length_meters=())
    quotes.use_cards([replace(card, row=row)], ())
    assert [x for x in (104, 106, 194, 196) if quotes.card_pricing(ROUTE, x * S)] == [106, 194]
    assert quotes.card_pricing(other, 150 * S) is None
    assert quotes.card_pricing(RoutePrices.of("unknown", PRICES), 150 * S) is None
    quotes.now_ns = lambda: 99 * S
    assert (quotes.card_pricing(ROUTE), quotes.card_starts_ns(ROUTE)) == (None, 100 * S)
    quotes.now_ns = lambda: 150 * S
    assert (quotes.card_pricing(ROUTE).card.row, quotes.card_starts_ns(ROUTE)) == (row, None)
    assert [each.price for each in quotes.lines(other)] == [1, 8_000_000]
    quotes.use_cards([replace(card, row=replace(row, unit=BOB))], ())
    assert quotes.card_pricing(ROUTE, 150 * S) is None


async def test_an_own_card_sells_a_route_unless_it_belongs_to_another(worker):
    band = {"input_above_100": 4, "output_above_100": 8}
    flat, banded = worker.pricing, await worker.publish(PER_TOKEN | band)
    for routes, pricing, sold in (
        ([ROUTE], flat, [ROUTE]),
        ([BANDED], flat, [BANDED]),
        ([ROUTE, BANDED], flat, []),
        ([ROUTE, BANDED], banded, [BANDED]),
    ):
        quotes = await worker.quotes(*routes)
        quotes.use_cards([pricing.card], [pricing.terms.card])
        assert [each for each in routes if quotes.previous_pricing(each)] == sold


async def test_only_a_gateways_card_with_other_prices_is_misleading(worker):
    raised, by_hand = RoutePrices.of("m", PRICES | {"input": "2001"}), worker.pricing
    quotes = await worker.quotes(ROUTE, raised)
    marker = await worker.client.names.ensure([card_marker(ANN)], signer=worker.own.signer)
    marked = await worker.publish(PER_TOKEN, length_meters=[*marker.values()])
    assert [quotes.is_misleading(each, raised) for each in (by_hand, marked)] == [False, True]
    quotes.use_cards([], [by_hand.terms.card])
    assert [quotes.is_misleading(by_hand, each) for each in (ROUTE, raised)] == [False, True]
    assert card_marker(ANN) != card_marker(BOB)


async def test_a_rate_card_applies_in_its_unit_once_it_is_effective(worker, monkeypatch):
    monkeypatch.setattr(limits, "UNPRICED_CACHE_S", 0)
    client, seller = worker.client, worker.own.signer.principal
    with pytest.raises(Unpriced) as caught:
        await RateCards(client, seller, b"u" * 16).pricing("m")
    cards = RateCards(client, seller, worker.market.unit)
    worker.before(client.cards, "current", caught.value)
    with pytest.raises(Unpriced):
        await cards.pricing("m")
    await worker.publish({"input": 3, "output": 9}, effective_in_s=200)
    assert (await cards.pricing("m")).maximum(1, 1) == 10
    for seconds, cost in ((99, 10), (101, 12)):
        assert (await cards.pricing_at("m", client.now_ns() + seconds * S)).maximum(1, 1) == cost


async def test_a_reload_takes_a_removed_model_out_of_a_shared_quote(worker):
    quotes = await worker.quotes(ROUTE, RoutePrices.of("other", PRICES))
    shared = quotes.pricing(ROUTE, ANN).quote_hex
    await quotes.load([ROUTE], frozenset())
    alone = (await worker.quotes(ROUTE)).pricing(ROUTE, ANN).quote_hex
    assert quotes.pricing(ROUTE, ANN).quote_hex == alone != shared
