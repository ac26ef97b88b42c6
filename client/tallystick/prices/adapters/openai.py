"""OpenAI's usage objects, which many other servers write as well.

`prompt_tokens` (chat) and `input_tokens` (responses) include cached, written and audio tokens;
`completion_tokens` and `output_tokens` include reasoning, audio and predictions that were rejected.
All of these parts are subtracted here, and what is left is plain text.

What servers do differently, each in its own field:

- Details stand in `prompt_tokens_details` or `input_tokens_details`; with realtime answers,
  transcriptions and some servers of Mistral it is `token`, in the singular.
- Cached tokens also stand in `cached_tokens` (Moonshot), `num_cached_tokens` (Mistral) or
  `prompt_cache_hit_tokens` (DeepSeek) of the usage object itself. If several are there, they agree.
- LiteLLM's proxy repeats cached and written tokens under Anthropic's names. These count only where
  another field says the same: alone, they may be tokens beside the prompt.
- xAI counts reasoning beside the completion, and its total shows that.

An API that makes one thing only does not say so in its counts: what comes out of the one for speech
is audio, and of the one for images, images. What goes into a transcription is audio and maybe text.

Cached audio is in two parts at once. `cached_tokens_details`, where a server gives it, says how
much; a body with cached and audio tokens but without it is refused (AMBIGUOUS_OVERLAP).

Sources: openai-python `types/completion_usage.py`, `types/responses/response_usage.py`,
`types/realtime/realtime_response_usage.py`, `types/audio/transcription.py`,
`types/images_response.py`; litellm `types/utils.py`.
"""

from typing import Final

from tallystick.prices.adapters import fees
from tallystick.prices.adapters.base import Counts, Dialect, Reading, agreed, rest
from tallystick.prices.adapters.service_tiers import region_among, tier_in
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
# Meters that a null may hide, by the last part of the field's name.
_HIDDEN: Final = {
    **{key: frozenset({meter, _CACHED[meter]}) for key, meter in _INPUT.items()},
    "cached_tokens": frozenset({Meter.CACHE_READ}),
    "cached_tokens_details": frozenset(_CACHED.values()),
    "reasoning_tokens": frozenset({Meter.REASONING}),
}
_HIDDEN_INPUT: Final = frozenset({Meter.CACHE_READ, Meter.CACHE_WRITE, *_CACHED, *_CACHED.values()})
_HIDDEN_OUTPUT: Final = frozenset({Meter.REASONING, *_OUTPUT.values()})


def read_chat(body: Counts) -> Reading:
    """Reads `usage` of a chat completion.

    Raises:
        UsageRefused: See `tallystick.prices.adapters`.
    """
    usage = body.root("usage")
    given = usage.needed("prompt_tokens", UsageReason.NO_INPUT_COUNT)
    made = usage.count("completion_tokens")
    if made is None:
        if usage.count("total_tokens") != given:
            where = usage.where("completion_tokens")
            raise UsageRefused(UsageReason.NO_OUTPUT_COUNT, where, where)
        made = 0
    details = _details(usage, "prompt_tokens_details", "prompt_token_details")
    outputs = usage.inner("completion_tokens_details")
    counts = _input(given, usage, details)
    counts |= _output(given, made, usage, outputs)
    counts |= fees.of_chat(body, usage, details)
    return _reading(Dialect.OPENAI_CHAT, body, usage, given + made, counts)


def read_responses(body: Counts) -> Reading:
    """Reads `usage` of the Responses API, of realtime answers, transcriptions and images.

    Raises:
        UsageRefused: See `tallystick.prices.adapters`.
    """
    usage = body.root("usage")
    kind = body.text("type")
    is_transcription = usage.text("type") == "tokens" or kind.startswith("transcript.")
    given = usage.needed("input_tokens", UsageReason.NO_INPUT_COUNT)
    made = usage.needed("output_tokens", UsageReason.NO_OUTPUT_COUNT)
    details = _details(usage, "input_tokens_details", "input_token_details")
    outputs = _details(usage, "output_tokens_details", "output_token_details")
    counts = _input(given, usage, details)
    says_how = usage.has("output_tokens_details") or usage.has("output_token_details")
    if is_transcription and given and not details.has("audio_tokens"):
        where = usage.where("input_token_details")
        raise UsageRefused(UsageReason.AMBIGUOUS_OVERLAP, f"audio and prompt: no {where}", where)
    of_images = details.has("image_tokens") and not details.has("cached_tokens")
    if kind.startswith("speech."):
        counts[Meter.OUTPUT_AUDIO] = made
    elif not says_how and (of_images or kind.startswith(("image_generation.", "image_edit."))):
        counts[Meter.OUTPUT_IMAGE] = made
    else:
        counts |= _output(given, made, usage, outputs)
    charged = fees.of_responses(body)
    counts |= charged
    notes = (fees.CONTAINER_NOTE,) if charged[Meter.CODE_SESSION] else ()
    return _reading(Dialect.OPENAI_RESPONSES, body, usage, given + made, counts, notes)


