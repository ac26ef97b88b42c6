"""Runs captures and other work that must finish even if the caller is cancelled.

When a customer disconnects, a web framework cancels the request's task, including any `await` in a
`finally` block. Each capture therefore runs in its own task, which outlives a cancelled caller and
which `client.close()` waits for. Its errors are then logged to the `tallystick` logger.
"""

import asyncio
import logging
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from tallystick_ledger.ids import HoldId

_LOG: Final = logging.getLogger("tallystick")
_T = TypeVar("_T")


class UncapturedHold(Protocol):
    """A hold whose observed usage must be captured before the client closes."""

    id: HoldId

    async def end(self, *, is_complete: bool = True) -> object:
        """Captures the observed usage and closes the hold."""


class BackgroundTasks:
    """Tracks a client's background tasks and its holds with uncaptured usage."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()
        self._uncharged: dict[UncapturedHold, None] = {}  # an ordered set

    def spawn(self, work: Coroutine[Any, Any, _T]) -> "asyncio.Task[_T]":
        """Starts a background task that `close` will wait for. The caller must handle the task's
        errors.
        """
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def start(self, work: Coroutine[Any, Any, object], what: str) -> None:
        """Starts a tracked task, and logs any failure under the description `what`."""
        self.spawn(work).add_done_callback(lambda done: _on_task_done(done, what))

    async def run_shielded(self, work: Coroutine[Any, Any, _T], what: str) -> _T:
        """Awaits `work`, which keeps running even if the caller is cancelled."""
        if asyncio.current_task() in self._tasks:  # no caller can cancel this task
            return await work
        task, finished = self.spawn_shielded(work)
        try:
            await finished
        except asyncio.CancelledError:
            task.add_done_callback(lambda done: _on_task_done(done, what))
            raise
        return task.result()

    def spawn_shielded(
        self, work: Coroutine[Any, Any, _T]
    ) -> "tuple[asyncio.Task[_T], asyncio.Future[None]]":
        """Starts a task like `spawn`, and also returns a future that completes when the task ends.

        Cancelling the future does not cancel the task. This takes one callback, where `spawn` with
        `asyncio.shield` takes three.
        """
        loop = asyncio.get_running_loop()
        task, finished = loop.create_task(work), loop.create_future()
        self._tasks.add(task)
        task.add_done_callback(partial(self._on_shielded_done, finished))
        return task, finished

    def _on_shielded_done(self, finished: asyncio.Future[None], task: "asyncio.Task[Any]") -> None:
        self._tasks.discard(task)
        if not finished.done():
            finished.set_result(None)

    def track_hold(self, hold: UncapturedHold) -> None:
        """Registers a hold to be captured and closed when the client closes."""
        self._uncharged[hold] = None

    def charged(self, hold: UncapturedHold) -> None:
        self._uncharged.pop(hold, None)

    def clear(self) -> None:
        """Drops all tracked tasks and holds. Used when they belong to a previous event loop."""
        self._tasks.clear()
        self._uncharged.clear()

    async def close(self, timeout_s: float) -> None:
        """Closes all registered holds, and waits up to `timeout_s` for pending tasks."""
        for hold in self._uncharged:
            self.start(hold.end(is_complete=False), f"Charging the hold {hold.id.hex()}")
        self._uncharged.clear()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)


def _on_task_done(task: "asyncio.Task[Any]", what: str) -> None:
    error = None if task.cancelled() else task.exception()
    if error is not None:
        log_failure(what, error)


def log_failure(what: str, error: BaseException) -> None:
    """Logs a background task's failure when no caller is left to receive the exception."""
    _LOG.error("%s failed after its caller had gone: %s", what, error)
