"""Spreads batches over a round trip. The leader paces blocks this way, and the SDK messages.

A sender that waits for each response collects large batches, which is best while a response's time
is spent on work. Time that is spent on distance is wasted instead, so the sender divides it among
several batches. The fastest recent response measures the distance, because load slows only some
responses. BBR estimates a path's delay in the same way (Cardwell and others, 2016).

The bytes in flight are bounded by what the path commits in about a second. More would only wait in
buffers, where nothing can overtake them.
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
# A queue can slow every response of a sample period, but rarely every response of this one.
BASE_PERIOD_S: Final = 60.0
# The window holds the data of this period, or of one and a half commit times on a distant path. No
# supported distance explains a commit time above the maximum.
WINDOW_S: Final = 1.0
WINDOW_ROUND_TRIPS: Final = 1.5
MAX_ROUND_TRIP_S: Final = 0.9
# Half a second, and one and a half seconds, of the least supported bandwidth.
MIN_WINDOW_BYTES: Final = 64 << 10
INITIAL_WINDOW_BYTES: Final = 192 << 10


class _WindowedMinimum:
    """The least sample of the current period and the one before."""

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self._period_ends_s = -math.inf
        self._current_s = self._previous_s = math.inf

    def add(self, sample_s: float, now_s: float) -> float:
        """Adds a sample, and returns the minimum."""
        if now_s >= self._period_ends_s:
            self._previous_s, self._current_s = self._current_s, sample_s
            self._period_ends_s = now_s + self._period_s
        elif sample_s < self._current_s:
            self._current_s = sample_s
        return min(self._current_s, self._previous_s)


class Pacer:
    """Derives the number, spacing and bytes of the batches in flight from the response times.

    Attributes:
        depth: The number of batches per round trip.
        interval_s: The time between two batches.
        window_bytes: The bytes in flight at which the sender waits. One batch may exceed them.
    """

    def __init__(self, max_window_bytes: int = INITIAL_WINDOW_BYTES, share: float = 1.0) -> None:
        """Creates a pacer. A sender on only a part of the path gets a `share` of the second."""
        self._share = share
        self._max_window_bytes = max_window_bytes
        self.window_bytes = min(INITIAL_WINDOW_BYTES, max_window_bytes)
        self._window_s = share * WINDOW_S
        self.depth = 1
        self.interval_s = 0.0
        self._round_trip = _WindowedMinimum(SAMPLE_PERIOD_S)
        self._base_delay = _WindowedMinimum(BASE_PERIOD_S)

    def record(self, took_s: float, now_s: float) -> None:
        """Records that a batch was committed at the monotonic time `now_s`, after `took_s`."""
        round_trip_s = self._round_trip.add(took_s, now_s)
        self.depth = min(MAX_DEPTH, 1 + int(max(0.0, round_trip_s - WORK_S) / BATCH_S))
        self.interval_s = round_trip_s / self.depth
        whole_s = max(WINDOW_S, WINDOW_ROUND_TRIPS * min(round_trip_s, MAX_ROUND_TRIP_S))
        # A smaller window cannot shorten the base delay, so the share does not apply to it.
        base_s = min(self._base_delay.add(took_s, now_s), round_trip_s, MAX_ROUND_TRIP_S)
        self._window_s = max(self._share * whole_s, WINDOW_ROUND_TRIPS * base_s)

    def record_throughput(self, size_bytes: int, took_s: float, in_flight_bytes: int) -> None:
        """Adjusts the window after a commit. `in_flight_bytes` still includes the batch.

        Each batch scales its own share of the window, so that one round of batches scales all of
        it. As in RFC 7661, a sender that leaves the window unused does not enlarge it.
        """
        gain = self._window_s / max(took_s, BATCH_S)
        scaled_bytes = self.window_bytes + size_bytes * (gain - 1)
        used_bytes = max(self.window_bytes, in_flight_bytes * gain)
        window_bytes = max(min(scaled_bytes, used_bytes), size_bytes * gain, MIN_WINDOW_BYTES)
        self.window_bytes = min(int(window_bytes), self._max_window_bytes)

    def reset_window(self) -> None:
        """Discards the measured throughput, because the path has failed or changed."""
        self.window_bytes = min(self.window_bytes, INITIAL_WINDOW_BYTES)
