"""Phrases that reports share: counts with their noun, and instants."""

from collections.abc import Sequence
from typing import Final

from tallystick.texts.timestamps import format_instant

_SECOND_NS: Final = 1_000_000_000
_DAY_NS: Final = 86_400 * _SECOND_NS


def counted(count: int, noun: str) -> str:
    """Returns a number with its noun: `1 account`, `2 accounts`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def joined(names: Sequence[str]) -> str:
    """Joins names as in a sentence: `a, b and c`."""
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def span(count: float, noun: str) -> str:
    """As `counted`, for a time that may have a fraction: `1 day`, `0.5 days`."""
    return f"{count:g} {noun}{'' if count == 1 else 's'}"


def duration(length_ns: int) -> str:
    """Writes a length of time: `100 days`, `90 s`."""
    days, rest_ns = divmod(length_ns, _DAY_NS)
    return f"{length_ns / _SECOND_NS:g} s" if rest_ns or not days else span(days, "day")


def moment(at_ns: int) -> str:
    """Writes an instant to the second, in UTC."""
    return f"{format_instant(at_ns)} UTC"
