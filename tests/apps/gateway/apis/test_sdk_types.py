"""Each request field of the vendors' SDKs is forwarded, or refused or dropped for a listed reason.

A dropped field changes a call that is still charged, so a new one in an SDK needs a decision.
"""

import re
from collections.abc import Iterable, Sequence
from functools import cache
from types import NoneType, UnionType
from typing import Literal, Union, get_args, get_origin

import pytest
from anthropic.types import message_create_params
from anthropic.types.beta import message_create_params as beta_params
from openai.types import completion_create_params, embedding_create_params
from openai.types.chat import completion_create_params as chat_params
from openai.types.responses import response_create_params
from typing_extensions import get_type_hints, is_typeddict

from tallystick_gateway import Route
from tallystick_gateway.apis import APIS
from tallystick_gateway.problems.errors import ApiError

pytestmark = pytest.mark.thorough

TYPES = {
    "chat/completions": [chat_params.CompletionCreateParamsStreaming],
    "completions": [completion_create_params.CompletionCreateParamsStreaming],
    "embeddings": [embedding_create_params.EmbeddingCreateParams],
    "responses": [response_create_params.ResponseCreateParamsStreaming],
    "messages": [x.MessageCreateParamsStreaming for x in (message_create_params, beta_params)],
}
# Patterns for the end of a path, by the reason for dropping it.
DROPPED = {
    "the server would run it, at a price that no hold covers": r"""
        web_search\w* web_fetch\w* file_search\w* code_interpreter\w* code_execution_\d+ mcp\w*
        image_generation\w* advisor_\d+ tool_search\w* programmatic_tool_calling clock\w* video_\w+
        tools\[\].shell server_tool_use \w+_tool_result fallbacks prediction ^context_management
        edits\[\] definition.shell
    """,
    "it only concerns such tools": r"""
        caller allowed_callers max_tool_calls input\[\].environment reasoning.experimental
        ^tool_choice
    """,
    "it refers to the seller's account, or to what is stored there": """
        store storage_routing access_programs billing_policy fallback_credit_token diagnostics
        comparison_response_id background_options
    """,
    "the SDK sends it as a header": "betas user_profile_id workspace_id",
    "it has the default value": "best_of service_tier speed resumption reasoning.mode",
    "it describes earlier output, or the transport": r"""
        annotations content\[\].logprobs citations stream_options include_obfuscation
        server_timeout_minutes
    """,
}
REFUSED = {
    "it belongs to a tool or a mode that the server runs": r"""
        mcp_\w+ clock_call_output program program_output reasoning_deadline container fallback
        ^compaction content\[\].compaction
    """,
    "it refers to what is stored on the server": """
        previous_response_id conversation item_reference ^prompt background thread resumption
        file_id source.file container_upload
    """,
    "the server would fetch content of unknown size": "file_url source.url",
    "no hold bounds audio or video": r"audio input_audio modalities input_video\w+ video_\w+",
    "it has another price": "service_tier speed inference_geo reasoning.mode",
}
STRINGS = {"url": "data:image/png;base64,AA", "image_url": "data:image/png;base64,AA", "model": "m"}


@cache
def samples(kind, name="", depth=0):
    """Returns values of a type that together have each of its fields and variants."""
    origin, arguments = get_origin(kind), get_args(kind)
    if is_typeddict(kind) and depth < 7:
        fields = {x: samples(each, x, depth + 1) for x, each in get_type_hints(kind).items()}
        base = {x: fields[x][0] for x in ("type", "role") if x in fields}
        return [base | {x: value} for x, values in fields.items() for value in values]
    if name == "data":  # also accepts a file, which the SDK encodes
        return ["AAAA"]
    if origin is Literal:
        return list(arguments)
    if origin in {Union, UnionType}:
        # Without the models of responses, which repeat the other variants.
        variants = [x for x in arguments if x is not NoneType and not hasattr(x, "model_fields")]
        return [x for each in variants for x in samples(each, name, depth)]
    if origin in {list, Iterable, Sequence}:
        return [[each] for each in samples(arguments[0], name, depth)]
    return [{str: STRINGS.get(name, "AAAA"), int: 1, float: 0.5, bool: True}.get(kind, {})]


def unexplained(paths, reasons):
    known = re.compile(rf"(^|\.)({'|'.join(' '.join(reasons.values()).split())})$")
    return sorted(each for each in paths if not known.search(each))


@pytest.mark.parametrize("path", TYPES)
def test_no_field_of_an_sdk_is_dropped_or_refused_without_a_reason(path):
    api, dropped, refused, accepted = APIS[path], set(), set(), 0
    route = Route(upstream="http://127.0.0.1/v1", max_output=9 * api.generates, image_tokens=9)
    (field,) = api.required
    base = {field: [{"role": "user", "content": "Hi"}] if field == "messages" else "Hi"}
    requests = [base | each | {"model": "m"} for kind in TYPES[path] for each in samples(kind)]
    for given in requests:
        if "tools" in api.rules:  # or a request with only server-side tools is refused
            given.setdefault("tool_choice", "none")
        if path == "messages":  # or a request with only server-side blocks is refused
            given[field] = [*base[field], *given[field]]
        try:
            dropped |= api.parse(given, {"m": route}).prompt.dropped.keys()
        except ApiError as error:
            refused.add(".".join([error.param, *re.findall("The type '(.*?)'", error.message)]))
            continue
        accepted += 1
    assert unexplained(dropped, DROPPED) + unexplained(refused, REFUSED) == []
    assert accepted > len(requests) / 4


def test_a_messages_request_with_zero_max_tokens_is_forwarded_and_holds_no_output():
    api, route = APIS["messages"], Route(upstream="http://127.0.0.1/v1", max_output=9)
    given = {"model": "m", "max_tokens": 0, "messages": [{"role": "user", "content": "Hi"}]}
    request = api.parse(given, {"m": route})
    assert api.upstream_body(request, request.cap, stream=False) == given
    assert request.output_bound == 0
