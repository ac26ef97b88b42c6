"""Renews open holds in the background, and decides when a long call captures.

| the hold | is renewed | captures |
|---|---|---|
| `reserve`, in its `with` block | by this process, at half its lifetime | after each renewal |
| `accept` or `serve` | by its payer; this process rereads the expiry | in each last quarter |
| an awaited `reserve`; idle for an hour; not extendable | no | in that last quarter |

A report renews a hold too, if that is due (`_shared_renewal.py`). A payee first rereads the expiry
just after its payer's renewal is due, so that it knows the new expiry during a later outage.

While a hold is renewed, its final usage can still be captured, so a capture leaves out a prompt
that a cache hit or the server's count may still make cheaper (`UsageMeter.settled_part`). A hold
that is not renewed might never be closed, for example after a dropped stream, so all of its usage
is captured before it expires.

If an outage defeats the capture or release that closes a hold, it is repeated for as long as the
ledger would accept it: for a priced hold, throughout the grace period after its expiry.
"""

import asyncio
import math
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol

from tallystick import limits
from tallystick.errors import (
    ConnectionFailed,
    FundsRefused,
    OutcomeUnknown,
    RecordRefused,
    TallystickError,
    TooLate,
)
from tallystick.holding._extension import ExtendedHold, Extender
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick.transport.deadline_timer import DeadlineTimer
from tallystick_ledger.ids import HoldId
from tallystick_proto.backoff import Backoff

# The fraction of a hold's lifetime that remains when a renewal is due, and when a last capture is.
_HALF: Final = 0.5
_LAST_PART: Final = 0.25
# The fraction that remains when a payee looks for its payer's renewal.
_AFTER_HALF: Final = 0.48
_MIN_PAUSE_S: Final = 0.5
_LONGEST_PAUSE_S: Final = 30.0
# The timer looks at all holds, so it fires at most this often.
_SWEEP_INTERVAL_S: Final = 0.05
# A capture states a total, so it is safe to repeat after any of these.
_OUTAGES: Final = (ConnectionFailed, OutcomeUnknown, TooLate)
_CAPTURED_LATER: Final = (
    "The usage may still be charged: while this client stays open, it repeats the capture for as "
    "long as the hold allows. Do not charge it with another hold."
)


class RenewableHold(ExtendedHold, Protocol):
    """The part of `Hold` that its timer uses."""

    _extender: Extender

    async def _charge_settled_part(self) -> None:
        """Like `charge_so_far`, but leaves out a prompt whose cost may still fall."""

    async def end(self, *, is_complete: bool = True) -> object:
        """Captures the observed usage and closes the hold."""


@dataclass(slots=True)
class _Schedule:
    """Whether a hold is extended and by whom, and when it was last used, in event loop time.

    `capture_at_s` is set while the next step only rereads the expiry. The capture follows then.
    `close_again` is set once closing has failed, and each step then repeats that.
    """

    is_renewed: bool
    used_at_s: float
    is_by_payer: bool = False
    capture_at_s: float | None = None
    close_again: Backoff | None = None

    def due_when_left_s(self, hold: RenewableHold) -> float:
        return hold.life_s * (_HALF if self.is_renewed and not self.is_by_payer else _LAST_PART)


