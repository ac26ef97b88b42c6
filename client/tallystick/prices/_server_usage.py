"""Reads the token counts of a `usage` object in OpenAI's or Anthropic's style.

This is the only reader of those counts, and it never refuses. It reads the prompt and the output
independently, and keeps each detail that fits within its total. A gateway has already served the
call, so it charges the result, and `reconcile` reads the same. A person can fix an import, so
`adapters.read_usage` refuses a result that has any doubt.

- Cached tokens are in `cached_tokens` (of the details, or of the usage at Moonshot),
  `num_cached_tokens` (Mistral), `prompt_cache_hit_tokens` (DeepSeek), or `cache_read_input_tokens`
  (Anthropic, LiteLLM).
- Reasoning is in `reasoning_tokens` (of the details, or of the usage at SGLang), `thinking_tokens`
  (Anthropic), or only in `total_tokens` (proxies for Gemini).
- vLLM has cache writes in `created_cache_tokens`, and media in `multimodal_tokens`.
- Realtime responses, transcriptions and some Mistral servers write `token_details`.

OpenAI's prompt count includes cached tokens; Anthropic's does not. Reasoning is part of the output
count, unless the total shows that it comes on top (xAI). Cached audio counts both as cached and as
audio, and `cached_tokens_details` gives the overlap.

Sources: openai-python `types/completion_usage.py`, `types/responses/response_usage.py` and
`types/realtime/realtime_response_usage.py`; anthropic-sdk-python `types/usage.py`; litellm
`types/utils.py`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.limits import MAX_U64
from tallystick.prices.meters import Meter

Json: TypeAlias = Mapping[str, object]
Counts: TypeAlias = dict[Meter, int]
# What a field counts. An `outer` count is in the usage itself, where the details should have it.
# `included` is a part of another count, at the same price.
_Sum: TypeAlias = Literal["prompt", "input", "completion", "output", "total"]
_Cache: TypeAlias = Literal["cached", "anthropic_cached", "missed", "written", "outer_written"]
_Part: TypeAlias = Literal["reasoning", "outer_reasoning", "included"]
_Text: TypeAlias = Literal["prompt_text", "cached_text", "output_text"]
_Role: TypeAlias = Meter | _Sum | _Cache | _Part | _Text
_Layout: TypeAlias = dict[str, "_Role | _Layout"]
_Stated: TypeAlias = dict[_Role, int]
_Field: TypeAlias = tuple[str, "_Role | _Layout", object]

CACHED_MEDIA: Final = {
    Meter.INPUT_AUDIO: Meter.CACHE_READ_AUDIO,
    Meter.INPUT_IMAGE: Meter.CACHE_READ_IMAGE,
    Meter.INPUT_VIDEO: Meter.CACHE_READ_VIDEO,
}
OUTPUT_MEDIA: Final = (Meter.OUTPUT_AUDIO, Meter.OUTPUT_IMAGE, Meter.OUTPUT_VIDEO)
MEDIA_FIELDS: Final = ("audio_tokens", "image_tokens", "video_tokens")
_WRITE_METERS: Final = (Meter.CACHE_WRITE_5M, Meter.CACHE_WRITE_1H, Meter.CACHE_WRITE_12H)

_WRITTEN: Final = (
    "cache_write_tokens",
    "cache_creation_tokens",
    "cache_creation_input_tokens",
    "created_cache_tokens",
)
_REASONING: Final = ("reasoning_tokens", "thinking_tokens")
_BY_LIFETIME: Final = (
    "cache_creation",
    "cache_creation_token_details",
    "cache_write_tokens_details",
)
_LIFETIMES: Final[_Layout] = {
    "ephemeral_5m_input_tokens": Meter.CACHE_WRITE_5M,
    "ephemeral_1h_input_tokens": Meter.CACHE_WRITE_1H,
    "ttl_12h_tokens": Meter.CACHE_WRITE_12H,
    "ttl_30m_tokens": Meter.CACHE_WRITE,  # the default lifetime
}
_CACHE: Final[_Layout] = {
    "cached_tokens": "cached",
    "num_cached_tokens": "cached",
    "prompt_cache_hit_tokens": "cached",
    **dict.fromkeys(_BY_LIFETIME, _LIFETIMES),
}
_PROMPT_DETAILS: Final[_Layout] = {
    **_CACHE,
    **dict.fromkeys(_WRITTEN, "written"),
    **dict(zip(MEDIA_FIELDS, CACHED_MEDIA, strict=True)),
    "text_tokens": "prompt_text",
    "multimodal_tokens": dict(zip(("audio", "image", "video"), CACHED_MEDIA, strict=True)),
    "cached_tokens_details": {
        **dict(zip(MEDIA_FIELDS, CACHED_MEDIA.values(), strict=True)),
        "text_tokens": "cached_text",
    },
}
_OUTPUT_DETAILS: Final[_Layout] = {
    **dict.fromkeys(_REASONING, "reasoning"),
    **dict(zip(MEDIA_FIELDS, OUTPUT_MEDIA, strict=True)),
    "text_tokens": "output_text",
    "accepted_prediction_tokens": "included",
    "rejected_prediction_tokens": "included",
}
_CHAT_NAMES: Final[_Layout] = {
    "prompt_tokens": "prompt",
    "completion_tokens": "completion",
    "prompt_tokens_details": _PROMPT_DETAILS,
    "prompt_token_details": _PROMPT_DETAILS,
    "completion_tokens_details": _OUTPUT_DETAILS,
}
_RESPONSES_NAMES: Final[_Layout] = {
    "input_tokens": "input",
    "output_tokens": "output",
    "input_tokens_details": _PROMPT_DETAILS,
    "input_token_details": _PROMPT_DETAILS,
    "output_tokens_details": _OUTPUT_DETAILS,
    "output_token_details": _OUTPUT_DETAILS,
}
_USAGE: Final[_Layout] = {
    **_CHAT_NAMES,
    **_RESPONSES_NAMES,
    **_CACHE,
    **dict.fromkeys(_WRITTEN, "outer_written"),
    **dict.fromkeys(_REASONING, "outer_reasoning"),
    "total_tokens": "total",
    "cache_read_input_tokens": "anthropic_cached",
    "prompt_cache_miss_tokens": "missed",
}
_MUST_EQUAL: Final[dict[_Role, _Role]] = {
    "input": "prompt",
    "output": "completion",
    "outer_reasoning": "reasoning",
}
# Servers send null or 0 in these fields, and in their parts, when they do not use them.
_OFTEN_EMPTY: Final = frozenset(
    {
        *_BY_LIFETIME,
        "cache_creation_input_tokens",
        "cache_read_input_tokens",
        "created_cache_tokens",
        "multimodal_tokens",
        "text_tokens",
        "thinking_tokens",
    }
)
# These are not counts, or repeat other counts, so they are not listed as unknown.
_UNLISTED: Final = frozenset(
    {
        "service_tier",
        "inference_geo",
        "cost",
        "cost_details",
        "cost_in_usd_ticks",
        "is_byok",
        "queue_time",
        "prompt_time",
        "completion_time",
        "total_time",
        "speed",
        "input_tokens_per_turn",
        "cached_tokens_per_turn",
        "output_tokens_per_turn",
        "tool_output_tokens_per_turn",
    }
)


@dataclass(slots=True)
class Report:
    """The token counts of one `usage` object, by non-overlapping meter.

    Attributes:
        prompt: The prompt's counts, or None if they are missing or invalid.
        output: The output's counts, likewise.
        unknown_fields: The names that have a value, but are not known to this reader.
    """

    prompt: Counts | None
    output: Counts | None
    unknown_fields: list[str]
    _usage: Json
    _stated: _Stated
    _excludes_cache: bool

    @property
    def cached_media(self) -> Counts:
        """The audio, image and video tokens among the prompt's `cache_read`."""
        return {meter: self._stated.get(meter, 0) for meter in CACHED_MEDIA.values()}

    def known_fields(self, prefix: str) -> list[str]:
        """Returns the path of each field that was read. `prefix` is such as `usage.`."""
        return [path for path, _, _ in _fields(self._usage, _USAGE, prefix)]

    def doubts(self, prefix: str) -> Iterator[UsageRefused]:
        """Yields each reason why the counts may be wrong. They cost nothing until asked for."""
        fields = list(_fields(self._usage, _USAGE, prefix))
        has_overlap = any(map(self._stated.get, CACHED_MEDIA)) and any(_cache_of(self._stated))
        # A proxy may add the names of the other style, and leave them empty.
        unused = {*_OFTEN_EMPTY, *(_RESPONSES_NAMES if "prompt" in self._stated else _CHAT_NAMES)}
        if not has_overlap:
            unused.add("cached_tokens_details")
        yield from _field_doubts(
            (path, role, value)
            for path, role, value in fields
            if not (value is None and self._excludes_cache)  # Anthropic documents null as zero
            if value not in (None, 0) or unused.isdisjoint(path.removeprefix(prefix).split("."))
        )
        paths = {role: path for path, role, _ in reversed(fields) if not isinstance(role, dict)}
        yield from _cache_doubts(self._stated, paths, excludes_cache=self._excludes_cache)
        has_split = any(path.endswith(".cached_tokens_details") for path, _, _ in fields)
        if has_overlap and (_cache_of(self._stated)[1] or not has_split):
            yield UsageRefused(UsageReason.AMBIGUOUS_OVERLAP, "cached tokens and non-text tokens")
        prompt = _either(self._stated, "prompt", "input") or 0
        if self._excludes_cache:
            prompt += sum(_cache_of(self._stated))
        yield from _sum_doubts(self._stated, paths, prompt)


