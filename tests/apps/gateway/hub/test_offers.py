"""The terms that a hub derives from several routes and length bands."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

from tests.apps.gateway.store.sample_teams import provider_file
from tests.apps.gateway.store.samples import ROUTE

from tallystick_gateway import Route
from tallystick_gateway.hub.terms import AcceptedPrices, Terms, read_offer
from tallystick_gateway.settings.price_bands import price_name


async def test_an_offer_has_each_models_highest_prices_and_keeps_a_pause():
    long = {price_name("input", 1_000): "7", price_name("output", 1_000): "10"}
    routes = {
        "a": Route(**ROUTE, prices={"input": "2", "output": "9", "cache_read": "1"} | long),
        "b": Route(**ROUTE, prices={"input": "3", "output": "8"}, sold_as="a"),
        "c": Route(**ROUTE, prices={"input": "free", "output": "50"}),
    }
    file = provider_file("lab").model_copy(update={"routes": routes})
    before = Terms(prices={"old": {0: {"input": 99}}}, networks={}, is_paused=True)
    client, amounts = SimpleNamespace(cards=AsyncMock(return_value=[])), SimpleNamespace(read=int)
    terms = await read_offer(client, file, b"", amounts, before)
    assert (terms.is_paused, terms.hidden_reasoning) == (True, False)
    assert terms.prices == {
        "a": {
            0: {"input": 3, "output": 9, "cache_read": 3},
            1_000: {"input": 7, "output": 10, "cache_read": 3},
        },
        "c": {0: {"input": 0, "output": 50}},
    }


def test_the_bound_of_a_call_uses_the_highest_price_in_any_band():
    bands = {
        0: {"input": 1_000, "output": 200, "reasoning": 500, "request": 3 * 10**6},
        9: {"input": 2_000, "cache_write": 4_000, "output": 300},
    }
    assert AcceptedPrices(bands).max_call_cost == 4_000 + 50 + 2 * 3
