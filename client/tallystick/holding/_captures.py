"""The captures of one hold: their order, and what they have charged.

Invariants:

1. A capture is sent only after the previous one has ended, even if that one's caller has gone.
2. Extensions never wait for a capture, whose confirmation can take longer than the hold lasts. A
   capture does wait for an increase, which it may need.
3. Only the periodic captures since the last other capture can be refunded (`_refunds.py`).
"""

import asyncio
from dataclasses import dataclass, field

from tallystick.building.draft import build
from tallystick.errors import OutcomeUnknown
from tallystick.holding._meter import Report
from tallystick.holding._records_fast_path import PricedCapture
from tallystick.results import Receipt
from tallystick.transport.fork_safety import process_id
from tallystick_ledger.ids import HoldId
from tallystick_ledger.records import Capture, CaptureSource


@dataclass(slots=True)
class PeriodicCapture:
    """A capture of the usage so far, which may have been executed."""

    record: Capture | PricedCapture
    outcome: Receipt | OutcomeUnknown | None = None
    process: int = field(default_factory=process_id)


@dataclass(slots=True)
class CaptureQueue:
    """Orders the records that a hold's payee signs.

    Attributes:
        hold: The hold's ID.
        is_open: Whether none of these records has closed the hold.
        total: The amount captured so far, less the refund of an excess.
        floor: The total of the last capture that was not periodic, or that another handle made.
        periodic: The periodic captures since then, oldest first.
        postponed: The costliest report of the provider whose prompt a periodic capture has left
            out since then. A release captures it first.
        usage: The encoded usage of the latest capture that the SDK has priced.
        receipt: The receipt of the latest capture.
        sending_on: The event loop on which a record is in flight.
        waiting: One event for each waiting capture and each pending increase.
    """

    hold: HoldId
    is_open: bool = True
    total: int = 0
    floor: int = 0
    periodic: tuple[PeriodicCapture, ...] = ()
    postponed: Report | None = None
    usage: bytes = b""
    receipt: Receipt | None = None
    sending_on: asyncio.AbstractEventLoop | None = None
    waiting: tuple[asyncio.Event, ...] = ()

    @property
    def is_idle(self) -> bool:
        """Whether a record can be sent at once."""
        return not self.sending_on and not self.waiting

    def join(self) -> asyncio.Event:
        self.waiting += (asyncio.Event(),)
        return self.waiting[-1]

    async def wait(self, place: asyncio.Event) -> None:
        """Waits until no earlier capture or increase is left, and then leaves the queue.

        `place` is from `join`. The caller must send before its next `await`, or the next capture in
        the queue could overtake it. A record in flight on another event loop is not waited for,
        because that loop is an earlier one or the parent process's, and will never report its end.
        """
        try:
            while self.waiting[0] is not place or self.sending_on is asyncio.get_running_loop():
                place.clear()
                await place.wait()
        finally:
            self.leave(place)

    def leave(self, place: asyncio.Event | None) -> None:
        self.waiting = tuple(each for each in self.waiting if each is not place)
        if self.waiting:
            self.waiting[0].set()

    def next_capture(self, report: Report | None, *, final: bool) -> Capture | PricedCapture | None:
        """Returns the capture of a report, or None if that would add nothing.

        A capture cannot lower the total. A final one at the same cost is still made if its usage
        differs from the last captured one.
        """
        if report is None or report.cost < self.total:
            return None
        is_higher = report.cost > self.total
        if report.encoded:  # the hold has prices, so its capture carries the usage
            if report.encoded != self.usage and (final or is_higher):
                return PricedCapture(
                    self.hold, report.cost, report.total_source, final, report.encoded
                )
        elif is_higher:
            return build(Capture, self.hold, report.cost, report.source, final)
        return None

    def postpone(self, report: Report) -> None:
        """Keeps a report whose prompt a periodic capture leaves out, unless it is estimated."""
        is_costliest = self.postponed is None or report.cost > self.postponed.cost
        if is_costliest and report.total_source == CaptureSource.PROVIDER_REPORTED:
            self.postponed = report

    def on_ended(self) -> None:
        """Lets the next record go, however the one in flight has ended."""
        self.sending_on = None
        if self.waiting:
            self.waiting[0].set()

    def on_failed(self, record: object, error: BaseException) -> None:
        """Forgets a periodic capture that has failed, unless it may have been executed.

        In that case the error is stored, so that a refund can look up the envelope.
        """
        # Records are sent one at a time, so a periodic `record` is the last entry.
        if self.periodic and self.periodic[-1].record is record:
            if isinstance(error, OutcomeUnknown):
                self.periodic[-1].outcome = error
            else:
                self.periodic = self.periodic[:-1]

    def on_captured(self, record: Capture | PricedCapture, total: int, receipt: Receipt) -> None:
        """Stores the total, receipt and usage of a capture that has succeeded.

        A capture that was not periodic makes the whole total unrefundable, and replaces the
        postponed report.
        """
        # Records are sent one at a time, so a periodic `record` is the last entry.
        self.total, self.receipt = total, receipt
        if self.periodic and self.periodic[-1].record is record:
            self.periodic[-1].outcome = receipt
        else:
            self.floor, self.periodic, self.postponed = total, (), None
        if isinstance(record, PricedCapture):
            self.usage = record.usage
