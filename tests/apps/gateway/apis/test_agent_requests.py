"""Requests in the shapes of Codex and Claude Code, and of their future versions."""

import json
import re

import pytest
from tests.apps.gateway.conftest import HELLO

from tallystick import Usage
from tallystick_gateway import Route
from tallystick_gateway.apis import APIS
from tallystick_gateway.apis.base import ChargeReport
from tallystick_gateway.apis.bounded_usage import tools_of
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.upstreams.estimates import new_tracker

LONG = "x" * 5_000
FUNCTION = {"type": "function", "name": "add", "description": LONG, "parameters": {}}
NAMESPACE = {"type": "namespace", "name": "sums", "tools": [FUNCTION]}
SEARCH = {"call_id": "c", "execution": "client"}
SEALED = {"type": "encrypted_content", "encrypted_content": LONG}
NEW = {"type": "hologram", "scene": {"text": LONG}}
HOSTED = [
    *({"type": x} for x in ("web_search_2031", "mcp", "tool_search", "openrouter:web_search")),
    {"type": "shell", "environment": {"type": "container_auto"}},
    {"type": "hologram", "execution": "server"},
]


def parse(api, fields=(), default_output="auto", **given):
    route = Route(
        upstream="http://127.0.0.1:1/v1",
        max_output=99_000,
        fields=fields,
        default_output=default_output,
    )
    return APIS[api].parse({"model": "m", APIS[api].required[0]: HELLO} | given, {"m": route})


def items(*values):
    return "responses", {"input": [*values]}


def blocks(*values):
    return "messages", {"messages": [{"role": "user", "content": [*values]}]}


def addition(tool):
    return {"type": "tool_addition", "tool": {"type": "tool_definition", "definition": tool}}


def assert_forwarded_and_held(request, given):
    assert {name: request.fields[name] for name in given} == given
    assert not request.prompt.dropped
    assert request.prompt_bound() > len(LONG)


@pytest.mark.parametrize(
    ("api", "given"),
    [
        items({"type": "additional_tools", "role": "developer", "tools": [NAMESPACE]}),
        items({"type": "agent_message", "author": "/a", "recipient": "/b", "content": [SEALED]}),
        items({"type": "function_call", "arguments": LONG, "encrypted_function_args": ["a"]}),
        items({"type": "tool_search_call", "arguments": {"query": LONG}} | SEARCH),
        items({"type": "tool_search_output", "tools": [NAMESPACE]} | SEARCH),
        items(SEALED | {"type": "context_compaction"}, {"type": "compaction_trigger"}),
        items(
            {"type": "configuration_update", "reasoning": {"effort": "high"}},
            {"type": "configuration_update", "tools": {"add": [{"definition": FUNCTION}]}},
            {
                "type": "configuration_update",
                "tools": {"remove": [{"type": "custom", "name": "a"}]},
            },
        ),
        ("responses", {"tools": [{"type": "tool_search", "execution": "client"}, FUNCTION]}),
        ("messages", {"safeguards": [{"type": "dangerous_tool_use", "classifier_context": LONG}]}),
        blocks(
            addition({"name": "add", "description": LONG}),
            {"type": "tool_removal", "tool": {"type": "tool_reference", "name": "add"}},
        ),
        blocks(
            {"type": "search_result", "title": "a", "content": [{"type": "text", "text": LONG}]}
        ),
    ],
)
def test_what_the_client_runs_is_forwarded_and_held(api, given):
    assert_forwarded_and_held(parse(api, **given), given)


@pytest.mark.parametrize(
    ("entry", "api", "given"),
    [
        ("input[].hologram", *items(NEW)),
        ("input[].hologram", *blocks(NEW)),
        ("input[].hologram", *blocks({"type": "tool_result", "content": [NEW]})),
        ("input[].hologram", *items({"type": "reasoning", "summary": [NEW]})),
        ("input[].hologram", *items(NEW | {"tools": {"add": [FUNCTION]}})),
        ("input[].hologram", "chat/completions", blocks(NEW)[1]),
        ("tools[].hologram", *items({"type": "additional_tools", "tools": [NEW]})),
        *(
            ("tools[].hologram", x, {"tools": [NEW]})
            for x in ("responses", "messages", "chat/completions")
        ),
    ],
)
def test_the_entry_that_a_refusal_names_admits_the_type(entry, api, given):
    with pytest.raises(ApiError) as caught:
        parse(api, ["hologram"], **given)
    assert f"`{entry}`" in caught.value.message
    request = parse(api, [entry], **given)
    assert_forwarded_and_held(request, given)
    assert request.prompt_estimate() > 1_000
    assert entry not in parse(api, [entry], **given | {entry: 1}).fields


