"""Computes the price of metered usage from a rate card's price lines.

These pure functions implement the pricing rule of CAPTURE:

    price(lines, length_meters, usage, served) -> amount

A meter with no applicable line raises `UnpricedError`; it is never free by default. The lookup
tries (tier, region), (tier, ANY), (ANY, region) and (ANY, ANY) in turn, and stops at the first with
an applicable line. A line applies if its window covers the time and its threshold is 0 or below the
request's length. The line with the highest threshold prices the entire quantity. Ties cannot occur,
because PRICE rejects overlapping lines.

Quantities times prices are summed exactly and rounded once, half up. Source: semantics.md.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import NO_ID, NameId
from tallystick_ledger.limits import ALL_DAYS, MINUTES_PER_DAY, PRICE_UNITS

_NS_PER_MINUTE: Final = 60_000_000_000
_MINUTES_PER_WEEK: Final = 7 * MINUTES_PER_DAY
# 1970-01-01 was a Thursday: three days into its week.
_EPOCH_MINUTE: Final = 3 * MINUTES_PER_DAY
ANY: Final = NameId(NO_ID)


class UnpricedError(LedgerError):
    """The rate card has no applicable price for a meter that was used."""


@dataclass(frozen=True, slots=True)
class Window:
    """A weekly recurring time window, in UTC, during which a price line applies.

    Attributes:
        start_minute: Minute of the day, from 0 to 1439.
        end_minute: Exclusive end, from 1 to 1440. If at most `start_minute`, it is on the next day.
        weekdays: Non-zero mask of the days on which the window starts. Bit 0 is Monday.
    """

    start_minute: int = 0
    end_minute: int = MINUTES_PER_DAY
    weekdays: int = ALL_DAYS

    @property
    def is_valid(self) -> bool:
        starts = 0 <= self.start_minute < MINUTES_PER_DAY
        ends = 1 <= self.end_minute <= MINUTES_PER_DAY
        return starts and ends and 1 <= self.weekdays <= ALL_DAYS

    def covers(self, minute: int) -> bool:
        """Returns whether the window contains a minute of the week (0 is Monday 00:00)."""
        # A window lasts at most a day, so only its latest possible start matters.
        day, elapsed = divmod(minute - self.start_minute, MINUTES_PER_DAY)
        return bool(self.weekdays >> day % 7 & 1) and elapsed < self.length

    def overlaps(self, other: "Window") -> bool:
        return any(map(other.covers, self.starts)) or any(map(self.covers, other.starts))

    @property
    def length(self) -> int:
        """The window's duration in minutes, from 1 to 1,440."""
        return (self.end_minute - self.start_minute - 1) % MINUTES_PER_DAY + 1

    @property
    def starts(self) -> list[int]:
        """The minutes of the week at which the window starts."""
        days = (day for day in range(7) if self.weekdays >> day & 1)
        return [day * MINUTES_PER_DAY + self.start_minute for day in days]


ALWAYS: Final = Window()


class Line(Protocol):
    """The fields of a price line that pricing needs."""

    @property
    def model(self) -> NameId:
        """The model that the line prices."""

    @property
    def meter(self) -> NameId:
        """The meter that the line prices."""

    @property
    def tier(self) -> NameId:
        """The service tier, or `ANY` for all tiers."""

    @property
    def region(self) -> NameId:
        """The region, or `ANY` for all regions."""

    @property
    def above(self) -> int:
        """The line applies only to requests whose context length exceeds this value. 0 means any
        length.
        """

    @property
    def window(self) -> Window:
        """The time window during which the line applies."""

    @property
    def price(self) -> int:
        """The price in minor units per million of the metered quantity, such as per million
        tokens.
        """

    @property
    def same_as(self) -> NameId:
        """The meter whose price applies instead, or zero if the line has its own price."""


@dataclass(frozen=True, slots=True)
class Served:
    """The model, tier, region and time with which a request was served.

    An unspecified tier or region is zero. `at_ns`, when the hold was created, selects the price
    window.
    """

    model: NameId
    tier: NameId
    region: NameId
    at_ns: int


def minute_of_week(at_ns: int) -> int:
    """Converts a Unix time in nanoseconds to minutes since Monday 00:00 UTC."""
    return (at_ns // _NS_PER_MINUTE + _EPOCH_MINUTE) % _MINUTES_PER_WEEK


def find_line(lines: Iterable[Line], meter: NameId, served: Served, length: int) -> Line | None:
    """Returns the most specific price line that applies to a meter, or None.

    `length` is the request's length, which is compared with the lines' thresholds.
    """
    minute = minute_of_week(served.at_ns)
    applying = [
        line
        for line in lines
        if line.meter == meter
        and line.model == served.model
        and line.tier in (served.tier, ANY)
        and line.region in (served.region, ANY)
        and (line.above == 0 or line.above < length)
        and line.window.covers(minute)
    ]
    return max(applying, key=_specificity, default=None)


def _specificity(line: Line) -> tuple[bool, bool, int]:
    return line.tier != ANY, line.region != ANY, line.above


def price(
    lines: Iterable[Line],
    length_meters: Iterable[NameId],
    usage: Mapping[NameId, int],
    served: Served,
) -> int:
    """Returns the total price of `usage` in minor units. Only the total is rounded, half up.

    `lines` may be in any order. The sum of `length_meters` is the request's length. The result may
    exceed the range of a u128.

    Raises:
        UnpricedError: A meter has no applicable line, or its SAME_AS target has none.
    """
    card = list(lines)
    length = sum(usage.get(meter, 0) for meter in set(length_meters))
    total = 0
    for meter, quantity in usage.items():
        line = find_line(card, meter, served, length)
        if line is not None and line.same_as != NO_ID:
            line = find_line(card, line.same_as, served, length)
            if line is not None and line.same_as != NO_ID:
                line = None  # SAME_AS is followed only once
        if line is None:
            raise UnpricedError(f"no price for meter {meter.hex()}")
        total += quantity * line.price
    return (total + PRICE_UNITS // 2) // PRICE_UNITS
