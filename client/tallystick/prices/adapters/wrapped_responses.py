"""Extracts an API response from a batch result, a stream event or an OpenTelemetry span.

The response is found as follows:

| wrapper | location of the response |
|---|---|
| OpenAI event: `response.done`, `response.completed` | `response` |
| OpenAI, Groq, Mistral or Azure batch result | `response.body` |
| Anthropic batch result | `result.message` |
| Gemini batch result, with a `key`, possibly in `metadata` | `response` |
| Vertex AI batch result, with a `processed_time` | `response` |
| Bedrock batch result | `modelOutput` |
| Cloudflare API response | `result` |
| OpenTelemetry span | `attributes` |

Batches have their own prices, and only the wrapper reliably identifies one: the inner response may
name the default tier, or none.

Sources: the batch documentation of OpenAI, Anthropic, Google AI, Vertex AI and Amazon Bedrock.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from tallystick.prices.adapters.otel import usage_attributes

BATCH: Final = "batch"


def unwrap_response(body: Mapping[str, object]) -> tuple[Mapping[str, object], bool]:
    """Returns the response inside a wrapper, and whether it came from a batch."""
    attributes = usage_attributes(body)
    if attributes is not None:
        return attributes, False
    if _has_counts(body):
        return body, False
    for answer, is_batch in _inner_candidates(body):
        if isinstance(answer, Mapping):
            return answer, is_batch
    return body, False


def _inner_candidates(body: Mapping[str, object]) -> Iterator[tuple[object, bool]]:
    """Yields candidate inner responses, each with whether it came from a batch."""
    response, result = body.get("response"), body.get("result")
    if isinstance(response, Mapping) and str(body.get("type", "")).startswith("response."):
        yield response, False
    elif isinstance(response, Mapping) and _is_batch_result(body, response):
        yield response.get("body", response), True
    if "recordId" in body:
        yield body.get("modelOutput"), True
    if isinstance(result, Mapping):
        message = result.get("message")
        if isinstance(message, Mapping) and _has_counts(message):
            yield message, True
        yield result, False


def _is_batch_result(body: Mapping[str, object], response: Mapping[str, object]) -> bool:
    """Returns whether `body` is a batch API result, rather than a request log entry that looks
    similar.
    """
    if "custom_id" in body:
        return True
    metadata = body.get("metadata")
    has_key = "key" in (metadata if isinstance(metadata, Mapping) else body)
    return "usage" not in response and (has_key or "processed_time" in body)


def _has_counts(body: Mapping[str, object]) -> bool:
    return any(key in body for key in ("usage", "usageMetadata", "usage_metadata"))
