"""Validation and line building shared by the price catalog importers.

An importer reads each number into a *draft*: a price and the conditions under which it applies.
Once an entry is complete, `lines_of` handles zeros (which depends on the whole entry), flags
implausible prices and builds the lines. Every decision is recorded in the report.

A rejected price remains as a draft with no price, so that nothing else takes its place. Otherwise
an unparsable band would give long requests the short-request price, and a meter with an unparsable
price would be billed like its parent.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from tallystick.prices.import_report import Action, ImportReport, Reason, _Listing
from tallystick.prices.json_numbers import Exact, Json, Repair, parse_number, repair
from tallystick.prices.limits import (
    LEAST_NANO_PER_MILLION,
    MAX_U64,
    OUTLIER_NANO_PER_MILLION,
    OUTLIER_PIECE_NANO_PER_MILLION,
)
from tallystick.prices.meters import DOCUMENTED, METERS, SAME_AS, Group, Meter
from tallystick.prices.price_lines import ANY, STANDARD, LineFlag, PriceLine
from tallystick.prices.rates import Rate
from tallystick.prices.time_windows import ALWAYS, WHOLE_WEEK, WeekSet

TOKENS: Final = (Group.INPUT_TOKENS, Group.OUTPUT_TOKENS)
# Meters whose unit prices are as small as those of tokens.
_SMALL: Final = frozenset(
    {Meter.CHARACTER_IN, Meter.CHARACTER_OUT, Meter.PIXEL_IN, Meter.PIXEL_OUT}
)
# A double preserves 15 digits, but a script that adds a markup or subtracts a discount loses more.
_SIGNIFICANT_DIGITS: Final = 13
_REPAIRED: Final = {Repair.NOISE: Reason.NOISE, Repair.QUOTIENT: Reason.QUOTIENT}


@dataclass(frozen=True, slots=True)
class ImportPolicy:
    """The price corrections and additions that a catalog import is allowed to make.

    All are off by default, and every change is reported.

    Attributes:
        repair: Round inexact prices to the nearest valid value (see `literals`).
        free_zeros: Treat a zero price as free, unless the entry indicates that it is unknown.
        same_as_parents: Add a SAME_AS line for an unpriced token meter whose parent has a price.
        as_written: Do not apply the announced price changes in `overrides`.
        round_noise: Round only floating-point noise, which `repair` does too.
    """

    repair: bool = False
    free_zeros: bool = False
    same_as_parents: bool = False
    as_written: bool = False
    round_noise: bool = False


@dataclass(frozen=True, slots=True)
class Draft:
    """A price read from a catalog, before validation turns it into price lines.

    `what` is the entry's field and `literal` the number as written. `price` is in nano-units per
    million, possibly 0, or None if rejected. It applies above the input length `above`, in `region`
    (or ANY). `at_least` is the minimum quantity billed per request. `rate` is the price for another
    quantity than a million.
    """

    what: str
    literal: str
    meter: Meter
    price: int | None
    unit: str = "USD"
    tier: str = STANDARD
    above: int = 0
    week: WeekSet = WHOLE_WEEK
    region: str = ANY
    at_least: int = 0
    rate: Rate | None = None

    @property
    def slot(self) -> tuple[str, Meter, str, str]:
        """The unit, meter, tier and region, which identify a price across all its input-length
        bands.
        """
        return self.unit, self.meter, self.tier, self.region


class Reader:
    """Converts catalog prices to price lines and records each decision in a report."""

    def __init__(self, report: ImportReport, policy: ImportPolicy) -> None:
        self.report = report
        self.policy = policy
        self._priced: set[str] = set()
        self._gaps: set[tuple[str, Meter, str]] = set()

    def refuse(self, reason: Reason, entry: str, what: str = "", literal: object = "") -> None:
        self.report.note(Action.REFUSED, reason, entry, what, literal)

    def note_listing(self, entry: str, listing: _Listing) -> None:
        self.report._listings[entry] = listing  # noqa: SLF001 - shared within this package

    def refuses_currency(self, entry: str, *places: Json) -> bool:
        """If a catalog entry names a currency other than USD, rejects the entry and returns
        True.
        """
        for place in places:
            for key, value in place.items() if isinstance(place, Mapping) else ():
                if key.lower() == "currency" and value and str(value).strip().upper() != "USD":
                    self.refuse(Reason.CURRENCY, entry, key, value)
                    return True
        return False

    def price(self, entry: str, what: str, value: Json, power: int) -> int | None:
        """Returns `value` times 10**power as a price in nano-units (10**-9) per million metered
        units, or None if invalid.

        `entry` and `what` name the entry and field for the report.
        """
        number = parse_number(value)
        if number is None:
            self.refuse(Reason.NOT_A_NUMBER, entry, what, value)
            return None
        if number.digits < 0:
            self.refuse(Reason.NEGATIVE, entry, what, value)
            return None
        if number.digits:
            self._priced.add(entry)
        price = number.scaled(power)
        if price is None:
            price, kind = repair(number, power)
            if not self.policy.repair:
                if not (self.policy.round_noise and _is_noise(number, power)):
                    self.refuse(Reason.INEXACT, entry, what, value)
                    return None
                kind = Repair.NOISE
            if price:
                self.report.note(Action.REPAIRED, _REPAIRED[kind], entry, what, value, price)
        if number.digits and not price:
            self.refuse(Reason.TOO_SMALL, entry, what, value)
            return None
        if price > MAX_U64:
            self.refuse(Reason.TOO_LARGE, entry, what, value)
            return None
        return price

    def lines_of(
        self, entry: str, model: str, drafts: Iterable[Draft], *, talks: bool
    ) -> dict[str, list[PriceLine]]:
        """Validates a model's draft prices and returns its price lines by unit.

        `drafts` has at most one per slot, band and window. If the model generates text (`talks`),
        output cheaper than input is flagged. `entry` is the name for the report.
        """
        read = self._without_repeated_parts(entry, list(drafts))
        self._flag(entry, read, talks=talks and entry in self._priced)
        kept = list(self._without_zeros(entry, read))
        places = set(kept)
        lost = [draft for draft in read if draft not in places]
        there = {draft.slot for draft in kept}
        self._gaps |= {(model, each.meter, each.tier) for each in lost if each.slot not in there}
        made: dict[str, list[PriceLine]] = {}
        for draft in self._without_incomplete_bands(entry, kept, lost):
            made.setdefault(draft.unit, []).extend(_to_price_lines(model, draft))
        if self.policy.same_as_parents:
            own = {draft.slot[:3] for draft in read}
            for unit, lines in made.items():
                lines.extend(self._parent_aliases(entry, model, unit, lines, own))
        for lines in made.values():
            lines.extend(self._gap_placeholders(entry, lines))
        return {unit: lines for unit, lines in made.items() if lines}

    def _gap_placeholders(self, entry: str, lines: list[PriceLine]) -> list[PriceLine]:
        """Returns placeholder price lines for the long-context input ranges in which a token meter
        has no price.
        """
        bands: dict[PriceLine, set[int]] = {}
        for line in lines:
            if line.meter.group in TOKENS and line.same_as is None:
                flags = LineFlag.SAME_AS | line.flags & LineFlag.ANY
                empty = PriceLine(
                    line.model,
                    line.meter,
                    0,
                    line.tier,
                    line.region,
                    flags=flags,
                    same_as=Meter.UNKNOWN,
                )
                bands.setdefault(empty, set()).add(line.above)
        every = set().union(*bands.values())
        found = []
        for line, own in bands.items():
            for above in sorted(each for each in every - own if each > min(own)):
                what = f"{line.meter.label} {line.tier} above {above}"
                self.report.note(Action.ADDED, Reason.NO_BAND, entry, what)
                found.append(replace(line, above=above))
        return found

    def take_gaps(self) -> set[tuple[str, Meter, str]]:
        """Returns and clears the prices that were rejected since the last call."""
        gaps, self._gaps = self._gaps, set()
        return gaps

    def _without_repeated_parts(self, entry: str, drafts: list[Draft]) -> list[Draft]:
        """Drops a meter's flat price if it equals the base price of its parent meter, whose price
        varies with input length.

        The API documents that both cost the same, so the parent's other bands should apply too.
        """
        kept = []
        for draft in drafts:
            whole = DOCUMENTED.get(draft.meter)
            own = [each for each in drafts if each.slot == draft.slot]
            slot = (draft.unit, whole, draft.tier, draft.region)
            prices = {each.above: each.price for each in drafts if each.slot == slot}
            if len(own) == 1 and len(prices) > 1 and prices.get(0) == draft.price is not None:
                self.report.note(
                    Action.SKIPPED, Reason.SECOND_NAME, entry, draft.what, draft.literal
                )
            else:
                kept.append(draft)
        return kept

    def _without_zeros(self, entry: str, drafts: list[Draft]) -> Iterator[Draft]:
        """Drops invalid prices, and zero prices unless the policy treats them as free."""
        priced_below = {draft.slot for draft in drafts if draft.price and not draft.above}
        for draft in drafts:
            if draft.price is None:
                continue
            if draft.price:
                yield draft
            elif entry not in self._priced:
                self.refuse(Reason.ZERO_ENTRY, entry, draft.what, draft.literal)
            elif draft.above and draft.slot in priced_below:
                self.refuse(Reason.ZERO_BAND, entry, draft.what, draft.literal)
            elif not self.policy.free_zeros:
                self.refuse(Reason.ZERO, entry, draft.what, draft.literal)
            else:
                self.report.note(Action.ADDED, Reason.FREE_ZERO, entry, draft.what, draft.literal)
                yield draft

    def _without_incomplete_bands(
        self, entry: str, kept: list[Draft], lost: list[Draft]
    ) -> Iterator[Draft]:
        """Drops a price if the same meter's price for longer inputs was rejected."""
        for draft in kept:
            above = [d for d in lost if d.slot == draft.slot and d.above > draft.above]
            if any(draft.week & other.week for other in above):
                self.refuse(Reason.HOLE, entry, draft.what, draft.literal)
            else:
                yield draft

    def _flag(self, entry: str, drafts: list[Draft], *, talks: bool) -> None:
        for draft in drafts:
            reason = doubt_of(draft)
            if reason is not None:
                self.report.note(
                    Action.FLAGGED, reason, entry, draft.what, draft.literal, draft.price
                )
        base = {
            draft.meter: draft
            for draft in drafts
            if draft.price is not None
            and draft.tier == STANDARD
            and not draft.above
            and draft.unit == "USD"
        }
        given, made = base.get(Meter.INPUT), base.get(Meter.OUTPUT)
        if talks and given and made and (made.price or 0) < (given.price or 0):
            detail = f"{made.literal} < {given.literal}"
            self.report.note(Action.FLAGGED, Reason.OUTPUT_BELOW_INPUT, entry, made.what, detail)

    def _parent_aliases(
        self,
        entry: str,
        model: str,
        unit: str,
        lines: list[PriceLine],
        own: set[tuple[str, Meter, str]],
    ) -> list[PriceLine]:
        """Returns alias (SAME_AS) price lines that bill each unpriced meter at its parent meter's
        price.
        """
        added = []
        for tier in sorted({line.tier for line in lines}):
            priced = frozenset(line.meter for line in lines if line.tier == tier)
            stated = priced | {slot[1] for slot in own if slot == (unit, slot[1], tier)}
            for meter in SAME_AS:
                parent = None if meter in stated else nearest_priced(meter, stated)
                if parent is None or parent not in priced:
                    continue
                self.report.note(
                    Action.ADDED,
                    Reason.SAME_AS_PARENT,
                    entry,
                    meter.label if tier == STANDARD else f"{meter.label} {tier}",
                    became=parent.label,
                )
                flags = LineFlag.SAME_AS | LineFlag.ANY
                added.append(PriceLine(model, meter, 0, tier, flags=flags, same_as=parent))
        return added


