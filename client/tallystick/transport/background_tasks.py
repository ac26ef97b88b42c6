"""Runs captures and other work that must finish even if the caller is cancelled.

When a customer disconnects, a web framework cancels the request's task, including any `await` in a
`finally` block. Captures and releases go on regardless, and their errors are then logged to the
`tallystick` logger. `client.close()` waits for them.
"""

import asyncio
import logging
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

from tallystick.transport.retry import TimeLeft

_LOG: Final = logging.getLogger("tallystick")
_T = TypeVar("_T")


class BackgroundTasks:
    """Tracks a client's background tasks and the calls that `close` must wait for."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()
        self._calls: dict[object, asyncio.Future[None] | None] = {}  # a future once `close` waits

    def spawn(self, work: Coroutine[Any, Any, _T]) -> "asyncio.Task[_T]":
        """Starts a background task that `close` will wait for. The caller must handle the task's
        errors.
        """
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def start(self, work: Coroutine[Any, Any, _T], what: str) -> "asyncio.Task[_T]":
        """Starts a tracked task, and logs any failure under the description `what`."""
        task = self.spawn(work)
        task.add_done_callback(lambda done: _on_task_done(done, what))
        return task

    async def run_shielded(self, work: Coroutine[Any, Any, _T], what: str) -> _T:
        """Awaits `work`, which keeps running even if the caller is cancelled."""
        task = self.spawn(work)
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            task.add_done_callback(lambda done: _on_task_done(done, what))
            raise
        return task.result()

    def begin_call(self, call: object) -> None:
        """Makes `close` wait for work that has no task of its own, until `end_call`."""
        self._calls.setdefault(call)

    def end_call(self, call: object) -> None:
        if ended := self._calls.pop(call, None):
            ended.set_result(None)

    def clear(self) -> None:
        """Drops all tracked work. Used when it belongs to a previous event loop."""
        self._tasks.clear()
        self._calls.clear()

    async def close(self, timeout_s: float) -> None:
        """Waits up to `timeout_s` for the current work, and for the tasks that take it over."""
        time = TimeLeft(timeout_s)
        pending: list[asyncio.Future[Any]] = [*self._tasks]
        for call, awaited in self._calls.items():
            ended = self._calls[call] = awaited or asyncio.Future()
            pending.append(ended)
        if pending:
            await asyncio.wait(pending, timeout=timeout_s)
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=time.left_s)


def _on_task_done(task: "asyncio.Task[Any]", what: str) -> None:
    error = None if task.cancelled() else task.exception()
    if error is not None:
        log_failure(what, error)


def log_failure(what: str, error: BaseException) -> None:
    """Logs a background task's failure when no caller is left to receive the exception."""
    _LOG.error("%s failed after its caller had gone: %s", what, error)
