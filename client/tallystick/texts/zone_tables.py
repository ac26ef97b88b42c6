"""Builds the time zone tables that the ledger uses for spending limits.

Nodes do not use a tz database. `make` lists a zone's offset changes from the newest local database,
and an operator publishes the table with `client.zones.publish`, so that all nodes use the same one.
"""

from datetime import UTC, datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.errors import InvalidArgument
from tallystick.texts.time_zones import time_zone
from tallystick_ledger.ids import NS_PER_S, TimestampNs
from tallystick_ledger.limits import MAX_TRANSITIONS
from tallystick_ledger.time_zones import ZoneTable

# No zone has changed its offset twice within this interval.
_STEP_S: Final = 86_400
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def make(name: str, since: datetime, until: datetime) -> ZoneTable:
    """Builds a time zone's table of UTC offsets for a period, from the tz database.

    Args:
        name: The zone's IANA name, such as Europe/Berlin.
        since: The start of the table, as an aware datetime.
        until: The end of the table. All limit windows must end before it.

    Raises:
        InvalidArgument: The zone or period is invalid, or has more than 64 offset changes.
    """
    try:
        zone = time_zone(name)
    except (LookupError, ValueError, OSError) as error:
        raise InvalidArgument(f"Unknown time zone: {name!r}.") from error
    start, end = _unix_seconds(since), _unix_seconds(until)
    if not 0 <= start < end:
        raise InvalidArgument(
            "A time zone table must start in 1970 or later, and must end after it starts."
        )
    transitions: list[tuple[TimestampNs, int]] = []
    at, offset = start, _offset_s(zone, start)
    while at < end:
        following = min(at + _STEP_S, end)
        if _offset_s(zone, following) != offset:
            at = _next_transition(zone, at, following)
            offset = _offset_s(zone, at)
            if at < end:
                transitions.append((TimestampNs(at * NS_PER_S), offset))
        else:
            at = following
    if len(transitions) > MAX_TRANSITIONS:
        raise InvalidArgument(
            f"{name} has {len(transitions)} offset changes in this period, but the maximum is 64.",
            advice="Choose an earlier end, and publish a newer table before then.",
        )
    first = _offset_s(zone, start)
    return ZoneTable(
        TimestampNs(start * NS_PER_S), TimestampNs(end * NS_PER_S), first, tuple(transitions)
    )


def _next_transition(zone: ZoneInfo, before: int, after: int) -> int:
    """Returns the first second after `before` at which the zone's UTC offset changes, found by
    bisection.
    """
    offset = _offset_s(zone, before)
    while after - before > 1:
        middle = (before + after) // 2
        if _offset_s(zone, middle) == offset:
            before = middle
        else:
            after = middle
    return after


def _offset_s(zone: ZoneInfo, second: int) -> int:
    offset = (_EPOCH + timedelta(seconds=second)).astimezone(zone).utcoffset() or timedelta()
    return offset.days * _STEP_S + offset.seconds


def _unix_seconds(moment: datetime) -> int:
    if moment.tzinfo is None:
        raise InvalidArgument("The datetime must have a time zone.")
    difference = moment - _EPOCH
    return difference.days * _STEP_S + difference.seconds
