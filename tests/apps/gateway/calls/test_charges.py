"""Charges for complete, over-cap, cancelled and failed calls with each kind of server."""

import asyncio
import json

import aiohttp
import pytest
from tests.apps.gateway.calls.balances import leave_only
from tests.apps.gateway.calls.prompts import CHAT, LONG, PROMPTS
from tests.apps.gateway.conftest import HELLO, INPUT, MODEL, OUTPUT, PRICES
from tests.apps.gateway.fake_model.modes import MODES
from tests.apps.gateway.waiting import until
from tests.tiers import first_in_ci

from tallystick import CaptureSource, Meter, NameKind
from tallystick_gateway import Gateway, limits
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_ledger.records import Capture, Extend, Reserve

SERVER, ESTIMATE = CaptureSource.PROVIDER_REPORTED, CaptureSource.GATEWAY_COUNTED
CACHED, REASONING = 1, 16
AT_END = {"running_usage": False}


async def finer_prices(place, **more):
    prices = PRICES | {"cache_read": "1000"} | more
    names = [(NameKind.METER, name) for name in prices]
    await place.market.client.names.ensure(names, signer=place.market.payee)
    return {"prices": prices}


async def cancel(place, gateway, path, body, tokens):
    """Disconnects after the model has generated the given tokens, and waits for the charge."""
    place.model.stops_at, asked = tokens, len(place.model.asked)
    async with aiohttp.ClientSession(headers={"Authorization": f"Bearer {place.api_key}"}) as http:

        async def read():
            response = await http.post(f"{gateway.url}/{path}", json=MODEL | body)
            async for line in response.content:
                if f"w{tokens - 1} ".encode() in line:
                    return

        reading = asyncio.create_task(read())
        if tokens and body.get("stream"):
            await reading
        await until(lambda: len(place.model.asked) > asked)
        place.model.stops_at = None  # for the request that counts the prompt
        reading.cancel()
    await until(lambda: place.held == 0)


@pytest.mark.parametrize(
    "route",
    [AT_END, pytest.param({"running_usage": True}, marks=pytest.mark.extended)],
    ids=["default", "running"],
)
async def test_charge_matches_reported_usage_for_every_server_and_api(place, route):
    model = place.model
    model.cached_tokens, model.reasoning, model.longer_choices = 30, 3, 1
    await place.market.client.units.issue(place.market.unit, place.market.payer_account, 10**6)
    async with Gateway(place.settings(route | await finer_prices(place))) as gateway:
        for model.mode, mode in MODES.items():
            for path in sorted(mode.apis & PROMPTS.keys()):
                model.tool_calls = () if path == "completions" else (("f", {"city": "Oslo"}),)
                has_choices = "completions" in path and mode.choices != "refused"
                for more in (
                    {},
                    {"stream": True},
                    *([{"n": 3}, {"n": 3, "stream": True}] if has_choices else []),
                ):
                    before = place.earned
                    reply = await place.post(gateway, path, PROMPTS[path] | more)
                    truth, case = model.asked[-1], (model.mode, path, more)
                    cost = (truth.prompt_tokens - truth.cached_tokens) * INPUT
                    cost += truth.cached_tokens * CACHED + truth.sent * OUTPUT
                    assert (reply.status, place.earned - before) == (200, cost), case
                    assert '"estimated"' not in reply.text, case
                    assert '"fake"' not in reply.text, case  # the server's name for the model


@pytest.mark.thorough
async def test_an_assembled_response_equals_the_servers_own(place):
    place.model.reasoning, place.model.tool_calls = 2, (("f", {"a": 1}), ("g", {"b": [2]}))
    route = place.settings().routes["m-small"]
    routes = {"m-small": route, "whole": route.model_copy(update=AT_END | {"sold_as": "m-small"})}
    async with Gateway(place.settings(routes=routes)) as gateway:
        for place.model.mode in ("vllm", "ollama", "dashscope"):
            for path in sorted(MODES[place.model.mode].apis & PROMPTS.keys() - {"completions"}):
                replies = [
                    (await place.post(gateway, path, PROMPTS[path] | {"model": name})).json
                    for name in routes
                ]
                assert [bool(x.body.get("stream")) for x in place.model.asked[-2:]] == [True, False]
                assert _content(replies[0]) == _content(replies[1]), (place.model.mode, path)


def _content(response):
    if "choices" not in response:
        return response.get("output") or (response["content"], response["stop_reason"])
    (choice,) = response["choices"]
    calls = [(each["id"], each["function"]) for each in choice["message"]["tool_calls"]]
    return choice["message"]["content"], calls, choice["finish_reason"]


