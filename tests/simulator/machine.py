"""What a simulated node takes from outside, as `tallystick_node.environment` has it.

Theory of operation
-------------------
Work of a `SimWorker` happens at one moment, in order, a little after it was put there. How long it
took is added up meanwhile (`SimMachine.spend`): a sync takes so long, and what the work tells the
event loop is heard after that. So a node may end between a write, its sync, and the answer.

On a real node the loop stands still for small work, and hears of it before anything else happens.
Here every other piece of small work goes like that, and takes no time.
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


class SimMachine:
    """Clocks, chance and workers of one node.

    Attributes:
        ahead_s: How wrong the clock is.
        work_s: What a worker takes for anything.
        sync_s: What a sync takes on average.
        apply_s: What the kernel takes for an entry besides.
        has_short_ways: Whether small work is done at once, on the event loop; whether usual appends
            skip the queue, and the SDK has links.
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
        self.has_short_ways = True

    @property
    def is_quick(self) -> bool:
        """Whether no fault slows work down."""
        return max(self.sync_s, self.work_s) <= SHORT_SYNC_S and not self.apply_s

    def clock_ns(self) -> int:
        return START_NS + int((self._loop.time() + self.ahead_s) * NS_PER_S)

    def monotonic_s(self) -> float:
        return self._loop.time() + self._spent_s

    def random(self, count: int) -> bytes:
        return self._chance.randbytes(count)

    def worker(
        self, name: str, *, limit: int = 0, idle: Callable[[], bool] | None = None
    ) -> "SimWorker":
        del limit  # waiting would last for ever: there is one thread
        return SimWorker(self, self._loop, name, idle)

    def sync(self) -> float:
        """Lets a sync take its time; returns when it is over. Where no worker does it: at once."""
        if self._is_working:
            self._spent_s += self.sync_s * (0.5 + self._chance.random())
        return self._loop.time() + self._spent_s

    def spent(self) -> float:
        """What the work that is being done has taken so far."""
        return self._spent_s

    def begin(self, worker: str) -> None:
        """Other work of a worker begins."""
        self._is_working = True
        self._spent_s = self.work_s * self._chance.random()
        self._spent_s += self.apply_s * (worker == "apply")

    def rest(self) -> float:
        """It is done; returns what it took."""
        self._is_working = False
        spent_s, self._spent_s = self._spent_s, 0.0
        return spent_s


class SimWorker:
    """Does one thing after the other."""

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
        if is_small and self._machine.has_short_ways and not self._is_busy:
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

    def tell(self, hear: Callable[..., object], *what: object) -> None:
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
