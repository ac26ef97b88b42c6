"""Keeps one caller from using up what all callers share: call slots and the event loop."""

import asyncio
import time
from collections import Counter, deque
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from typing import Final

from tallystick_gateway import limits, refusals

_MINUTE_S: Final = 60.0
_LAG_SAMPLES: Final = 3


class CallSlots:
    """Bounds the concurrent requests, in all and for each caller."""

    def __init__(self, total: int, each: int) -> None:
        self.in_use = 0
        self._total = total
        self._each = each
        self._by_caller: Counter[str] = Counter()

    @property
    def is_full(self) -> bool:
        return self.in_use >= self._total

    @contextmanager
    def slot(self, caller: str) -> Iterator[None]:
        """Holds a slot within the block.

        Raises:
            ApiError: None is free for this caller.
        """
        if self._by_caller[caller] >= self._each:
            raise refusals.rate_limited(f"Too many concurrent requests. The limit is {self._each}.")
        if self.is_full:
            raise refusals.rate_limited("The gateway is overloaded: too many requests are running.")
        self._by_caller[caller] += 1
        self.in_use += 1
        try:
            yield
        finally:
            self.in_use -= 1
            self._by_caller[caller] -= 1
            if not self._by_caller[caller]:
                del self._by_caller[caller]


class RateLimit:
    """Allows each caller a number of events in any minute."""

    def __init__(self, per_minute: int) -> None:
        self._per_minute = per_minute
        self._times: dict[Hashable, deque[float]] = {}

    def add(self, caller: Hashable) -> None:
        if caller not in self._times and len(self._times) >= limits.MAX_CACHE_ENTRIES:
            del self._times[next(iter(self._times))]
        self._times.setdefault(caller, deque(maxlen=self._per_minute)).append(time.monotonic())

    def wait_s(self, caller: Hashable) -> float:
        """Returns how long the caller must wait before its next event; 0 if it need not."""
        times = self._times.get(caller)
        if times is None or len(times) < self._per_minute:
            return 0.0
        return max(0.0, times[0] + _MINUTE_S - time.monotonic())


class ParseBudget:
    """Delays a caller whose requests take more than a share of the event loop's time to parse."""

    def __init__(self) -> None:
        self._ready_at: dict[str, float] = {}

    async def wait(self, caller: str) -> None:
        """Waits until the caller has budget. Enter `spend` right after it."""
        while (wait_s := self._ready_at.get(caller, 0.0) - time.monotonic()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(wait_s)

    @contextmanager
    def spend(self, caller: str) -> Iterator[None]:
        """Charges the processor time of the block to the caller."""
        started = time.thread_time()
        try:
            yield
        finally:
            earliest = time.monotonic() - limits.PARSE_BURST_S
            cost_s = (time.thread_time() - started) / limits.PARSE_SHARE
            self._ready_at[caller] = max(self._ready_at.get(caller, 0.0), earliest) + cost_s


class LoopMonitor:
    """Detects an event loop that cannot keep up, so that its timeouts are not blamed on others."""

    def __init__(self) -> None:
        self._lags = deque([0.0] * _LAG_SAMPLES, maxlen=_LAG_SAMPLES)

    @property
    def is_overloaded(self) -> bool:
        """Whether the loop has lagged in each of the latest samples."""
        return min(self._lags) > limits.MAX_LAG_S

    @property
    def has_lagged(self) -> bool:
        """Whether it has lagged in any of them."""
        return max(self._lags) > limits.MAX_LAG_S

    async def run(self) -> None:
        """Samples the lag until it is cancelled."""
        while True:
            due = time.monotonic() + limits.LAG_SAMPLE_S
            await asyncio.sleep(limits.LAG_SAMPLE_S)
            self._lags.append(time.monotonic() - due)