async def test_non_streaming_response_is_forwarded_with_cost_added(place):
    usage = {"prompt_tokens": 7, "completion_tokens": 1, "tokens_per_second": 9, "cost": 0.5}
    sent = {"id": "c", "model": "/models/x", "choices": [{"message": {"content": "a"}, "own": 1}]}
    place.model.raw = json.dumps(sent | {"usage": usage, "timings": {"n": 1}}).encode()
    async with Gateway(place.settings(AT_END)) as gateway:
        reply = await place.chat(gateway, unknown=1, **{"a\r\nb: \x1b": 1})
        streamed = await place.chat(gateway, stream=True)
    got = reply.json
    assert got.pop("tallystick").keys() == {"hold", "cost", "receipt", "provider"}
    assert got == sent | MODEL | {"usage": usage | {"cost": 0.022}, "timings": {"n": 1}}
    assert reply.headers["x-tallystick-dropped"] == "unknown, a%0D%0Ab%3A%20%1B"
    assert [each["choices"][0]["delta"] for each in streamed.events] == [{"content": "a"}]


async def test_submeter_is_priced_separately_and_journaled(place):
    place.model.mode, place.model.reasoning, place.model.cached_tokens = "xai", 4, 30
    async with Gateway(place.settings(await finer_prices(place, reasoning="16000"))) as gateway:
        await place.post(gateway, CHAT, PROMPTS[CHAT] | {"max_tokens": 10})
        prompt = place.model.asked[0].prompt_tokens
        assert place.earned == (prompt - 30) * INPUT + 30 * CACHED + 4 * REASONING + 5 * OUTPUT
        assert place.sent(Reserve)[0].maximum > 10 * REASONING + len(LONG) * INPUT
        place.model.mode, place.model.stops_at = "llama.cpp", 6
        call = asyncio.create_task(
            place.post(gateway, "messages", PROMPTS["messages"] | {"stream": True})
        )

        def journaled():
            holds = Journal(place.directory / "journal").open_holds.values()
            return any(each.used and each.used.usage[Meter.CACHE_READ] == 30 for each in holds)

        await until(journaled)
        place.model.goes_on.set()
        await call


async def test_output_beyond_the_cap_extends_the_hold(place):
    place.model.mode, place.model.reasoning = "dashscope", 300
    async with Gateway(place.settings(AT_END)) as gateway:
        for stream in (False, True):
            assert "w4 " in (await place.chat(gateway, max_tokens=10, stream=stream)).text
    assert [output for _, output, _ in place.charged] == [305, 305]
    assert 2 <= len(place.sent(Extend)) <= 6


@pytest.mark.parametrize(
    "path", [x if x == CHAT else pytest.param(x, marks=pytest.mark.thorough) for x in PROMPTS]
)
async def test_output_is_limited_to_the_hold_if_extension_fails(place, path, caplog, monkeypatch):
    monkeypatch.setattr(limits, "DRAIN_S", 60)  # a busy machine also reads the final usage
    place.model.tokens, place.model.ignores_cap, place.model.prompt_tokens = 700, True, 200
    async with Gateway(place.settings(AT_END)) as gateway:
        for stream in (False, True):
            await place.market.client.units.issue(
                place.market.unit, place.market.payer_account, 999
            )
            await leave_only(place, 900)
            before = place.earned
            reply = await place.post(
                gateway, path, PROMPTS[path] | {"max_tokens": 20, "stream": stream}
            )
            paid = place.earned - before
            assert place.sent(Reserve)[-1].maximum <= paid <= 900
            delivered = sum(f"w{number} " in reply.text for number in range(700))
            assert 20 <= delivered <= (paid - 200 * INPUT) / OUTPUT
            assert any(x in reply.text for x in ('"length"', "max_", "insufficient_funds"))
    assert caplog.text.count("cost more than its hold") == 2


