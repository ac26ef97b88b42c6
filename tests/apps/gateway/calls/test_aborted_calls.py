"""A call that the server aborts with status 200 has failed."""

import json

import pytest
from tests.apps.gateway import fake_model
from tests.apps.gateway.conftest import HELLO
from tests.tiers import first_in_ci

from tallystick_gateway import Gateway
from tallystick_gateway.apis import APIS

PROMPTS = {"messages": HELLO, "input": "Hello!", "prompt": "Hello!"}
USAGE = {"usage": {"input_tokens": 77, "output_tokens": 0}}
GENERATING = [x for x, api in APIS.items() if api.generates]


def aborted_body(api, text):
    content = [{"type": "text", "text": text}]
    choice = {"text": text, "message": {"content": text}, "finish_reason": "abort"}
    body = {
        "responses": {"status": "cancelled", "output": [{"type": "message", "content": content}]},
        "messages": {"id": "chatcmpl-1", "content": content},
    }.get(api, {"choices": [choice | {"index": 1, "finish_reason": "stop"}, choice]})
    return json.dumps(body | USAGE).encode()


def aborted_stream(api, text):
    chunks = [{"text": text, "delta": {"content": text}}, {"finish_reason": "abort"}]
    events = {
        "responses": [
            {"type": "response.output_text.delta", "delta": text},
            {"type": "response.completed", "response": {"status": "cancelled"} | USAGE},
        ],
        "messages": [
            {"type": "message_start", "message": {"id": "chatcmpl-1"} | USAGE},
            {"type": "content_block_delta", "index": 0, "delta": {"text": text}},
            {"type": "message_delta", "delta": {"stop_reason": None}} | USAGE,
            {"type": "message_stop"},
        ],
    }.get(api, [{"choices": chunks[:1]}, {"choices": chunks[1:]} | USAGE])
    return "".join(f"data: {x}\n\n" for x in [*map(json.dumps, events), "[DONE]"]).encode()


def undelivered(api):
    """Returns each response of which a client gets no output, and whether the client streams."""
    bodies = [(aborted_body(api, x), y) for x in ("", "Half") for y in (False, True)]
    return [*bodies, (aborted_stream(api, ""), True), (aborted_stream(api, "Half"), False)]


async def call(place, gateway, api, is_stream):
    (field,) = APIS[api].required
    return await place.post(gateway, api, {field: PROMPTS[field], "stream": is_stream})


async def test_only_delivered_output_makes_an_aborted_call_cost_anything(place):
    async with Gateway(place.settings()) as gateway:
        for api in GENERATING:
            for place.model.raw, is_stream in undelivered(api):
                reply = await call(place, gateway, api, is_stream)
                assert (reply.status, "Half" in reply.text) == (502, False), place.model.raw
            place.model.raw = aborted_stream(api, "Half")
            reply = await call(place, gateway, api, is_stream=True)
            assert "Half" in reply.text
            assert "aborted" in reply.events[-1]["error"]["message"]
    assert ([each[:2] for each in place.charged], place.held) == ([(77, 1)] * len(GENERATING), 0)


@pytest.mark.parametrize("api", first_in_ci(GENERATING))
@pytest.mark.thorough
async def test_an_aborted_call_falls_back(place, api):
    async with fake_model.running() as other:
        route = {"order": "priority", "upstreams": [{"upstream": other.url}]}
        for place.model.raw, is_stream in undelivered(api):
            async with Gateway(place.settings(route)) as gateway:
                reply = await call(place, gateway, api, is_stream)
            assert (reply.status, "w4" in reply.text, "Half" in reply.text) == (200, True, False)
    assert len(place.model.asked) == 6
    assert [each[:2] for each in place.charged] == [(fake_model.PROMPT_TOKENS, 5)] * 6


async def test_another_servers_answer_without_a_stop_reason_is_served(place):
    body = {"id": "msg_1", "content": [{"type": "text", "text": "Hi"}], "stop_reason": None}
    place.model.raw = json.dumps(body | USAGE).encode()
    async with Gateway(place.settings()) as gateway:
        assert (await call(place, gateway, "messages", is_stream=False)).status == 200


