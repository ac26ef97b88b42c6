"""Prevents one caller from using up the gateway's shared resources: concurrent call slots and event
loop time.
"""

import asyncio
import time
import types
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Generator, Hashable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar, cast
from weakref import WeakValueDictionary

from cachetools import FIFOCache

from tallystick_gateway import limits
from tallystick_gateway.isolation.memory import MemoryBudget
from tallystick_gateway.problems import refusals

_MINUTE_S: Final = 60.0
_LAG_SAMPLES: Final = 3
_T = TypeVar("_T")


class CallSlots:
    """Limits the number of concurrent requests, both in total and per caller."""

    def __init__(self, total: int, each: int) -> None:
        self.in_use = 0
        self._total = total
        self._each = each
        self._by_caller: Counter[Hashable] = Counter()

    @property
    def is_full(self) -> bool:
        return self.in_use >= self._total

    @property
    def free_count(self) -> int:
        return self._total - self.in_use

    def lower_total(self, total: int) -> None:
        """Lowers the total, and each caller's limit so that it leaves room for other callers."""
        if total < self._total:
            self._total, self._each = total, min(self._each, _share_of(total))

    @contextmanager
    def member_slot(self, caller: str, member: str) -> Iterator[None]:
        """Counts a slot that a front end occupies as one of its member's, too.

        Raises:
            ApiError: The member has used up its share of the front end's slots.
        """
        if self._by_caller[caller, member] >= (limit := _share_of(self._each)):
            message = f"Too many concurrent requests. The limit for one member is {limit}."
            raise refusals.rate_limited(message)
        self._by_caller[caller, member] += 1
        try:
            yield
        finally:
            self._release((caller, member))

    @contextmanager
    def slot(self, caller: str) -> Iterator[None]:
        """Occupies one concurrent request slot for the duration of the `with` statement.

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
            self._release(caller)

    def _release(self, caller: Hashable) -> None:
        self._by_caller[caller] -= 1
        if not self._by_caller[caller]:
            del self._by_caller[caller]


def _share_of(slots: int) -> int:
    return max(1, slots * limits.MAX_SLOT_PERCENT // 100)


class RateLimit:
    """Limits the number of events per caller in any 60-second period."""

    def __init__(self, per_minute: int) -> None:
        self._per_minute = per_minute
        self._times = FIFOCache[Hashable, deque[float]](limits.MAX_CACHE_ENTRIES)

    def add(self, caller: Hashable) -> None:
        self._times.setdefault(caller, deque(maxlen=self._per_minute)).append(time.monotonic())

    def wait_s(self, caller: Hashable) -> float:
        """Returns the seconds that the caller must wait before its next event, or 0 if no wait is
        needed.
        """
        times = self._times.get(caller)
        if times is None or len(times) < self._per_minute:
            return 0.0
        return max(0.0, times[0] + _MINUTE_S - time.monotonic())


class CpuBudget:
    """Delays a party whose requests or responses take more than its share of the event loop's time.

    The share shrinks with the number of parties that are waiting, which bounds their total. It is a
    share of elapsed time, because a worker on a busy machine gets only a part of a processor.
    """

    def __init__(self) -> None:
        self._ready_at: dict[str, float] = {}
        self._swept_at = 0.0
        self._queues: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._latest_caller: str | None = None
        self._shared_until = 0.0

    @property
    def has_sole_caller(self) -> bool:
        return self._latest_caller is not None and time.monotonic() >= self._shared_until

    def note_caller(self, caller: str) -> None:
        if self._latest_caller not in {None, caller}:
            self._shared_until = time.monotonic() + limits.SOLE_CALLER_S
        self._latest_caller = caller

    async def wait(self, party: str, *others: str) -> None:
        """Waits until all these parties may use more time. Do the work immediately afterwards."""
        if not any(x in self._queues or self._wait_s(x) > 0 for x in (party, *others)):
            return
        async with self._queues.setdefault(party, asyncio.Lock()):
            while (wait_s := self._wait_s(party)) > 0:  # noqa: ASYNC110
                await asyncio.sleep(wait_s + limits.BULK_STEP_S)
            if others:
                await self.wait(*others)

    def _wait_s(self, party: str) -> float:
        return self._ready_at.get(party, 0.0) - time.monotonic()

    @contextmanager
    def spend(self, caller: str) -> Iterator[None]:
        """Deducts the time of the `with` body from the caller's budget."""
        started = time.perf_counter()
        try:
            yield
        finally:
            self.charge(caller, time.perf_counter() - started)

    async def run(self, caller: str, work: Coroutine[Any, Any, _T]) -> _T:
        """Runs a coroutine, and deducts the time for which it occupies the event loop."""
        return await _await_with_timing(work, lambda busy_s, _: self.charge(caller, busy_s))

    def charge(self, caller: str, busy_s: float) -> None:
        earliest = time.monotonic() - limits.PARSE_BURST_S
        if self._swept_at < earliest:  # a party with its whole burst left needs no entry
            self._ready_at = {party: at for party, at in self._ready_at.items() if at > earliest}
            self._swept_at = time.monotonic()
        parties = len(self._queues) + (caller not in self._queues)
        cost_s = busy_s / min(limits.PARSE_SHARE, limits.TOTAL_PARSE_SHARE / parties)
        self._ready_at[caller] = max(self._ready_at.get(caller, 0.0), earliest) + cost_s