def read_embeddings(body: Counts) -> Reading:
    """Reads `usage` of an embedding, where only a prompt is counted.

    Raises:
        UsageRefused: Also when something came out (FOREIGN_COUNTS): then it is no embedding.
    """
    usage = body.root("usage")
    given = usage.needed("prompt_tokens", UsageReason.NO_INPUT_COUNT)
    if usage.optional("completion_tokens"):
        raise UsageRefused(UsageReason.FOREIGN_COUNTS, "usage.completion_tokens")
    counts = _input(given, usage, usage.inner("prompt_tokens_details"))
    return _reading(Dialect.OPENAI_EMBEDDINGS, body, usage, given, counts)


def read_duration(body: Counts) -> Reading:
    """Reads `usage` of a transcription that is billed by the second of audio.

    Raises:
        UsageRefused: See `tallystick.prices.adapters`.
    """
    usage = body.root("usage")
    usage.text("type")
    seconds = usage.needed("seconds", UsageReason.NO_INPUT_COUNT)
    model = body.text("model")
    return Reading(Dialect.OPENAI_DURATION, Usage({Meter.AUDIO_SECOND_IN: seconds}), model)


def _reading(
    dialect: Dialect,
    body: Counts,
    usage: Counts,
    total: int,
    counts: dict[Meter, int],
    notes: tuple[str, ...] = (),
) -> Reading:
    stated = usage.count("total_tokens")
    beside = _beside(total, usage, counts[Meter.REASONING]) if Meter.REASONING in counts else 0
    if stated is not None and stated != total + beside:
        detail = f"usage.total_tokens={stated}, not {total}"
        raise UsageRefused(UsageReason.TOTAL_MISMATCH, detail, "usage.total_tokens")
    tier = tier_in(body, usage)
    region = region_among((usage, "inference_geo"))
    used = Usage(counts)
    return Reading(dialect, used, body.text("model"), tier, region, notes, _unstated(usage, used))


def _details(usage: Counts, usual: str, other: str) -> Counts:
    """The details, by whichever of two names they have."""
    return usage.inner(other if usage.has(other) and not usage.has(usual) else usual)


def _input(given: int, usage: Counts, details: Counts) -> dict[Meter, int]:
    cached = _cached(given, usage, details)
    written, by_life = _written(usage, details)
    rest(given, cached + written, "cached tokens", UsageReason.CACHE_ABOVE_INPUT)
    parts = {meter: details.optional(key) for key, meter in _INPUT.items()}
    special = sum(parts.values())
    _check_text(details, given - special, given - special - cached - written)
    cached_parts = _cached_parts(cached, written, parts, details)
    for meter, cached_meter in _CACHED.items():
        what = f"cached {meter.label}"
        parts[meter] = rest(parts[meter], cached_parts.get(cached_meter, 0), what)
    plain_cached = rest(cached, sum(cached_parts.values()), "parts of cached tokens")
    special = sum(parts.values()) + cached + written
    return {
        Meter.INPUT: rest(given, special, "parts of the prompt"),
        **parts,
        Meter.CACHE_READ: plain_cached,
        **cached_parts,
        **by_life,
    }


def _cached(given: int, usage: Counts, details: Counts) -> int:
    """Prompt tokens that were read from a cache, wherever the server says so."""
    cached = agreed(
        (details, "cached_tokens"),
        (usage, "cached_tokens"),
        (usage, "num_cached_tokens"),
        (usage, "prompt_cache_hit_tokens"),
    )
    missed = usage.count("prompt_cache_miss_tokens")
    if missed is not None and missed + cached != given:
        detail = f"usage.prompt_cache_miss_tokens={missed}, not {given - cached}"
        raise UsageRefused(UsageReason.CONTRADICTS, detail, "usage.prompt_cache_miss_tokens")
    _refuse_unless_repeated(usage, _READ, cached)
    return cached


