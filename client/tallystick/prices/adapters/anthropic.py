"""Reads usage from Anthropic Messages API responses.

`_server_usage` reads the token counts. The API documents null as zero.

`iterations` lists the model calls behind a response. The totals cover the calls that wrote the
message. Compaction and advisor calls are billed in addition. A response with calls to a different
model is rejected, because that model has its own prices.

A stream's last event repeats the counts but omits the cache lifetimes, tier, speed and model, which
are in the first event. `join_events` merges them.

`speed: fast` maps to the tier `fast`. `inference_geo` is a region if it is priced separately.

Sources: anthropic-sdk-python `types/usage.py`, `types/cache_creation.py`,
`types/beta/beta_iterations_usage.py`; the pages on compaction, fast mode and data residency.
"""

from typing import Final

from tallystick.prices.adapters import tool_call_fees
from tallystick.prices.adapters.base import Counts, Dialect, Reading
from tallystick.prices.adapters.service_tiers import find_tier, region_from_fields
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.meters import Meter
from tallystick.prices.usage import Usage

_ALL: Final = (
    "input_tokens",
    "cache_read_input_tokens",
    "cache_creation_input_tokens",
    "output_tokens",
)
_OF_THE_MESSAGE: Final = frozenset({"message", "fallback_message"})
PART_NOTE: Final = (
    "this is only the last event of a stream; the tier and speed are in its first event"
)
_ON_TOP: Final = frozenset({"compaction", "advisor_message"})


def read(body: Counts) -> Reading:
    usage = body.root("usage").with_nulls_absent()
    _reject_fallback_credit(usage)
    model = body.text("model")
    notes: tuple[str, ...] = ()
    if body.text("type") == "message_delta" and not model:
        notes = (PART_NOTE,)
        if usage.optional("cache_creation_input_tokens") and not usage.has("cache_creation"):
            where = usage.where("cache_creation")
            raise UsageRefused(
                UsageReason.PART, f"The last event of a stream, without {where}", where
            )
    usage.required("output_tokens", UsageReason.NO_OUTPUT_COUNT)
    usage.required("input_tokens", UsageReason.NO_INPUT_COUNT)
    counts = usage.tokens(excludes_cache=True)
    used = Usage(counts | tool_call_fees.count_anthropic_searches(body, usage))
    for each in _on_top(usage, model):
        used += each
    lengths = [sum(call.optional(key) for key in _ALL[:3]) for call in usage.objects("iterations")]
    used = Usage({Meter.INPUT: 0} | dict(used), lengths)  # the input was stated, even if it is 0
    tier = find_tier(body, usage)
    region = region_from_fields((usage, "inference_geo"))
    return Reading(Dialect.ANTHROPIC, used, model, tier, region, notes)


def _on_top(usage: Counts, model: str) -> list[Usage]:
    """Returns the usage of the `iterations` entries that Anthropic bills in addition to the
    message's own usage.
    """
    iterations = usage.objects("iterations")
    of_the_message = dict.fromkeys(_ALL, 0)
    on_top = []
    for each in iterations:
        kind = each.text("type")
        if each.text("model") not in {"", model}:
            detail = f"{each.where('model')}: {each.text('model')}"
            each.refuse(UsageReason.OTHER_MODEL, "model", detail)
        elif kind in _ON_TOP:
            each.required("input_tokens", UsageReason.NO_INPUT_COUNT)
            on_top.append(Usage(each.tokens(excludes_cache=True)))
        elif kind in _OF_THE_MESSAGE:
            each.tokens(excludes_cache=True)
            for key in _ALL:
                of_the_message[key] += each.optional(key)
        else:
            each.refuse(UsageReason.UNREAD, "type", f"{each.where('type')}={kind!r}")
    for key, listed in of_the_message.items():
        if iterations and listed != usage.optional(key):
            detail = f"{usage.where(key)}={usage.optional(key)}, but its iterations sum to {listed}"
            raise UsageRefused(UsageReason.TOTAL_MISMATCH, detail, usage.where(key))
    return on_top


def _reject_fallback_credit(usage: Counts) -> None:
    """Rejects a response to which Anthropic applied a `fallback_credit`.

    Such a response was billed as if a different model had served all of it.
    """
    status = usage.nested("fallback_credit").nested("status")
    kind = status.text("type")
    if kind == "not_applied":
        status.text("reason")
    elif kind:
        status.refuse(UsageReason.UNREAD, "type", f"{status.where('type')}={kind!r}")
