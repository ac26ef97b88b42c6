"""Reads usage from OpenAI and OpenAI-compatible API responses.

`prompt_tokens` (chat) and `input_tokens` (responses) include cached, cache-write and audio tokens.
`completion_tokens` and `output_tokens` include reasoning, audio and rejected predictions. The
separately priced parts are subtracted, which leaves plain text.

Servers differ as follows:

- Details are in `prompt_tokens_details` or `input_tokens_details`. Realtime responses,
  transcriptions and some Mistral servers use the singular `token`.
- Cached tokens may also be in the usage object's `cached_tokens` (Moonshot), `num_cached_tokens`
  (Mistral) or `prompt_cache_hit_tokens` (DeepSeek). All that are present must agree.
- LiteLLM's proxy repeats cache reads and writes under Anthropic's names. These are accepted only if
  another field confirms them, since they might otherwise be in addition to the prompt.
- xAI excludes reasoning from the completion count, which its total reveals.

Single-purpose APIs do not state the modality: speech output is audio, and image output is images.
Transcription input is audio and possibly text.

Cached audio is counted both as cached and as audio. `cached_tokens_details` gives the overlap; a
response with both kinds of tokens but without it is rejected (AMBIGUOUS_OVERLAP).

Sources: openai-python `types/completion_usage.py`, `types/responses/response_usage.py`,
`types/realtime/realtime_response_usage.py`, `types/audio/transcription.py`,
`types/images_response.py`; litellm `types/utils.py`.
"""

from typing import Final

from tallystick.prices.adapters import tool_call_fees
from tallystick.prices.adapters.base import Counts, Dialect, Reading, consistent_count, remainder
from tallystick.prices.adapters.service_tiers import find_tier, region_from_fields
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.meters import Meter
from tallystick.prices.usage import Usage

_READ: Final = "cache_read_input_tokens"
_WRITTEN: Final = "cache_creation_input_tokens"
_CACHED: Final = {
    Meter.INPUT_AUDIO: Meter.CACHE_READ_AUDIO,
    Meter.INPUT_IMAGE: Meter.CACHE_READ_IMAGE,
    Meter.INPUT_VIDEO: Meter.CACHE_READ_VIDEO,
}
_INPUT: Final = {
    "audio_tokens": Meter.INPUT_AUDIO,
    "image_tokens": Meter.INPUT_IMAGE,
    "video_tokens": Meter.INPUT_VIDEO,
}
_OUTPUT: Final = {
    "audio_tokens": Meter.OUTPUT_AUDIO,
    "image_tokens": Meter.OUTPUT_IMAGE,
    "video_tokens": Meter.OUTPUT_VIDEO,
}
# Meters that a null field could hide, keyed by the last component of its path.
_HIDDEN: Final = {
    **{key: frozenset({meter, _CACHED[meter]}) for key, meter in _INPUT.items()},
    "cached_tokens": frozenset({Meter.CACHE_READ}),
    "cached_tokens_details": frozenset(_CACHED.values()),
    "reasoning_tokens": frozenset({Meter.REASONING}),
}
_HIDDEN_INPUT: Final = frozenset({Meter.CACHE_READ, Meter.CACHE_WRITE, *_CACHED, *_CACHED.values()})
_HIDDEN_OUTPUT: Final = frozenset({Meter.REASONING, *_OUTPUT.values()})


def read_chat(body: Counts) -> Reading:
    usage = body.root("usage")
    given = usage.required("prompt_tokens", UsageReason.NO_INPUT_COUNT)
    made = usage.count("completion_tokens")
    if made is None:
        if usage.count("total_tokens") != given:
            where = usage.where("completion_tokens")
            raise UsageRefused(UsageReason.NO_OUTPUT_COUNT, where, where)
        made = 0
    details = _token_details(usage, "prompt_tokens_details", "prompt_token_details")
    outputs = usage.nested("completion_tokens_details")
    counts = _input_counts(given, usage, details)
    counts |= _output_counts(given, made, usage, outputs)
    counts |= tool_call_fees.count_chat_searches(body, usage, details)
    return _read_usage(Dialect.OPENAI_CHAT, body, usage, given + made, counts)