def read_usage(
    usage: Json, *, excludes_cache: bool = False, cache_writes: Sequence[tuple[Meter, object]] = ()
) -> Report:
    """Parses a `usage` object.

    Set `excludes_cache` for Anthropic's format, whose input count excludes cached tokens.
    `cache_writes` splits the cache writes by lifetime if the usage does not: it lists each meter
    with the most tokens that it may get.
    """
    stated: _Stated = {}
    unknown: list[str] = []
    _collect(usage, _USAGE, stated, unknown)
    if excludes_cache and "outer_written" not in stated:
        stated["outer_written"] = _sum_of(stated, _WRITE_METERS)
    prompt, output = _either(stated, "prompt", "input"), _either(stated, "completion", "output")
    total = stated.get("total")
    # The prompt count is derived from the total if it is missing, or if neither count is positive.
    if total is not None and (prompt is None or not (prompt or output)):
        prompt = _count(total - (output or 0))
    cached, written = _cache_of(stated)
    reasoning = _reasoning_of(stated)
    surplus = 0
    if prompt is not None:
        cache = cached + written
        surplus = max(0, (total or 0) - prompt - (output or 0))
        # There are three signs that the prompt count omits the cache's reads and writes. First,
        # the format is Anthropic's, and has no count in OpenAI's style, which the prompt includes.
        omits_cache = excludes_cache and not stated.get("cached")
        # Second, they equal the total's surplus, and reasoning cannot explain that surplus instead.
        omits_cache |= output is not None and surplus == cache != reasoning
        # Third, they are in Anthropic's field, and are too many to be part of the prompt count.
        omits_cache |= bool(stated.get("anthropic_cached")) and cache > prompt
        if omits_cache:
            prompt, surplus = prompt + cache, max(0, surplus - cache)
    # Any remaining surplus is output, and is reasoning if the output has its own count. Without
    # a total, reasoning that exceeds the output count cannot be part of it.
    if output is None:
        output = surplus or None
    elif surplus:
        output, reasoning = output + surplus, max(reasoning, surplus)
    elif reasoning > output and total is None:
        output += reasoning
    return Report(
        None if prompt is None else _split_prompt(prompt, cached, written, stated, cache_writes),
        None if output is None else _split_output(output, reasoning, stated),
        unknown,
        usage,
        stated,
        excludes_cache,
    )


