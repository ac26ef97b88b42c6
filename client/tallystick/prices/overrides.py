"""Announced price changes that the public catalogs do not include.

A catalog is a snapshot. LiteLLM's has no dates, so a promotional price stays until someone edits
the file. genai-prices has dates, but includes a change that the vendor has since cancelled.
`CHANGES` lists the vendors' own announcements, with sources.

A change applies only to tiers whose input price equals the one it replaces, so a newer catalog that
already has the new price is unaffected. Each changed line is reported, and each date creates a new
card version.

`SAME_TIERS` lists the service tiers that cost the same as the standard tier.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from fractions import Fraction
from typing import Final

from tallystick.prices.import_report import Action, ImportReport, Reason
from tallystick.prices.limits import NANO
from tallystick.prices.meters import Group, Meter
from tallystick.prices.price_lines import STANDARD, PriceLine
from tallystick.prices.pricing import round_half_up

Lines = dict[tuple[str, str, int], list[PriceLine]]


# Provider and tier. Source: console.groq.com/docs/flex-processing.
SAME_TIERS: Final = {"groq": "flex"}


@dataclass(frozen=True, slots=True)
class Change:
    """An announced price change for a set of models.

    Attributes:
        date: The UTC date on which the change takes effect, such as 2027-01-01.
        models: The affected providers and models, as the catalogs name them.
        replaces: The previous price per million input tokens, in nano-USD, by service tier.
        factors: The ratio of new to old price, for input and for output tokens.
        source: Where the change was announced.
    """

    date: str
    models: frozenset[tuple[str, str]]
    replaces: Mapping[str, int]
    factors: Mapping[Group, Fraction]
    source: str

    @property
    def from_ns(self) -> int:
        """The start of the change's date in UTC, in nanoseconds since the epoch."""
        return int(datetime.fromisoformat(self.date).replace(tzinfo=UTC).timestamp()) * NANO


def _multipliers(factor: Fraction, output: Fraction | None = None) -> Mapping[Group, Fraction]:
    return {Group.INPUT_TOKENS: factor, Group.OUTPUT_TOKENS: output or factor}


def _google_model_names(*models: str) -> frozenset[tuple[str, str]]:
    """Returns the provider and model names under which catalogs list Gemini models."""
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
        _multipliers(Fraction(2, 3)),
        "platform.claude.com/docs/en/about-claude/pricing: the rise of this day was cancelled",
    ),
    Change(
        "2026-09-01",
        frozenset({("aws", "regional.anthropic.claude-sonnet-5-v1:0")}),
        {STANDARD: 3_300_000_000},
        _multipliers(Fraction(2, 3)),
        "platform.claude.com/docs/en/about-claude/pricing: the rise of this day was cancelled",
    ),
    Change(
        "2026-11-22",
        frozenset({("databricks", "databricks/databricks-gpt-5-6-sol")}),
        {STANDARD: 4_000_010_000, "priority": 8_000_020_000},
        _multipliers(Fraction(5, 4), Fraction(3, 2)),
        "the entry's own notes in LiteLLM's book: promotional prices through November 21, 2026",
    ),
    Change(
        "2027-01-01",
        _google_model_names("gemini-3.6-flash", "gemini-3.7-flash", "gemini-3.8-flash"),
        {
            STANDARD: _FLASH,
            "batch": _FLASH // 2,
            "flex": _FLASH // 2,
            "priority": _FLASH * 9 // 5,
        },
        _multipliers(Fraction(2)),
        "ai.google.dev/gemini-api/docs/pricing: introductory prices through December 31, 2026",
    ),
    Change(
        "2027-01-01",
        _google_model_names(
            "gemini-robotics-er-2-preview", "gemini-robotics-er-2-streaming-preview"
        ),
        {STANDARD: NANO, "batch": NANO // 2},
        _multipliers(Fraction(2)),
        "ai.google.dev/gemini-api/docs/pricing: introductory prices through December 31, 2026",
    ),
)


def apply_changes(lines: Lines, report: ImportReport) -> None:
    """Applies the known price changes to `lines` in place and reports each one.

    `lines` is keyed by provider, unit and date, and each entry holds a complete card.
    """
    for (provider, _, _), listed in lines.items():
        if provider in SAME_TIERS:
            listed += list(_copy_to_tier(listed, SAME_TIERS[provider], report))
    for change in CHANGES:
        for provider, unit in sorted({key[:2] for key in lines}):
            dates = sorted(key[2] for key in lines if key[:2] == (provider, unit))
            before = [date for date in dates if date <= change.from_ns]
            if not before or not any(who == provider for who, _ in change.models):
                continue
            latest = lines[provider, unit, before[-1]]
            if any(_replacement_lines(latest, provider, change)):
                lines.setdefault((provider, unit, change.from_ns), list(latest))
            noted: set[tuple[str, Meter, str, str, int]] = set()
            for date in sorted({*dates, change.from_ns}):
                listed = lines.get((provider, unit, date), []) if date >= change.from_ns else []
                for place, line in list(_replacement_lines(listed, provider, change)):
                    # later card versions repeat the same change
                    if (*line.key, line.above) not in noted:
                        _report_change(report, change, listed[place], line)
                        noted.add((*line.key, line.above))
                    listed[place] = line


def _copy_to_tier(lines: list[PriceLine], tier: str, report: ImportReport) -> Iterator[PriceLine]:
    """Yields copies of the standard tier's price lines, assigned to `tier`, for models that have no
    prices in that tier.
    """
    there = {line.model for line in lines if line.tier == tier}
    for model in sorted({line.model for line in lines} - there):
        report.note(Action.ADDED, Reason.SAME_TIER, model, tier)
    for line in lines:
        if line.model not in there and line.tier == STANDARD:
            yield replace(line, tier=tier)


def _replacement_lines(
    lines: list[PriceLine], provider: str, change: Change
) -> Iterator[tuple[int, PriceLine]]:
    """Yields the index and the replacement of each price line that an announced price change
    affects.
    """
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


def _report_change(report: ImportReport, change: Change, old: PriceLine, new: PriceLine) -> None:
    tier = "" if old.tier == STANDARD else f" {old.tier}"
    above = f" above {old.above}" if old.above else ""
    what = f"{old.meter.label}{tier}{above} from {change.date}"
    reason = Reason.ANNOUNCED
    report.note(Action.ADDED, reason, old.model, what, old.price, new.price)