class HoldRenewer:
    """Tracks a client's holds that are in use, with one timer for all of them."""

    def __init__(self, background_tasks: BackgroundTasks) -> None:
        self._background_tasks = background_tasks
        self._now_s = asyncio.get_running_loop().time
        # A hold stays in `_holds` until it is forgotten. It is in `_due_at_s` only while a further
        # step is scheduled for it.
        self._holds: dict[RenewableHold, _Schedule] = {}
        self._due_at_s: dict[RenewableHold, float] = {}
        self._timer = DeadlineTimer(self._sweep)
        self._is_closing = False

    def renew(self, hold: RenewableHold) -> None:
        """Starts renewing a hold."""
        schedule = self._holds[hold] = _Schedule(True, self._now_s())
        self._set_timer(hold, schedule)

    def record_use(self, hold: RenewableHold) -> None:
        """Ensures that a hold's usage is captured before it expires or the client closes.

        It also restarts the idle time, after which a hold is no longer renewed.
        """
        schedule = self._holds.get(hold)
        if schedule is None:
            is_by_payer = _extender_of(hold).is_by_payer
            # `renew` was not called, so the hold counts as renewed only if its payer renews it.
            schedule = self._holds[hold] = _Schedule(is_by_payer, 0.0, is_by_payer)
        schedule.used_at_s = self._now_s()
        if hold not in self._due_at_s:
            self._set_timer(hold, schedule)

    def on_close_failed(
        self, hold: RenewableHold, error: Exception, grace_s: float, *, is_unpaid: bool
    ) -> None:
        """Ends a hold's renewals, and schedules another attempt to close it, if that may succeed.

        The hold can be closed until `grace_s` after its expiry, and blocks its payer's limits that
        long. So even a release is repeated then. If usage is unpaid, this method adds a warning
        against charging it again to the error's advice.
        """
        if schedule := self._holds.get(hold):
            schedule.is_renewed = False
        # Under a mandate, a late capture is refused until the payer has the funds.
        passing = FundsRefused if isinstance(error, RecordRefused) else _OUTAGES
        may_succeed = isinstance(error, passing) or getattr(error, "retryable", False)
        left_s = hold.left_s() + grace_s
        if self._is_closing or not (may_succeed and (is_unpaid or grace_s)):
            return
        if left_s <= 0:
            self.forget(hold)
            return
        schedule = self._holds.setdefault(hold, _Schedule(False, self._now_s()))
        schedule.close_again = schedule.close_again or Backoff(_MIN_PAUSE_S, _LONGEST_PAUSE_S)
        self._wake_in(hold, min(schedule.close_again.next_delay_s(), left_s / 2))
        # One envelope's captures share their error.
        if is_unpaid and isinstance(error, TallystickError) and _CAPTURED_LATER not in error.advice:
            error.advice = f"{error.advice} {_CAPTURED_LATER}"

    def forget(self, hold: RenewableHold) -> None:
        self._holds.pop(hold, None)
        self._due_at_s.pop(hold, None)

    def end_all(self) -> None:
        """Starts to capture and close all holds."""
        holds, self._holds, self._due_at_s = self._holds, {}, {}
        self._timer.cancel()
        self._is_closing = True
        for hold in holds:
            self._background_tasks.start(hold.end(is_complete=False), charging(hold.id))

    def _set_timer(self, hold: RenewableHold, schedule: _Schedule) -> None:
        """Schedules a hold's next renewal or capture.

        If its payer renews it, an earlier step rereads the expiry, just after that renewal is due.
        """
        schedule.capture_at_s = None
        left_s = hold.left_s()
        pause_s = left_s - schedule.due_when_left_s(hold)
        if pause_s <= 0:  # a step has failed or is overdue, so retry at ever shorter intervals
            pause_s = left_s / 2
        elif schedule.is_by_payer and schedule.is_renewed and pause_s > 2 * _MIN_PAUSE_S:
            # There is time for two steps of at least the minimum pause: the reread and the capture.
            schedule.capture_at_s = self._now_s() + pause_s
            pause_s = left_s - hold.life_s * _AFTER_HALF
        self._wake_in(hold, pause_s)

    def _wake_in(self, hold: RenewableHold, pause_s: float) -> None:
        due_at_s = self._due_at_s[hold] = self._now_s() + max(pause_s, _MIN_PAUSE_S)
        self._timer.schedule(due_at_s)

    def _sweep(self, now_s: float) -> float:
        """Starts the steps that are due, and returns when to look again.

        A step renews a hold and captures its usage. If the hold has `capture_at_s`, that time is
        still to come, and the step only rereads the expiry. A renewal or a reread sets the hold's
        next timer itself. After a capture alone, the next report of usage sets it.
        """
        for hold in [hold for hold, due_at_s in self._due_at_s.items() if due_at_s <= now_s]:
            schedule = self._holds[hold]
            if schedule.close_again is not None:
                del self._due_at_s[hold]
                self._background_tasks.start(hold.end(is_complete=False), charging(hold.id))
                continue
            if now_s - schedule.used_at_s >= limits.HOLD_IDLE_S:
                schedule.is_renewed = False
            capture_at_s, schedule.capture_at_s = schedule.capture_at_s, None
            # The timer was set for a renewal or a reread that is no longer wanted, and the last
            # capture is not due yet.
            if not schedule.is_renewed and hold.left_s() > schedule.due_when_left_s(hold):
                self._set_timer(hold, schedule)
                continue
            if capture_at_s is None:
                del self._due_at_s[hold]
                work = self._renew_and_capture(hold, schedule)
            else:
                self._due_at_s[hold] = math.inf  # a report's timer would replace `capture_at_s`
                work = self._reread_expiry(hold, capture_at_s)
            self._background_tasks.start(work, charging(hold.id))
        return max(min(self._due_at_s.values(), default=math.inf), now_s + _SWEEP_INTERVAL_S)

    async def _reread_expiry(self, hold: RenewableHold, capture_at_s: float) -> None:
        """Learns whether the payer has renewed a hold, and then schedules the hold's capture.

        For such a hold, the extender's `renew` only reads. Its error is ignored, because
        `_renew_and_capture` reads again and handles an error that lasts.
        """
        try:
            with suppress(TallystickError):
                await _extender_of(hold).renew(hold)
        finally:
            if hold in self._holds:  # it may have closed during the read
                self._wake_in(hold, capture_at_s - self._now_s())

    async def _renew_and_capture(self, hold: RenewableHold, schedule: _Schedule) -> None:
        """Renews a hold if it is still being renewed, and captures its usage so far.

        While the hold will probably stay open, a prompt whose cost may still fall is left out.
        """
        # A hold leaves `_holds` when it closes, which can happen before or during the renewal.
        if schedule.is_renewed and hold in self._holds:
            try:
                await _extender_of(hold).renew(hold)
            except (ConnectionFailed, OutcomeUnknown):
                pass  # retried at shorter intervals while time remains
            except TallystickError:  # the hold is closed or cannot be extended further
                schedule.is_renewed = False
            if hold in self._holds and hold.left_s() > 0:
                self._set_timer(hold, schedule)
        if schedule.is_renewed and _is_renewal_expected(hold):
            await hold._charge_settled_part()  # noqa: SLF001 - of the protocol
        else:
            await hold.charge_so_far()


def _extender_of(hold: RenewableHold) -> Extender:
    return hold._extender  # noqa: SLF001 - of the protocol


def _is_renewal_expected(hold: RenewableHold) -> bool:
    """Whether a hold will probably stay open for the capture of its final usage."""
    left_s = hold.left_s()
    if left_s > hold.life_s * _LAST_PART:
        return True
    return left_s > limits.CAPTURE_MARGIN_S and _extender_of(hold).may_renewal_be_late()


def charging(hold: HoldId) -> str:
    """Returns what the log calls a capture that fails in the background."""
    return f"Charging the hold {hold.hex()}"
