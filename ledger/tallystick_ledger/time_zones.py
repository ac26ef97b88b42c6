"""Computes the end of a day or month in a time zone, for spending limits.

The ledger has no time zone database. Operators publish each zone as a table: an initial offset, its
transitions, and a horizon after which the table does not apply. Times outside the table are never
guessed. Source: semantics.md, "When a window ends".
"""

import hashlib
from dataclasses import dataclass
from typing import Final

from tallystick_ledger import limits
from tallystick_ledger.ids import NS_PER_S, ZONE_DOMAIN, LedgerId, TimestampNs, ZoneId

DAY_S: Final = 86_400
DAY_NS: Final = DAY_S * NS_PER_S

# Days from 0000-03-01 to 1970-01-01, and days in 400, 100, 4 and 1 years. Years start in March
# here, so that the leap day comes last.
_EPOCH_DAYS: Final = 719_468
_ERA_DAYS: Final = 146_097
_CENTURY_DAYS: Final = 36_524
_LEAP_CYCLE_DAYS: Final = 1_461
_YEAR_DAYS: Final = 365
_FEBRUARY: Final = 11  # months after March


@dataclass(frozen=True, slots=True)
class ZoneTable:
    """A time zone's UTC offsets for the period [`from_ns`, `horizon_ns`). Offsets are negative west
    of Greenwich.

    `transitions` are (time, new offset) pairs in ascending order.
    """

    from_ns: TimestampNs
    horizon_ns: TimestampNs
    first_offset_s: int
    transitions: tuple[tuple[TimestampNs, int], ...] = ()

    def spans(self) -> tuple[tuple[int, int, int], ...]:
        """Returns (start_ns, end_ns, offset_s) for each period with a constant offset."""
        starts = (self.from_ns, *(instant for instant, _ in self.transitions))
        ends = (*starts[1:], self.horizon_ns)
        offsets = (self.first_offset_s, *(offset for _, offset in self.transitions))
        return tuple(zip(starts, ends, offsets, strict=True))


def zone_id(ledger_id: LedgerId, name: str) -> ZoneId:
    text = name.encode().ljust(limits.ZONE_NAME_BYTES, b"\0")
    return ZoneId(hashlib.sha256(ZONE_DOMAIN + ledger_id + text).digest()[: limits.ID_BYTES])


def window_end_ns(
    timestamp_ns: int, table: ZoneTable | None, *, is_month: bool
) -> TimestampNs | None:
    """Returns the end of the local day or month, or None if the table does not cover it.

    The result is the first time after `timestamp_ns` whose local date is in a later day or month,
    at most 2**64 - 1. A `table` of None means UTC.
    """
    if table is None:
        end_ns = _next_date(timestamp_ns // DAY_NS, is_month=is_month) * DAY_NS
        return TimestampNs(min(end_ns, limits.MAX_U64))
    next_date: int | None = None
    for start_ns, end_ns, offset_s in table.spans():
        offset_ns = offset_s * NS_PER_S
        if next_date is None:
            if not start_ns <= timestamp_ns < end_ns:
                continue
            next_date = _next_date((timestamp_ns + offset_ns) // DAY_NS, is_month=is_month)
        # If clocks move forward at midnight, the new day starts at the transition.
        begins_ns = max(start_ns, next_date * DAY_NS - offset_ns)
        if begins_ns < end_ns:
            return TimestampNs(begins_ns)
    return None


def _next_date(day: int, *, is_month: bool) -> int:
    """Returns the next day, or the first day of the next month, in days since 1970."""
    return first_of_next_month(day) if is_month else day + 1


def first_of_next_month(day: int) -> int:
    """Returns the first day of the month after `day`, both in days since 1970."""
    of_era = (day + _EPOCH_DAYS) % _ERA_DAYS
    leap_days = (
        of_era // (_LEAP_CYCLE_DAYS - 1) - of_era // _CENTURY_DAYS + of_era // (_ERA_DAYS - 1)
    )
    year = (of_era - leap_days) // _YEAR_DAYS
    of_year = of_era - (_YEAR_DAYS * year + year // 4 - year // 100)
    month = (5 * of_year + 2) // 153
    if month < _FEBRUARY:
        return day - of_year + _first_of_month(month + 1)
    # February is the last month, so the next month starts the next year.
    next_year = year + 1
    first = _YEAR_DAYS * next_year + next_year // 4 - next_year // 100 + next_year // 400
    return day - of_era + first


def _first_of_month(month: int) -> int:
    """Returns the day of the year on which a month starts, in a year that begins with March (month
    0).
    """
    return (153 * month + 2) // 5
