"""A stopped call costs no more than the completed one, or than its ceiling."""

import asyncio

import aiohttp
import pytest
from tests.apps.gateway.conftest import INPUT, MODEL, OUTPUT, PRICES
from tests.apps.gateway.routing.routed_calls import (
    hub,  # noqa: F401 - a fixture
    settings,
)
from tests.apps.gateway.waiting import until

from tallystick import NameKind
from tallystick_gateway import Gateway, limits
from tallystick_gateway.apis.usage_tracker import UsageTracker
from tallystick_gateway.calls.relay import Relay

CHAT = "chat/completions"
ROUTE = {"running_usage": False, "prices": PRICES | {"cache_read": "1000"}, "max_output": 9_000}
PROMPT, CACHED = 1_000, 990
CEILING = PROMPT * INPUT + 3 * OUTPUT
LOWEST = PROMPT + 3 * OUTPUT
WHOLE = 10 * INPUT + CACHED + 100 * OUTPUT


@pytest.fixture
def stop(place, monkeypatch):
    """Makes a call, and returns its cost. The model pauses until the gateway sees a disconnect."""
    left, on_client_disconnect = asyncio.Event(), Relay.on_client_disconnect
    monkeypatch.setattr(
        Relay, "on_client_disconnect", lambda relay: (on_client_disconnect(relay), left.set())
    )
    monkeypatch.setattr(limits, "DRAIN_S", 0)
    monkeypatch.setattr(limits, "READ_ON_TOKENS_PER_S", 0.1)

    async def run(gateway, path=CHAT, *, model=place.model, stream=True, meanwhile=None, **script):
        content = script.pop("content", None)
        usual = {"mode": "vllm", "prompt_tokens": PROMPT, "cached_tokens": CACHED, "tokens": 100}
        vars(model).update(usual | {"stops_at": 3, "asked": []} | script)
        model.goes_on.clear()
        left.clear()
        text = content or "1 " * PROMPT  # the fixed rate counts less than half of these tokens
        field = {"responses": "input", "completions": "prompt"}.get(path)
        body = {field: text} if field else {"messages": [{"role": "user", "content": text}]}
        accounts = place.market.cluster.ledger.state.accounts
        before = accounts[place.market.payer_account].debits_posted
        async with aiohttp.ClientSession(headers={"x-api-key": place.api_key}) as http:
            post = http.post(f"{gateway.url}/{path}", json=MODEL | body | {"stream": stream})
            posting = asyncio.ensure_future(post)
            await until(lambda: model.asked)
            while stream and model.stops_at:
                if b"w2 " in await (await posting).content.readline():
                    break
            posting.cancel()
        await left.wait()
        if meanwhile is not None:
            await meanwhile()
        model.goes_on.set()
        await until(lambda: place.held == 0)
        return accounts[place.market.payer_account].debits_posted - before

    return run


@pytest.mark.thorough
async def test_a_cached_call_that_is_stopped_costs_its_real_usage(place, stop):
    async with Gateway(place.settings(ROUTE)) as gateway:
        for path in (CHAT, "completions", "responses", "messages"):
            for point in ({}, {"stops_at": 0}, {"stream": False}):
                assert await stop(gateway, path, **point) == WHOLE, (path, point)
                assert len(place.model.asked) == 1


async def test_an_uncached_call_costs_the_ceiling_and_counts_as_abandoned(place, stop):
    async with Gateway(place.settings(ROUTE, max_abandoned=1)) as gateway:
        assert await stop(gateway) == WHOLE  # all output is paid, so this one does not count
        assert await stop(gateway, cached_tokens=0) == CEILING
        assert (await place.chat(gateway)).error == (429, "too_many_abandoned")


@pytest.mark.thorough
async def test_reading_ends_when_the_output_costs_more_than_the_discount(place, stop):
    async with Gateway(place.settings(ROUTE)) as gateway:
        assert await stop(gateway, tokens=9_000, pause_s=0.001) == CEILING
    assert PROMPT / OUTPUT < place.model.asked[0].sent < 9_000


@pytest.mark.extended
async def test_reading_on_occupies_a_slot_and_has_a_deadline(place, stop, monkeypatch):
    async def call_again():
        assert "concurrent" in (await place.chat(gateway)).text

    async with Gateway(place.settings(ROUTE, max_calls_each=1)) as gateway:
        await stop(gateway, meanwhile=call_again)
    monkeypatch.setattr(limits, "MAX_READ_ON_S", 0.01)
    async with Gateway(place.settings(ROUTE)) as gateway:
        assert await stop(gateway, meanwhile=lambda: until(lambda: not place.held)) == LOWEST


async def test_stopping_before_the_last_word_does_not_save_hidden_reasoning(
    place, stop, monkeypatch
):
    monkeypatch.setattr(limits, "DRAIN_S", 60)
    script = {"mode": "openai", "cached_tokens": 0, "reasoning": 50, "tokens": 4, "stops_at": 53}
    async with Gateway(place.settings(ROUTE)) as gateway:
        assert await stop(gateway, **script) == PROMPT * INPUT + (50 + 4) * OUTPUT


@pytest.mark.extended
async def test_stopping_a_short_prompt_does_not_count_as_abandoned(place, stop, monkeypatch):
    monkeypatch.setattr(limits, "DRAIN_S", 60)
    async with Gateway(place.settings(ROUTE, max_abandoned=1)) as gateway:
        await stop(gateway, content="Hi", prompt_tokens=9, cached_tokens=0, pause_s=0.001)
        assert (await place.chat(gateway)).status == 200


async def test_a_pdf_that_cannot_be_counted_is_read_until_its_usage(place, stop, monkeypatch):
    monkeypatch.setenv("VENDOR_KEY", "key")
    route = ROUTE | {"prices": PRICES, "image_tokens": 9, "secret_variable": "VENDOR_KEY"}
    pdf = [{"type": "file", "file": {"file_data": "JVBERi0x"}}]
    async with Gateway(place.settings(route)) as gateway:
        assert await stop(gateway, content=pdf, pause_s=0.001) == CEILING


@pytest.mark.thorough
async def test_a_cached_call_that_is_stopped_at_a_joined_provider_keeps_its_discount(
    place,
    hub,  # noqa: F811
    stop,
):
    lab = await hub.join("lab-c", (INPUT, OUTPUT), ROUTE)
    async with Gateway(settings(place, order=["lab-c"])) as gateway:
        assert await stop(gateway, model=lab.model) == WHOLE


async def test_stopping_does_not_save_a_cache_write(place, stop, monkeypatch):
    add_usage, details = UsageTracker.add_usage, {"cache_write_tokens": PROMPT}

    def with_write(tracker, usage, *more):
        add_usage(tracker, usage | {"prompt_tokens_details": details}, *more)

    monkeypatch.setattr(UsageTracker, "add_usage", with_write)
    route = ROUTE | {"prices": ROUTE["prices"] | {"cache_write": "6000"}}
    names = [(NameKind.METER, "cache_write")]
    await place.market.client.names.ensure(names, signer=place.market.payee)
    async with Gateway(place.settings(route)) as gateway:
        assert await stop(gateway) == PROMPT * 6 + 3 * OUTPUT
