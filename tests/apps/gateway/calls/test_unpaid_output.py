"""Ways to get tokens without paying or to stall other callers, and odd responses."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit

import aiohttp
import pytest
from aiohttp import web
from tests.apps.gateway.calls.balances import leave_only
from tests.apps.gateway.conftest import HELLO, MODEL
from tests.apps.gateway.waiting import until

from tallystick import Meter
from tallystick_gateway import Gateway, limits
from tallystick_gateway.apis import CHAT
from tallystick_gateway.apis.upstream_errors import upstream_error
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.upstreams.estimates import new_tracker

pytestmark = pytest.mark.thorough

AT_END = {"running_usage": False}


def sse(*events):
    return b"".join(b"data: %s\n\n" % json.dumps(each).encode() for each in events)


def usage(prompt, output):
    return {"prompt_tokens": prompt, "completion_tokens": output, "total_tokens": prompt + output}


@asynccontextmanager
async def unfinished(data):
    """A model server that streams `data`, and has not finished when the client leaves."""

    async def handle(request):
        if not request.path.endswith("completions"):
            return web.Response(status=404)
        stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await stream.prepare(request)
        await stream.write(data)
        await asyncio.Event().wait()
        return stream

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handle)
    runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        yield f"http://127.0.0.1:{runner.addresses[0][1]}/v1"
    finally:
        await runner.cleanup()


async def cancel_after(place, gateway, path, body, marker):
    """Streams until `marker` has arrived, disconnects, and waits for the charge."""
    headers, got = {"Authorization": f"Bearer {place.api_key}"}, b""
    async with asyncio.timeout(20), aiohttp.ClientSession() as session:
        body = MODEL | body | {"stream": True}
        response = await session.post(f"{gateway.url}/{path}", json=body, headers=headers)
        while marker not in got:
            data = await response.content.readany()
            assert data, got[-300:]
            got += data
        response.close()
    await until(lambda: place.held == 0)
    return got


async def connect(gateway):
    return await asyncio.open_connection("127.0.0.1", urlsplit(gateway.url).port)


async def test_a_cancelled_batch_of_prompts_pays_for_every_prompt(place):
    place.model.mode, place.model.tokens, place.model.longer_choices = "vllm", 2, 10
    place.model.stops_at = 30  # the first three choices have finished by then
    body = {"prompt": ["word " * 500] * 3 + ["a"], "max_tokens": 40}
    async with Gateway(place.settings()) as gateway:
        await cancel_after(place, gateway, "completions", body, b"w29 ")
    assert place.charged[0][0] == 1_501, place.charged


async def test_cancelled_multi_token_chunks_are_charged_for_every_choice(place):
    chunks = [
        {"choices": [{"index": i, "delta": {"content": f"{step:02}{i}"}}]}
        | {"usage": usage(7, 3 * step)}
        for step in range(1, 21)
        for i in range(8)
    ]
    async with unfinished(sse(*chunks)) as url, Gateway(place.settings({"upstream": url})) as at:
        await cancel_after(place, at, "chat/completions", {"messages": HELLO, "n": 8}, b'"207"')
    assert place.charged[0][1] == 8 * 60, place.charged


async def test_tokens_that_are_delivered_only_as_logprobs_are_charged(place, monkeypatch):
    monkeypatch.setattr(limits, "KEEP_ALIVE_S", 0.2)
    chunks = [
        {
            "choices": [
                {"index": 0, "delta": {"content": ""}}
                | {"logprobs": {"content": [{"token": f"w{i} ", "logprob": -1}]}}
            ],
            "usage": usage(7, i),
        }
        for i in range(1, 91)
    ]
    body = {"messages": HELLO, "logprobs": True, "stop": ["x" * 1_000]}
    async with unfinished(sse(*chunks)) as url, Gateway(place.settings({"upstream": url})) as at:
        await cancel_after(place, at, "chat/completions", body, b"w90 ")
    assert place.charged[0][1] == 90, place.charged


def test_text_that_also_arrived_as_logprobs_does_not_multiply_the_choices(place):
    request = CHAT.parse(MODEL | {"messages": HELLO, "n": 2}, place.settings().routes)
    tracker = new_tracker(request)
    reader = CHAT.reader(request, tracker)
    for index in (0, 1):
        for _ in range(10):
            logprobs = {"content": [{"token": "word ", "logprob": -1}]}
            reader.count({"choices": [{"index": index, "delta": {}, "logprobs": logprobs}]})
        last = {"index": index, "delta": {"content": "word " * 10}, "finish_reason": "stop"}
        reader.count({"choices": [last]})
    reader.count({"choices": [], "usage": usage(7, 20)})
    assert tracker.used().usage[Meter.OUTPUT] == 20


def test_an_error_without_a_status_does_not_quote_the_output(place):
    route = CHAT.parse(MODEL | {"messages": HELLO}, place.settings().routes).route
    body = {"error": {"type": "server_error", "message": "Failed to parse: the free output"}}
    assert "free output" not in str(vars(upstream_error(route, "m", body)))
    quoting = {"error": {"message": "Failed to parse: context length exceeded, free output"}}
    assert "free output" not in str(vars(upstream_error(route, "m", quoting)))


def test_checking_tool_choice_takes_linear_time(place):
    """A quadratic check would take half an hour for this, and run into the test's timeout."""
    body = MODEL | {"messages": HELLO, "tools": [{"type": "a"}] * 90_000}
    body["tool_choice"] = {"mode": "auto", "tools": [{"type": "b"}] * 90_000}
    with pytest.raises(ApiError, match="only server-side tools"):
        CHAT.parse(body, place.settings().routes)


