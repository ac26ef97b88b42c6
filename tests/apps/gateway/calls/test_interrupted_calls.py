"""What an unreported prompt costs after each ending of a real stream."""

import asyncio
import json
from types import SimpleNamespace

import aiohttp
import pytest
from tests.apps.gateway.conftest import INPUT, MODEL, OUTPUT, PRICES
from tests.apps.gateway.waiting import until

from tallystick import NameKind
from tallystick_gateway import Gateway, Route, limits
from tallystick_gateway.apis import CHAT
from tallystick_gateway.calls.failed_stream import read_prompt_usage
from tallystick_gateway.upstreams.estimates import new_tracker

ROUTE = {"running_usage": False, "prices": PRICES | {"cache_read": "1000"}}
BODY = MODEL | {"messages": [{"role": "user", "content": "x" * 4_496}], "stream": True}
FREE = 3 * OUTPUT
FULL, CACHED = 1_000 * INPUT + FREE, 1_000 + FREE
TOKENS = [{"choices": [{"delta": {"content": "w "}}]}] * 3
FINISH, ERROR = {"choices": [{"finish_reason": "stop"}]}, {"error": {"message": "Failed."}}
ABORT = {"choices": [{"finish_reason": "abort"}]}


@pytest.fixture(autouse=True)
async def _cache_meter(place):
    await place.market.client.names.ensure(
        [(NameKind.METER, "cache_read")], signer=place.market.payee
    )
    place.model.prompt_tokens = 1_000


def events(*parts):
    return "".join(f"data: {x if x == '[DONE]' else json.dumps(x)}\n\n" for x in parts).encode()


async def test_only_a_finished_call_pays_for_a_prompt_that_the_server_has_not_counted(place):
    async with Gateway(place.settings(ROUTE)) as gateway:
        for ending, cost in (
            ([FINISH, "[DONE]"], FULL),
            ([FINISH], FREE),
            (["[DONE]"], FREE),
            ([ERROR], FREE),
            ([ABORT], FREE),
            *[([], FREE)] * 4,
        ):
            place.model.raw, before = events(*TOKENS, *ending), place.earned
            reply = await place.post(gateway, "chat/completions", BODY)
            assert place.earned - before == cost, ending
            assert reply.events[-1]["tallystick"]["cost"] == f"{cost / 1_000:.3f} TOKEN"


def usage(prompt, **details):
    counts = {"prompt_tokens": prompt, "completion_tokens": 90, "prompt_tokens_details": details}
    return {"choices": [], "usage": counts}


@pytest.mark.parametrize("failure", [ABORT, ERROR])
async def test_only_the_prompts_counts_are_taken_after_a_failure(place, failure):
    hit, cached = usage(900, cached_tokens=800), 100 * INPUT + 800 + 3 * OUTPUT
    async with Gateway(place.settings(ROUTE)) as gateway:
        for stream, cost in (
            ([*TOKENS, failure, hit, "[DONE]"], cached),
            ([*TOKENS, failure, *TOKENS, failure, usage(900), hit, usage(5_000)], cached),
            ([*TOKENS, failure | {"usage": hit["usage"]}, usage(5_000, cached_tokens=0)], cached),
            ([*TOKENS, failure, usage(900)], 900 + FREE),
            ([*TOKENS, failure, "malformed", hit], FREE),
            ([failure, hit], 0),
        ):
            place.model.raw, before = events(*stream), place.earned
            reply = await place.post(gateway, "chat/completions", BODY)
            assert place.earned - before == cost, stream
            assert (reply.text.count("w "), "error" in reply.text) == (3 * bool(cost), True)


async def test_the_usage_after_an_abort_is_awaited_only_briefly(monkeypatch):
    route = Route(upstream="http://127.0.0.1:1/v1", max_output=9)
    request = CHAT.parse(BODY, {"m-small": route})
    for drain_s, prompt in ((60, 900), (0, 1_000)):
        monkeypatch.setattr(limits, "DRAIN_S", drain_s)
        late = json.dumps(usage(900, cached_tokens=800)).encode()
        body = SimpleNamespace(
            read=lambda late=late, silent_s=60 - drain_s: asyncio.sleep(silent_s, late),
            split=lambda data, _: [data],
        )
        tracker = new_tracker(request)
        await read_prompt_usage(body, CHAT.reader(request, tracker), [])
        assert tracker.prompt_tokens == prompt


async def test_a_stop_of_the_gateway_charges_each_stream_its_lowest_price(place):
    vars(place.model).update(mode="vllm", stops_at=3, counts="end")
    async with aiohttp.ClientSession(headers={"x-api-key": place.api_key}) as http:
        async with Gateway(place.settings(ROUTE, stop_after_s=0)) as gateway:
            url = f"{gateway.url}/chat/completions"
            responses = [await http.post(url, json=BODY) for _ in range(5)]
            for response in responses:
                while b"w2" not in await response.content.readline():
                    pass
        assert place.earned == 5 * CACHED


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("happens", "leaves", "cost"),
    [
        ("break", False, CACHED + OUTPUT),
        ("timeout", False, CACHED),
        ("stop", False, CACHED),
        ("stop", True, CACHED),
    ],
)
async def test_a_failure_charges_a_counted_prompt_as_cached(
    place, monkeypatch, happens, leaves, cost
):
    monkeypatch.setattr(limits, "DRAIN_S", 0)
    vars(place.model).update(mode="vllm", stops_at=3, breaks_after=4, counts="end")
    settings = place.settings(ROUTE | {"answer_timeout_s": 20}, stop_after_s=0)
    async with aiohttp.ClientSession(headers={"x-api-key": place.api_key}) as http:
        async with Gateway(settings) as gateway:
            response = await http.post(f"{gateway.url}/chat/completions", json=BODY)
            while b"w2" not in await response.content.readline():
                pass
            if leaves:
                response.close()
            if happens == "break":
                place.model.goes_on.set()
            elif happens == "timeout":
                place.pass_time(21)
            await until(lambda: happens == "stop" or not place.held)
        assert place.earned == cost
