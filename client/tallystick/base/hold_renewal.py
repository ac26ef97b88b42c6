"""Renews open holds in the background before they expire.

Inside `async with client.holds.reserve(...)`, the hold is extended whenever half of its lifetime
has passed, and observed usage is captured at the same time. A response can therefore take any
amount of time, and a crash loses at most half a lifetime of usage.

A hold is not extended if it was only awaited, if its payer is another process, or if it has been
idle for `limits.HOLD_IDLE_S`. Such a hold might never be closed, for example after a dropped
stream, so its observed usage is captured shortly before it expires.
"""

import asyncio
from typing import Final, Protocol

from tallystick import limits
from tallystick.errors import ConnectionFailed, OutcomeUnknown, TallystickError
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick_ledger.ids import HoldId

# The fraction of a hold's lifetime that remains when a renewal is due, and when a last capture is.
_HALF: Final = 0.5
_LAST_PART: Final = 0.25
_LEAST_PAUSE_S: Final = 0.5


class RenewableHold(Protocol):
    id: HoldId

    @property
    def is_open(self) -> bool:
        """Whether the hold is open, meaning that this process has not closed it."""

    @property
    def life_s(self) -> float:
        """The hold's lifetime without extensions, in seconds."""

    def left_s(self) -> float:
        """Returns the number of seconds until the hold expires."""

    async def prolong(self) -> None:
        """Extends the hold to expire one full lifetime from now."""

    async def charge_so_far(self) -> None:
        """Captures the usage observed so far, if this process is allowed to."""


class HoldRenewer:
    """Renews a hold that is in use, and captures its usage before it expires."""

    def __init__(self, hold: RenewableHold, finisher: BackgroundTasks) -> None:
        self._hold = hold
        self._finisher = finisher
        self._is_kept = False
        self._used_at_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def keep(self) -> None:
        """Starts renewing the hold automatically."""
        self.stop()
        self._is_kept = True
        self.record_use()

    def record_use(self) -> None:
        """Records that the hold was just used, and starts the timer if needed."""
        self._used_at_s = asyncio.get_running_loop().time()
        if self._timer is None:
            self._wait()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def renew_if_due(self) -> None:
        """Starts renewing or capturing the hold if it expires soon, or else resets the timer."""
        self._timer = None
        if not self._hold.is_open:
            return
        idle_s = asyncio.get_running_loop().time() - self._used_at_s
        self._is_kept = self._is_kept and idle_s < limits.HOLD_IDLE_S
        if self._hold.left_s() > self._due_s:  # the expiry was extended meanwhile
            self._wait()
        else:
            self._finisher.start(
                self._renew_or_capture(), f"Charging the hold {self._hold.id.hex()}"
            )

    @property
    def _due_s(self) -> float:
        return self._hold.life_s * (_HALF if self._is_kept else _LAST_PART)

    def _wait(self) -> None:
        left_s = self._hold.left_s()
        in_s = max(left_s - self._due_s, left_s / 2, _LEAST_PAUSE_S)
        self._timer = asyncio.get_running_loop().call_later(in_s, self.renew_if_due)

    async def _renew_or_capture(self) -> None:
        if self._is_kept:
            try:
                await self._hold.prolong()
            except (ConnectionFailed, OutcomeUnknown):
                pass  # retried at shorter intervals while time remains
            except TallystickError:  # the hold is closed or cannot be extended further
                self._is_kept = False
            if self._hold.is_open and self._hold.left_s() > 0:
                self._wait()
        await self._hold.charge_so_far()
