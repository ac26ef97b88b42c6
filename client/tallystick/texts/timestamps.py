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
from collections.abc import Mapping
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.texts.time_zones import time_zone
from tallystick_ledger.ids import NS_PER_S, TimestampNs

LAST_NS: Final = 2**63 - 1  # the year 2262; later dates, often used for "never", are clamped
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - local times are counted from it, too
_INSTANT: Final = re.compile(
    r"""
    (?: (?P<year>\d{4}) - (?P<month>\d{1,2}) - (?P<day>\d{1,2}) | (?P<days>\d{8}) )
    (?: (?P<day_offset> Z | UTC | [+-]\d\d:\d\d )
      | (?:T|\s+)
        (?: (?P<hour>\d{1,2}) : (?P<minute>\d{1,2}) (?: : (?P<second>\d{1,2}) )?
          | (?P<clock>\d{4}|\d{6}) )
        (?: [.,] (?P<fraction>\d{1,9}) )?
        \s* (?P<offset> Z | UTC | [+-]\d\d (?: :?\d\d (?: :?\d\d )? )? )?
    )?""",
    re.ASCII | re.IGNORECASE | re.VERBOSE,
)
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
    match = _INSTANT.fullmatch(text.strip())
    if match is None:
        raise InvalidArgument(f"Invalid date: {text!r}.", advice=_ADVICE)
    found = match.groupdict(default="")
    offset = found["offset"] or found["day_offset"]
    try:
        local = _naive_datetime(found)
        zone = _fixed_offset_zone(offset) if offset else zone
    except ValueError as error:
        raise InvalidArgument(f"Invalid date {text!r}: {error}.", advice=_ADVICE) from error
    if found["hour"] or found["clock"]:
        _require_unambiguous(text.strip(), local, zone)
    since = local - _EPOCH - _offset(local, zone)
    seconds = since.days * 86_400 + since.seconds
    if seconds < 0:
        raise InvalidArgument(f"Invalid date: {text!r} is before 1970.", advice=_ADVICE)
    return TimestampNs(min(seconds * NS_PER_S + int(found["fraction"].ljust(9, "0")), LAST_NS))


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
    return in_zone(at_ns, zone).strftime(form)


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


def _naive_datetime(found: Mapping[str, str]) -> datetime:
    """Builds a naive datetime from the fields of a timestamp's regex match.

    Raises:
        ValueError: The date or time is out of range.
    """
    days, clock = found["days"], found["clock"]
    year, month, day = (
        (days[:4], days[4:6], days[6:]) if days else (found["year"], found["month"], found["day"])
    )
    hour, minute, second = (
        (clock[:2], clock[2:4], clock[4:])
        if clock
        else (found["hour"], found["minute"], found["second"])
    )
    numbers = [int(part or 0) for part in (year, month, day, hour, minute, second)]
    return datetime(*numbers)  # type: ignore[arg-type]  # noqa: DTZ001 - the zone is added to it


def _fixed_offset_zone(offset: str) -> tzinfo:
    """Converts a UTC offset such as `+02:00` to a fixed time zone.

    Raises:
        ValueError: The offset is 24 hours or more.
    """
    if offset.upper() in {"Z", "UTC"}:
        return UTC
    digits = offset[1:].replace(":", "").ljust(6, "0")
    hours, minutes, seconds = (int(digits[at : at + 2]) for at in (0, 2, 4))
    ahead = timedelta(hours=hours, minutes=minutes, seconds=seconds)
    return timezone(-ahead if offset[0] == "-" else ahead)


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
