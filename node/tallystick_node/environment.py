"""Clocks, randomness and worker threads, replaceable for simulation tests.

All of a node's outside dependencies are injected: an `Environment`, the peer transport
(peers/connections.py), the database (storage/database.py), and the event loop with its timers and
`run_in_executor`. tests/simulator replaces them, so that a whole cluster runs on one thread with
virtual time and disks that lose writes.

A `Worker` runs fire-and-forget jobs with little overhead per job.
"""

import asyncio
import math
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, Queue, SimpleQueue
from typing import Any, Final, TypeVarTuple

from tallystick_ledger.limits import MAX_ID_AHEAD_NS
from tallystick_node.fatal_errors import fatal
from tallystick_proto.clock import JUMP_WAIT_NS, GuardedClock

Arguments = TypeVarTuple("Arguments")


class Worker:
    """A thread that runs jobs in order and posts callbacks to the event loop.

    An exception in a job terminates the process.
    """

    def __init__(
        self, name: str, *, limit: int = 0, idle: Callable[[], bool] | None = None
    ) -> None:
        """Starts the worker thread.

        Args:
            name: The thread's name.
            limit: The queue length at which `put` blocks, or 0 for no limit.
            idle: Called repeatedly while the queue is empty, until it returns False.
        """
        self._name = name
        self._idle = idle
        self._queue: Queue[Any] | SimpleQueue[Any] = Queue(limit) if limit else SimpleQueue()
        self._put_count = self._done_count = 0
        self._callbacks: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._is_on_loop = self._is_running_callbacks = False
        with suppress(RuntimeError):  # without an event loop, `post_callback` is unavailable
            self._loop = asyncio.get_running_loop()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def put(
        self, work: Callable[[*Arguments], object], *arguments: *Arguments, is_small: bool = False
    ) -> None:
        """Queues the job `work(*arguments)`. Jobs run in order.

        `is_small` marks a job cheaper than a thread handoff, which runs inline when the worker is
        idle. Set it only on the event loop.
        """
        if is_small and self._put_count == self._done_count:
            self._run_fast_path(work, arguments)
            return
        self._put_count += 1
        self._queue.put((work, arguments))

    def post_callback(
        self, callback: Callable[[*Arguments], object], *arguments: *Arguments
    ) -> None:
        """Schedules a callback on the event loop from within a job.

        Callbacks run in order. If the job itself runs on the loop, they run right after it.
        """
        self._callbacks.append((callback, arguments))
        if not self._is_on_loop:
            self._loop.call_soon_threadsafe(self._run_callbacks)

    async def stop(self) -> None:
        """Finishes the queued jobs and stops the thread. Later jobs are never run."""
        self._queue.put(None)
        await asyncio.to_thread(self._thread.join)

    def _run_fast_path(self, work: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        self._is_on_loop = True
        try:
            work(*arguments)
        except BaseException as error:  # noqa: BLE001 - includes Rust panics
            fatal(self._name, error)
        self._is_on_loop = False
        self._run_callbacks()

    def _run_callbacks(self) -> None:
        """Runs the pending callbacks in order. Nested calls do nothing.

        A callback may queue more jobs, whose callbacks run afterwards.
        """
        if self._is_running_callbacks:
            return
        self._is_running_callbacks = True
        try:
            while self._callbacks:
                callback, arguments = self._callbacks.popleft()
                callback(*arguments)
        except BaseException as error:  # noqa: BLE001 - includes Rust panics
            fatal(self._name, error)
        self._is_running_callbacks = False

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
                work, arguments = found
                work(*arguments)
                del found, work, arguments  # or an idle worker could keep a snapshot of the state
                self._done_count += 1
                idle = self._idle
        except BaseException as error:  # noqa: BLE001 - includes Rust panics
            fatal(self._name, error)


class Environment:
    """A node's source of time, randomness and worker threads.

    Attributes:
        has_fast_paths: Whether to use the append fast path and batch small blocks on followers. The
            simulator tests both settings.
        monotonic_s: A monotonic clock.
        random: Returns the given number of cryptographically secure random bytes.
        wall_clock: The source of `clock_ns`. A node's own process guards it against jumps.
    """

    worker = Worker
    has_fast_paths = True
    monotonic_s: Callable[[], float] = staticmethod(time.monotonic)
    random: Callable[[int], bytes] = staticmethod(os.urandom)
    wall_clock = GuardedClock(lambda: time.time_ns())  # noqa: PLW0108 - tests replace the function

    def clock_ns(self) -> int:
        """Returns the wall-clock time in ns since the Unix epoch. It is not monotonic."""
        return self.wall_clock.now_ns()

    def clock_jump_ns(self) -> int:
        """Returns how far the system clock is ahead of `clock_ns` during an ignored jump, or 0."""
        return self.wall_clock.jump_ns()

    def clock_jump_left_ms(self, id_time_ns: int) -> int:
        """Returns how long a jump will be ignored, if an id's time fits that jump. Otherwise 0."""
        jump_ns = self.clock_jump_ns()
        if jump_ns and -JUMP_WAIT_NS <= id_time_ns - self.clock_ns() - jump_ns <= MAX_ID_AHEAD_NS:
            return math.ceil(self.wall_clock.jump_left_ns() / 1_000_000)
        return 0


THIS_MACHINE: Final = Environment()
