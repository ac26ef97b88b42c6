"""Finishes charges after their callers were cancelled.

When a customer hangs up, a web framework cancels the task that serves the request, and every
`await` in it, even in `finally`. So each charge runs in a task of its own, and the caller waits for
that. If the caller is cancelled, the task continues, and `client.close()` waits for it. Its errors
have no caller, so they are logged as errors of the logger `tallystick`.
"""

import asyncio
import logging
from collections.abc import Coroutine
from typing import Any, Final, Protocol, TypeVar

from tallystick_ledger.ids import HoldId

_LOG: Final = logging.getLogger("tallystick")
_T = TypeVar("_T")


class Charged(Protocol):
    """An open hold that must be charged before the client closes."""

    id: HoldId

    async def end(self, *, is_complete: bool = True) -> object:
        """Charges what was observed."""


class BackgroundTasks:
    """The unfinished work of one client."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()
        self._uncharged: dict[Charged, None] = {}  # in the order in which they are charged

    def begin(self, work: Coroutine[Any, Any, _T]) -> "asyncio.Task[_T]":
        """Starts a task that `close` waits for; the caller handles its errors."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def start(self, work: Coroutine[Any, Any, object], what: str) -> None:
        """Starts a task without a caller; if it fails, the log names it with `what`."""
        self.begin(work).add_done_callback(lambda done: _report(done, what))

    async def see_through(self, work: Coroutine[Any, Any, _T], what: str) -> _T:
        """Runs a task and returns its result; it continues if the caller is cancelled."""
        task = self.begin(work)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            task.add_done_callback(lambda done: _report(done, what))
            raise

    def owes(self, hold: Charged) -> None:
        """Notes a hold with observed usage that is not charged."""
        self._uncharged[hold] = None

    def charged(self, hold: Charged) -> None:
        """Forgets the hold, because it was charged or has ended."""
        self._uncharged.pop(hold, None)

    def forget(self) -> None:
        """Forgets all work of an event loop that has ended or belongs to a parent process."""
        self._tasks.clear()
        self._uncharged.clear()

    async def close(self, timeout_s: float) -> None:
        """Charges open holds for observed usage, and waits up to `timeout_s` for all tasks."""
        for hold in self._uncharged:
            self.start(hold.end(is_complete=False), f"Charging the hold {hold.id.hex()}")
        self._uncharged.clear()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)


def _report(task: "asyncio.Task[Any]", what: str) -> None:
    error = None if task.cancelled() else task.exception()
    if error is not None:
        report(what, error)


def report(what: str, error: BaseException) -> None:
    """Logs an error that has no caller."""
    _LOG.error("%s failed after its caller had gone: %s", what, error)