def _collect(fields: Json, layout: _Layout, stated: _Stated, unknown: list[str]) -> None:
    """Adds the valid counts of an object to `stated`. Of those with one role, the largest wins."""
    for name, value in fields.items():
        if value is None:
            continue
        role = layout.get(name)
        if role is None:
            if name not in _UNLISTED and _has_value(value):
                unknown.append(name)
        elif isinstance(role, dict):
            if isinstance(value, (dict, Mapping)):  # `dict` comes first because it is quicker
                _collect(value, role, stated, unknown)
        elif (count := _count(value)) is not None and count >= stated.get(role, 0):
            stated[role] = count


def _has_value(field: object) -> bool:
    """Anthropic reports unused tools as `server_tool_use` with counts of zero."""
    return any(field.values()) if isinstance(field, dict) else bool(field)


def _count(value: object) -> int | None:
    if type(value) is float and value.is_integer():
        value = int(value)
    return value if type(value) is int and value >= 0 else None


def _either(stated: _Stated, first: _Role, second: _Role) -> int | None:
    """Returns the first of two counts that is not zero. Proxies may fill in both."""
    count = stated.get(first)
    return count or stated.get(second, count)


def _cache_of(stated: _Stated) -> tuple[int, int]:
    """Returns the tokens that were read from the cache, and those that were written to it."""
    return (
        max(stated.get("cached", 0), stated.get("anthropic_cached", 0)),
        max(stated.get("written", 0), stated.get("outer_written", 0)),
    )