async def test_a_prompt_beyond_its_hold_stops_the_stream(place):
    place.model.prompt_tokens = 5_000
    await leave_only(place, 1_000)
    async with Gateway(place.settings()) as gateway:
        reply = await place.chat(gateway, max_tokens=5, stream=True)
    assert "w0" not in reply.text
    assert place.earned == place.sent(Reserve)[0].maximum


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("mode", "path", "probes"),
    first_in_ci(
        [
            ("llama.cpp", CHAT, 0),
            ("vllm", CHAT, 0),
            ("llama.cpp", "messages", 0),
            ("sglang", "completions", 1),
            ("openai", CHAT, 1),
            ("openai", "responses", 1),
        ]
    ),
)
async def test_cancelled_call_uses_the_upstream_token_count(place, monkeypatch, mode, path, probes):
    monkeypatch.setattr(limits, "DRAIN_S", 0.05)
    monkeypatch.setattr(limits, "MAX_READ_ON_S", 0.05)
    place.model.mode, place.model.tokens, place.model.cached_tokens = mode, 50, 30
    route = AT_END | await finer_prices(place) | {"cap_field": "max_completion_tokens"}
    async with Gateway(place.settings(route)) as gateway:
        await cancel(place, gateway, path, PROMPTS[path] | {"stream": True}, 10)
        await cancel(place, gateway, path, PROMPTS[path], 0)
    prompt = place.model.asked[0].prompt_tokens
    # Only the first event of a message has the cache hit. Any other prompt counts as cached.
    uncached = prompt - 30 if path == "messages" else 0
    assert place.charged == [(uncached, 10, ESTIMATE)]
    (capture,) = place.sent(Capture)
    assert sum(count for _, count in capture.usage.lines) == prompt + 10
    assert len(place.model.asked) == 2 + probes


async def test_missing_usage_is_estimated_at_fixed_rates(place):
    place.model.counts, place.model.words = "never", ("word " * 10,) * 3
    image = {"type": "image_url", "image_url": {"url": "data:image/png;base64," + "A" * 9_999}}
    content = [{"type": "text", "text": "x" * 896}, image]
    async with Gateway(place.settings(AT_END | {"image_tokens": 1_500})) as gateway:
        reply = await place.chat(gateway, messages=[{"role": "user", "content": content}])
    assert place.charged == [(200 + limits.IMAGE_TOKENS, 30, ESTIMATE)]
    assert (reply.json["tallystick"]["estimated"], reply.json["usage"]["completion_tokens"]) == (
        True,
        30,
    )


@pytest.mark.thorough
async def test_a_route_can_let_abandoned_calls_finish(place):
    async with Gateway(place.settings(AT_END | {"finish_abandoned": True})) as gateway:
        cancelling = asyncio.create_task(cancel(place, gateway, CHAT, {"messages": HELLO}, 0))
        await until(lambda: place.model.asked and place.model.stops_at is None)
        await asyncio.sleep(0.1)  # without the setting, the call would be cancelled by now
        place.model.goes_on.set()
        await cancelling
    assert place.charged == [(7, 5, SERVER)]


async def test_a_key_that_keeps_abandoning_calls_gets_429(place):
    async with Gateway(place.settings(max_abandoned=2)) as gateway:
        await cancel(place, gateway, CHAT, {"messages": HELLO, "stream": True}, 1)  # has output
        for _ in range(2):
            await cancel(place, gateway, CHAT, {"messages": HELLO}, 0)
        reply = await place.chat(gateway)
    assert reply.error == (429, "too_many_abandoned")
    assert 1 <= int(reply.headers["retry-after"]) <= 59


async def test_a_call_without_output_costs_only_a_reported_prompt(place):
    role = 'data: {"choices": [{"delta": {"role": "assistant", "content": ""}}]}\n\n'
    end = 'data: {"choices": [{"finish_reason": "stop"}], "usage": %s}\n\n'
    async with Gateway(place.settings()) as gateway:
        for last, status, cost in (
            ('data: {"error": {"message": "No capacity.", "code": 503}}\n\n', 503, 0),
            ("", 502, 0),
            (end % '{"prompt_tokens": 0, "completion_tokens": 0}', 200, 0),
            (end % '{"prompt_tokens": 9, "completion_tokens": 0}', 200, 9 * INPUT),
        ):
            place.model.raw = (role + last).encode()
            assert ((await place.chat(gateway, stream=True)).status, place.earned) == (status, cost)


@pytest.mark.thorough
async def test_running_usage_is_passed_on_only_when_asked_for(place):
    async with Gateway(place.settings(AT_END)) as gateway:
        options = {"continuous_usage_stats": True}
        asked = await place.chat(gateway, stream=True, stream_options=options)
    async with Gateway(place.settings()) as gateway:
        unasked = await place.chat(gateway, stream=True)
    assert [each["usage"]["completion_tokens"] for each in asked.events] == [0, 1, 2, 3, 4, 5, 5]
    assert not any(each.get("usage") for each in unasked.events)


async def test_a_quote_is_sent_until_the_ledger_has_it(place):
    async with Gateway(place.settings()) as gateway:
        for _ in range(2):
            await place.chat(gateway)
        assert [each.quote is None for each in place.sent(Reserve)] == [False, True]
        state = place.market.cluster.ledger.state
        for row in [*state.quote_keys]:
            state.quote_keys.remove(row.quote)  # as after a restore from an older backup
        assert (await place.chat(gateway)).status == 200
    assert [each.quote is None for each in place.sent(Reserve)[2:]] == [True, False]
