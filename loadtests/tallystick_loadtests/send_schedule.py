"""Decides when each message is sent, in closed-loop or open-loop mode.

A closed loop sends the next message when a response arrives. If the ledger stalls, it sends
nothing, so the stall is counted only once (coordinated omission). In an open loop, message i is due
at `i * interval_s` regardless of earlier ones, and its latency counts from that time.

    pacer = Pacer(seconds=20, interval_s=0.01)
    pacer.start()
    while (turn := await pacer.next()) is not None:
        position, since_s = turn
        … send message `position`; on its response, the latency is now - since_s …

After the measurement period, an open loop keeps sending overdue messages for at most the same time
again.
"""

import asyncio
import time
from dataclasses import dataclass

# How long an open loop keeps sending overdue messages, as a multiple of its duration.
CATCH_UP_FACTOR = 1.0


@dataclass(frozen=True, slots=True)
class Backlog:
    """How many messages of an open-loop run were due, late and never sent.

    Late means not yet sent when the period ended. The latencies of unsent ones are missing.
    """

    due: int
    late: int
    unsent: int

    @property
    def reached(self) -> bool:
        """Whether the offered rate was sustained, with at most 1 % of messages late."""
        return self.late <= max(1, self.due // 100)


class Pacer:
    """Hands out message indexes on demand or at a fixed interval, on one event loop."""

    def __init__(
        self, *, seconds: float, interval_s: float | None = None, limit: int | None = None
    ) -> None:
        """Creates a pacer that runs for `seconds` or until `limit` messages are sent.

        `interval_s` is the time between messages in an open loop, or None for a closed loop.
        """
        self.seconds = seconds
        self._interval_s = interval_s
        self._limit = limit
        self._taken = 0
        self._late = 0
        self.started_s = 0.0

    @property
    def is_open(self) -> bool:
        """Whether messages are sent at a fixed rate (open loop)."""
        return self._interval_s is not None

    def start(self) -> None:
        self.started_s = time.perf_counter()

    @property
    def elapsed_s(self) -> float:
        return time.perf_counter() - self.started_s

    async def next(self) -> tuple[int, float] | None:
        """Waits until the next message is due. Returns its index and the time from which its
        latency is measured.

        Returns None at the end.
        """
        position = self._taken
        if self._limit is not None and position >= self._limit:
            return None
        elapsed_s = self.elapsed_s
        if self._interval_s is None:
            if elapsed_s >= self.seconds:
                return None
            self._taken += 1
            return position, time.perf_counter()
        due_s = position * self._interval_s
        if due_s >= self.seconds or elapsed_s > self.seconds * (1 + CATCH_UP_FACTOR):
            return None
        self._taken += 1
        if due_s > elapsed_s:
            await asyncio.sleep(due_s - elapsed_s)
        elif elapsed_s > self.seconds:
            self._late += 1
        return position, self.started_s + due_s

    def arrears(self) -> Backlog:
        """Returns how far a finished open-loop run fell behind its schedule."""
        due = self._taken
        if self._interval_s is not None:
            due = max(due, _messages_due(self.seconds, self._interval_s))
            if self._limit is not None:
                due = min(due, self._limit)
        unsent = due - self._taken
        return Backlog(due, self._late + unsent, unsent)


def _messages_due(seconds: float, interval_s: float) -> int:
    count = int(seconds / interval_s)
    while count * interval_s < seconds:
        count += 1
    while count and (count - 1) * interval_s >= seconds:
        count -= 1
    return count
