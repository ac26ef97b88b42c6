"""Price lists for routes, and the small model that `tallystick dev` serves with them."""

import json
from pathlib import Path

import pytest
from tests.apps.gateway.conftest import INPUT, OUTPUT, Place
from tests.apps.gateway.fake_model import PROMPT_TOKENS

from tallystick_cluster.layout import free_addresses
from tallystick_gateway import Gateway, demo_model
from tallystick_gateway.price_lists import read_prices
from tallystick_gateway.problems.errors import ConfigurationError

pytestmark = pytest.mark.thorough


def test_a_price_list_prices_routes(tmp_path: Path) -> None:
    path = tmp_path / "prices.toml"
    path.write_text('["m-4.1"]\ninput = 1.5\ncache_read = 0.15\noutput = "free"\n')
    prices = {"input": "1.50", "cache_read": "0.15", "output": "free"}
    assert read_prices(path, "USD") == {"m-4.1": prices}


@pytest.mark.parametrize("free", ["free", "0.000000001"])  # the second as earlier versions wrote it
async def test_route_can_price_output_at_zero(place: Place, free: str) -> None:
    route = {"prices": {"input": "2000", "output": free}}
    async with Gateway(place.settings(route)) as gateway, place.client(gateway) as client:
        hello = [{"role": "user", "content": "Hello!"}]
        await client.chat.completions.create(model="m-small", messages=hello)
    assert place.earned == PROMPT_TOKENS * INPUT


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("model,input EUR\nm,1\n", "in EUR, not in USD"),
        ("model,input\nm,0.0000015\n", "look wrong: m: input 0.0000015"),
        (
            json.dumps({"m": {"litellm_provider": "p", "input_cost_per_token": 1e-6}})[:-1]
            + ', "n": {"litellm_provider": "q", "input_cost_per_token": 1e-6}}',
            "prices of 2 providers",
        ),
        (
            json.dumps(
                {
                    "m": {
                        "litellm_provider": "p",
                        "input_cost_per_token": 1e-6,
                        "input_cost_per_token_batches": 5e-7,
                    }
                }
            ),
            "several prices for input of m",
        ),
    ],
)
def test_prices_unsupported_by_routes_are_rejected(tmp_path: Path, text: str, reason: str) -> None:
    (tmp_path / "prices").write_text(text)
    with pytest.raises(ConfigurationError, match=reason):
        read_prices(tmp_path / "prices", "USD")


async def test_demo_model_counts_words_and_respects_the_token_cap(place: Place) -> None:
    (address,) = free_addresses(1)
    route = {"upstream": f"http://{address}/v1", "running_usage": True}
    hello = [{"role": "user", "content": [{"type": "text", "text": "two words"}]}]
    async with (
        demo_model.running(address),
        Gateway(place.settings(route)) as gateway,
        place.client(gateway) as client,
    ):
        answer = await client.chat.completions.create(model="m-small", messages=hello, max_tokens=4)
    choice = answer.choices[0]
    assert (choice.message.content, choice.finish_reason) == ("You wrote: two words.", "length")
    assert place.earned == 2 * INPUT + 4 * OUTPUT


def test_a_price_list_keeps_its_length_bands(tmp_path: Path) -> None:
    prices = {"input_cost_per_token": 1e-6, "input_cost_per_token_above_200k_tokens": 2e-6}
    (tmp_path / "prices").write_text(json.dumps({"m": {"litellm_provider": "p"} | prices}))
    expected = {"input": "1.00", "input_above_200000": "2.00"}
    assert read_prices(tmp_path / "prices", "USD") == {"m": expected}