class ResponseBudget:
    """One call's access to the budgets for responses.

    A joined provider may use more than a caller, so that no caller can use up a provider's budget.
    """

    def __init__(
        self, memory: MemoryBudget, parsing: CpuBudget, caller: str, provider: str = ""
    ) -> None:
        self.memory = memory
        self.callers_weight = {f"responses to {caller}": 1}
        self.weights = self.callers_weight | ({f"from {provider}": 2} if provider else {})
        self._parsing = parsing
        self._is_bulk = self._was_slow = False
        self._bytes_since_output = 0

    def note_output(self) -> None:
        """Keeps small reads exempt from the budget, because they bring tokens that are paid."""
        self._bytes_since_output = 0

    async def run(self, work: Coroutine[Any, Any, _T]) -> _T:
        """Runs a coroutine, and charges those of its steps that are slow or follow a large read."""
        return await _await_with_timing(work, self._charge)

    def must_wait(self, size_bytes: int) -> bool:
        """Notes a read, and returns whether to call `wait` before it is processed."""
        self._bytes_since_output += size_bytes
        is_padding = self._bytes_since_output > limits.STREAM_SLICE_BYTES
        return size_bytes >= limits.BULK_BYTES or is_padding or self._was_slow

    async def wait(self) -> None:
        await asyncio.sleep(0)  # ends the step, so that it is charged
        await self._parsing.wait(*self.weights)
        self._is_bulk, self._was_slow = True, False

    def _charge(self, busy_s: float, is_slow: bool) -> None:
        if is_slow or self._is_bulk:
            self._is_bulk, self._was_slow = False, is_slow
            if self._parsing.has_sole_caller:
                busy_s *= limits.PARSE_SHARE / limits.SOLE_CALLER_SHARE
            for party, weight in self.weights.items():
                self._parsing.charge(party, busy_s / weight)


@types.coroutine
def _await_with_timing(
    work: Coroutine[Any, Any, _T], on_step: Callable[[float, bool], None]
) -> Generator[Any, None, _T]:
    """Awaits a coroutine, and reports each step's elapsed time and if its CPU time is long."""
    thrown: BaseException | None = None
    while True:
        started, cpu_started = time.perf_counter(), time.thread_time()
        try:
            awaited = work.send(None) if thrown is None else work.throw(thrown)
        except StopIteration as end:
            return cast("_T", end.value)
        finally:
            thrown = None
            busy_s = time.perf_counter() - started  # the other clock takes a system call
            is_slow = busy_s > limits.BULK_STEP_S < time.thread_time() - cpu_started
            on_step(busy_s, is_slow)
        try:
            yield awaited
        except BaseException as error:  # noqa: BLE001 - passed on, as `await` does
            thrown = error


class LoopMonitor:
    """Detects an overloaded event loop, so that the resulting timeouts are not blamed on other
    servers.
    """

    def __init__(self) -> None:
        self._lags = deque([0.0] * _LAG_SAMPLES, maxlen=_LAG_SAMPLES)

    @property
    def is_overloaded(self) -> bool:
        """Whether the event loop lagged in all of the recent samples."""
        return min(self._lags) > limits.MAX_LAG_S

    @property
    def has_lagged(self) -> bool:
        """Whether the event loop lagged in any of the recent samples."""
        return max(self._lags) > limits.MAX_LAG_S

    async def sample(self) -> None:
        """Measures by how much a short sleep is late."""
        due = time.monotonic() + limits.LAG_SAMPLE_S
        await asyncio.sleep(limits.LAG_SAMPLE_S)
        self._lags.append(time.monotonic() - due)