def _reasoning_of(stated: _Stated) -> int:
    return max(stated.get("reasoning", 0), stated.get("outer_reasoning", 0))


def _sum_of(stated: _Stated, meters: Iterable[Meter]) -> int:
    return sum(stated.get(meter, 0) for meter in meters)


def _split_prompt(
    total: int,
    cached: int,
    written: int,
    stated: _Stated,
    cache_writes: Sequence[tuple[Meter, object]],
) -> Counts:
    """Splits the prompt's tokens among meters. The discounted cache reads take priority."""
    counts = {Meter.INPUT: total}
    if cached:
        _move_tokens(counts, Meter.INPUT, Meter.CACHE_READ, cached)
    if written:
        _move_tokens(counts, Meter.INPUT, Meter.CACHE_WRITE, written)
        # The usage's own split by cache lifetime takes precedence over the caller's.
        if stated.get(Meter.CACHE_WRITE) or any(map(stated.get, _WRITE_METERS)):
            cache_writes = [(meter, stated.get(meter)) for meter in _WRITE_METERS]
        for meter, tokens in cache_writes:
            _move_tokens(counts, Meter.CACHE_WRITE, meter, _count(tokens) or 0)
    for meter, cached_meter in CACHED_MEDIA.items():
        if tokens := stated.get(meter):
            in_cache = min(stated.get(cached_meter, 0), cached)
            _move_tokens(counts, Meter.INPUT, meter, tokens - in_cache)
    return counts


def _split_output(total: int, reasoning: int, stated: _Stated) -> Counts:
    counts = {Meter.OUTPUT: total}
    if reasoning:
        _move_tokens(counts, Meter.OUTPUT, Meter.REASONING, reasoning)
    for meter in OUTPUT_MEDIA:
        if tokens := stated.get(meter):
            _move_tokens(counts, Meter.OUTPUT, meter, tokens)
    return counts


def _move_tokens(counts: Counts, source: Meter, target: Meter, tokens: int) -> None:
    """Moves up to `tokens` from a general meter to a more specific one."""
    if (count := min(tokens, counts.get(source, 0))) > 0:
        counts[source] -= count
        counts[target] = count


def _fields(fields: Json, layout: _Layout, prefix: str) -> Iterator[_Field]:
    """Yields the path, the role and the value of each known field."""
    for name, role in layout.items():
        if name in fields:
            value = fields[name]
            yield prefix + name, role, value
            if isinstance(role, dict) and isinstance(value, Mapping):
                yield from _fields(value, role, f"{prefix}{name}.")


def _field_doubts(fields: Iterable[_Field]) -> Iterator[UsageRefused]:
    """Yields a doubt for each field that is null or invalid, or contradicts one of its role."""
    first: dict[_Role, tuple[str, int]] = {}
    for path, role, value in fields:
        if value is None:
            yield UsageRefused(UsageReason.NULL_DETAILS, path, path)
        elif isinstance(role, dict):
            if not isinstance(value, Mapping):
                yield UsageRefused(UsageReason.UNKNOWN_SHAPE, path, path)
        elif (count := _count(value)) is None or count > _max_count(value):
            yield UsageRefused(UsageReason.NOT_A_COUNT, f"{path}={value!r}", path)
        elif role != "included":
            other, expected = first.setdefault(_MUST_EQUAL.get(role, role), (path, count))
            if count != expected:
                detail = f"{other}={expected}, {path}={count}"
                yield UsageRefused(UsageReason.CONTRADICTS, detail, other)


