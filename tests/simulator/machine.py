"""A simulated node's clocks, randomness and workers, replacing `tallystick_node.environment`.

A `SimWorker` runs each job instantaneously and in order, shortly after it is queued. The job's
simulated duration, such as a sync, is accumulated (`SimMachine.spent`), and its callbacks reach the
event loop only after that time. A node can therefore crash between a write, its sync, and the
response.

A real node runs small jobs on the event loop, and their callbacks run before anything else. Here
every second small job runs that way and takes no time.
"""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Final

from tests.simulator.virtual_loop import VirtualLoop

from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import SHORT_SYNC_S

if TYPE_CHECKING:
    from asyncio import Future

START_NS: Final = 1_790_000_000_000_000_000
NS_PER_S: Final = 1_000_000_000


def wall_clock_ns(loop: VirtualLoop, ahead_s: float = 0.0) -> int:
    return START_NS + loop.skipped_ns + int((loop.time() + ahead_s) * NS_PER_S)


class SimMachine:
    """The clocks, randomness and workers of one node.

    Attributes:
        ahead_s: The clock's offset from the true time.
        work_s: The maximum base duration of a worker job.
        sync_s: The average duration of a sync.
        apply_s: The extra time that the kernel takes per entry.
        has_fast_paths: Whether fast paths are on: small jobs on the event loop, appends that skip
            the queue, and the SDK's direct connections.
    """

    def __init__(self, loop: VirtualLoop, chance: Random) -> None:
        self._loop = loop
        self._chance = chance
        self._spent_s = 0.0
        self._is_working = False
        self.ahead_s = 0.0
        self.work_s = 0.000_1
        self.sync_s = 0.002
        self.apply_s = 0.0
        self.has_fast_paths = True
        self.wall_clock = None  # the simulated clock has no guard against jumps

    @property
    def is_quick(self) -> bool:
        """Whether no fault slows work down."""
        return max(self.sync_s, self.work_s) <= SHORT_SYNC_S and not self.apply_s

    def clock_ns(self) -> int:
        return wall_clock_ns(self._loop, self.ahead_s)

    def clock_jump_ns(self) -> int:
        return 0

    def clock_jump_left_ms(self, _: int) -> int:
        return 0

    def monotonic_s(self) -> float:
        return self._loop.time() + self._spent_s

    def random(self, count: int) -> bytes:
        return self._chance.randbytes(count)

    def worker(
        self, name: str, *, limit: int = 0, idle: Callable[[], bool] | None = None
    ) -> "SimWorker":
        del limit  # blocking would deadlock the only thread
        return SimWorker(self, self._loop, name, idle)

    def sync(self) -> float:
        """Starts a sync and returns its completion time, which is now outside a worker."""
        if self._is_working:
            self._spent_s += self.sync_s * (0.5 + self._chance.random())
        return self._loop.time() + self._spent_s

    def spent(self) -> float:
        """Returns the simulated time that the current job has taken so far."""
        return self._spent_s

    def begin(self, worker: str) -> None:
        """Starts timing a worker's next job."""
        self._is_working = True
        self._spent_s = self.work_s * self._chance.random()
        self._spent_s += self.apply_s if worker == "apply" else 0

    def rest(self) -> float:
        """Finishes the current job and returns its duration."""
        self._is_working = False
        spent_s, self._spent_s = self._spent_s, 0.0
        return spent_s


class SimWorker:
    """A simulated worker that runs jobs in order."""

    def __init__(
        self, machine: SimMachine, loop: VirtualLoop, name: str, idle: Callable[[], bool] | None
    ) -> None:
        self._machine = machine
        self._loop = loop
        self._name = name
        self._idle = idle
        self._queue: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._is_busy = self._is_instant = False
        self._told: list[tuple[Callable[..., object], tuple[Any, ...]]] | None = None
        self._unheard_count = 0
        self._ended: Future[None] | None = None
        if idle is not None:
            self._begin(0.0)

    def put(self, work: Callable[..., object], *what: object, is_small: bool = False) -> None:
        if is_small and self._machine.has_fast_paths and not self._is_busy:
            self._is_instant = not self._is_instant and self._machine.is_quick
            if self._is_instant and not self._unheard_count:
                self._do_instantly(work, what)
                return
            self._machine.begin(self._name)
            self._do(work, what)
            self._begin(self._machine.rest())
            return
        self._queue.append((work, what))
        if not self._is_busy:
            self._begin(0.0)

    def post_callback(self, hear: Callable[..., object], *what: object) -> None:
        if self._told is not None:
            self._told.append((hear, what))
            return
        self._unheard_count += 1
        self._loop.call_later(self._machine.spent(), self._hear, hear, what)

    def _hear(self, hear: Callable[..., object], what: tuple[Any, ...]) -> None:
        self._do(hear, what)
        self._unheard_count -= 1

    def _do_instantly(self, work: Callable[..., object], what: tuple[Any, ...]) -> None:
        self._told = []
        self._do(work, what)
        told, self._told = self._told, None
        self._unheard_count += len(told)
        for each in told:
            self._hear(*each)

    async def stop(self) -> None:
        self._ended = self._loop.create_future()
        if not self._is_busy:
            self._begin(0.0)
        await self._ended

    def _begin(self, spent_s: float) -> None:
        self._is_busy = True
        self._loop.call_later(spent_s, self._next)

    def _next(self) -> None:
        self._machine.begin(self._name)
        if self._queue:
            self._do(*self._queue.popleft())
            goes_on = True
        elif self._ended is not None:
            self._ended.set_result(None)
            goes_on = False
        else:
            goes_on = self._idle is not None and self._idle()
        spent_s = self._machine.rest()
        if goes_on:
            self._begin(spent_s)
        else:
            self._is_busy = False

    def _do(self, work: Callable[..., object], what: tuple[Any, ...]) -> None:
        try:
            work(*what)
        except BaseException as error:  # noqa: BLE001 - as on a thread
            fatal(self._name, error)
