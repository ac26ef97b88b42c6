"""Converts provider API responses to usage counts by meter.

Example:
    reading = read_usage(body)              # the JSON response, including its usage object
    reading.usage, reading.model, reading.tier

| dialect | input count includes cached tokens | where |
|---|---|---|
| openai-chat | yes | `usage.prompt_tokens`; also Groq, Mistral, DeepSeek, OpenRouter, vLLM, xAI |
| openai-responses | yes | `usage.input_tokens`; also realtime, transcriptions and images |
| openai-embeddings | input only | `usage.prompt_tokens` |
| openai-duration | seconds of audio, no tokens | `usage.seconds` of a transcription |
| anthropic | **no** | `usage.input_tokens`; also on Bedrock, Vertex and Azure |
| gemini | yes; tool prompts and thoughts are separate | `usageMetadata`, `usage_metadata` |
| bedrock | **no** | `usage.inputTokens` of Converse |
| cohere | yes | `usage.billed_units` |
| otel | yes | attributes `gen_ai.usage.*` of a span |

Each adapter subtracts overlapping counts, so the resulting meters are disjoint. It raises
`UsageRefused` if a response is inconsistent, is incomplete, or contains another API's counts. A
missing count is treated as zero only if the response's own total proves it. The adapters for OpenAI
and Anthropic read tokens with `_server_usage`, as a gateway does, and refuse each of its doubts.

`unknown_fields` rejects any field that no adapter read, unless it is known to be free.
`tool_call_fees` counts
billable tool calls, and `service_tiers` finds the tier.

Model, tier and region come from the response, not the request, because the price depends on what
was actually served.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Final

from tallystick.prices.adapters import anthropic, bedrock, cohere, gemini, openai, otel
from tallystick.prices.adapters.base import Counts, Dialect, FieldTracker, NullPolicy, Reading
from tallystick.prices.adapters.streamed_responses import has_counts, join_events
from tallystick.prices.adapters.unknown_fields import check_all_read
from tallystick.prices.adapters.wrapped_responses import BATCH, unwrap_response
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.price_lines import STANDARD

_READERS: Final[dict[Dialect, Callable[[Counts], Reading]]] = {
    Dialect.OPENAI_CHAT: openai.read_chat,
    Dialect.OPENAI_RESPONSES: openai.read_responses,
    Dialect.OPENAI_EMBEDDINGS: openai.read_embeddings,
    Dialect.OPENAI_DURATION: openai.read_duration,
    Dialect.ANTHROPIC: anthropic.read,
    Dialect.GEMINI: gemini.read,
    Dialect.BEDROCK: bedrock.read,
    Dialect.COHERE: cohere.read,
    Dialect.OTEL: otel.read,
}

_ANTHROPIC_KEYS: Final = frozenset(
    {
        "cache_creation_input_tokens",
        "cache_read_input_tokens",
        "cache_creation",
        "server_tool_use",
        "iterations",
        "inference_geo",
        "speed",
    }
)
_RESPONSES_KEYS: Final = frozenset(
    {
        "input_tokens_details",
        "output_tokens_details",
        "input_token_details",
        "output_token_details",
        "total_tokens",
    }
)


def read_usage(
    body: Mapping[str, object],
    dialect: Dialect | None = None,
    *,
    null_details_are_none: bool = False,
    free: Collection[str] = (),
) -> Reading:
    """Extracts the usage, model, tier and region from a provider's API response.

    `body` is the JSON response, an OpenTelemetry span or its attributes, or for a stream the result
    of `join_events`. Batch result lines and `response.done` events are unwrapped. `dialect` is
    detected by default.

    `null_details_are_none` treats a null details object as absent: some servers, such as vLLM, send
    null when they do not break down tokens. `free` lists fields to ignore because they cost
    nothing, such as `usage.queue_time`, where `[]` matches any list index.

    Raises:
        UsageRefused: The usage is ambiguous, or has an unknown field that may be billable (see
            `UsageRefused.field`).
    """
    free = [free] if isinstance(free, str) else free
    answer, is_batch = unwrap_response(body)
    null = NullPolicy.DECLARED if null_details_are_none else NullPolicy.REFUSED
    counts = Counts(answer, null=null, read=FieldTracker(free=frozenset(free)))
    reading = _READERS[dialect or detect(answer)](counts)
    check_all_read(answer, counts.read)
    if is_batch:
        if reading.tier not in {STANDARD, BATCH}:
            detail = f"a batch result with service tier {reading.tier}"
            raise UsageRefused(UsageReason.CONTRADICTS, detail)
        reading = replace(reading, tier=BATCH)
    return reading


def detect(body: Mapping[str, object]) -> Dialect:
    """Detects which provider's format a response is in.

    Raises:
        UsageRefused: NO_USAGE, or UNKNOWN_SHAPE if the usage matches no format or is ambiguous.
    """
    if any(key.startswith(otel.PREFIX) for key in body):
        return Dialect.OTEL
    if any(isinstance(body.get(key), Mapping) for key in ("usageMetadata", "usage_metadata")):
        return Dialect.GEMINI
    usage = body.get("usage")
    meta = body.get("meta")
    if usage is None and isinstance(meta, Mapping) and "billed_units" in meta:
        return Dialect.COHERE
    if usage is None:
        inside = [
            key for key, each in body.items() if isinstance(each, Mapping) and has_counts(each)
        ]
        if inside:
            raise UsageRefused(
                UsageReason.UNKNOWN_SHAPE, f"A response nested in {inside[0]}", inside[0]
            )
        raise UsageRefused(UsageReason.NO_USAGE)
    found = _dialect_from_usage(usage) if isinstance(usage, Mapping) else None
    if found is None and isinstance(usage, Mapping) and body.get("type") == "message":
        return Dialect.ANTHROPIC  # only Anthropic uses this type name
    if found is None:
        raise UsageRefused(UsageReason.UNKNOWN_SHAPE, "", "usage")
    return found


def _dialect_from_usage(usage: Mapping[str, object]) -> Dialect | None:
    signs = (
        (Dialect.OPENAI_CHAT, usage.keys() & {"prompt_tokens", "completion_tokens"}),
        (Dialect.BEDROCK, usage.keys() & {"inputTokens", "outputTokens"}),
        (Dialect.COHERE, "billed_units" in usage),
        (Dialect.OPENAI_DURATION, usage.get("type") == "duration"),
        (Dialect.ANTHROPIC, usage.keys() & _ANTHROPIC_KEYS),
        (Dialect.OPENAI_RESPONSES, "input_tokens" in usage and usage.keys() & _RESPONSES_KEYS),
    )
    return next((dialect for dialect, is_there in signs if is_there), None)


__all__ = ["Dialect", "Reading", "detect", "join_events", "read_usage"]
