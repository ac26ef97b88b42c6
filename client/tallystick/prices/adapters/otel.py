"""Reads usage from OpenTelemetry GenAI span attributes.

Accepts bare attributes, the output of Python's `span.to_json()`, and OTLP JSON spans.

By convention, `gen_ai.usage.input_tokens` includes cached tokens, so a span with more cached than
input tokens is rejected. Many instrumentations use their own names, such as
`cache_read_input_tokens`, and some of these exclude cached tokens from the input. The total shows
which case applies; without a total, such a span is rejected. The same goes for the deprecated
`prompt_tokens`, which never specified it.

The tier comes from the response. A span that requested a non-default tier but does not report the
tier served is rejected.

Source: the attribute registry of semantic-conventions-genai (status: development).
"""

from collections.abc import Mapping
from typing import Final

from tallystick.prices.adapters.base import (
    Counts,
    Dialect,
    Reading,
    consistent_count,
    normalize_tier,
    remainder,
)
from tallystick.prices.adapters.service_tiers import tier_from_fields
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.meters import Meter
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.usage import Usage

PREFIX: Final = "gen_ai.usage."
_GIVEN: Final = ("input_tokens", "prompt_tokens")
_MADE: Final = ("output_tokens", "completion_tokens")
_CACHED: Final = (
    "cache_read.input_tokens",
    "cache_read_input_tokens",
    "cache_read_tokens",
    "cached_input_tokens",
    "cached_tokens",
    "details.cache_read_tokens",
    "details.cached_tokens",
)
_WRITTEN: Final = (
    "cache_creation.input_tokens",
    "cache_creation_input_tokens",
    "cache_creation_tokens",
    "details.cache_write_tokens",
)
_REASONING: Final = (
    "reasoning.output_tokens",
    "reasoning_output_tokens",
    "reasoning_tokens",
    "details.reasoning_tokens",
)
_TOTALS: Final = (f"{PREFIX}total_tokens", "llm.usage.total_tokens")
_TIER: Final = "openai.response.service_tier"
_ASKED: Final = "openai.request.service_tier"


def usage_attributes(body: Mapping[str, object]) -> Mapping[str, object] | None:
    """Returns a span's attributes if they include GenAI usage, or else None."""
    found = body.get("attributes")
    if isinstance(found, list):  # OTLP: [{"key": …, "value": {"intValue": "5"}}]
        pairs = [each for each in found if isinstance(each, Mapping)]
        found = {str(each.get("key")): _otlp_value(each.get("value")) for each in pairs}
    for attributes in (body, found):
        if isinstance(attributes, Mapping) and any(key.startswith(PREFIX) for key in attributes):
            return attributes
    return None


def read(attributes: Counts) -> Reading:
    given = _required_count(attributes, _GIVEN, UsageReason.NO_INPUT_COUNT)
    made = _required_count(attributes, _MADE, UsageReason.NO_OUTPUT_COUNT)
    cached = consistent_count(*_find_attributes(attributes, _CACHED))
    written = consistent_count(*_find_attributes(attributes, _WRITTEN))
    reasoning = consistent_count(*_find_attributes(attributes, _REASONING))
    fresh = given
    if not _is_beside(attributes, given + made, cached + written):
        fresh = remainder(given, cached + written, "cached tokens", UsageReason.CACHE_ABOVE_INPUT)
    counts = {
        Meter.INPUT: fresh,
        Meter.CACHE_READ: cached,
        Meter.CACHE_WRITE: written,
        Meter.OUTPUT: remainder(made, reasoning, "reasoning tokens"),
        Meter.REASONING: reasoning,
    }
    model = attributes.text("gen_ai.response.model")
    return Reading(Dialect.OTEL, Usage(counts), model, _tier(attributes))


def _is_beside(attributes: Counts, total: int, cached: int) -> bool:
    """Returns whether cached tokens are reported in addition to the input tokens."""
    stated = consistent_count(*((attributes, key) for key in _TOTALS))
    if stated and stated not in {total, total + cached}:
        raise UsageRefused(UsageReason.TOTAL_MISMATCH, f"total_tokens={stated}", _TOTALS[0])
    by_convention = attributes.has(PREFIX + _GIVEN[0]) and any(
        attributes.has(PREFIX + names[0]) for names in (_CACHED, _WRITTEN)
    )
    if cached and not stated and not by_convention:
        raise UsageRefused(UsageReason.AMBIGUOUS_OVERLAP, "cached tokens and input", _TOTALS[0])
    return stated == total + cached if cached else False


def _tier(attributes: Counts) -> str:
    given = [(attributes, each) for each in (_TIER, f"gen_ai.{_TIER}")]
    for asked in (_ASKED, f"gen_ai.{_ASKED}"):
        is_known = any(attributes.has(key) for _, key in given)
        if normalize_tier(attributes.text(asked)) != STANDARD and not is_known:
            attributes.refuse(UsageReason.UNREAD, asked, f"{asked} without {_TIER}")
    return tier_from_fields(
        *given, (attributes, f"{PREFIX}service_tier"), (attributes, f"{PREFIX}speed")
    )


def _required_count(attributes: Counts, names: tuple[str, ...], reason: UsageReason) -> int:
    stated = _find_attributes(attributes, names)
    if all(counts.count(key) is None for counts, key in stated):
        raise UsageRefused(reason, PREFIX + names[0], PREFIX + names[0])
    return consistent_count(*stated)


def _find_attributes(attributes: Counts, names: tuple[str, ...]) -> list[tuple[Counts, str]]:
    return [(attributes, PREFIX + name) for name in names]


def _otlp_value(value: object) -> object:
    """Unwraps an OTLP JSON attribute value, converting integer strings."""
    if not isinstance(value, Mapping):
        return value
    number = value.get("intValue")
    if isinstance(number, str) and number.isascii() and number.isdigit():
        return int(number)
    return next(iter(value.values()), None)
