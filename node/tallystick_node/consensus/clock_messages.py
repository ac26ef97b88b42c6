"""The details of the alarms about clocks."""

from datetime import UTC, datetime
from typing import Final

from tallystick_ledger.ids import NS_PER_S
from tallystick_ledger.time_zones import DAY_NS

_MAX_PRINTED_NS: Final = 253_402_300_799 * NS_PER_S  # the end of year 9999


def skew(off_ns: int) -> str:
    side = "ahead of" if off_ns > 0 else "behind"
    return (
        f"this node's clock is {abs(off_ns) / NS_PER_S:.1f} s {side} the other nodes' clocks: "
        "this node avoids leadership"
    )


def jump(ahead_ns: int) -> str:
    return (
        f"this machine's clock has jumped {ahead_ns / DAY_NS:,.1f} days ahead. The node uses "
        "elapsed time instead, and accepts the new time if it lasts for ten minutes. If it is "
        "wrong, correct the clock before then, and do not restart the node meanwhile"
    )


def leap(clock_ns: int, log_time_ns: int) -> str:
    return (
        f"this node's clock reads {_rfc3339(clock_ns)}, more than a year after the last block "
        f"({_rfc3339(log_time_ns)}). The node will not lead, because a block would advance "
        "log time irreversibly. Correct the clock; if it is right, set lead_with_any_clock in "
        "[raft]"
    )


def log_ahead(clock_ns: int, log_time_ns: int) -> str:
    ahead_s = (log_time_ns - clock_ns) // NS_PER_S
    return (
        f"log time is {ahead_s} s ahead of the clocks, because they were wrong earlier, and is "
        f"frozen until {_rfc3339(log_time_ns)}: nothing expires until then, and clients that "
        "do not use log time are rejected with TOO_LATE"
    )


def _rfc3339(time_ns: int) -> str:
    """Formats a timestamp as RFC 3339 in UTC, clamped to the year 9999."""
    moment = datetime.fromtimestamp(min(time_ns, _MAX_PRINTED_NS) // NS_PER_S, UTC)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")