async def test_unauthenticated_request_gets_401_and_its_connection_is_closed(place):
    async with Gateway(place.settings()) as gateway:
        reader, writer = await connect(gateway)
        writer.write(
            b"POST /v1/responses HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
        assert b" 401 " in await reader.readuntil(b"}}")
        data = b"1\r\nx\r\n" * 100_000
        writer.write(data)
        with suppress(ConnectionError):
            assert await asyncio.wait_for(reader.read(), 30) == b""
        writer.close()


async def test_a_request_that_offers_an_upgrade_to_http2_is_served(place):
    """Java's HttpClient sends these headers to every http:// address."""
    body = json.dumps(MODEL | {"messages": HELLO}).encode()
    async with Gateway(place.settings()) as gateway:
        reader, writer = await connect(gateway)
        writer.write(
            b"POST /v1/chat/completions HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %s\r\n"
            b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAA\r\n"
            b"Content-Length: %d\r\n\r\n%s" % (place.api_key.encode(), len(body), body)
        )
        reply = await asyncio.wait_for(reader.read(4_096), 5)
        writer.close()
    assert reply.startswith(b"HTTP/1.1 200"), reply


@pytest.mark.extended
async def test_a_cancelled_prompt_counts_its_names_and_roles(place):
    place.model.mode, place.model.tokens, place.model.stops_at = "llama.cpp", 50, 10
    body = {"input": [{"role": "word " * 1_000, "content": "Go."}]}
    async with Gateway(place.settings(AT_END)) as gateway:
        await cancel_after(place, gateway, "responses", body, b"w9 ")
    assert place.charged[0][0] > 500, (place.charged, place.model.asked[0].prompt_tokens)


@pytest.mark.extended
async def test_a_cancelled_prompt_does_not_count_options_as_tokens(place):
    place.model.mode, place.model.tokens, place.model.stops_at = "llama.cpp", 50, 10
    body = {"prompt": "Name a city.", "grammar": "root ::= " + '"Kiel" | ' * 500 + '"Cork"'}
    async with Gateway(place.settings(AT_END)) as gateway:
        await cancel_after(place, gateway, "completions", body, b"w9 ")
    assert place.charged[0][0] <= place.model.asked[0].prompt_tokens, place.charged


def test_non_streaming_response_reporting_one_choice_is_charged_for_all(place):
    """The LiteLLM hook and `stream_upstream = false` read llama.cpp's response like this."""
    request = CHAT.parse(MODEL | {"messages": HELLO, "n": 4}, place.settings().routes)
    tracker = new_tracker(request)
    choices = [
        {"index": i, "message": {"content": "word " * (1 if i == 0 else 90)}}
        | {"finish_reason": "stop"}
        for i in range(4)
    ]
    CHAT.reader(request, tracker).count({"choices": choices, "usage": usage(7, 20)}, is_whole=True)
    assert tracker.output_tokens > 200 or not tracker.is_exact, tracker.used()


async def test_a_stream_that_breaks_before_its_second_choice_is_an_error(place):
    choice = {"index": 0, "delta": {"content": "Hi"}, "finish_reason": "stop"}
    place.model.raw = sse({"choices": [choice]})  # no usage, no [DONE]
    async with Gateway(place.settings(AT_END)) as gateway:
        reply = await place.chat(gateway, n=2)
    assert reply.status == 502, reply.text


async def test_a_stream_that_outgrows_its_hold_ends_every_choice(place):
    place.model.tokens, place.model.ignores_cap = 300, True
    await leave_only(place, 900)
    async with Gateway(place.settings(AT_END)) as gateway:
        reply = await place.chat(gateway, n=2, max_tokens=10, stream=True)
    ended = {x["index"] for each in reply.events for x in each["choices"] if x.get("finish_reason")}
    assert ended == {0, 1}


async def test_embeddings_with_a_nested_array_after_the_data_are_served(place):
    body = {"data": [{"embedding": [0.5]}], "meta": {"warnings": []}, "usage": usage(7, 0)}
    place.model.raw = json.dumps(body).encode()
    async with Gateway(place.settings({"max_output": 0})) as gateway:
        reply = await place.post(gateway, "embeddings", {"input": "a"})
    assert reply.status == 200, reply.text


async def test_reranking_with_only_a_total_is_charged_that_total(place):
    body = {"results": [], "usage": {"prompt_tokens": 0, "total_tokens": 40}}
    place.model.raw = json.dumps(body).encode()
    route = {"max_output": 0, "prices": {"input": "2000"}}
    async with Gateway(place.settings(route)) as gateway:
        await place.post(gateway, "rerank", {"query": "a", "documents": ["b"]})
    assert place.charged[0][0] == 40, place.charged


async def test_shutdown_ends_a_call_with_an_error_in_the_format_of_its_api(place, caplog):
    place.model.stops_at = 2
    async with Gateway(place.settings(stop_after_s=0)) as gateway:
        call = asyncio.create_task(place.chat(gateway))
        await until(lambda: place.model.sent == 2)
    reply = await call
    assert (reply.status, reply.text[:1]) == (503, "{"), (reply.text, caplog.text[-300:])


async def test_a_free_failure_does_not_deliver_generated_text(place):
    """llama.cpp quotes the output when its parser refuses it."""
    place.model.status = 500
    message = "Failed to parse input at pos 0: The answer is 42."
    place.model.refusal = {"error": {"code": 500, "message": message, "type": "server_error"}}
    async with Gateway(place.settings(AT_END)) as gateway:
        reply = await place.chat(gateway)
    assert place.earned or "answer is 42" not in reply.text


@pytest.mark.extended
@pytest.mark.parametrize("name", ["top_logprobs", "n_probs"])
async def test_the_number_of_logprobs_is_bounded(place, name):
    """With 50,000, llama.cpp returns 4.7 MB for each output token."""
    async with Gateway(place.settings()) as gateway:
        reply = await place.chat(gateway, logprobs=True, **{name: 50_000})
    assert reply.status == 400 or place.model.asked[0].body.get(name, 0) <= 1_000


async def test_a_tool_block_with_null_arguments_is_assembled(place):
    block = {"type": "tool_use", "id": "a", "name": "f", "input": {}, "partial_json": None}
    place.model.raw = sse(
        {"type": "message_start", "message": {"usage": {"input_tokens": 7}}},
        {"type": "content_block_start", "index": 0, "content_block": block},
        {"type": "message_stop"},
    )
    async with Gateway(place.settings()) as gateway:
        reply = await place.post(gateway, "messages", {"messages": HELLO})
    assert reply.status == 200, (reply.text, place.earned)


async def test_a_route_field_with_an_odd_value_is_no_internal_error(place):
    async with Gateway(place.settings({"fields": ["thinking"]})) as gateway:
        reply = await place.post(gateway, "messages", {"messages": HELLO, "thinking": True})
    assert reply.status != 500


async def test_a_refused_cap_value_does_not_rename_the_cap_for_other_customers(place):
    bodies = []

    async def handle(request):  # knows only `max_tokens`, and ignores unknown fields
        bodies.append(await request.json())
        if bodies[-1].get("max_tokens", 0) > 50:
            error = {"message": "max_tokens above 50 is not supported"}
            return web.json_response({"error": error}, status=400)
        choice = {"message": {"content": "Hi"}, "finish_reason": "stop"}
        return web.json_response({"choices": [choice], "usage": usage(7, 1)})

    app = web.Application()
    app.router.add_post("/v1/chat/completions", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    route = AT_END | {"upstream": f"http://127.0.0.1:{runner.addresses[0][1]}/v1"}
    async with Gateway(place.settings(route)) as gateway:
        await place.chat(gateway, max_tokens=60)
        await place.chat(gateway, max_tokens=5)
    await runner.cleanup()
    assert bodies[-1].get("max_tokens") == 5, bodies[-1]
