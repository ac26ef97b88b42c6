"""The report of a price catalog import.

No price is silently dropped: each one becomes either a price line or a report item that explains
why not. An item can also flag a line as implausible. The summary counts the items by reason.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum


class Action(Enum):
    """The action that an import took on an entry or price."""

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
    NO_PRICE = "the entry has no price at all; missing is not zero"
    EMPTY_PRICES = "the price object is empty: free or unknown alike"
    NAME = "the name is empty, too long or holds control characters"
    CURRENCY = "the entry names another currency; prices in a book are in USD"
    NOT_A_NUMBER = "the value is no number"
    NEGATIVE = "the price is below zero"
    INEXACT = "not a whole number of nano-units per million: noise or a quotient"
    NOISE = "a short decimal that went through a float; 15 digits give it back"
    QUOTIENT = "a quotient of currencies; nearest nano-unit per million"
    TOO_SMALL = "above zero, but less than half a nano-unit per million"
    HOLE = "a longer band of it was refused; this price would be taken for what that one says"
    TOO_LARGE = "the price does not fit into 64 bits"
    ZERO = "zero, which may mean free or unknown; import with free zeros if it is meant"
    ZERO_ENTRY = "every price of the entry is zero: plainly unknown, or free; not decided here"
    ZERO_BAND = "zero above a threshold, where the price below it is not: plainly unknown"
    SECOND_NAME = "a second name for a price that is there; equal"
    CONTRADICTS = "the entry prices the same thing twice, and not alike"
    NO_METER = "no meter counts this"
    VARIANT = "the price depends on a size or resolution that no line can name"
    MULTIPLIER = "a factor on other prices that no line can name, or that makes no whole prices"
    FACTOR = "prices of a tier or region: the usual ones times this factor"
    RANGE_SHAPE = "the ranges do not start at 0, or have gaps, or overlap"
    RANGE_END = "the last range ends; the price is taken to go on above it"
    WINDOW_SHAPE = "the hours, weekdays or zone of a window cannot be read"
    START_DATE = "the date from which a price holds cannot be read"
    MATCH_RULE = "the rule by which the model is found cannot be read"
    OUTLIER_HIGH = "far dearer than anything on the market: maybe meant for a million, not for one"
    OUTLIER_LOW = "far cheaper than anything on the market: maybe meant for one, not for a million"
    OUTPUT_BELOW_INPUT = "output is cheaper than input in a model that talks"
    SAME_AS_PARENT = "no price of its own: billed like the meter it is part of, by policy"
    FREE_ZERO = "zero taken for free, by policy"
    NO_BAND = "no price for long requests, where other tokens of the entry have one: refused then"
    SAME_TIER = "a tier that costs what the usual one does, says the vendor"
    ANNOUNCED = "a change that the vendor has announced; the book has the price before it"


@dataclass(frozen=True, slots=True)
class Item:
    """One decision that an import made about an entry or price.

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
        """Returns the item as JSON data."""
        return {
            "action": self.action.value,
            "reason": self.reason.name,
            "entry": self.entry,
            "what": self.what,
            "literal": self.literal,
            "became": self.became,
        }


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

    def note(
        self,
        action: Action,
        reason: Reason,
        entry: str,
        what: str = "",
        literal: object = "",
        became: object = "",
    ) -> None:
        """Adds an item to the report."""
        self.items.append(Item(action, reason, entry, what, str(literal), str(became)))

    def counts(self, actions: Iterable[Action] = tuple(Action)) -> dict[str, dict[str, int]]:
        """Returns the number of items for each action and reason."""
        counted: dict[str, dict[str, int]] = {}
        for action in actions:
            tally = Counter(item.reason.name for item in self.items if item.action is action)
            if tally:
                counted[action.value] = dict(tally.most_common())
        return counted

    def summary(self) -> str:
        """Returns a one-line summary of the import."""
        parts = [
            f"{self.lines:,} lines in {self.cards:,} cards for {self.models:,} models",
            f"token prices {self.token_prices:,}, exact {self.exact_token_prices:,}",
        ]
        for action, reasons in self.counts().items():
            listed = ", ".join(f"{reason} {count:,}" for reason, count in reasons.items())
            parts.append(f"{action} {sum(reasons.values()):,} ({listed})")
        return "; ".join(parts)

    def as_json(self) -> dict[str, object]:
        """Returns the totals and all items as JSON data."""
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
