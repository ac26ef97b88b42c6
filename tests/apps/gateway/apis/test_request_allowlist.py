"""Which parts of a client's request are forwarded to the model server, dropped or rejected."""

import json

import pytest

from tallystick_gateway import Route, limits
from tallystick_gateway.apis import APIS
from tallystick_gateway.apis.json_codec import JsonLimits, parse_request
from tallystick_gateway.problems.errors import ApiError

CHAT, RESPONSES, MESSAGES = "chat/completions", "responses", "messages"
HELLO = [{"role": "user", "content": "Hello!"}]
BASE = {CHAT: {"messages": HELLO}, RESPONSES: {"input": "Hi"}, MESSAGES: {"messages": HELLO}}
BASE["completions"] = {"prompt": "Hi"}
PNG, URL = "data:image/png;base64,AA", "http://127.0.0.1:1/secret"
SEARCH = {"type": "web_search"}
FUNCTION = {"type": "function", "function": {"name": "f", "parameters": {"default": None}}}


def parse(api, route=(), **fields):
    settings = {"upstream": "http://127.0.0.1:1/v1", "max_output": 2_000, "image_tokens": 50}
    routes = {"m": Route(**settings | dict(route))}
    return APIS[api].parse({"model": "m"} | BASE[api] | fields, routes)


def sent(request):
    return request.api.upstream_body(request, request.cap, stream=request.streams_upstream)


def user(*parts):
    return [{"role": "user", "content": list(parts)}]


@pytest.mark.parametrize(
    "field",
    [
        {"store": False},
        {"metadata": {"a": "b"}},
        {"prompt_cache_key": "k", "safety_identifier": "u", "modalities": ["text"]},
        {"repeat_penalty": 1.1, "cache_prompt": True, "grammar": 'root ::= "a"'},
        {"chat_template_kwargs": {"enable_thinking": False}, "top_k": 3, "min_p": 0.1},
        {"enable_thinking": True, "separate_reasoning": True, "thinking": {"type": "enabled"}},
        {"tools": [FUNCTION], "tool_choice": "required"},
        {"messages": [{"role": "assistant", "content": None, "tool_calls": [{"id": "1"}]}]},
    ],
)
def test_fields_that_cannot_raise_the_cost_are_forwarded(field):
    request = parse(CHAT, **field)
    assert sent(request) == {"model": "m", "max_tokens": 2_000} | BASE[CHAT] | field
    assert not request.prompt.dropped


@pytest.mark.parametrize(
    ("api", "fields", "dropped"),
    [
        (CHAT, {"audio": None, "x": 1, "id_slot": 0, "store": True}, "audio x id_slot store"),
        (CHAT, {"web_search_options": None, "best_of": 1}, "web_search_options best_of"),
        (CHAT, {"tools": [SEARCH], "tool_choice": "none"}, "tools[].web_search tool_choice"),
        (CHAT, {"messages": [HELLO[0] | {"padding": URL}]}, "messages[].padding"),
        (RESPONSES, {"client_metadata": {}, "background": False}, "client_metadata background"),
        (MESSAGES, {"mcp_servers": []}, "mcp_servers"),
        (
            MESSAGES,
            {
                "tools": [{"type": "web_search_20250305", "name": "s"}],
                "tool_choice": {"type": "none"},
            },
            "tools[].web_search_20250305 tool_choice",
        ),
    ],
)
def test_other_fields_are_dropped_and_reported(api, fields, dropped):
    request = parse(api, **fields)
    assert [*request.prompt.dropped] == dropped.split()
    assert sent(request) == sent(parse(api))


def test_server_side_tools_are_dropped_if_another_tool_remains():
    request = parse(CHAT, tools=[SEARCH, FUNCTION], web_search_options={})
    assert [*request.prompt.dropped] == ["tools[].web_search", "web_search_options"]
    assert sent(request) == sent(parse(CHAT, tools=[FUNCTION]))


