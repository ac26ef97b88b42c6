"""Answers that stand inside something else, as people save them.

| what | where the answer is |
|---|---|
| an event of OpenAI: `response.done`, `response.completed` | `response` |
| a line of the results of OpenAI's batches, and Groq's, Mistral's, Azure's | `response.body` |
| a line of the results of Anthropic's batches | `result.message` |
| a line of the results of Gemini's batches, with a `key`, maybe in `metadata` | `response` |
| a line of the results of Vertex AI's batches, with a `processed_time` | `response` |
| a line of the results of Bedrock's batches | `modelOutput` |
| an answer of Cloudflare's API | `result` |
| a span of OpenTelemetry | `attributes` |

A batch has its own price, and its lines are the only place that always says that it was one: an
answer in them may name the usual tier, or none.

Sources: the pages of OpenAI, Anthropic, Google AI, Vertex AI and Amazon Bedrock on batches.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from tallystick.prices.adapters.otel import attributes_of

BATCH: Final = "batch"


def unwrapped(body: Mapping[str, object]) -> tuple[Mapping[str, object], bool]:
    """The answer in a body, and whether a batch gave it."""
    attributes = attributes_of(body)
    if attributes is not None:
        return attributes, False
    if _has_counts(body):
        return body, False
    for answer, is_batch in _inside(body):
        if isinstance(answer, Mapping):
            return answer, is_batch
    return body, False


def _inside(body: Mapping[str, object]) -> Iterator[tuple[object, bool]]:
    """What may be the answer, and whether it is one of a batch then."""
    response, result = body.get("response"), body.get("result")
    if isinstance(response, Mapping) and str(body.get("type", "")).startswith("response."):
        yield response, False
    elif isinstance(response, Mapping) and _is_of_a_batch(body, response):
        yield response.get("body", response), True
    if "recordId" in body:
        yield body.get("modelOutput"), True
    if isinstance(result, Mapping):
        message = result.get("message")
        if isinstance(message, Mapping) and _has_counts(message):
            yield message, True
        yield result, False


def _is_of_a_batch(body: Mapping[str, object], response: Mapping[str, object]) -> bool:
    """Whether a vendor's batch wrote this; a log that has requests beside answers looks similar."""
    if "custom_id" in body:
        return True
    metadata = body.get("metadata")
    has_key = "key" in (metadata if isinstance(metadata, Mapping) else body)
    return "usage" not in response and (has_key or "processed_time" in body)


def _has_counts(body: Mapping[str, object]) -> bool:
    return any(key in body for key in ("usage", "usageMetadata", "usage_metadata"))