def _is_noise(number: Exact, power: int) -> bool:
    return number.to_digits(_SIGNIFICANT_DIGITS).scaled(power) is not None


def doubt_of(draft: Draft) -> Reason | None:
    """Returns why a price looks implausible, or None if it looks normal.

    Regional and fast-tier prices are skipped, because they are derived from other prices.
    """
    if not draft.price or draft.unit != "USD" or draft.region != ANY or draft.tier == "fast":
        return None
    if draft.meter not in METERS:  # a seller's own meter has no market price
        return None
    is_token = draft.meter.group in TOKENS
    is_small = is_token or draft.meter in _SMALL
    if draft.price > (OUTLIER_NANO_PER_MILLION if is_small else OUTLIER_PIECE_NANO_PER_MILLION):
        return Reason.OUTLIER_HIGH
    return Reason.OUTLIER_LOW if is_token and draft.price < LEAST_NANO_PER_MILLION else None


def nearest_priced(meter: Meter, priced: frozenset[Meter]) -> Meter | None:
    """Returns the nearest parent or higher meter that has a price, or None if there is none or the
    choice is ambiguous.

    For example, cached audio has two parents. If both have a price, the choice is ambiguous.
    """
    level = SAME_AS.get(meter, ())
    while level:
        found = [each for each in level if each in priced]
        if found:
            return found[0] if len(found) == 1 else None
        level = tuple({above: None for each in level for above in SAME_AS.get(each, ())})
    return None


def _to_price_lines(model: str, draft: Draft) -> Iterator[PriceLine]:
    price = draft.price or 0
    flags = LineFlag.ANY if price else LineFlag.ANY | LineFlag.FREE
    windows = (ALWAYS,) if draft.week == WHOLE_WEEK else draft.week.windows()
    for window in windows:
        yield PriceLine(
            model=model,
            meter=draft.meter,
            price=price,
            tier=draft.tier,
            region=draft.region,
            above=draft.above,
            window=window,
            flags=flags if ANY in (model, draft.tier, draft.region) else flags & ~LineFlag.ANY,
            at_least=draft.at_least,
        )
