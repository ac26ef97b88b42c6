"""Makes tables of time zones for the ledger from the newest time-zone database on this machine.

Nodes do not use such a database. `make` lists when the offset changes between two instants, and an
operator publishes the table with `client.zones.publish`. Then all nodes use it.
"""

from datetime import UTC, datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.errors import InvalidArgument
from tallystick.texts.time_zones import time_zone
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.limits import MAX_TRANSITIONS
from tallystick_ledger.zones import SECOND_NS, ZoneTable

# No zone has changed its clocks twice within less than this.
_STEP_S: Final = 86_400
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def make(name: str, since: datetime, until: datetime) -> ZoneTable:
    """Returns a zone's table for the time from `since` to `until`.

    Args:
        name: As in the time-zone database, such as Europe/Berlin.
        since: When the table begins; with a time zone.
        until: When it ends; all windows must end before.

    Raises:
        InvalidArgument: The zone or time is not valid, or the offset changes more than 64 times.
    """
    try:
        zone = time_zone(name)
    except (LookupError, ValueError, OSError) as error:
        raise InvalidArgument(f"The time-zone database has no {name!r}.") from error
    start, end = _seconds(since), _seconds(until)
    if not 0 <= start < end:
        raise InvalidArgument("A table ends after it begins, and begins in 1970 or later.")
    transitions: list[tuple[TimestampNs, int]] = []
    at, offset = start, _offset_s(zone, start)
    while at < end:
        following = min(at + _STEP_S, end)
        if _offset_s(zone, following) != offset:
            at = _change(zone, at, following)
            offset = _offset_s(zone, at)
            if at < end:
                transitions.append((TimestampNs(at * SECOND_NS), offset))
        else:
            at = following
    if len(transitions) > MAX_TRANSITIONS:
        raise InvalidArgument(
            f"{name} changes its offset {len(transitions)} times until then, 64 is the most.",
            advice="Choose an earlier end, and publish a newer table before it.",
        )
    first = _offset_s(zone, start)
    return ZoneTable(
        TimestampNs(start * SECOND_NS), TimestampNs(end * SECOND_NS), first, tuple(transitions)
    )


def _change(zone: ZoneInfo, before: int, after: int) -> int:
    """Returns the first second whose offset differs from that at `before`."""
    offset = _offset_s(zone, before)
    while after - before > 1:
        middle = (before + after) // 2
        if _offset_s(zone, middle) == offset:
            before = middle
        else:
            after = middle
    return after


def _offset_s(zone: ZoneInfo, second: int) -> int:
    """Returns a zone's offset from UTC, at a time in seconds since 1970."""
    offset = (_EPOCH + timedelta(seconds=second)).astimezone(zone).utcoffset() or timedelta()
    return offset.days * _STEP_S + offset.seconds


def _seconds(moment: datetime) -> int:
    if moment.tzinfo is None:
        raise InvalidArgument("A moment needs its time zone.")
    difference = moment - _EPOCH
    return difference.days * _STEP_S + difference.seconds
