"""Reads usage from Google Gemini API responses.

`promptTokenCount` includes `cachedContentTokenCount`. Built-in tool prompts
(`toolUsePromptTokenCount`) and thoughts (`thoughtsTokenCount`) are counted separately from the
prompt and candidates. Tokens that the details do not assign to a modality are text. The API omits
zero counts, and the Python SDK writes them as null. A missing candidates count is treated as zero
only if the total proves it, or in an embedding.

The Python SDK's names, such as `usage_metadata` and `prompt_token_count`, are also accepted. Live
sessions use `responseTokenCount` instead of `candidatesTokenCount`.

Source: google-genai `types.py`, GenerateContentResponseUsageMetadata and UsageMetadata.
"""

from typing import Final

from tallystick.prices.adapters import tool_call_fees
from tallystick.prices.adapters.base import Counts, Dialect, Reading, consistent_count, remainder
from tallystick.prices.adapters.service_tiers import find_tier
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.meters import SPEAKS, Meter
from tallystick.prices.usage import Usage

_TEXT: Final = "text"
_MODALITIES: Final = {
    "": _TEXT,
    "MODALITY_UNSPECIFIED": _TEXT,
    "TEXT": _TEXT,
    "AUDIO": "audio",
    "IMAGE": "image",
    "DOCUMENT": "image",
    "VIDEO": "video",
}
_INPUT: Final = {
    _TEXT: Meter.INPUT,
    "audio": Meter.INPUT_AUDIO,
    "image": Meter.INPUT_IMAGE,
    "video": Meter.INPUT_VIDEO,
}
_CACHED: Final = {
    _TEXT: Meter.CACHE_READ,
    "audio": Meter.CACHE_READ_AUDIO,
    "image": Meter.CACHE_READ_IMAGE,
    "video": Meter.CACHE_READ_VIDEO,
}
_OUTPUT: Final = {
    _TEXT: Meter.OUTPUT,
    "audio": Meter.OUTPUT_AUDIO,
    "image": Meter.OUTPUT_IMAGE,
    "video": Meter.OUTPUT_VIDEO,
}


def read(body: Counts) -> Reading:
    if body.has("usage_metadata") and not body.has("usageMetadata"):
        body = body.with_snake_names()
    usage = body.root("usageMetadata").with_nulls_absent()
    prompt = usage.required("promptTokenCount", UsageReason.NO_INPUT_COUNT)
    cached = usage.optional("cachedContentTokenCount")
    tools = usage.optional("toolUsePromptTokenCount")
    thoughts = usage.optional("thoughtsTokenCount")
    made = _output_tokens(usage, prompt + tools + thoughts)
    remainder(prompt, cached, "cached tokens", UsageReason.CACHE_ABOVE_INPUT)

    of_embedding = "promptTokenDetails" if usage.has("promptTokenDetails") else ""
    prompt_by = _by_modality(usage, of_embedding or "promptTokensDetails", prompt)
    cached_by = _cached_by_modality(usage, cached, prompt_by)
    tools_by = _by_modality(usage, "toolUsePromptTokensDetails", tools)
    live = usage.has("responseTokensDetails")
    details = "responseTokensDetails" if live else "candidatesTokensDetails"
    made_by = _by_modality(usage, details, made)

    counts = {meter: made_by[modality] for modality, meter in _OUTPUT.items()}
    for modality, meter in _INPUT.items():
        fresh = remainder(prompt_by[modality], cached_by[modality], f"cached {modality} tokens")
        from_tools = 0 if modality == _TEXT else tools_by[modality]
        counts[meter] = fresh + from_tools
        counts[_CACHED[modality]] = cached_by[modality]
    counts[Meter.INPUT_TOOL] = tools_by[_TEXT]
    counts[Meter.REASONING] = thoughts
    tier = find_tier(body, usage)
    model = body.text("modelVersion")
    if SPEAKS.search(model):  # speech models output only audio, even if the details do not say so
        counts[Meter.OUTPUT_AUDIO] += counts.pop(Meter.OUTPUT)
    charged = tool_call_fees.count_gemini_grounding(body, usage, model, tools)
    notes = (tool_call_fees.SEARCH_NOTE,) if any(charged.values()) else ()
    return Reading(Dialect.GEMINI, Usage(counts | charged), model, tier, notes=notes)


def _output_tokens(usage: Counts, before: int) -> int:
    """Returns the output token count, after checking it against the response's total token
    count.
    """
    is_said = any(usage.count(key) is not None for key in _MADE)
    made = consistent_count(*((usage, key) for key in _MADE))
    total = usage.count("totalTokenCount")
    if not is_said:
        if total != before and not usage.has("promptTokenDetails"):
            where = usage.where("candidatesTokenCount")
            raise UsageRefused(UsageReason.NO_OUTPUT_COUNT, where, where)
        return 0
    if total is not None and total != before + made:
        where = usage.where("totalTokenCount")
        detail = f"{where}={total}, not {before + made}"
        raise UsageRefused(UsageReason.TOTAL_MISMATCH, detail, where)
    return made


_MADE: Final = ("candidatesTokenCount", "responseTokenCount")


def _by_modality(usage: Counts, key: str, whole: int) -> dict[str, int]:
    counts = dict.fromkeys(_INPUT, 0)
    for each in usage.objects(key):
        stated = each.text("modality")
        modality = _MODALITIES.get(stated.rpartition(".")[2].upper())
        if modality is None:
            where = each.where("modality")
            raise UsageRefused(UsageReason.UNKNOWN_SHAPE, f"{where}={stated!r}", where)
        counts[modality] += each.optional("tokenCount")
    counts[_TEXT] += remainder(whole, sum(counts.values()), key)
    return counts


def _cached_by_modality(usage: Counts, cached: int, prompt_by: dict[str, int]) -> dict[str, int]:
    """Splits the cached token count by modality, such as text or audio.

    The response must give the breakdown if the prompt has several modalities.
    """
    present = [modality for modality, count in prompt_by.items() if count]
    if cached and not any(usage.objects("cacheTokensDetails")) and present != [_TEXT]:
        if len(present) > 1:
            where = usage.where("cachedContentTokenCount")
            raise UsageRefused(UsageReason.AMBIGUOUS_OVERLAP, where, where)
        return dict.fromkeys(_INPUT, 0) | {present[0]: cached}
    return _by_modality(usage, "cacheTokensDetails", cached)
