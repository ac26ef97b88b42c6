"""What one hold's call has used, and what that costs. This module does no I/O.

Invariants:

1. Each report is a total, which replaces the previous one even if it costs less. Only a usage with
   output that does not state its input keeps something: the previous input.
2. A usage that the hold does not cover is not stored.
3. The previous report is restored if a failed renewal stops a stream before its next chunk.
"""

from dataclasses import dataclass, replace
from typing import Final

from tallystick import limits
from tallystick.holding._prices_fast_path import CACHE_METERS, ModelPrices
from tallystick.prices.errors import PriceError
from tallystick.prices.meters import Group, Meter
from tallystick.prices.usage import Usage
from tallystick_ledger.ids import NS_PER_S
from tallystick_ledger.records import CaptureSource, CardTerms, Overrun

_INPUT: Final = {x for x in Meter if x.group is Group.INPUT_TOKENS or x.name.endswith("_IN")}
_OUTPUT: Final = {x for x in Meter if x.group is Group.OUTPUT_TOKENS or x.name.endswith("_OUT")}
_NO_USAGE: Final = Usage({})


@dataclass(slots=True)
class Report:
    """One call of `observe` or `observe_usage`, at the ledger time `at_ns`.

    `encoded` is the priced usage, and empty for a flat hold. `input_source` is set if the input was
    kept from an earlier report. `added` is the increase over the previous report, if there is one.
    """

    source: CaptureSource
    at_ns: int
    usage: Usage = _NO_USAGE
    tier: str = ""
    region: str = ""
    cost: int = 0
    encoded: bytes = b""
    input_source: CaptureSource | None = None
    added: int = 0

    @property
    def total_source(self) -> CaptureSource:
        """The source of the whole usage, which is an estimate if any part is."""
        return self.source if self.input_source is None or self.is_estimate else self.input_source

    @property
    def is_estimate(self) -> bool:
        return self.source != CaptureSource.PROVIDER_REPORTED

    def corrects(self, earlier: "Report | None") -> bool:
        """Whether this is the provider's count after an estimate, so that an amount may fall."""
        return earlier is not None and earlier.is_estimate and not self.is_estimate

    def keep_input(self, earlier: "Report") -> bool:
        """Copies the earlier report's input into a usage that has output but states no input.

        Returns whether it copied anything. If so, `input_source` says who counted that input.
        """
        counts = dict(self.usage)
        if not _INPUT.isdisjoint(counts) or _OUTPUT.isdisjoint(counts):
            return False
        # A usage omits zero counts, but an explicit `input=0` asks to charge no prompt.
        if Meter.INPUT in self.usage._stated_counts():  # noqa: SLF001 - kept for this
            return False
        earlier_input = {meter: count for meter, count in earlier.usage if meter in _INPUT}
        if earlier_input:
            self.usage = Usage(earlier_input | counts, earlier.usage.lengths)
            self.input_source = earlier.input_source or earlier.source
        return bool(earlier_input)

    def is_prompt_settled(self, prices: ModelPrices) -> bool:
        """Whether the prompt's cost is unlikely to fall in a later report.

        Most servers report a cache hit only at the end, and some send a count of zero until then.
        """
        if self.total_source != CaptureSource.PROVIDER_REPORTED:
            return False
        has_cache_count = any(meter in CACHE_METERS for meter, _ in self.usage)
        return has_cache_count or not prices.has_cache_price

    def is_next_chunk(self, earlier: "Report") -> bool:
        """Whether this continues a stream. Any other report may be the call's final usage."""
        is_soon = self.at_ns - earlier.at_ns < limits.CHUNK_GAP_S * NS_PER_S
        is_small = self.is_estimate or self.added <= 2 * earlier.added
        return is_soon and is_small and self.added > 0 and self.source == earlier.source


@dataclass(slots=True)
class UsageMeter:
    """The latest report of a call.

    Attributes:
        terms: The hold's terms, or None for a flat hold.
        created_at_ns: The hold's creation, which selects time-dependent prices.
        observed: What the payer owes.
        replayed: What an earlier attempt of the same call has paid.
        latest: The report that `observed` comes from.
        unpriced: A later report that waits for the rate card.
    """

    terms: CardTerms | None
    created_at_ns: int
    observed: int = 0
    replayed: int = 0
    latest: Report | None = None
    unpriced: Report | None = None

    @property
    def cost(self) -> int:
        """The latest cost, which overrun CAP has not lowered."""
        return self.observed if self.latest is None else max(self.observed, self.latest.cost)

    def price(self, report: Report, prices: ModelPrices, terms: CardTerms) -> None:
        report.cost, report.encoded = prices.price(
            report.usage, report.tier, report.region, terms, self.created_at_ns
        )

    def store(self, report: Report, maximum: int) -> bool:
        """Keeps a report for a later capture, and returns whether the hold covers it.

        It sets `latest`, `observed` and the report's `added`. A flat hold that is too small is
        charged in full. A hold with terms ignores a report beyond what its overrun policy allows.
        """
        billed = report.cost
        # A report can be stored twice, and must then keep the increase from the first time.
        if self.latest is not None and not report.added:
            report.added = billed - self.latest.cost
        if billed > maximum:
            if self.terms is None:
                self.latest, self.observed = replace(report, cost=maximum), maximum
                return False
            billed = self.billed(billed, maximum)
            if billed > maximum + self.terms.debt_limit:
                return False
        # A repeated call owes at least what its earlier attempt has paid.
        self.latest, self.observed = report, max(billed, self.replayed)
        return True

    def drop_unsent_chunk(self, report: Report, earlier: Report | None, maximum: int) -> None:
        """Restores the earlier report, if the call is cut at a chunk that it will now not send."""
        if earlier is not None and report.is_next_chunk(earlier):
            self.store(earlier, maximum)

    def billed(self, cost: int, maximum: int) -> int:
        """Returns a cost, lowered to the hold's maximum if the program has asked for that."""
        if cost <= maximum or self.terms is None or self.terms.refuses_excess:
            return cost
        return maximum if self.terms.overrun is Overrun.CAP else cost

    def settled_part(self, prices: ModelPrices, terms: CardTerms, maximum: int) -> Report | None:
        """Returns the part of the latest report that the final usage is unlikely to undercut.

        That is all of it, or all but its prompt. Returns None if nothing should be captured yet.
        """
        report = self.latest
        if report is None or report.is_prompt_settled(prices):
            return report
        counts = {meter: count for meter, count in report.usage if meter not in _INPUT}
        rest = replace(report, usage=Usage(counts))
        try:
            self.price(rest, prices, terms)
        except PriceError:  # without its prompt, the usage falls into a band that has no price
            return None
        # A capture beyond the hold could become a debt, which cannot be refunded.
        is_within_hold = self.billed(rest.cost, maximum) <= maximum
        # In another band, the rest could also cost more than the whole report.
        return rest if rest.cost <= report.cost and is_within_hold else None
