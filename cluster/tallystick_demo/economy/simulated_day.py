"""Maps a simulated 24-hour day onto a short period of wall-clock time.

There are two clocks: log time, which is the nodes' real time, and the simulated time of day. Each
usage reports its simulated time as `occurred_at_ns`, dated the day before the run.
"""

import asyncio
import time
from dataclasses import dataclass
from typing import Final

from tallystick_demo.economy.request_plan import DAY_MS
from tallystick_ledger.ids import NS_PER_S

NS_PER_MS: Final = 1_000_000
DAY_NS: Final = DAY_MS * NS_PER_MS


@dataclass(frozen=True, slots=True)
class Day:
    """A simulated day that starts at `begins_ns` and lasts `seconds` of real time."""

    begins_ns: int
    seconds: int

    def at_ns(self, day_ms: int) -> int:
        """Converts a time of the simulated day to wall-clock nanoseconds."""
        return self.begins_ns + day_ms * self.seconds * NS_PER_S // DAY_MS

    @property
    def noon_ns(self) -> int:
        return self.at_ns(DAY_MS // 2)

    def occurred_at_ns(self, day_ms: int) -> int:
        """Returns the usage timestamp for `day_ms`: that time of day yesterday, in UTC."""
        return (self.begins_ns // DAY_NS - 1) * DAY_NS + day_ms * NS_PER_MS

    async def wait_for(self, day_ms: int) -> None:
        await wait_until(self.at_ns(day_ms))


async def wait_until(at_ns: int) -> None:
    left_ns = at_ns - time.time_ns()
    if left_ns > 0:
        await asyncio.sleep(left_ns / NS_PER_S)