def _max_count(value: object) -> int:
    """Some SDKs parse all numbers as floats, which are exact only up to a limit."""
    return 2**53 if type(value) is float else MAX_U64


def _cache_doubts(
    stated: _Stated, paths: Mapping[_Role, str], *, excludes_cache: bool
) -> Iterator[UsageRefused]:
    """Yields the doubts about whether the prompt count includes the cache, and about its counts."""
    # LiteLLM repeats the counts under Anthropic's names. Alone, they may come on top of the prompt.
    pairs: tuple[tuple[_Role, _Role], ...] = (
        ("cached", "anthropic_cached"),
        ("written", "outer_written"),
    )
    for included, on_top in pairs:
        foreign = included if excludes_cache else on_top
        if stated.get(foreign) and (excludes_cache or stated[on_top] != stated.get(included)):
            yield UsageRefused(UsageReason.FOREIGN_COUNTS, paths[foreign], paths[foreign])
    cached, written = _cache_of(stated)
    prompt = _either(stated, "prompt", "input") or 0
    uncached = prompt if excludes_cache else prompt - cached
    if stated.get("missed", uncached) != uncached:
        detail = f"{paths['missed']}={stated['missed']}, not {uncached}"
        yield UsageRefused(UsageReason.CONTRADICTS, detail, paths["missed"])
    if cached + written > prompt and not excludes_cache:
        detail = f"cached tokens: {cached + written} of {prompt}"
        yield UsageRefused(UsageReason.CACHE_ABOVE_INPUT, detail)
    if excludes_cache and 0 < (split := _sum_of(stated, _WRITE_METERS)) < written:
        detail = f"cache writes by lifetime: {split} of {written}"
        yield UsageRefused(UsageReason.TOTAL_MISMATCH, detail)


def _sum_doubts(stated: _Stated, paths: Mapping[_Role, str], prompt: int) -> Iterator[UsageRefused]:
    """Yields the doubts about whether the parts add up. `prompt` includes the cache."""
    output, reasoning = _either(stated, "completion", "output") or 0, _reasoning_of(stated)
    cached, written = _cache_of(stated)
    media, output_media = _sum_of(stated, CACHED_MEDIA), _sum_of(stated, OUTPUT_MEDIA)
    cached_media = _sum_of(stated, CACHED_MEDIA.values())
    total = stated.get("total", prompt + output)
    on_top = reasoning if total == prompt + output + reasoning and (prompt or output) else 0
    inside = reasoning - on_top
    if inside and "reasoning" not in stated:
        path = paths["outer_reasoning"]
        yield UsageRefused(UsageReason.AMBIGUOUS_OVERLAP, path, path)
    for what, part, whole in (
        ("cache writes by lifetime", _sum_of(stated, _WRITE_METERS), written),
        *((x.label, stated.get(x, 0), stated.get(of, 0)) for of, x in CACHED_MEDIA.items()),
        ("parts of cached tokens", cached_media, cached),
        ("parts of the prompt", media - cached_media + cached + written, prompt),
        ("parts of the output", output_media + inside, output),
    ):
        if part > whole:
            yield UsageRefused(UsageReason.PART_ABOVE_WHOLE, f"{what}: {part} of {whole}")
    # Servers differ in whether text includes cached tokens and reasoning. Some always send zero.
    allowed: dict[_Role, tuple[int, ...]] = {
        "prompt_text": (prompt - media, prompt - media - cached - written, 0),
        "cached_text": (cached - cached_media, 0),
        "output_text": (output - output_media - inside, output - output_media, 0),
        "total": (prompt + output + on_top,),
    }
    for role, sums in allowed.items():
        if role in stated and stated[role] not in sums:
            detail = f"{paths[role]}={stated[role]}, not {sums[0]}"
            yield UsageRefused(UsageReason.TOTAL_MISMATCH, detail, paths[role])
