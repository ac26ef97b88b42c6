"""What callers share that is not the write path: threads that take turns, and places.

Theory of operation. Reading the log takes milliseconds, so it happens on a few threads beside the
event loop. Who asks a thousand times waits for itself: the parties that have asked are served in
turn (`FairQueue`). Who keeps something open, such as a watch, may keep as much as is still free
(dynamic thresholds, fair_queue.py), so that there is always some for the next.

A party is a principal, or the host of a caller whom nobody has asked who it is.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Hashable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar

from tallystick_node.fair_queue import FairQueue

_Answer = TypeVar("_Answer")


class SharedThreads:
    """Threads on which parties take turns. Belongs to the event loop."""

    def __init__(self, threads: int, name: str) -> None:
        """Make it.

        Args:
            threads: how many.
            name: of the threads.
        """
        self._executor = ThreadPoolExecutor(threads, name)
        self._free = threads
        self._queue: FairQueue[tuple[Callable[[], Any], asyncio.Future[Any]]] = FairQueue(1)

    async def run(self, party: Hashable, work: Callable[[], _Answer]) -> _Answer:
        """Returns what `work` returns, once the party's turn has come.

        Raises:
            Exception: Whatever `work` raises.
        """
        future: asyncio.Future[_Answer] = asyncio.get_running_loop().create_future()
        self._queue.push(party, (work, future), 1)
        self._begin()
        return await future

    def close(self) -> None:
        """Ends the threads once their work is done."""
        for _, future in self._queue.drain():
            future.cancel()
        self._executor.shutdown(wait=True, cancel_futures=True)

    def _begin(self) -> None:
        while self._free and (found := self._queue.pop_fitting(1)) is not None:
            work, future = found[1]
            if not future.done():  # else its caller has gone away
                self._free -= 1
                task = asyncio.get_running_loop().run_in_executor(self._executor, work)
                task.add_done_callback(partial(self._end, future))

    def _end(self, future: "asyncio.Future[Any]", task: "asyncio.Future[Any]") -> None:
        self._free += 1
        error = None if task.cancelled() else task.exception()
        if future.done():
            pass
        elif task.cancelled():
            future.cancel()
        elif error is not None:
            future.set_exception(error)
        else:
            future.set_result(task.result())
        self._begin()


class Places:
    """Places that parties share."""

    def __init__(self) -> None:
        self._taken: Counter[Hashable] = Counter()

    def take(self, party: Hashable, count: int) -> bool:
        """Takes one of so many places; False if the party has as many as are free."""
        if self._taken[party] >= count - self._taken.total():
            return False
        self._taken[party] += 1
        return True

    def give_back(self, party: Hashable) -> None:
        """Gives one back."""
        self._taken[party] -= 1
        if not self._taken[party]:
            del self._taken[party]
