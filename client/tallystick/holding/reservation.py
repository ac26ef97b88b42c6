"""Holds: reserve funds before serving a request, then capture what it cost.

Leaving `async with client.holds.reserve(...) as hold` captures the observed usage, even after an
error or a task cancellation (transport/background_tasks.py).

The hold is renewed for as long as the block is open (holding/_renewal.py). Only the payee closes a
cross-ledger hold: the block never renews, captures or releases one.
"""

import asyncio
from collections.abc import Callable, Coroutine, Generator
from types import TracebackType
from typing import Any

from tallystick.errors import TallystickError
from tallystick.holding._hold import (
    AskPayer,
    Hold,
    adopt,
    end_in_background,
    is_inherited,
)
from tallystick.holding._renewal import charging
from tallystick.transport.background_tasks import BackgroundTasks, log_failure
from tallystick.transport.finalization import is_collecting
from tallystick.transport.fork_safety import running_loop

__all__ = ["AskPayer", "Hold", "Reservation"]


class Reservation:
    """A hold that has not been placed yet. Await it to place it, or use `async with` to also close
    it automatically.
    """

    def __init__(
        self,
        opened: Callable[[], Coroutine[Any, Any, Hold]],
        background_tasks: BackgroundTasks | None = None,
    ) -> None:
        self._open_hold = opened
        self._background_tasks = background_tasks or BackgroundTasks()
        self._hold: Hold | None = None

    def __await__(self) -> Generator[Any, None, Hold]:
        if self._hold is None:
            self._hold = yield from self._open_hold().__await__()
        return self._hold

    async def __aenter__(self) -> Hold:
        """Places the hold and starts renewing it automatically."""
        if self._hold is None:
            self._hold = await self._open_hold()
        else:
            adopt(self._hold)
        self._hold.keep_open()
        return self._hold

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Captures the observed usage and closes the hold, even if the task is cancelled."""
        hold = self._hold
        if hold is None or is_inherited(hold):
            return
        if kind is GeneratorExit and (running_loop() is None or is_collecting()):
            end_in_background(hold)  # a coroutine that is being destroyed cannot wait
            return
        if isinstance(error, TallystickError):
            error.retryable = False  # repeating the block would charge a second hold
        try:
            await hold.end(is_complete=error is None)
        except asyncio.CancelledError:
            self._background_tasks.start(hold.end(is_complete=False), charging(hold.id))
            raise
        except TallystickError as problem:
            if error is None:
                problem.retryable = False
                raise
            error.add_note(f"Failed to capture hold {hold.id.hex()}: {problem}")
            # notes on CancelledError or GeneratorExit are never shown
            if not isinstance(error, Exception):
                log_failure(charging(hold.id), problem)
