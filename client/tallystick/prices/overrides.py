"""What vendors say of their prices and the public books do not have, or have wrongly.

A book is what its authors collected on a day. LiteLLM's has no dates at all: a price that is only
promotional stays in it until somebody edits the file. genai-prices has dates, and keeps one that
the vendor has cancelled since. `CHANGES` has what the vendors themselves say, with the source.

A change applies to the tiers whose price for prompt tokens is the one that it replaces. So a newer
copy of a book, which has the new price already, stays as it is. Each line that changes is an item
of the import's report, and each date makes a new version of the provider's card.

`SAME_TIERS` has service tiers that cost what the usual one does.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from fractions import Fraction
from typing import Final

from tallystick.prices.limits import NANO
from tallystick.prices.lines import STANDARD, PriceLine
from tallystick.prices.meters import Group, Meter
from tallystick.prices.pricing import round_half_up
from tallystick.prices.report import Action, ImportReport, Reason

Lines = dict[tuple[str, str, int], list[PriceLine]]


# Provider and tier. Source: console.groq.com/docs/flex-processing.
SAME_TIERS: Final = {"groq": "flex"}


@dataclass(frozen=True, slots=True)
class Change:
    """A price change of some models.

    Attributes:
        date: The day in UTC on which it begins: 2027-01-01.
        models: Provider and model, as the books name them.
        replaces: Price of a million prompt tokens before it, in nano-USD, by service tier.
        factors: New price by old price, for tokens that go in and for those that come out.
        source: Who says so, and where.
    """

    date: str
    models: frozenset[tuple[str, str]]
    replaces: Mapping[str, int]
    factors: Mapping[Group, Fraction]
    source: str

    @property
    def from_ns(self) -> int:
        """When it begins, ns since the epoch."""
        return int(datetime.fromisoformat(self.date).replace(tzinfo=UTC).timestamp()) * NANO


def _times(factor: Fraction, output: Fraction | None = None) -> Mapping[Group, Fraction]:
    return {Group.INPUT_TOKENS: factor, Group.OUTPUT_TOKENS: output or factor}


def _google(*models: str) -> frozenset[tuple[str, str]]:
    """Google's models as both books name them, for both of Google's APIs."""
    names = {
        "google": "",
        "gemini": "gemini/",
        "vertex_ai": "vertex_ai/",
        "vertex_ai-language-models": "",
    }
    return frozenset((who, prefix + model) for who, prefix in names.items() for model in models)


_FLASH: Final = 750_000_000
CHANGES: Final = (
    Change(
        "2026-09-01",
        frozenset(
            {
                ("anthropic", "claude-sonnet-5"),
                ("aws", "global.anthropic.claude-sonnet-5-v1:0"),
                ("openrouter", "anthropic/claude-sonnet-5"),
            }
        ),
        {STANDARD: 3 * NANO},
        _times(Fraction(2, 3)),
        "platform.claude.com/docs/en/about-claude/pricing: the rise of this day was cancelled",
    ),
    Change(
        "2026-09-01",
        frozenset({("aws", "regional.anthropic.claude-sonnet-5-v1:0")}),
        {STANDARD: 3_300_000_000},
        _times(Fraction(2, 3)),
        "platform.claude.com/docs/en/about-claude/pricing: the rise of this day was cancelled",
    ),
    Change(
        "2026-11-22",
        frozenset({("databricks", "databricks/databricks-gpt-5-6-sol")}),
        {STANDARD: 4_000_010_000, "priority": 8_000_020_000},
        _times(Fraction(5, 4), Fraction(3, 2)),
        "the entry's own notes in LiteLLM's book: promotional prices through November 21, 2026",
    ),
    Change(
        "2027-01-01",
        _google("gemini-3.6-flash", "gemini-3.7-flash", "gemini-3.8-flash"),
        {
            STANDARD: _FLASH,
            "batch": _FLASH // 2,
            "flex": _FLASH // 2,
            "priority": _FLASH * 9 // 5,
        },
        _times(Fraction(2)),
        "ai.google.dev/gemini-api/docs/pricing: introductory prices through December 31, 2026",
    ),
    Change(
        "2027-01-01",
        _google("gemini-robotics-er-2-preview", "gemini-robotics-er-2-streaming-preview"),
        {STANDARD: NANO, "batch": NANO // 2},
        _times(Fraction(2)),
        "ai.google.dev/gemini-api/docs/pricing: introductory prices through December 31, 2026",
    ),
)


def apply_changes(lines: Lines, report: ImportReport) -> None:
    """Puts the known changes into the lines of a book.

    Args:
        lines: By provider, unit and date; each date has all lines of its card.
        report: Where each changed price is noted.
    """
    for (provider, _, _), listed in lines.items():
        if provider in SAME_TIERS:
            listed += list(_at_tier(listed, SAME_TIERS[provider], report))
    for change in CHANGES:
        for provider, unit in sorted({key[:2] for key in lines}):
            dates = sorted(key[2] for key in lines if key[:2] == (provider, unit))
            before = [date for date in dates if date <= change.from_ns]
            if not before or not any(who == provider for who, _ in change.models):
                continue
            latest = lines[provider, unit, before[-1]]
            if any(_changed(latest, provider, change)):
                lines.setdefault((provider, unit, change.from_ns), list(latest))
            noted: set[tuple[str, Meter, str, str, int]] = set()
            for date in sorted({*dates, change.from_ns}):
                listed = lines.get((provider, unit, date), []) if date >= change.from_ns else []
                for place, line in list(_changed(listed, provider, change)):
                    if (*line.key, line.above) not in noted:  # the next card says the same again
                        _note(report, change, listed[place], line)
                        noted.add((*line.key, line.above))
                    listed[place] = line


def _at_tier(lines: list[PriceLine], tier: str, report: ImportReport) -> Iterator[PriceLine]:
    """The usual prices for another tier, of the models that have none for it."""
    there = {line.model for line in lines if line.tier == tier}
    for model in sorted({line.model for line in lines} - there):
        report.note(Action.ADDED, Reason.SAME_TIER, model, tier)
    for line in lines:
        if line.model not in there and line.tier == STANDARD:
            yield replace(line, tier=tier)


def _changed(
    lines: list[PriceLine], provider: str, change: Change
) -> Iterator[tuple[int, PriceLine]]:
    """The lines that a change concerns, as they are after it, with their places."""
    tiers = {
        (line.model, line.tier)
        for line in lines
        if (provider, line.model) in change.models
        and (line.meter, line.above) == (Meter.INPUT, 0)
        and line.price == change.replaces.get(line.tier)
    }
    for place, line in enumerate(lines):
        factor = change.factors.get(line.meter.group)
        if line.price and factor is not None and (line.model, line.tier) in tiers:
            price = round_half_up(line.price * factor.numerator, factor.denominator)
            yield place, replace(line, price=price)


def _note(report: ImportReport, change: Change, old: PriceLine, new: PriceLine) -> None:
    tier = "" if old.tier == STANDARD else f" {old.tier}"
    above = f" above {old.above}" if old.above else ""
    what = f"{old.meter.label}{tier}{above} from {change.date}"
    reason = Reason.ANNOUNCED
    report.note(Action.ADDED, reason, old.model, what, old.price, new.price)
