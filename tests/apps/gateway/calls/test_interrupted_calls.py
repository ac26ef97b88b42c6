"""Which endings of a real stream give an unreported prompt the cache price."""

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
from tallystick_gateway.asgi.responder import Responder
from tallystick_gateway.calls.aborted_call import read_prompt_usage
from tallystick_gateway.upstreams.estimates import new_tracker

ROUTE = {"running_usage": False, "probe_usage": False, "prices": PRICES | {"cache_read": "1000"}}
BODY = MODEL | {"messages": [{"role": "user", "content": "x" * 4_496}], "stream": True}
FULL, REBATED = 1_000 * INPUT + 3 * OUTPUT, 1_000 + 3 * OUTPUT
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


async def test_a_connection_that_ends_early_is_rebated_but_no_response_that_says_so(place):
    async with Gateway(place.settings(ROUTE)) as gateway:
        for ending, cost in (
            ([], REBATED),
            ([FINISH], REBATED),
            ([FINISH, "[DONE]"], FULL),
            (["[DONE]"], FULL),
            ([ERROR], FULL),
            ([ABORT], FULL),
            ([], REBATED),
            ([], FULL),  # the fourth within an hour
        ):
            place.model.raw, before = events(*TOKENS, *ending), place.earned
            reply = await place.post(gateway, "chat/completions", BODY)
            assert place.earned - before == cost, ending
            assert reply.events[-1]["tallystick"]["cost"] == f"{cost / 1_000:.3f} TOKEN"


def usage(prompt, **details):
    counts = {"prompt_tokens": prompt, "completion_tokens": 90, "prompt_tokens_details": details}
    return {"choices": [], "usage": counts}


async def test_only_the_prompts_counts_are_taken_after_an_abort(place):
    hit, cached = usage(900, cached_tokens=800), 100 * INPUT + 800 + 3 * OUTPUT
    async with Gateway(place.settings(ROUTE)) as gateway:
        for stream, cost in (
            ([*TOKENS, ABORT, hit, "[DONE]"], cached),
            ([*TOKENS, ABORT, *TOKENS, ABORT, usage(900), hit, usage(5_000)], cached),
            ([*TOKENS, ABORT | {"usage": hit["usage"]}, usage(5_000, cached_tokens=0)], cached),
            ([*TOKENS, ABORT, usage(900)], 900 * INPUT + 3 * OUTPUT),
            ([*TOKENS, ABORT, "[DONE]", hit], FULL),
            ([*TOKENS, ABORT, "malformed", hit], FULL),
            ([ABORT, hit], 0),
        ):
            place.model.raw, before = events(*stream), place.earned
            reply = await place.post(gateway, "chat/completions", BODY)
            assert place.earned - before == cost, stream
            assert (reply.text.count("w "), "aborted" in reply.text) == (3 * bool(cost), True)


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


async def test_one_stop_rebates_all_of_a_customers_streams(place):
    vars(place.model).update(stops_at=3, counts="end")
    async with aiohttp.ClientSession(headers={"x-api-key": place.api_key}) as http:
        async with Gateway(place.settings(ROUTE, stop_after_s=0)) as gateway:
            url = f"{gateway.url}/chat/completions"
            responses = [await http.post(url, json=BODY) for _ in range(5)]
            for response in responses:
                while b"w2" not in await response.content.readline():
                    pass
        assert place.earned == 5 * REBATED


async def test_a_client_that_stalls_its_stream_gets_no_rebate(place, monkeypatch):
    """A proxy closes a connection that nobody reads, which looks like the server's failure."""
    monkeypatch.setattr(limits, "KEEP_ALIVE_S", 0.01)
    vars(place.model).update(stops_at=3, breaks_after=4, counts="end")
    checks = []
    async with aiohttp.ClientSession(headers={"x-api-key": place.api_key}) as http:
        async with Gateway(place.settings(ROUTE)) as gateway:
            response = await http.post(f"{gateway.url}/chat/completions", json=BODY)
            while b"w2" not in await response.content.readline():
                pass
            with monkeypatch.context() as patch:
                patch.setattr(Responder, "is_blocked", property(lambda _: not checks.append(1)))
                await until(lambda: len(checks) > 2)
            place.model.goes_on.set()
            await until(lambda: not place.held)
        assert place.earned == FULL + OUTPUT


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("happens", "leaves", "cost"),
    [
        ("break", False, REBATED + OUTPUT),
        ("timeout", False, REBATED),
        ("stop", False, REBATED),
        ("break", True, FULL),
        ("stop", True, FULL),
    ],
)
async def test_a_failure_is_rebated_unless_the_client_has_left(
    place, monkeypatch, happens, leaves, cost
):
    monkeypatch.setattr(limits, "DRAIN_S", 0)
    vars(place.model).update(stops_at=3, breaks_after=4, counts="end")
    settings = place.settings(ROUTE | {"answer_timeout_s": 20}, stop_after_s=0)
    journal = place.directory / "journal"
    async with aiohttp.ClientSession(headers={"x-api-key": place.api_key}) as http:
        async with Gateway(settings) as gateway:
            response = await http.post(f"{gateway.url}/chat/completions", json=BODY)
            while b"w2" not in await response.content.readline():
                pass
            if leaves:
                response.close()
                await until(lambda: journal.read_text().count("\nused ") == 2)
            if happens == "break":
                place.model.goes_on.set()
            elif happens == "timeout":
                place.pass_time(21)
            await until(lambda: happens == "stop" or not place.held)
        assert place.earned == cost