@pytest.mark.parametrize("tool", HOSTED)
def test_a_servers_tool_gets_through_nowhere(tool):
    fields, tools = [f"tools[].{tool['type']}", "input[].box", "tools[].box"], [tool, FUNCTION]
    for api, given in (
        ("responses", {"tools": [tool, {"type": "box", "tools": tools}]}),
        items({"type": "additional_tools", "tools": [tool, NAMESPACE | {"tools": tools}]}),
        items({"type": "tool_search_output", "tools": tools} | SEARCH),
        items({"type": "configuration_update", "tools": {"replace": [{"definition": tool}]}}),
        items({"type": "configuration_update", "tools": {"add": [{"reference": {"type": "mcp"}}]}}),
        items({"type": "box", "tools": tools}),
        blocks(addition(tool), {"type": "text", "text": "Hi"}),
    ):
        request = parse(api, fields, **given)
        assert f'"{tool["type"]}"' not in json.dumps(request.fields)
        assert request.prompt.dropped


@pytest.mark.parametrize(
    "item",
    [
        {"type": "item_reference", "id": "a"},
        {"type": "mcp_approval_response"},
        {"type": "program"},
        {"type": "document_library"},
        *({"type": "box", "config": {"tools": [each]}} for each in HOSTED),
        {"type": "box", "config": {"tools": [NEW]}},
        {"type": "box", "tool": {"type": "tool_definition", "definition": NEW}},
        *({"type": "box", "source": {"type": x}} for x in ("url", "base64", "item_reference")),
        {"type": "hologram", "parts": [{"file_id": "a"}]},
    ],
)
def test_state_on_the_server_cannot_be_admitted(item):
    with pytest.raises(ApiError) as caught:
        parse("responses", [f"input[].{item['type']}"], input=[item])
    assert "`fields`" not in caught.value.message


def test_tools_within_the_input_count_as_tools():
    options = {"tool_choice": "required", "parallel_tool_calls": False}
    item = {"type": "additional_tools", "tools": [FUNCTION]}
    request = parse("responses", input=[item], tools=[{"type": "web_search"}], **options)
    assert options.items() <= request.fields.items()
    assert tools_of(request) == [FUNCTION]
    item["tools"].append({"type": "web_search"})
    with pytest.raises(ApiError, match="requires the server-side tool"):
        parse("responses", input=[item], tool_choice={"type": "web_search"})


def test_an_added_cap_allows_a_compaction():
    given = {"input": [*HELLO, {"type": "compaction_trigger"}]}
    assert parse("responses", **given).cap == 20_000
    assert parse("responses", default_output=50, **given).cap == 20_000
    assert parse("responses", max_output_tokens=50, **given).cap == 50


def test_only_the_headers_about_the_format_are_forwarded():
    lite = {"x-openai-internal-codex-responses-lite": "true"}
    others = {"x-codex-exclude": "usage", "x-codex-beta-features": "fast", "openai-project": "a"}
    assert APIS["responses"].forwarded_headers(lite | others) == lite


def test_one_refusal_names_all_entries_for_a_new_tool():
    history = [{"type": "hologram_call"}, {"type": "hologram_call_output"}]
    given = {"input": history, "tools": [FUNCTION, NEW]}
    with pytest.raises(ApiError) as caught:
        parse("responses", **given)
    entries = re.findall("`(.*?)`", caught.value.message)
    assert_forwarded_and_held(parse("responses", entries, **given), given)


def test_a_compaction_is_delivered_only_once_it_is_paid():
    request, charge = parse("responses", stream=True), ChargeReport(Usage({}), "1", {})
    reader, item = (
        request.api.reader(request, new_tracker(request)),
        SEALED | {"type": "compaction"},
    )
    for event in (
        {"type": "response.output_item.done", "item": item},
        {"type": "response.completed", "response": {"output": [item]}},
    ):
        assert reader.read_event(json.dumps(event).encode()) == b""
    assert reader.end_stream(charge).count(LONG.encode()) == 2
    assert LONG.encode() not in reader.response_body(charge, paid_share=0.5)


@pytest.mark.parametrize(
    "tools", [{"add": [{"definition": NEW}]}, NEW, {"hologram": {}}, {"add": ["hologram"]}]
)
def test_an_admitted_item_does_not_admit_its_tools(tools):
    request = parse("responses", ["input[].box"], input=[{"type": "box", "tools": tools}])
    assert request.fields["input"] == [{"type": "box"}]
    assert request.prompt.dropped


def test_a_message_is_dropped_with_its_last_block():
    emptied = {"role": "system", "content": [addition(NEW)]}
    assert parse("messages", messages=[*HELLO, emptied]).fields["messages"] == HELLO
    effort = emptied | {"output_config": {"effort": "low"}}
    assert "output_config" in parse("messages", messages=[*HELLO, effort]).fields["messages"][-1]
    with pytest.raises(ApiError, match="Send text"):
        parse("messages", messages=[emptied])
