"""Parses and formats timestamps.

    2026-12-31                      the start of that day, in the given zone
    20261231                        the same
    2026-12-31 18:00                local time in the zone; `T`, seconds and fractions are allowed
    2026-12-31T18:00:00Z            an absolute time; also +01:00, +0100 and UTC
    1798740000                      Unix time in seconds, with an optional fraction, or in
                                    milliseconds, microseconds or nanoseconds

The zone defaults to UTC. Local times that a clock change skips or repeats are rejected, but a plain
date is always valid. Results are exact Unix nanoseconds. Zones come from `time_zones`.
"""

import re
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.texts.time_zones import time_zone
from tallystick_ledger.ids import NS_PER_S, TimestampNs

LAST_NS: Final = 2**63 - 1  # the year 2262; later dates, often used for "never", are clamped
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - local times are counted from it, too
# `fromisoformat` alone would drop nanoseconds, and read a date's offset as a time of day.
_PARTS: Final = re.compile(
    r"""
    (?P<day> \d{4}-\d\d?-\d\d? | \d{8} )
    (?: (?:T|\s+) (?P<clock> \d\d?(?::\d\d?){1,2} | \d{4} | \d{6} )
        (?: [.,] (?P<fraction>\d{1,9}) )? \s*
      | (?= $ | Z | UTC | [+-]\d\d:\d\d$ ) )
    (?P<offset> Z | UTC | [+-]\d\d(?::?\d\d){0,2} )?""",
    re.ASCII | re.VERBOSE,
)
# Spreadsheets write 9:05 for 09:05.
_BEFORE_SINGLE_DIGIT: Final = re.compile(r"(?<!\d)(?=\d(?!\d))")
# Unix times until 2033. Later ones start with 20 and could be mistaken for a date.
_SINCE_1970: Final = re.compile(
    r"(1\d{9}) (?: ((?:\d{3}){0,3}) | [.,](\d{1,9}) )", re.ASCII | re.VERBOSE
)
_ADVICE: Final = (
    "Use a date such as 2026-12-31, or a time such as 2026-12-31T18:00 or 2026-12-31T18:00Z."
)


def parse_instant(text: str, zone: tzinfo = UTC) -> TimestampNs:
    """Parses an ISO 8601 or Unix timestamp and returns Unix nanoseconds.

    `zone` applies if `text` has no offset. The result is clamped to `LAST_NS`.

    Raises:
        InvalidArgument: The text is malformed, before 1970, or skipped or repeated by a clock
            change.
    """
    if counted := _SINCE_1970.fullmatch(text.strip()):
        digits, more, fraction = counted.groups(default="")
        return TimestampNs(int(digits + (more or fraction).ljust(9, "0")))
    match = _PARTS.fullmatch(text.strip().upper())
    if match is None:
        raise InvalidArgument(f"Invalid date: {text!r}.", advice=_ADVICE)
    day, clock, fraction, offset = match.groups(default="")
    written = f"{day}T{clock or '00:00'}{offset.replace('UTC', 'Z')}"
    try:
        parsed = datetime.fromisoformat(_BEFORE_SINGLE_DIGIT.sub("0", written))
    except ValueError as error:
        raise InvalidArgument(f"Invalid date {text!r}: {error}.", advice=_ADVICE) from error
    local, zone = parsed.replace(tzinfo=None), parsed.tzinfo or zone
    if clock:
        _require_unambiguous(text.strip(), local, zone)
    since = local - _EPOCH - _offset(local, zone)
    seconds = since.days * 86_400 + since.seconds
    if seconds < 0:
        raise InvalidArgument(f"Invalid date: {text!r} is before 1970.", advice=_ADVICE)
    return TimestampNs(min(seconds * NS_PER_S + int(fraction.ljust(9, "0")), LAST_NS))


def parse_zone(name: str) -> tzinfo:
    """Returns the time zone with an IANA name, or UTC.

    Raises:
        InvalidArgument: The zone is unknown.
    """
    if name.upper() in {"UTC", "Z"}:
        return UTC
    try:
        return time_zone(name)
    except (LookupError, ValueError, OSError) as error:
        raise InvalidArgument(
            f"Unknown time zone: {name!r}.", advice="Use a name such as Europe/Berlin, or UTC."
        ) from error


def format_instant(at_ns: int, zone: tzinfo = UTC, form: str = "%Y-%m-%d %H:%M:%S") -> str:
    return _format_second(at_ns // NS_PER_S, zone, form)


@lru_cache(16)  # a busy account has many records in each second
def _format_second(second: int, zone: tzinfo, form: str) -> str:
    return in_zone(second * NS_PER_S, zone).strftime(form)


def in_zone(at_ns: int, zone: tzinfo = UTC) -> datetime:
    """Converts a timestamp to a datetime in `zone`, truncated to whole seconds."""
    return (_EPOCH.replace(tzinfo=UTC) + timedelta(seconds=at_ns // NS_PER_S)).astimezone(zone)


@lru_cache(1_024)
def start_of(day: date, zone: tzinfo = UTC) -> TimestampNs:
    return parse_instant(day.isoformat(), zone)


def month_of(at_ns: int, zone: tzinfo = UTC) -> tuple[TimestampNs, TimestampNs]:
    """Returns the start and exclusive end of the month that contains `at_ns`."""
    first = in_zone(at_ns, zone).date().replace(day=1)
    following = (first + timedelta(days=32)).replace(day=1)
    return start_of(first, zone), start_of(following, zone)


def _offset(local: datetime, zone: tzinfo, fold: int = 0) -> timedelta:
    return local.replace(tzinfo=zone, fold=fold).utcoffset() or timedelta()


def _require_unambiguous(text: str, local: datetime, zone: tzinfo) -> None:
    """Raises InvalidArgument if a clock change skips or repeats the local time."""
    before, after = _offset(local, zone), _offset(local, zone, fold=1)
    if before == after:
        return
    often = "never" if before < after else "twice"
    written = [local.replace(tzinfo=timezone(each)).isoformat() for each in (before, after)]
    raise InvalidArgument(
        f"Invalid local time: because of a clock change, clocks in {zone} {often} show {text!r}.",
        advice=f"Add the offset: {written[0]} or {written[1]}.",
    )
