"""The machine under a node: clocks, chance, and workers beside the event loop.

Theory of operation
-------------------
A node has nothing from outside but what it is given: a `Environment`, links to its peers
(peers/connections.py), the rows under its store (storage/database.py), and the event loop with its
timers and `run_in_executor`. tests/simulator gives it others, with which a whole ledger runs on one
thread, time passes when it is told to, and disks forget.

A `Worker` is for what nobody awaits, with little ado for each piece.
"""

import asyncio
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, Queue, SimpleQueue
from typing import Any, Final, TypeVarTuple

from tallystick_node.fatal_errors import fatal

What = TypeVarTuple("What")


class Worker:
    """A thread that does one thing after the other. An error there ends the process."""

    def __init__(
        self, name: str, *, limit: int = 0, idle: Callable[[], bool] | None = None
    ) -> None:
        """Starts it.

        Args:
            name: of the thread.
            limit: how much may wait before `put` does; 0 for any number.
            idle: done again and again while nothing waits, until it says that nothing is left.
        """
        self._name = name
        self._idle = idle
        self._queue: Queue[Any] | SimpleQueue[Any] = Queue(limit) if limit else SimpleQueue()
        self._put_count = self._done_count = 0
        self._told: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._is_on_loop = self._is_heard = False
        with suppress(RuntimeError):  # without an event loop there is nobody to tell
            self._loop = asyncio.get_running_loop()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def put(self, work: Callable[[*What], object], *what: *What, is_small: bool = False) -> None:
        """Has something done behind all that was put before.

        Args:
            work: what is done.
            what: its arguments.
            is_small: whether it takes less than the way to a thread and back. Then it is done at
                once, if nothing waits. Only from the event loop.
        """
        if is_small and self._put_count == self._done_count:
            self._do_now(work, what)
            return
        self._put_count += 1
        self._queue.put((work, what))

    def tell(self, hear: Callable[[*What], object], *what: *What) -> None:
        """Has the event loop call something, behind all that was told before.

        Only from work that is being done. If that is on the loop, the call follows it at once.
        """
        self._told.append((hear, what))
        if not self._is_on_loop:
            self._loop.call_soon_threadsafe(self._hear)

    async def stop(self) -> None:
        """Returns once all that was put is done. What is put later is not."""
        self._queue.put(None)
        await asyncio.to_thread(self._thread.join)

    def _do_now(self, work: Callable[..., object], what: tuple[Any, ...]) -> None:
        self._is_on_loop = True
        try:
            work(*what)
        except BaseException as error:  # noqa: BLE001 - a Rust panic is no Exception
            fatal(self._name, error)
        self._is_on_loop = False
        self._hear()

    def _hear(self) -> None:
        """Makes the calls that were told. One of them may put more work, whose calls wait."""
        if self._is_heard:
            return
        self._is_heard = True
        try:
            while self._told:
                hear, what = self._told.popleft()
                hear(*what)
        except BaseException as error:  # noqa: BLE001 - a Rust panic is no Exception
            fatal(self._name, error)
        self._is_heard = False

    def _run(self) -> None:
        idle = self._idle
        try:
            while True:
                try:
                    found = self._queue.get(idle is None)
                except Empty:
                    idle = idle if idle is not None and idle() else None
                    continue
                if found is None:
                    return
                work, what = found
                work(*what)
                self._done_count += 1
                idle = self._idle
        except BaseException as error:  # noqa: BLE001 - a Rust panic is no Exception
            fatal(self._name, error)


class Environment:
    """The one that the process runs on.

    Attributes:
        has_short_ways: Whether usual appends skip the queue, and followers gather small blocks. The
            simulator runs with and without.
        monotonic_s: A clock that nobody sets.
        random: So many bytes that nobody can foresee.
    """

    worker = Worker
    has_short_ways = True
    monotonic_s: Callable[[], float] = staticmethod(time.monotonic)
    random: Callable[[int], bytes] = staticmethod(os.urandom)

    def clock_ns(self) -> int:
        """What the time is, ns since 1970; anybody may set it."""
        return time.time_ns()


THIS_MACHINE: Final = Environment()