def read_responses(body: Counts) -> Reading:
    """Extracts the usage from a Responses, Realtime, image or audio API response."""
    usage = body.root("usage")
    kind = body.text("type")
    is_transcription = usage.text("type") == "tokens" or kind.startswith("transcript.")
    given = usage.required("input_tokens", UsageReason.NO_INPUT_COUNT)
    made = usage.required("output_tokens", UsageReason.NO_OUTPUT_COUNT)
    details = _token_details(usage, "input_tokens_details", "input_token_details")
    outputs = _token_details(usage, "output_tokens_details", "output_token_details")
    counts = _input_counts(given, usage, details)
    says_how = usage.has("output_tokens_details") or usage.has("output_token_details")
    if is_transcription and given and not details.has("audio_tokens"):
        where = usage.where("input_token_details")
        raise UsageRefused(
            UsageReason.AMBIGUOUS_OVERLAP, f"audio and text input, without {where}", where
        )
    of_images = details.has("image_tokens") and not details.has("cached_tokens")
    if kind.startswith("speech."):
        counts[Meter.OUTPUT_AUDIO] = made
    elif not says_how and (of_images or kind.startswith(("image_generation.", "image_edit."))):
        counts[Meter.OUTPUT_IMAGE] = made
    else:
        counts |= _output_counts(given, made, usage, outputs)
    charged = tool_call_fees.count_responses_tools(body)
    counts |= charged
    notes = (tool_call_fees.CONTAINER_NOTE,) if charged[Meter.CODE_SESSION] else ()
    return _read_usage(Dialect.OPENAI_RESPONSES, body, usage, given + made, counts, notes)


def read_embeddings(body: Counts) -> Reading:
    """Extracts the usage from an embeddings response.

    Raises `UsageRefused` (FOREIGN_COUNTS) if the response has completion tokens.
    """
    usage = body.root("usage")
    given = usage.required("prompt_tokens", UsageReason.NO_INPUT_COUNT)
    if usage.optional("completion_tokens"):
        raise UsageRefused(UsageReason.FOREIGN_COUNTS, "usage.completion_tokens")
    counts = _input_counts(given, usage, usage.nested("prompt_tokens_details"))
    return _read_usage(Dialect.OPENAI_EMBEDDINGS, body, usage, given, counts)


def read_duration(body: Counts) -> Reading:
    usage = body.root("usage")
    usage.text("type")
    seconds = usage.required("seconds", UsageReason.NO_INPUT_COUNT)
    model = body.text("model")
    return Reading(Dialect.OPENAI_DURATION, Usage({Meter.AUDIO_SECOND_IN: seconds}), model)


def _read_usage(
    dialect: Dialect,
    body: Counts,
    usage: Counts,
    total: int,
    counts: dict[Meter, int],
    notes: tuple[str, ...] = (),
) -> Reading:
    stated = usage.count("total_tokens")
    beside = (
        _extra_reasoning_tokens(total, usage, counts[Meter.REASONING])
        if Meter.REASONING in counts
        else 0
    )
    if stated is not None and stated != total + beside:
        detail = f"usage.total_tokens={stated}, not {total}"
        raise UsageRefused(UsageReason.TOTAL_MISMATCH, detail, "usage.total_tokens")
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


def _input_counts(given: int, usage: Counts, details: Counts) -> dict[Meter, int]:
    cached = _cached_tokens(given, usage, details)
    written, by_life = _cache_write_tokens(usage, details)
    remainder(given, cached + written, "cached tokens", UsageReason.CACHE_ABOVE_INPUT)
    parts = {meter: details.optional(key) for key, meter in _INPUT.items()}
    special = sum(parts.values())
    _check_text(details, given - special, given - special - cached - written)
    cached_parts = _cached_parts(cached, written, parts, details)
    for meter, cached_meter in _CACHED.items():
        what = f"cached {meter.label}"
        parts[meter] = remainder(parts[meter], cached_parts.get(cached_meter, 0), what)
    plain_cached = remainder(cached, sum(cached_parts.values()), "parts of cached tokens")
    special = sum(parts.values()) + cached + written
    return {
        Meter.INPUT: remainder(given, special, "parts of the prompt"),
        **parts,
        Meter.CACHE_READ: plain_cached,
        **cached_parts,
        **by_life,
    }