def _written(usage: Counts, details: Counts) -> tuple[int, dict[Meter, int]]:
    """Prompt tokens that were written to a cache, and how long they stay there."""
    written = agreed((details, "cache_write_tokens"), (details, "cache_creation_tokens"))
    _refuse_unless_repeated(usage, _WRITTEN, written)
    lives = details.with_nulls_absent()
    openai = lives.inner("cache_write_tokens_details")
    anthropic = lives.inner("cache_creation_token_details")
    by_life = {
        Meter.CACHE_WRITE_5M: anthropic.optional("ephemeral_5m_input_tokens"),
        Meter.CACHE_WRITE_1H: anthropic.optional("ephemeral_1h_input_tokens"),
        Meter.CACHE_WRITE_12H: openai.optional("ttl_12h_tokens"),
    }
    openai.optional("ttl_30m_tokens")  # the usual life
    usual = rest(written, sum(by_life.values()), "written tokens by how long they stay")
    return written, {Meter.CACHE_WRITE: usual, **by_life}


def _refuse_unless_repeated(usage: Counts, key: str, known: int) -> None:
    """Refuses Anthropic's count, unless it repeats one that is part of the prompt."""
    repeated = usage.with_nulls_absent().optional(key)
    if repeated and repeated != known:
        raise UsageRefused(UsageReason.FOREIGN_COUNTS, usage.where(key), usage.where(key))


def _check_text(details: Counts, *sums: int) -> None:
    """Text tokens repeat what the other counts leave, with cached ones or without."""
    text = details.with_nulls_absent().count("text_tokens")
    if text and text not in sums:  # some servers fill in zeros
        where = details.where("text_tokens")
        raise UsageRefused(UsageReason.TOTAL_MISMATCH, f"{where}={text}, not {sums[0]}", where)


def _cached_parts(
    cached: int, written: int, parts: dict[Meter, int], details: Counts
) -> dict[Meter, int]:
    """How much of each modality was cached."""
    matters = any(parts.values()) and cached + written > 0
    if matters and (written or not details.has("cached_tokens_details")):
        raise UsageRefused(UsageReason.AMBIGUOUS_OVERLAP, "cached tokens and other than text")
    split = (details if matters else details.with_nulls_absent()).inner("cached_tokens_details")
    found = {_CACHED[meter]: split.optional(key) for key, meter in _INPUT.items()}
    _check_text(split, cached - sum(found.values()))
    return found


def _output(given: int, made: int, usage: Counts, details: Counts) -> dict[Meter, int]:
    reasoning = agreed((details, "reasoning_tokens"), (usage, "reasoning_tokens"))
    parts = {meter: details.optional(key) for key, meter in _OUTPUT.items()}
    for key in ("accepted_prediction_tokens", "rejected_prediction_tokens"):
        details.optional(key)  # billed like other output
    inside = reasoning - _beside(given + made, usage, reasoning)
    if not details.has("reasoning_tokens") and inside:
        usage.refuse(UsageReason.AMBIGUOUS_OVERLAP, "reasoning_tokens")
    special = sum(parts.values())
    text = rest(made, special + inside, "parts of the output")
    _check_text(details, text, made - special)
    return {Meter.OUTPUT: text, Meter.REASONING: reasoning, **parts}


def _beside(total: int, usage: Counts, reasoning: int) -> int:
    """Reasoning tokens that are no part of the completion: the total shows it."""
    return reasoning if reasoning and usage.count("total_tokens") == total + reasoning else 0


def _unstated(usage: Counts, used: Usage) -> frozenset[Meter]:
    """The meters that nulls may hide, where there is something that they could hide."""
    hidden: set[Meter] = set()
    for where in usage.read.nulls:
        name = where.rpartition(".")[2]
        is_output = "completion" in where or "output" in where
        every = _HIDDEN_OUTPUT if is_output else _HIDDEN_INPUT
        if used[Meter.OUTPUT if is_output else Meter.INPUT]:
            hidden |= _HIDDEN.get(name, every) & every
    return frozenset(hidden)
