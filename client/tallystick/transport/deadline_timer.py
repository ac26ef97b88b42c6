"""A single timer for many deadlines."""

import asyncio
import math
from collections.abc import Callable


class DeadlineTimer:
    """A timer that fires at the earliest of many deadlines.

    Times are in event loop time. The timer is rarely rescheduled, because most requests finish
    early and newer ones have later deadlines.
    """

    def __init__(self, end_late: Callable[[float], float]) -> None:
        """Creates a timer that calls `end_late(now)` when it fires. The callback returns the next
        deadline.

        `end_late` must expire everything that is due, and return infinity if no deadline remains.
        """
        self._end_late = end_late
        self._timer: asyncio.TimerHandle | None = None
        self._due_s = math.inf

    def schedule(self, due_s: float) -> None:
        """Ensures that the timer fires no later than `due_s`, in event loop time."""
        if due_s < self._due_s:
            self.cancel()
            self._due_s = due_s
            self._timer = asyncio.get_running_loop().call_at(due_s, self._fire)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._due_s = None, math.inf

    def _fire(self) -> None:
        # a timer can fire slightly early
        now_s = max(asyncio.get_running_loop().time(), self._due_s)
        self.cancel()
        self.schedule(self._end_late(now_s))
