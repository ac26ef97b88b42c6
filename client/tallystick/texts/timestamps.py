"""Reads and writes dates and times, with the same rules for every option.

    2026-12-31                      the first instant of that day, in the zone of the option
    20261231                        the same
    2026-12-31 18:00                that minute in the zone; `T` for the space, seconds, fractions
    2026-12-31T18:00:00Z            that instant, whatever the zone; also +01:00, +0100 and UTC
    1798740000                      seconds since 1970, as programs write them; also thousandths,
                                    millionths and nanoseconds, and seconds with a fraction

The zone is UTC unless an option names another. When clocks change, some times of day occur twice or
not at all. These are refused, because they are ambiguous; a day always begins only once. All
results are exact nanoseconds since 1970.

Source of the zones: `time_zones`.
"""

import re
from collections.abc import Mapping
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.texts.time_zones import time_zone
from tallystick_ledger.ids import TimestampNs

LAST_NS: Final = 2**63 - 1  # in the year 2262; what people write for "no end" is later
_NS_PER_S: Final = 1_000_000_000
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
# Until 2033. Later ones begin with 20, like a year, and would be ambiguous.
_SINCE_1970: Final = re.compile(
    r"(1\d{9}) (?: ((?:\d{3}){0,3}) | [.,](\d{1,9}) )", re.ASCII | re.VERBOSE
)
_ADVICE: Final = "Write a day, 2026-12-31, or an instant, 2026-12-31T18:00 or 2026-12-31T18:00Z."


def parse_instant(text: str, zone: tzinfo = UTC) -> TimestampNs:
    """Reads an instant, or the first one of a day.

    Args:
        text: As above.
        zone: The time zone, if `text` has no offset.

    Returns:
        Nanoseconds since 1970; `LAST_NS` for all that is later.

    Raises:
        InvalidArgument: It is not a time, is before 1970, or occurs twice or never in the zone.
    """
    if counted := _SINCE_1970.fullmatch(text.strip()):
        digits, more, fraction = counted.groups(default="")
        return TimestampNs(int(digits + (more or fraction).ljust(9, "0")))
    match = _INSTANT.fullmatch(text.strip())
    if match is None:
        raise InvalidArgument(f"{text!r} is not a date.", advice=_ADVICE)
    found = match.groupdict(default="")
    offset = found["offset"] or found["day_offset"]
    try:
        local = _local(found)
        zone = _fixed(offset) if offset else zone
    except ValueError as error:
        raise InvalidArgument(f"{text!r} is not a date: {error}.", advice=_ADVICE) from error
    if found["hour"] or found["clock"]:
        _require_once(text.strip(), local, zone)
    since = local - _EPOCH - _offset(local, zone)
    seconds = since.days * 86_400 + since.seconds
    if seconds < 0:
        raise InvalidArgument(f"{text!r} lies before 1970, when no ledger existed.", advice=_ADVICE)
    return TimestampNs(min(seconds * _NS_PER_S + int(found["fraction"].ljust(9, "0")), LAST_NS))


def parse_zone(name: str) -> tzinfo:
    """Returns a time zone by its name in the time-zone database.

    Raises:
        InvalidArgument: There is no such zone.
    """
    if name.upper() in {"UTC", "Z"}:
        return UTC
    try:
        return time_zone(name)
    except (LookupError, ValueError, OSError) as error:
        raise InvalidArgument(
            f"There is no time zone {name!r}.", advice="Write it as Europe/Berlin, or UTC."
        ) from error


def format_instant(at_ns: int, zone: tzinfo = UTC, form: str = "%Y-%m-%d %H:%M:%S") -> str:
    """Writes an instant in a time zone, to the second."""
    return in_zone(at_ns, zone).strftime(form)


def in_zone(at_ns: int, zone: tzinfo = UTC) -> datetime:
    """Returns an instant as a date and time in a time zone, to the second."""
    return (_EPOCH.replace(tzinfo=UTC) + timedelta(seconds=at_ns // _NS_PER_S)).astimezone(zone)


@lru_cache(1_024)
def start_of(day: date, zone: tzinfo = UTC) -> TimestampNs:
    """Returns the first instant of a day in a zone."""
    return parse_instant(day.isoformat(), zone)


def month_of(at_ns: int, zone: tzinfo = UTC) -> tuple[TimestampNs, TimestampNs]:
    """Returns the first instant of a zone's month that `at_ns` is in, and that of the next one."""
    first = in_zone(at_ns, zone).date().replace(day=1)
    following = (first + timedelta(days=32)).replace(day=1)
    return start_of(first, zone), start_of(following, zone)


def _local(found: Mapping[str, str]) -> datetime:
    """The time on the zone's clocks.

    Raises:
        ValueError: There is no such day, or no such time of day.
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


def _fixed(offset: str) -> tzinfo:
    """The zone of an offset as it is written.

    Raises:
        ValueError: It is a day or more.
    """
    if offset.upper() in {"Z", "UTC"}:
        return UTC
    digits = offset[1:].replace(":", "").ljust(6, "0")
    hours, minutes, seconds = (int(digits[at : at + 2]) for at in (0, 2, 4))
    ahead = timedelta(hours=hours, minutes=minutes, seconds=seconds)
    return timezone(-ahead if offset[0] == "-" else ahead)


def _offset(local: datetime, zone: tzinfo, fold: int = 0) -> timedelta:
    return local.replace(tzinfo=zone, fold=fold).utcoffset() or timedelta()


def _require_once(text: str, local: datetime, zone: tzinfo) -> None:
    """Raises an error for a time of day that occurs twice or never on that day."""
    before, after = _offset(local, zone), _offset(local, zone, fold=1)
    if before == after:
        return
    often = "never" if before < after else "twice"
    written = [local.replace(tzinfo=timezone(each)).isoformat() for each in (before, after)]
    raise InvalidArgument(
        f"The clocks of {zone} show {text!r} {often}.",
        advice=f"Add the offset: {written[0]} or {written[1]}.",
    )