@pytest.mark.parametrize(
    ("api", "fields", "param"),
    [
        (CHAT, {"best_of": 20}, "best_of"),
        (CHAT, {"grammar": 'root ::= <[120]> "."'}, "grammar"),
        (CHAT, {"use_beam_search": True}, "use_beam_search"),
        (CHAT, {"service_tier": "priority"}, "service_tier"),
        (CHAT, {"modalities": ["text", "audio"]}, "modalities"),
        (CHAT, {"tools": [{"type": "web_search"}], "tool_choice": "required"}, "tool_choice"),
        (CHAT, {"messages": user({"type": "input_audio"})}, "messages[].content[]"),
        (CHAT, {"messages": user({"type": {}})}, "messages[].content[]"),
        (CHAT, {"messages": [{"role": [], "content": "x"}]}, "messages[]"),
        (CHAT, {"messages": []}, "messages"),
        (CHAT, {"messages": None}, "messages"),
        (CHAT, {"model": ["m"]}, "model"),
        (CHAT, {"stream": "yes"}, "stream"),
        (CHAT, {"stream_options": [1]}, "stream_options"),
        *((CHAT, {"max_tokens": each}, "max_tokens") for each in ("5", True, 0, -2, 5.5)),
        *((CHAT, {"n": each}, "n") for each in (0, 129)),
        (RESPONSES, {"previous_response_id": "r"}, "previous_response_id"),
        (RESPONSES, {"n": 2}, "n"),
        (RESPONSES, {"input": [{"type": "item_reference", "id": "m"}]}, "input[].item_reference"),
        (
            RESPONSES,
            {
                "tools": [{"type": "web_search"}, {"type": "function", "name": "f"}],
                "tool_choice": {"type": "web_search_preview"},
            },
            "tool_choice",
        ),
        *((api, {"tools": [SEARCH]}, "tools") for api in (CHAT, RESPONSES, MESSAGES)),
        (MESSAGES, {"tools": [SEARCH], "tool_choice": {"type": "auto"}}, "tools"),
        (RESPONSES, {"tools": [{"type": "namespace", "name": "n", "tools": [SEARCH]}]}, "tools"),
        (
            RESPONSES,
            {
                "tools": [SEARCH, {"type": "function", "name": "f"}],
                "tool_choice": {"type": "allowed_tools", "mode": "auto", "tools": [SEARCH]},
            },
            "tools",
        ),
        (CHAT, {"web_search_options": {}}, "web_search_options"),
        (CHAT, {"enable_search": True}, "enable_search"),
        (MESSAGES, {"mcp_servers": [{"url": URL}]}, "mcp_servers"),
        (MESSAGES, {"speed": "fast"}, "speed"),
        (
            MESSAGES,
            {
                "tools": [{"type": "web_search_20250305", "name": "s"}, {"name": "f"}],
                "tool_choice": {"type": "tool", "name": "s"},
            },
            "tool_choice",
        ),
        ("completions", {"prompt": ["a"] * 65, "n": 2}, "prompt"),
    ],
)
def test_a_refusal_names_its_field(api, fields, param):
    with pytest.raises(ApiError) as caught:
        parse(api, **fields)
    assert (caught.value.status, caught.value.param) == (400, param)
    assert param in caught.value.message


@pytest.mark.parametrize(
    ("api", "items"),
    [
        (CHAT, user({"type": "text", "text": "x", "uuid": "1", "image_url": URL})),
        (CHAT, user({"type": "image_url", "image_url": {"url": URL}})),
        (CHAT, user({"type": "image_url", "image_url": {"url": PNG, "file_id": URL}})),
        (CHAT, [{"role": "user", "content": "x", "images": [URL]}]),
        (MESSAGES, user({"type": "image", "source": {"type": "url", "url": URL}})),
        (MESSAGES, user({"type": "document", "source": {"type": "url", "url": URL}})),
        *(
            (
                RESPONSES,
                [{"type": kind, "role": "user", name: [{"type": "input_image", "image_url": URL}]}],
            )
            for kind in ("message", "function_call", "function_call_output", "reasoning")
            for name in ("content", "output", "summary")
        ),
    ],
)
def test_image_urls_are_not_forwarded_upstream(api, items):
    try:
        body = sent(parse(api, **{"input" if api == RESPONSES else "messages": items}))
    except ApiError as error:
        body = {"refused": error.code}
    assert URL not in json.dumps(body)


