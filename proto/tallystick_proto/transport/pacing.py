"""Spreads batches over a round trip. The leader paces blocks this way, and the SDK messages.

A sender that waits for each response collects large batches, which is best while a response's time
is spent on work. Time that is spent on distance is wasted instead, so the sender divides it among
several batches. The fastest recent response measures the distance, because load slows only some
responses. BBR estimates a path's delay in the same way (Cardwell and others, 2016).
"""

import math
from typing import Final

# A response within this time is explained by work: verification, an fsync and execution.
WORK_S: Final = 0.01
# Each further period of this length adds a batch. A batch costs each node about half as much.
BATCH_S: Final = 0.002
# An item then waits 4 % of a round trip on average. Raft allows 16 appends in flight by default.
MAX_DEPTH: Final = 12
# A response counts for one to two such periods, and for longer on an idle sender.
SAMPLE_PERIOD_S: Final = 1.0


class Pacer:
    """Derives the number and spacing of batches in flight from the measured response times.

    Attributes:
        depth: The number of batches per round trip.
        interval_s: The time between two batches.
    """

    def __init__(self) -> None:
        self.depth = 1
        self.interval_s = 0.0
        self._fastest_s = math.inf
        self._previous_fastest_s = math.inf
        self._period_ends_s = -math.inf

    def record(self, took_s: float, now_s: float) -> None:
        """Records that a batch was committed at the monotonic time `now_s`, after `took_s`."""
        if now_s >= self._period_ends_s:
            self._previous_fastest_s = self._fastest_s
            self._period_ends_s = now_s + SAMPLE_PERIOD_S
        elif took_s >= self._fastest_s:
            return
        self._fastest_s = took_s
        round_trip_s = min(took_s, self._previous_fastest_s)
        self.depth = min(MAX_DEPTH, 1 + int(max(0.0, round_trip_s - WORK_S) / BATCH_S))
        self.interval_s = round_trip_s / self.depth
