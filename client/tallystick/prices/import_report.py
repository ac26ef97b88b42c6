"""The report of a price catalog import.

No price is silently dropped: each one becomes either a price line or a report item that explains
why not. An item can also flag a line as implausible. The summary counts the items by reason.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum


class Action(Enum):
    REFUSED = "refused"
    REPAIRED = "repaired"
    ADDED = "added"
    FLAGGED = "flagged"
    SKIPPED = "skipped"


class Reason(Enum):
    """The reason that an import rejected, changed or flagged an entry or price.

    Reports and counts use the member's name. The value is a human-readable explanation.
    """

    NOT_A_MODEL = "the entry is documentation or a rule, not a model"
    NO_PRICE = "the entry has no prices, and a missing price is not treated as zero"
    EMPTY_PRICES = "the price object is empty, which could mean free or unknown"
    NAME = "the name is empty, too long or contains control characters"
    CURRENCY = "the entry uses another currency, but catalog prices must be in USD"
    NOT_A_NUMBER = "the value is not a number"
    NEGATIVE = "the price is negative"
    INEXACT = "the price is not a whole number of nano-units per million"
    NOISE = "floating-point noise, removed by rounding to 15 digits"
    QUOTIENT = "probably a currency conversion; rounded to the nearest nano-unit per million"
    TOO_SMALL = "the price is positive but less than half a nano-unit per million"
    HOLE = (
        "a higher input-length band was rejected, and this price would wrongly apply in its place"
    )
    TOO_LARGE = "the price does not fit into 64 bits"
    ZERO = (
        "the price is zero, which could mean free or unknown; import with --free-zeros if it is "
        "free"
    )
    ZERO_ENTRY = "all of the entry's prices are zero, which could mean free or unknown"
    ZERO_BAND = "the price is zero above a threshold but not below it, so it is treated as unknown"
    SECOND_NAME = "the field duplicates another field with the same price"
    CONTRADICTS = "the entry has conflicting prices for the same usage"
    NO_METER = "the field matches no known meter"
    VARIANT = "the price depends on a size or resolution, which price lines do not support"
    MULTIPLIER = "the price multiplier is unsupported or gives inexact prices"
    FACTOR = "tier or region prices were derived from the standard prices with this multiplier"
    RANGE_SHAPE = "the ranges do not start at 0, have gaps, or overlap"
    RANGE_END = "the last range has an upper bound; its price is also applied above that"
    WINDOW_SHAPE = "the time window has invalid hours, weekdays or time zone"
    START_DATE = "the price's start date is invalid"
    MATCH_RULE = "the model's matching rule is invalid"
    OUTLIER_HIGH = "far above market prices: possibly a per-million price entered per unit"
    OUTLIER_LOW = "far below market prices: possibly a per-unit price entered per million"
    NO_QUANTITY = "its column states no quantity: use the columns model, meter, price and per"
    OUTPUT_BELOW_INPUT = "output is cheaper than input for a text generation model"
    SAME_AS_PARENT = "the meter has no price and is billed like its parent, by policy"
    FREE_ZERO = "a zero price is treated as free, by policy"
    NO_BAND = (
        "the meter lacks a long-context price that the model's other meters have, so such "
        "requests are rejected"
    )
    SAME_TIER = "the vendor prices this tier the same as the standard tier"
    ANNOUNCED = "the vendor has announced a price change that the catalog lacks"


@dataclass(frozen=True, slots=True)
class Item:
    """One decision of a catalog import, such as rejecting, changing or flagging an entry or price.

    Attributes:
        action: The action taken.
        reason: The reason for it.
        entry: The name of the catalog entry.
        what: The entry's field or meter.
        literal: The value as written in the file.
        became: The resulting value in the price line, if any.
    """

    action: Action
    reason: Reason
    entry: str
    what: str = ""
    literal: str = ""
    became: str = ""

    def as_json(self) -> dict[str, str]:
        return {
            "action": self.action.value,
            "reason": self.reason.name,
            "entry": self.entry,
            "what": self.what,
            "literal": self.literal,
            "became": self.became,
        }


@dataclass(frozen=True, slots=True)
class _Listing:
    """Which model an entry lists, even if all its prices were rejected.

    `unread` has the fields that look like misspelt prices. The import ignores them, like the many
    other fields of a public catalog, but a seller's own list must not have any.
    """

    provider: str
    model: str
    has_output: bool = True
    unread: tuple[Item, ...] = ()


@dataclass(slots=True)
class ImportReport:
    """The totals and individual decisions of one price catalog import.

    Attributes:
        book: The catalog format, such as `litellm` or `genai`.
        source_sha256: The hash of the uncompressed file.
        entries: The number of entries, including those that are not models.
        models: The number of entries that produced at least one line.
        token_prices: The number of token prices anywhere in the file.
        exact_token_prices: How many of those are whole nano-units per million as written.
        cards: The number of cards created.
        lines: The number of lines created, including SAME_AS lines added by policy.
        items: The individual decisions.
    """

    book: str
    source_sha256: str = ""
    entries: int = 0
    models: int = 0
    token_prices: int = 0
    exact_token_prices: int = 0
    cards: int = 0
    lines: int = 0
    items: list[Item] = field(default_factory=list)
    _listings: dict[str, _Listing] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    def note(
        self,
        action: Action,
        reason: Reason,
        entry: str,
        what: str = "",
        literal: object = "",
        became: object = "",
    ) -> None:
        self.items.append(Item(action, reason, entry, what, str(literal), str(became)))

    def counts(self, actions: Iterable[Action] = tuple(Action)) -> dict[str, dict[str, int]]:
        counted: dict[str, dict[str, int]] = {}
        for action in actions:
            tally = Counter(item.reason.name for item in self.items if item.action is action)
            if tally:
                counted[action.value] = dict(tally.most_common())
        return counted

    def summary(self) -> str:
        parts = [
            f"{self.lines:,} lines in {self.cards:,} cards for {self.models:,} models",
            f"token prices {self.token_prices:,}, exact {self.exact_token_prices:,}",
        ]
        for action, reasons in self.counts().items():
            listed = ", ".join(f"{reason} {count:,}" for reason, count in reasons.items())
            parts.append(f"{action} {sum(reasons.values()):,} ({listed})")
        return "; ".join(parts)

    def as_json(self) -> dict[str, object]:
        return {**self.totals(), "items": [item.as_json() for item in self.items]}

    def totals(self) -> dict[str, object]:
        """Returns the totals as JSON data, without the items."""
        return {
            "book": self.book,
            "source_sha256": self.source_sha256,
            "entries": self.entries,
            "models": self.models,
            "token_prices": self.token_prices,
            "exact_token_prices": self.exact_token_prices,
            "cards": self.cards,
            "lines": self.lines,
            "counts": self.counts(),
        }
