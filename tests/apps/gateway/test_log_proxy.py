"""The log of `tallystick log-proxy` has what the gateway charges, and no text."""

import asyncio
import itertools
import json
from contextlib import asynccontextmanager
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from tests.apps.gateway import fake_model
from tests.apps.gateway.conftest import INPUT, OUTPUT
from tests.apps.gateway.logged_requests import BODIES, CHAT, HOLD, SECRET, counts

from tallystick.statements.reconciliation.request_log import read_request_log
from tallystick_gateway import Gateway, log_proxy

pytestmark = pytest.mark.thorough

END_TOKENS = {"llama.cpp": 1, "vllm": 0}


@asynccontextmanager
async def proxied(url, log):
    headers = {"X-Request-Id": HOLD, "Authorization": f"Bearer {SECRET}"}
    async with (
        log_proxy.running(url, "127.0.0.1", 0, log) as port,
        aiohttp.ClientSession(f"http://127.0.0.1:{port}", headers=headers) as session,
    ):
        yield session


@pytest.mark.parametrize("mode", ["llama.cpp", "vllm"])
@pytest.mark.parametrize("stream", [False, True])
async def test_every_api_is_logged_with_its_counts_and_without_text(tmp_path, mode, stream):
    log = tmp_path / "log"
    async with fake_model.running(mode) as model, proxied(model.url, log) as session:
        model.prompt_tokens, model.cached_tokens, model.words = 9, 4, ("secret", " words")
        options = {"model": "m", "stream": stream, "stream_options": {"include_usage": True}}
        for path, body in BODIES.items():
            async with session.post(f"/v1/{path}", json=body | options) as response:
                assert response.status == 200, await response.text()
                await response.read()
        assert model.asked[0].headers["Authorization"] == f"Bearer {SECRET}"
    requests = [*read_request_log(log)]
    assert [counts(each) for each in requests[:4]] == [(9, 2 + END_TOKENS[mode])] * 4
    assert [counts(each)[0] > 0 for each in requests[4:]] == [True, True]
    assert {(x.hold.hex(), x.model, x.is_owed) for x in requests} == {(HOLD, "m", True)}
    assert all(each.has_output_count for each in requests)
    assert "secret" not in log.read_text()


@pytest.mark.parametrize("mode", ["llama.cpp", "vllm"])
async def test_choices_are_added_up(tmp_path, mode):
    body = CHAT | {"n": 3, "stream": True, "stream_options": {"include_usage": True}}
    async with fake_model.running(mode) as model, proxied(model.url, tmp_path / "log") as session:
        await (await session.post("/v1/chat/completions", json=body)).read()
    assert counts(*read_request_log(tmp_path / "log"))[1] == 3 * (5 + END_TOKENS[mode])


@pytest.mark.parametrize("path", ["chat/completions", "messages"])
async def test_a_disconnect_cancels_the_call_which_is_still_owed(tmp_path, path):
    async with fake_model.running("llama.cpp") as model:
        model.tokens, model.pause_s = 50, 0.05
        async with proxied(model.url, tmp_path / "log") as session:
            response = await session.post(f"/v1/{path}", json=CHAT | {"stream": True})
            for _ in range(12):
                await response.content.readline()
            response.close()
            await asyncio.wait_for(model.asked[0].is_over.wait(), 10)
    (request,) = read_request_log(tmp_path / "log")
    assert (request.is_owed, request.has_output_count, model.sent < 50) == (True, False, True)


async def test_failures_are_free_and_unknown_paths_are_refused(tmp_path):
    log = tmp_path / "log"
    async with fake_model.running("llama.cpp") as model, proxied(model.url, log) as session:
        assert (await session.post("/completion", json={})).status == 404
        assert (await session.get("/v1/models")).status == 200
        assert (await session.post("/tokenize", json={"content": "a"})).status == 200
        assert model.probes == ["/v1/models", "/tokenize"]
        model.status, model.refusal = 429, {"error": {"message": "secret"}}
        assert (await session.post("/v1/chat/completions", json=CHAT)).status == 429
        model.status, model.raw = 200, b'data: {"error": {"message": "secret"}}\n\n'
        await (await session.post("/v1/chat/completions", json=CHAT)).read()
    async with proxied(model.url, log) as session:  # the server has stopped
        assert (await session.post("/v1/chat/completions", json=CHAT)).status == 502
    assert [json.loads(x)["status"] for x in log.read_text().splitlines()] == [429, 502, 502]
    assert not any(each.is_owed for each in read_request_log(log))


async def test_a_gateway_behind_the_proxy_charges_what_is_logged(place, tmp_path):
    async with log_proxy.running(place.model.url, "127.0.0.1", 0, tmp_path / "log") as port:
        settings = place.settings({"upstream": f"http://127.0.0.1:{port}/v1"})
        async with Gateway(settings) as gateway, place.client(gateway) as client:
            await client.chat.completions.create(model="m-small", **CHAT)
            stream = await client.chat.completions.create(model="m-small", stream=True, **CHAT)
            assert [chunk async for chunk in stream]
    requests = [*read_request_log(tmp_path / "log")]
    assert len({each.hold for each in requests} - {b""}) == 2
    assert place.earned == sum(INPUT * x + OUTPUT * y for x, y in map(counts, requests)) > 0


