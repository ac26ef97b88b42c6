"""Weekly time windows in which a price applies, and set operations on them.

A `Window`, as stored in a price line, has a start and an end minute of the day and the ISO weekdays
on which it *starts*. If it ends at or before its start, it crosses midnight, including from Sunday
to Monday. `ALWAYS` is the whole week.

A `WeekSet` is a union of windows, as half-open intervals of the week's 10,080 minutes (0 is Monday
00:00 UTC). Importers use it to apply the peak price to the complement of the off-peak windows, so
that no two lines overlap.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from tallystick.prices.errors import LineReason, LineRefused
from tallystick.prices.limits import MINUTES_PER_DAY, MINUTES_PER_WEEK
from tallystick_ledger import limits as ledger_limits
from tallystick_ledger import pricing

ALL_DAYS: Final = ledger_limits.ALL_DAYS
_DAY_NAMES: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")


@dataclass(frozen=True, slots=True, order=True)
class Window(pricing.Window):
    """A daily time range in UTC on selected weekdays."""

    def __post_init__(self) -> None:
        """Raises `LineRefused` (WINDOW) if the fields are invalid."""
        if not self.is_valid:
            raise LineRefused(LineReason.WINDOW, repr(self))

    def week_set(self) -> "WeekSet":
        return WeekSet.of((start, start + self.length) for start in self.starts)

    def __str__(self) -> str:
        """Formats the window, as in `Mon-Fri 16:30-00:30 UTC`."""
        if self == ALWAYS:
            return "always"
        days = [day for day in range(7) if self.weekdays >> day & 1]
        if self.weekdays == ALL_DAYS:
            text = "daily"
        elif len(days) > 2 and days == list(range(days[0], days[-1] + 1)):
            text = f"{_DAY_NAMES[days[0]]}-{_DAY_NAMES[days[-1]]}"
        else:
            text = ",".join(_DAY_NAMES[day] for day in days)
        return f"{text} {_clock(self.start_minute)}-{_clock(self.end_minute)} UTC"


ALWAYS: Final = Window()


@dataclass(frozen=True, slots=True)
class WeekSet:
    """A set of minutes of the week, stored as sorted, disjoint intervals.

    The intervals are half-open, non-adjacent, and within 0 to 10,080.
    """

    intervals: tuple[tuple[int, int], ...] = ()

    @classmethod
    def of(cls, intervals: Iterable[tuple[int, int]]) -> "WeekSet":
        """Builds a set from half-open intervals, which may wrap past the end of the week."""
        pieces: list[tuple[int, int]] = []
        for start, end in intervals:
            if end <= MINUTES_PER_WEEK:
                pieces.append((start, end))
            else:
                pieces += [(start, MINUTES_PER_WEEK), (0, end - MINUTES_PER_WEEK)]
        merged: list[tuple[int, int]] = []
        for start, end in sorted(piece for piece in pieces if piece[0] < piece[1]):
            if merged and start <= merged[-1][1]:
                merged[-1] = (merged[-1][0], max(end, merged[-1][1]))
            else:
                merged.append((start, end))
        return cls(tuple(merged))

    def __bool__(self) -> bool:
        return bool(self.intervals)

    def __contains__(self, minute: int) -> bool:
        return any(start <= minute < end for start, end in self.intervals)

    def __or__(self, other: "WeekSet") -> "WeekSet":
        return WeekSet.of(self.intervals + other.intervals)

    def __and__(self, other: "WeekSet") -> "WeekSet":
        return WeekSet.of(
            (max(a, c), min(b, d)) for a, b in self.intervals for c, d in other.intervals
        )

    def __sub__(self, other: "WeekSet") -> "WeekSet":
        return self & WeekSet.of(other._gaps())

    def _gaps(self) -> Iterator[tuple[int, int]]:
        at = 0
        for start, end in self.intervals:
            yield at, start
            at = end
        yield at, MINUTES_PER_WEEK

    def windows(self) -> tuple[Window, ...]:
        """Returns non-overlapping windows that cover exactly this set.

        Days with the same hours share one window.
        """
        if self == WHOLE_WEEK:
            return (ALWAYS,)
        days: dict[tuple[int, int], int] = {}
        for day in range(7):
            first = day * MINUTES_PER_DAY
            today = WeekSet(((first, first + MINUTES_PER_DAY),))
            for start, end in (self & today).intervals:
                hours = (start - first, end - first)
                days[hours] = days.get(hours, 0) | 1 << day
        _join_over_midnight(days)
        return tuple(sorted(Window(start, end, mask) for (start, end), mask in days.items()))


def _join_over_midnight(days: dict[tuple[int, int], int]) -> None:
    """Merges a range that ends at midnight with one that starts the next morning."""
    for (start, end), mask in list(days.items()):
        if end != MINUTES_PER_DAY or not start:
            continue
        next_days = (mask << 1 | mask >> 6) & ALL_DAYS
        for (other, morning), other_mask in list(days.items()):
            if not other and morning <= start and other_mask == next_days:
                del days[start, end], days[other, morning]
                days[start, morning] = mask
                break


minute_of_week = pricing.minute_of_week
WHOLE_WEEK: Final = WeekSet(((0, MINUTES_PER_WEEK),))


def _clock(minute: int) -> str:
    return f"{minute // 60:02}:{minute % 60:02}"
