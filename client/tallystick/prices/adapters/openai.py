"""Reads usage from OpenAI and OpenAI-compatible API responses.

`_server_usage` reads the token counts. This module adds what depends on the API: which counts are
required, the tool calls, and the modality. Single-purpose APIs do not state the modality: speech
output is audio, and image output is images. Transcription input is audio and possibly text.

Sources: openai-python `types/audio/transcription.py` and `types/images_response.py`.
"""

from typing import Final

from tallystick.prices._server_usage import CACHED_MEDIA, MEDIA_FIELDS, OUTPUT_MEDIA
from tallystick.prices.adapters import tool_call_fees
from tallystick.prices.adapters.base import Counts, Dialect, Reading
from tallystick.prices.adapters.service_tiers import find_tier, region_from_fields
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.meters import Group, Meter
from tallystick.prices.usage import Usage

# Meters that a null field could hide, keyed by the last component of its path.
_HIDDEN: Final = {
    **dict(zip(MEDIA_FIELDS, map(frozenset, CACHED_MEDIA.items()), strict=True)),
    "cached_tokens": frozenset({Meter.CACHE_READ}),
    "cached_tokens_details": frozenset(CACHED_MEDIA.values()),
    "reasoning_tokens": frozenset({Meter.REASONING}),
}
_HIDDEN_INPUT: Final = frozenset(
    {Meter.CACHE_READ, Meter.CACHE_WRITE, *CACHED_MEDIA, *CACHED_MEDIA.values()}
)
_HIDDEN_OUTPUT: Final = frozenset({Meter.REASONING, *OUTPUT_MEDIA})


def read_chat(body: Counts) -> Reading:
    usage = body.root("usage")
    given = usage.required("prompt_tokens", UsageReason.NO_INPUT_COUNT)
    if usage.count("total_tokens") != given:
        usage.required("completion_tokens", UsageReason.NO_OUTPUT_COUNT)
    counts = usage.tokens()
    details = _token_details(usage, "prompt_tokens_details", "prompt_token_details")
    counts |= tool_call_fees.count_chat_searches(body, usage, details)
    return _reading(Dialect.OPENAI_CHAT, body, usage, counts)


def read_responses(body: Counts) -> Reading:
    """Extracts the usage from a Responses, Realtime, image or audio API response."""
    usage = body.root("usage")
    kind = body.text("type")
    is_transcription = usage.text("type") == "tokens" or kind.startswith("transcript.")
    given = usage.required("input_tokens", UsageReason.NO_INPUT_COUNT)
    usage.required("output_tokens", UsageReason.NO_OUTPUT_COUNT)
    counts = usage.tokens()
    details = _token_details(usage, "input_tokens_details", "input_token_details")
    says_how = usage.has("output_tokens_details") or usage.has("output_token_details")
    if is_transcription and given and not details.has("audio_tokens"):
        where = usage.where("input_token_details")
        raise UsageRefused(
            UsageReason.AMBIGUOUS_OVERLAP, f"audio and text input, without {where}", where
        )
    of_images = details.has("image_tokens") and not details.has("cached_tokens")
    if kind.startswith("speech."):
        _move_output(counts, Meter.OUTPUT_AUDIO)
    elif not says_how and (of_images or kind.startswith(("image_generation.", "image_edit."))):
        _move_output(counts, Meter.OUTPUT_IMAGE)
    charged = tool_call_fees.count_responses_tools(body)
    counts |= charged
    notes = (tool_call_fees.CONTAINER_NOTE,) if charged[Meter.CODE_SESSION] else ()
    return _reading(Dialect.OPENAI_RESPONSES, body, usage, counts, notes)


def read_embeddings(body: Counts) -> Reading:
    """Extracts the usage from an embeddings response.

    Raises `UsageRefused` (FOREIGN_COUNTS) if the response has output tokens.
    """
    usage = body.root("usage")
    usage.required("prompt_tokens", UsageReason.NO_INPUT_COUNT)
    counts = usage.tokens()
    if any(count for meter, count in counts.items() if meter.group is Group.OUTPUT_TOKENS):
        raise UsageRefused(UsageReason.FOREIGN_COUNTS, "The output tokens of an embedding")
    return _reading(Dialect.OPENAI_EMBEDDINGS, body, usage, counts)


def read_duration(body: Counts) -> Reading:
    usage = body.root("usage")
    usage.text("type")
    seconds = usage.required("seconds", UsageReason.NO_INPUT_COUNT)
    model = body.text("model")
    return Reading(Dialect.OPENAI_DURATION, Usage({Meter.AUDIO_SECOND_IN: seconds}), model)


def _reading(
    dialect: Dialect,
    body: Counts,
    usage: Counts,
    counts: dict[Meter, int],
    notes: tuple[str, ...] = (),
) -> Reading:
    tier = find_tier(body, usage)
    region = region_from_fields((usage, "inference_geo"))
    used = Usage(counts)
    return Reading(
        dialect, used, body.text("model"), tier, region, notes, _uncertain_meters(usage, used)
    )


def _token_details(usage: Counts, usual: str, other: str) -> Counts:
    """Returns a usage object's token details, found under the standard field name or an alternative
    one.
    """
    return usage.nested(other if usage.has(other) and not usage.has(usual) else usual)


def _move_output(counts: dict[Meter, int], meter: Meter) -> None:
    """Counts the output that states no modality under `meter`."""
    counts[meter] = counts.get(meter, 0) + counts.pop(Meter.OUTPUT)


def _uncertain_meters(usage: Counts, used: Usage) -> frozenset[Meter]:
    """Returns the meters whose usage is uncertain because a field of the response is null."""
    hidden: set[Meter] = set()
    for where in usage.read.nulls:
        name = where.rpartition(".")[2]
        is_output = "completion" in where or "output" in where
        every = _HIDDEN_OUTPUT if is_output else _HIDDEN_INPUT
        if used[Meter.OUTPUT if is_output else Meter.INPUT]:
            hidden |= _HIDDEN.get(name, every) & every
    return frozenset(hidden)