def _cached_tokens(given: int, usage: Counts, details: Counts) -> int:
    """Returns the cached input token count, which providers report under many names."""
    cached = consistent_count(
        (details, "cached_tokens"),
        (usage, "cached_tokens"),
        (usage, "num_cached_tokens"),
        (usage, "prompt_cache_hit_tokens"),
    )
    missed = usage.count("prompt_cache_miss_tokens")
    if missed is not None and missed + cached != given:
        detail = f"usage.prompt_cache_miss_tokens={missed}, not {given - cached}"
        raise UsageRefused(UsageReason.CONTRADICTS, detail, "usage.prompt_cache_miss_tokens")
    _check_cache_counts_agree(usage, _READ, cached)
    return cached


def _cache_write_tokens(usage: Counts, details: Counts) -> tuple[int, dict[Meter, int]]:
    """Returns the tokens written to the cache, in total and by cache lifetime."""
    written = consistent_count((details, "cache_write_tokens"), (details, "cache_creation_tokens"))
    _check_cache_counts_agree(usage, _WRITTEN, written)
    lives = details.with_nulls_absent()
    openai = lives.nested("cache_write_tokens_details")
    anthropic = lives.nested("cache_creation_token_details")
    by_life = {
        Meter.CACHE_WRITE_5M: anthropic.optional("ephemeral_5m_input_tokens"),
        Meter.CACHE_WRITE_1H: anthropic.optional("ephemeral_1h_input_tokens"),
        Meter.CACHE_WRITE_12H: openai.optional("ttl_12h_tokens"),
    }
    openai.optional("ttl_30m_tokens")  # the default lifetime
    usual = remainder(written, sum(by_life.values()), "cache write tokens by lifetime")
    return written, {Meter.CACHE_WRITE: usual, **by_life}


def _check_cache_counts_agree(usage: Counts, key: str, known: int) -> None:
    """Rejects a response whose Anthropic-style cache count differs from the count already read,
    `known`.
    """
    repeated = usage.with_nulls_absent().optional(key)
    if repeated and repeated != known:
        raise UsageRefused(UsageReason.FOREIGN_COUNTS, usage.where(key), usage.where(key))


def _check_text(details: Counts, *sums: int) -> None:
    """Checks that `text_tokens`, if present, equals one of the expected values."""
    text = details.with_nulls_absent().count("text_tokens")
    if text and text not in sums:  # some servers always send zero
        where = details.where("text_tokens")
        raise UsageRefused(UsageReason.TOTAL_MISMATCH, f"{where}={text}, not {sums[0]}", where)


def _cached_parts(
    cached: int, written: int, parts: dict[Meter, int], details: Counts
) -> dict[Meter, int]:
    """Returns the cached audio, image and video token counts."""
    matters = any(parts.values()) and cached + written > 0
    if matters and (written or not details.has("cached_tokens_details")):
        raise UsageRefused(UsageReason.AMBIGUOUS_OVERLAP, "cached tokens and non-text tokens")
    split = (details if matters else details.with_nulls_absent()).nested("cached_tokens_details")
    found = {_CACHED[meter]: split.optional(key) for key, meter in _INPUT.items()}
    _check_text(split, cached - sum(found.values()))
    return found


def _output_counts(given: int, made: int, usage: Counts, details: Counts) -> dict[Meter, int]:
    reasoning = consistent_count((details, "reasoning_tokens"), (usage, "reasoning_tokens"))
    parts = {meter: details.optional(key) for key, meter in _OUTPUT.items()}
    for key in ("accepted_prediction_tokens", "rejected_prediction_tokens"):
        details.optional(key)  # billed like other output
    inside = reasoning - _extra_reasoning_tokens(given + made, usage, reasoning)
    if not details.has("reasoning_tokens") and inside:
        usage.refuse(UsageReason.AMBIGUOUS_OVERLAP, "reasoning_tokens")
    special = sum(parts.values())
    text = remainder(made, special + inside, "parts of the output")
    _check_text(details, text, made - special)
    return {Meter.OUTPUT: text, Meter.REASONING: reasoning, **parts}


def _extra_reasoning_tokens(total: int, usage: Counts, reasoning: int) -> int:
    """Returns the reasoning tokens that are not included in the output token count."""
    return reasoning if reasoning and usage.count("total_tokens") == total + reasoning else 0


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
