"""Parsing server-sent events, and assembling chunks into a response."""

import pytest

from tallystick_gateway import limits
from tallystick_gateway.apis.chunk_assembly import ChunkAssembler
from tallystick_gateway.apis.json_codec import RawJson, dumps, parse_response
from tallystick_gateway.apis.sse import EventParser
from tallystick_gateway.problems.errors import UpstreamError

STREAM = b'data: {"a":\ndata: 1}\n\n: comment\n\nid: 1\nevent: x\ndata:2\n\n\ndata:\n\ndata: cut\n'


@pytest.mark.parametrize("newline", [b"\n", b"\r\n", b"\r"])
def test_events_are_the_same_however_the_bytes_are_split(newline):
    stream = b"\xef\xbb\xbf" + STREAM.replace(b"\n", newline)
    for size in range(1, len(stream) + 1):
        parser = EventParser()
        pieces = (stream[start : start + size] for start in range(0, len(stream), size))
        assert [x for piece in pieces for x in parser.feed(piece)] == [b'{"a":\n1}', b"2"]


def test_oversized_event_raises_upstream_error():
    parser = EventParser()
    parser.feed(b"data: " + b"x" * (limits.MAX_EVENT_BYTES - 6))
    with pytest.raises(UpstreamError):
        parser.feed(b"x")


def test_json_encoding_preserves_lone_surrogates_and_exact_costs():
    chunk = parse_response(b'{"content": "\\ud83d"}')
    assert dumps(chunk) == b'{"content":"\\ud83d"}'
    assert dumps({"cost": RawJson(b"0.000000100")}) == b'{"cost":0.000000100}'


def message(*deltas):
    assembly = ChunkAssembler()
    for delta in deltas:
        assembly.add({"choices": [{"index": 0, "delta": delta}]})
    return assembly.response(is_chat=True)["choices"][0]["message"]


def call(index, call_id, name, arguments):
    fields = {"index": index, "id": call_id, "function": {"name": name, "arguments": arguments}}
    return {"tool_calls": [fields]}


@pytest.mark.parametrize(
    "fragments",
    [
        [(0, "a", "f", "{"), (1, "b", "g", "["), (0, None, None, "}"), (1, None, None, "]")],
        [(0, "a", "f", ""), (0, "", "", "{"), (0, "", None, "}"), (1, "b", "g", "[]")],
        [(0, "a", "f", "{"), (0, "a", "f", "}"), (1, "b", "g", "["), (1, "b", "g", "]")],
        [(0, "a", "f", "{}"), (0, "b", "g", "["), (0, None, None, "]")],
        [(None, "a", "f", "{"), (None, None, None, "}"), (None, "b", "g", "[]")],
        [(0, "a", "f", "{"), (0, "another", None, "}"), (1, "b", "g", "[]")],
    ],
)
def test_tool_calls_are_assembled_in_each_vendors_style(fragments):
    assert message(*(call(*each) for each in fragments))["tool_calls"] == [
        {"id": "a", "function": {"name": "f", "arguments": "{}"}},
        {"id": "b", "function": {"name": "g", "arguments": "[]"}},
    ]


def test_parts_and_reasoning_details_are_merged():
    def text(words):
        return {"type": "text", "text": words}

    def thinking(words):
        return {"type": "thinking", "thinking": [text(words)]}

    parts = [thinking("a")], [thinking("b")], [text("c")], "d", ""
    assert message(*({"content": each} for each in parts))["content"] == [
        thinking("ab"),
        text("cd"),
    ]
    detail = {"type": "reasoning.text", "index": 0}
    fields = {"text": "a"}, {"text": "b"}, {"signature": "s"}
    merged = message(*({"reasoning_details": [detail | each]} for each in fields))
    assert merged["reasoning_details"] == [detail | {"text": "ab", "signature": "s"}]


def test_an_empty_first_chunk_sets_nothing():
    assembly = ChunkAssembler()
    assembly.add({"id": "", "created": 0, "choices": [], "prompt_filter_results": [1]})
    assembly.add({"id": "c", "created": 5, "choices": None})
    response = assembly.response(is_chat=True)
    assert (response["id"], response["created"], response["prompt_filter_results"]) == ("c", 5, [1])


def test_inconsistent_fragments_raise_no_error():
    odd = (
        [5],
        [{"index": 0}],
        "x",
        [{"index": [], "id": "a"}],
        {"a": 1},
        [{"id": {}, "function": 1}],
    )
    assert message(*({"tool_calls": each, "content": each} for each in odd))