@pytest.mark.parametrize("name", ["reasoning_effort", "tool_choice", "chat_template_kwargs", "own"])
def test_all_forwarded_text_counts_towards_the_hold_and_the_estimate(name):
    request = parse(CHAT, {"fields": ("own",)}, **{name: {"x": "w" * 9_000}})
    assert request.prompt_bound() > 9_000
    assert request.prompt_estimate() > 2_000


def test_image_tokens_come_from_the_route_setting_not_image_size():
    image = {"type": "image_url", "image_url": {"url": PNG + "A" * 100_000}}
    assert 50 < parse(CHAT, messages=user(image)).prompt_bound() < 250
    with pytest.raises(ApiError, match="does not accept images"):
        parse(CHAT, {"image_tokens": 0}, messages=user(image))


@pytest.mark.parametrize(
    ("fields", "cap", "bound"),
    [
        ({"max_tokens": 4, "max_completion_tokens": 7}, 4, 4),
        ({"max_tokens": 7, "n_predict": 4, "n_cmpl": 3}, 4, 12),
        ({"max_tokens": 4, "n_predict": 999, "max_new_tokens": None}, 4, 4),
        ({"max_completion_tokens": 10**30}, 2_000, 2_000),
        ({"max_tokens": -1}, 2_000, 2_000),
        ({"max_tokens": 4, "thinking_budget": 10**6, "n": 2}, 4, 4_008),
    ],
)
def test_all_aliases_of_max_tokens_and_n_size_the_hold(fields, cap, bound):
    request = parse(CHAT, {"fields": ("n_predict", "n_cmpl")}, **fields)
    body = sent(request)
    assert (body["max_tokens"], request.output_bound) == (cap, bound)
    assert not body.keys() & {"n_predict", "n_cmpl", "max_completion_tokens"}
    assert body.get("n", 1) == request.choices


def test_the_thinking_budget_stays_below_a_lowered_cap():
    thinking = {"type": "enabled", "budget_tokens": 31_999}
    request = parse(MESSAGES, max_tokens=32_000, thinking=thinking)
    assert sent(request)["thinking"]["budget_tokens"] == 1_999
    assert "thinking" not in request.api.upstream_body(request, 1, stream=False)


@pytest.mark.parametrize(
    ("route", "fields", "streams"),
    [
        ({}, {}, False),
        ({}, {"n": 2}, True),
        ({"running_usage": True}, {}, True),
        ({"running_usage": True, "stream_upstream": False}, {"n": 2}, False),
        ({"stream_upstream": True}, {}, True),
        ({"stream_upstream": False}, {"stream": True}, True),
    ],
)
def test_upstream_streaming_depends_on_route_and_request(route, fields, streams):
    assert sent(parse(CHAT, route, **fields)).get("stream", False) is streams


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[1]",
        b"\xff\xfe",
        '{"a": 1}'.encode("utf-16"),
        b'{"a": NaN}',
        b'{"a": 1e999}',
        b'{"a": 1, "\\u0061": 2}',
        b'{"a": ' + b"1" * 5_000 + b"}",
        *(b'{"a": ' + b"[" * depth + b"]" * depth + b"}" for depth in (64, 965, 90_000)),
        *(b'{"a": [' + piece * 500_000 + b"0]}" for piece in (b"[],", b"0,", b'"\\"",')),
    ],
    ids=lambda body: f"{body[:12]}-{len(body)}",
)
@pytest.mark.usefixtures("no_garbage_collection")
def test_invalid_or_expensive_json_is_refused(body):
    with pytest.raises(ApiError) as caught:
        parse_request(body, JsonLimits())
    assert caught.value.code == "invalid_json"


def test_large_ordinary_requests_are_parsed():
    depth = limits.MAX_JSON_DEPTH - 1
    for value in (
        "{[1, 2]}, \\" * 200_000,
        [[99_999] * 300] * 1_000,
        json.loads("[" * depth + "]" * depth),
    ):
        assert parse_request(json.dumps({"a": value}).encode(), JsonLimits()) == {"a": value}


def test_a_route_can_refuse_a_field():
    with pytest.raises(ApiError, match="regex is not supported"):
        parse(CHAT, {"refused_fields": ("regex",)}, regex="a")
