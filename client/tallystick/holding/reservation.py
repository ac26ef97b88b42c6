"""Holds: reserve funds before serving a request, then capture what it cost.

Leaving `async with client.holds.reserve(...) as hold` captures the observed usage, even after an
error or a task cancellation (transport/background_tasks.py).

The hold is renewed for as long as the block is open (base/hold_renewal.py). Only the payee closes a
cross-ledger hold: the block never renews, captures or releases one.
"""

import asyncio
from collections.abc import Callable, Coroutine, Generator
from types import TracebackType
from typing import Any

from tallystick.errors import (
    TallystickError,
)
from tallystick.holding._hold import AskPayer, Hold, HoldRecords
from tallystick.transport.background_tasks import BackgroundTasks, log_failure

__all__ = ["AskPayer", "Hold", "HoldRecords", "Reservation"]


class Reservation:
    """A hold that has not been placed yet. Await it to place it, or use `async with` to also close
    it automatically.
    """

    def __init__(
        self,
        opened: Callable[[], Coroutine[Any, Any, Hold]],
        finisher: BackgroundTasks | None = None,
    ) -> None:
        self._opened = opened
        self._finisher = BackgroundTasks() if finisher is None else finisher
        self._hold: Hold | None = None

    def __await__(self) -> Generator[Any, None, Hold]:
        return self._open().__await__()

    async def __aenter__(self) -> Hold:
        """Places the hold and starts renewing it automatically."""
        hold = await self._open()
        hold.keep_open()
        return hold

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Captures the observed usage and closes the hold, even if the task is cancelled."""
        if self._hold is None:
            return
        if isinstance(error, TallystickError):
            error.retryable = False  # repeating the block would charge a second hold
        what = f"Charging the hold {self._hold.id.hex()}"
        try:
            await self._finisher.run_shielded(self._hold.end(is_complete=error is None), what)
        except TallystickError as problem:
            if error is None:
                problem.retryable = False
                raise
            error.add_note(f"Failed to capture hold {self._hold.id.hex()}: {problem}")
            # notes on CancelledError or GeneratorExit are never shown
            if not isinstance(error, Exception):
                log_failure(what, problem)

    async def _open(self) -> Hold:
        if self._hold is None:
            opening, finished = self._finisher.spawn_shielded(self._opened())
            try:
                await finished
            except asyncio.CancelledError:
                self._finisher.start(_release_abandoned_hold(opening), "Releasing a hold")
                raise
            self._hold = opening.result()
        return self._hold


async def _release_abandoned_hold(opening: "asyncio.Task[Hold]") -> None:
    """Releases a hold whose caller was cancelled while it was being placed.

    A replayed hold stays open, because the caller that placed it may still be using it.
    """
    await asyncio.wait([opening])
    if not opening.cancelled() and opening.exception() is None and not opening.result().replayed:
        await opening.result().end(is_complete=False)
