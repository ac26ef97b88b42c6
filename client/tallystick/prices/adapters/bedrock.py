"""Reads usage from Amazon Bedrock Converse API responses.

As with Anthropic, the input count excludes cache reads and writes. `cacheDetails` gives the
lifetimes of writes. `serviceTier` gives the tier, and `optimized` latency counts as a tier of its
own. The response names the model only if a prompt router chose it. Guardrail usage in a trace is
priced separately, so `unknown_fields` rejects it.

Source: the API reference of ConverseResponse, TokenUsage, CacheDetail and ServiceTier.
"""

from typing import Final

from tallystick.prices.adapters.base import Counts, Dialect, Reading, consistent_count, remainder
from tallystick.prices.adapters.service_tiers import find_tier
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.meters import Meter
from tallystick.prices.usage import Usage

_LIFETIMES: Final = {"5m": Meter.CACHE_WRITE_5M, "1h": Meter.CACHE_WRITE_1H}


def read(body: Counts) -> Reading:
    usage = body.root("usage")
    given = usage.required("inputTokens", UsageReason.NO_INPUT_COUNT)
    made = usage.required("outputTokens", UsageReason.NO_OUTPUT_COUNT)
    cached = consistent_count((usage, "cacheReadInputTokens"), (usage, "cacheReadInputTokenCount"))
    written = consistent_count(
        (usage, "cacheWriteInputTokens"), (usage, "cacheWriteInputTokenCount")
    )
    total = usage.count("totalTokens")
    if total is not None and total != given + made + cached + written:
        where = usage.where("totalTokens")
        raise UsageRefused(UsageReason.TOTAL_MISMATCH, f"{where}={total}", where)
    writes = dict.fromkeys(_LIFETIMES.values(), 0)
    for each in usage.objects("cacheDetails"):
        meter = _LIFETIMES.get(each.text("ttl"))
        if meter is None:
            detail = f"{each.where('ttl')}={each.text('ttl')!r}"
            raise UsageRefused(UsageReason.UNKNOWN_SHAPE, detail, each.where("ttl"))
        writes[meter] += each.optional("inputTokens")
    counts = {
        Meter.INPUT: given,
        Meter.CACHE_READ: cached,
        Meter.CACHE_WRITE: remainder(written, sum(writes.values()), "cacheDetails"),
        **writes,
        Meter.OUTPUT: made,
    }
    tier = find_tier(
        body,
        usage,
        (body.part("serviceTier"), "type"),
        (body.part("performanceConfig"), "latency"),
    )
    router = body.part("trace").part("promptRouter").text("invokedModelId")
    model = body.text("model") or router.rpartition("/")[2]
    return Reading(Dialect.BEDROCK, Usage(counts), model, tier)