async def test_an_abort_keeps_a_cache_hit_that_only_the_total_includes(place):
    usage = {"prompt_tokens": 100, "completion_tokens": 5, "total_tokens": 50_105}
    usage["prompt_tokens_details"] = {"cached_tokens": 50_000}
    events = (
        {"choices": [{"delta": {"content": "Half"}}]},
        {"choices": [{"finish_reason": "abort"}], "usage": usage},
    )
    place.model.raw = "".join(f"data: {json.dumps(x)}\n\n" for x in events).encode()
    async with Gateway(place.settings()) as gateway:
        await call(place, gateway, "chat/completions", is_stream=True)
    assert [each[:2] for each in place.charged] == [(50_100, 1)]


def ended(api, reason, text="", tokens=0, *, thinks=False):
    """Returns the same ending as a body and as a stream."""
    usage = {"usage": {"input_tokens": 77, "output_tokens": tokens}}
    content = [{"type": "text", "text": text}]
    if api == "responses":
        output = [{"type": "reasoning"}] * thinks + [{"type": "message", "content": content}]
        body = {"status": "incomplete", "incomplete_details": {"reason": reason}, "output": output}
        events = [{"type": "response.incomplete", "response": body | usage}]
    elif api == "messages":
        content += [{"type": "redacted_thinking"}] * thinks
        body = {"content": content, "stop_reason": reason}
        events = [{"type": "content_block_start", "content_block": each} for each in content]
        events += [{"type": "message_delta", "delta": {"stop_reason": reason}} | usage]
    else:
        message = {"content": text, "reasoning_content": "", "encrypted_content": "AAAA" * thinks}
        body = {"choices": [{"message": message, "finish_reason": reason}]}
        events = [{"choices": [{"delta": message, "finish_reason": reason}]}, usage]
    stream = "".join(f"data: {json.dumps(x)}\n\n" for x in events)
    return (json.dumps(body | usage).encode(), False), (stream.encode(), True)


@pytest.mark.parametrize("api", ["chat/completions", "messages", "responses"])
async def test_an_unknown_reason_fails_only_a_call_that_generated_nothing(place, api):
    async with Gateway(place.settings()) as gateway:
        for responses, expected in (
            (ended(api, "network_error", tokens=3), (502, 0)),
            (ended(api, "novel"), (502, 0)),
            (ended(api, "novel", "Hi"), (200, 162)),
            (ended(api, "novel", tokens=3), (200, 178)),
            (ended(api, "novel", thinks=True), (200, 154)),
            (ended(api, "sensitive"), (200, 154)),
        ):
            for place.model.raw, is_stream in responses:
                before = place.earned
                reply = await call(place, gateway, api, is_stream)
                assert (reply.status, place.earned - before) == expected, place.model.raw


@pytest.mark.parametrize(
    ("status", "reason", "options", "expected"),
    [
        ("completed", None, {}, (502, 0)),
        ("incomplete", "max_output_tokens", {}, (502, 0)),
        ("incomplete", "content_filter", {}, (200, 154)),
        ("completed", None, {"prompt_cache_options": {"prewarm": True}}, (200, 154)),
    ],
)
async def test_a_response_without_any_output_was_aborted(place, status, reason, options, expected):
    body = {"status": status, "incomplete_details": reason and {"reason": reason}, "output": []}
    event = json.dumps({"type": f"response.{status}", "response": body | USAGE})
    async with Gateway(place.settings()) as gateway:
        for raw, is_stream in ((json.dumps(body | USAGE), False), (f"data: {event}\n\n", True)):
            place.model.raw, before = raw.encode(), place.earned
            fields = {"input": "Hello!", "stream": is_stream} | options
            reply = await place.post(gateway, "responses", fields)
            assert (reply.status, place.earned - before) == expected