async def logged(tmp_path, events, **fields):
    """Returns the log's line for a response, which is a list of events or a body."""

    async def respond(_):
        if type(events) is dict:
            return web.json_response(events)
        text = "".join(f"data: {json.dumps(each)}\n\n" for each in events)
        return web.Response(text=text, content_type="text/event-stream")

    app = web.Application()
    app.add_routes([web.post("/v1/completions", respond)])
    async with (
        TestServer(app) as server,
        proxied(f"{server.make_url('/v1')}", tmp_path / "log") as x,
    ):
        await (await x.post("/v1/completions", json=fields)).read()
    return [*read_request_log(tmp_path / "log")][-1]


ERROR, USAGE = {"error": {"message": "x"}}, {"usage": {"prompt_tokens": 7, "completion_tokens": 9}}
CHOICES = [{"index": index, "text": "word"} for index in range(3)]


@pytest.mark.parametrize(
    ("event", "is_owed"),
    [
        ({"choices": [{"delta": {"role": "assistant", "content": ""}}]}, False),
        ({"type": "response.created", "response": {"reasoning": {"summary": "auto"}}}, False),
        ({"choices": [{"delta": {"content": "word"}}]}, True),
        ({"type": "response.output_text.delta", "delta": "word"}, True),
        ({"type": "content_block_delta", "delta": {"partial_json": "{"}}, True),
    ],
)
async def test_a_stream_that_fails_after_output_is_owed(tmp_path, event, is_owed):
    for events in ([event, ERROR], [event]):
        request = await logged(tmp_path, events)
        assert (request.is_owed, request.is_interrupted) == (is_owed, True)


@pytest.mark.parametrize(
    "event",
    [
        {"choices": [{"delta": {"role": "assistant"}}]},
        {"type": "message_start", "message": {"usage": {"input_tokens": 7, "output_tokens": 1}}},
    ],
)
async def test_a_hub_that_gives_up_before_the_first_token_owes_nothing(tmp_path, event):
    async def hang(request):
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await response.write(f"data: {json.dumps(event)}\n\n".encode())
        await asyncio.Event().wait()

    app, log = web.Application(), tmp_path / "log"
    app.add_routes([web.post("/v1/messages", hang)])
    async with TestServer(app) as server, proxied(f"{server.make_url('/v1')}", log) as session:
        response = await session.post("/v1/messages", json=CHAT)
        await response.content.readline()
        response.close()
    assert [request.is_owed for request in read_request_log(log)] == [False]


@pytest.mark.parametrize(("more", "limit"), [({}, 1), ({"n_predict": 99}, None), ({"n": 9}, None)])
async def test_the_output_limit_is_logged_unless_a_field_may_override_it(tmp_path, more, limit):
    await logged(tmp_path, USAGE, max_tokens=1, **more)
    assert json.loads((tmp_path / "log").read_text())["max_tokens"] == limit


async def test_only_a_stream_with_counted_output_may_lack_its_prompts_count(tmp_path):
    text = {"type": "content_block_delta", "delta": {"text": "北京"}}
    usage, end = {"type": "message_delta", "usage": {"output_tokens": 16}}, {"type": "message_stop"}
    request = await logged(tmp_path, [text, usage, end])
    assert (request.is_owed, request.is_interrupted) == (True, True)
    assert request.min_output_tokens == 16
    assert not (await logged(tmp_path, [text, end])).is_interrupted


@pytest.mark.parametrize(("stall_s", "min_output"), [(0, 29), (60, 33)])
async def test_an_interrupted_stream_has_lower_bounds_without_its_last_seconds(
    tmp_path, monkeypatch, stall_s, min_output
):
    times = (tick / 8 + (stall_s if tick > 90 else 0) for tick in itertools.count())
    monkeypatch.setattr(log_proxy, "time", SimpleNamespace(monotonic=lambda: next(times)))
    request = await logged(tmp_path, [{"choices": CHOICES[:1]}] * 100)
    assert request.min_output_tokens == min_output


@pytest.mark.parametrize("fields", [{"n_cmpl": 3}, {"n": 3.0}, {"n": 8, "n_cmpl": 3}])
async def test_choices_are_added_up_however_the_hub_asks_for_them(tmp_path, fields):
    events = [{"choices": [each]} | USAGE for each in CHOICES]
    assert counts(await logged(tmp_path, events, **fields)) == (7, 27)


@pytest.mark.parametrize(
    ("response", "fields"),
    [
        ({"choices": CHOICES, "timings": {}} | USAGE, {"n": 3}),
        ([{"choices": [each]} | USAGE for each in CHOICES], {"prompt": ["a", "b", "c"]}),
        ([*({"choices": [each]} | USAGE for each in CHOICES * 2), ERROR], {"n": 3}),
    ],
)
async def test_the_count_of_one_choice_is_not_logged_as_the_calls(tmp_path, response, fields):
    request = await logged(tmp_path, response, **fields)
    assert (request.is_owed, request.has_output_count) == (True, False)


async def test_neither_a_guess_nor_a_usage_of_zeros_is_logged_as_a_count(tmp_path):
    start = {"type": "message_start", "message": {"usage": {"input_tokens": 900}}}
    text = {"type": "content_block_delta", "delta": {"text": "word"}}
    usage, end = {"type": "message_delta", "usage": {"output_tokens": 1}}, {"type": "message_stop"}
    assert (await logged(tmp_path, [start, text])).usage is None
    assert counts(await logged(tmp_path, [start, text, usage, end])) == (900, 1)
    zeros = {"choices": CHOICES[:1], "usage": {"prompt_tokens": 0, "completion_tokens": 0}}
    assert (await logged(tmp_path, zeros)).is_interrupted
