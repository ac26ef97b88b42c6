"""One timer for many deadlines."""

import asyncio
import math
from collections.abc import Callable


class DeadlineTimer:
    """Rings at the earliest deadline that it knows. Times are those of the running event loop.

    The timer rarely moves: most things are answered long before their deadline, and later ones have
    later deadlines.
    """

    def __init__(self, end_late: Callable[[float], float]) -> None:
        """Sets no timer yet.

        Args:
            end_late: Ends all that is due at the given time; returns the earliest deadline of what
                is left, or infinity.
        """
        self._end_late = end_late
        self._timer: asyncio.TimerHandle | None = None
        self._due_s = math.inf

    def watch(self, due_s: float) -> None:
        """Makes sure that it rings no later than this."""
        if due_s < self._due_s:
            self.cancel()
            self._due_s = due_s
            self._timer = asyncio.get_running_loop().call_at(due_s, self._ring)

    def cancel(self) -> None:
        """Forgets all deadlines."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._due_s = None, math.inf

    def _ring(self) -> None:
        now_s = max(asyncio.get_running_loop().time(), self._due_s)  # a timer may ring a bit early
        self.cancel()
        self.watch(self._end_late(now_s))
