"""Keeps open holds alive, and limits the loss if the process dies.

While a block of `async with client.holds.reserve(...)` is open, its hold is extended whenever half
of its life is over, and observed usage is charged at the same time. So an answer can take as long
as it needs, and a process that dies loses at most what it served in half a life.

A hold that was only awaited, or whose payer is another process, is not extended here. It may never
be ended, for example after a cut stream, so observed usage is charged shortly before it expires.
The same happens to a block without new observations for `limits.HOLD_IDLE_S`.
"""

import asyncio
from typing import Final, Protocol

from tallystick import limits
from tallystick.errors import ConnectionFailed, OutcomeUnknown, TallystickError
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick_ledger.ids import HoldId

# The share of a hold's life that is left when something is due: in an open block, and without one.
_HALF: Final = 0.5
_LAST_PART: Final = 0.25
_LEAST_PAUSE_S: Final = 0.5


class RenewableHold(Protocol):
    """A hold that is kept alive."""

    id: HoldId

    @property
    def is_open(self) -> bool:
        """Whether this process has not ended it."""

    @property
    def life_s(self) -> float:
        """The length of its life without an extension."""

    def left_s(self) -> float:
        """Seconds until it expires."""

    async def prolong(self) -> None:
        """Extends the expiry to a whole life from now."""

    async def charge_so_far(self) -> None:
        """Charges what was observed, if this process may."""


class HoldRenewer:
    """Keeps one hold alive until it ends."""

    def __init__(self, hold: RenewableHold, finisher: BackgroundTasks) -> None:
        """Does nothing yet."""
        self._hold = hold
        self._finisher = finisher
        self._is_kept = False
        self._used_at_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def keep(self) -> None:
        """Starts to extend the hold, until its block ends."""
        self.stop()
        self._is_kept = True
        self.note_use()

    def note_use(self) -> None:
        """Notes that the hold is in use."""
        self._used_at_s = asyncio.get_running_loop().time()
        if self._timer is None:
            self._wait()

    def stop(self) -> None:
        """Stops the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def look(self) -> None:
        """Does what is due, or sets the timer again."""
        self._timer = None
        if not self._hold.is_open:
            return
        idle_s = asyncio.get_running_loop().time() - self._used_at_s
        self._is_kept = self._is_kept and idle_s < limits.HOLD_IDLE_S
        if self._hold.left_s() > self._due_s:  # the expiry was extended meanwhile
            self._wait()
        else:
            self._finisher.start(self._work(), f"Charging the hold {self._hold.id.hex()}")

    @property
    def _due_s(self) -> float:
        return self._hold.life_s * (_HALF if self._is_kept else _LAST_PART)

    def _wait(self) -> None:
        left_s = self._hold.left_s()
        in_s = max(left_s - self._due_s, left_s / 2, _LEAST_PAUSE_S)
        self._timer = asyncio.get_running_loop().call_later(in_s, self.look)

    async def _work(self) -> None:
        if self._is_kept:
            try:
                await self._hold.prolong()
            except (ConnectionFailed, OutcomeUnknown):
                pass  # tried again, and sooner, while there is time
            except TallystickError:  # it may not live longer, or has ended
                self._is_kept = False
            if self._hold.is_open and self._hold.left_s() > 0:
                self._wait()
        await self._hold.charge_so_far()
