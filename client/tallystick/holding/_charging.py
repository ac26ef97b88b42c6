"""Decides what a hold's payee sends: periodic captures, the final capture, a release or a refund.

A `Charger` is made for one operation, because it refers to its hold, and a closed hold must be
freed at once. What lasts is in the hold's `UsageMeter` and `CaptureQueue`. A charger calls its
hold's methods instead of storing callbacks: with hundreds of calls in flight, each further object
per call makes the garbage collector run more often.
"""

import logging
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Final, Protocol

from tallystick.base.connection import Connection
from tallystick.errors import HoldExpired, HoldRefused, OutcomeUnknown, TallystickError
from tallystick.holding._captures import CaptureQueue, PeriodicCapture
from tallystick.holding._meter import Report, UsageMeter
from tallystick.holding._prices_fast_path import ModelPrices
from tallystick.holding._records_fast_path import PricedCapture
from tallystick.holding._refunds import ExcessRefund
from tallystick.holding._renewal import charging
from tallystick.holding._settlement import PayeeRecord, Settlement, closes_hold, describe
from tallystick.keys.keyfile import Signer
from tallystick.results import Receipt
from tallystick.transport.retry import NO_DEADLINE
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import HoldId, TimestampNs
from tallystick_ledger.records import Capture, CardTerms, Release

_LOG: Final = logging.getLogger("tallystick")


class ChargedHold(Protocol):
    """The part of `Hold` that a charger uses."""

    id: HoldId
    maximum: int
    expires_at_ns: TimestampNs

    async def release(self) -> Receipt:
        """Closes the hold and returns the uncaptured funds to the payer."""

    async def _read_prices(self, terms: CardTerms) -> ModelPrices:
        """Returns the prices of the hold's terms."""

    def _format(self, amount: int) -> str:
        """Returns an amount with its unit, or "" if the unit is unknown."""

    def _on_closed(self) -> None:
        """Called once the ledger has closed the hold."""

    def _on_close_failed(self, error: Exception) -> None:
        """Called with an error that may have left the hold open."""


@dataclass(slots=True)
class Charger:
    """Sends one hold's captures and releases, in order."""

    hold: ChargedHold
    connection: Connection
    meter: UsageMeter
    captures: CaptureQueue
    payee: Signer

    async def capture_all(self) -> None:
        """Makes a periodic capture of all usage so far."""
        await self._catch_up()
        await self._capture_periodically(self.meter.latest)

    async def capture_settled_part(self) -> None:
        """Makes a periodic capture that leaves out a prompt whose cost may still fall."""
        meter, terms = self.meter, self.meter.terms
        # Without terms or without a report, there is no prompt to leave out.
        if terms is None or not (meter.unpriced or meter.latest):
            await self.capture_all()
            return
        prices = await self.hold._read_prices(terms)  # noqa: SLF001 - of the protocol
        await self._catch_up()
        part = meter.settled_part(prices, terms, self.hold.maximum)
        if meter.latest is not None and part is not meter.latest:
            self.captures.postpone(meter.latest)
        await self._capture_periodically(part)

    async def send_in_order(self, record: Capture | Release) -> Receipt:
        """Sends a program's own record after all earlier ones, even if its caller is cancelled.

        Before a release, it captures a prompt that periodic captures have postponed.
        """
        captures = self.captures
        if captures.is_idle and captures.postponed is None:
            return await self._send(record)  # no task is needed: `_send` survives a cancellation
        # `wait` leaves `place`, so a second one holds back later records until this one is sent.
        place, barrier = captures.join(), captures.join()

        async def wait_and_send() -> Receipt:
            try:
                await captures.wait(place)
                if isinstance(record, Release):
                    await self._capture_postponed()
            finally:
                captures.leave(barrier)
            return await self._send(record)

        tasks = self.connection.background_tasks
        return await tasks.run_shielded(wait_and_send(), describe(record))

    def finish(self) -> Awaitable[None]:
        """Closes the hold at the cost of its last usage, and refunds any excess."""
        if self.captures.periodic:  # a cancellation must not interrupt a refund's steps
            work = self._close_and_refund()
            return self.connection.background_tasks.run_shielded(work, charging(self.hold.id))
        return self._close()

    async def _close(self) -> None:
        """Makes the final capture, or releases the hold if earlier captures cover the cost.

        An expired hold is an error only if usage remains unpaid. Any other error is passed to
        the hold's `_on_close_failed` before it is raised.
        """
        captures, meter = self.captures, self.meter
        try:
            if not captures.is_idle or meter.unpriced:
                await self._catch_up()
            if captures.is_open and (record := captures.next_capture(meter.latest, final=True)):
                try:
                    await self._send(record)
                except HoldRefused as error:
                    # CAPTURE_LOWERED means that a capture of which this handle has no receipt has
                    # taken more. The cost is then paid, and the hold only needs its release.
                    if not _is_confirmed(error, Code.CAPTURE_LOWERED):
                        raise
            if captures.is_open:
                await self.hold.release()
        except HoldExpired:
            # Expiry has released the rest, which is fine unless usage was lost.
            self.hold._on_closed()  # noqa: SLF001 - of the protocol
            if meter.observed > captures.total:
                raise
        except Exception as error:
            self.hold._on_close_failed(error)  # noqa: SLF001 - of the protocol
            raise

    async def _close_and_refund(self) -> None:
        """Closes the hold, and refunds what periodic captures took beyond the final cost.

        A hold that has ended already is no error if all usage is paid. If an excess remains after
        an error, the error names its amount.
        """
        refund = ExcessRefund(self.connection, self.captures, self.meter, self.payee)
        try:
            try:
                await self._close()
            except HoldRefused as error:
                is_unpaid = self.meter.observed > self.captures.total
                if is_unpaid or not _is_confirmed(error, Code.HOLD_ENDED):
                    raise
                # The hold was closed by its ID, or by an attempt with an unknown outcome.
                self.hold._on_closed()  # noqa: SLF001 - of the protocol
            await refund.run()
        except TallystickError as error:
            if not refund.owed:
                raise
            owed = self.hold._format(refund.owed)  # noqa: SLF001 - of the protocol
            raise refund.explain(error, owed or f"{refund.owed} minor units") from error

    async def _capture_periodically(self, report: Report | None) -> None:
        """Makes one non-final capture if the report costs more than has been captured."""
        captures = self.captures
        if captures.is_open and (record := captures.next_capture(report, final=False)):
            sent = self._send(record)
            # It is listed before the wait, so that `_on_outcome` knows that it can be refunded.
            captures.periodic += (PeriodicCapture(record),)
            await sent

    async def _capture_postponed(self) -> None:
        """Captures the postponed report, or the latest one if that costs less.

        An error is only logged, like that of a periodic capture. If it ended the release, the
        block's exit would charge all the usage that its program has waived.
        """
        postponed = self.captures.postponed
        if postponed is None:
            return
        try:
            await self._price_waiting_report()
            cheaper = self.meter.latest if self.meter.cost < postponed.cost else postponed
            await self._capture_periodically(cheaper)
        except Exception as error:  # noqa: BLE001 - no error may end the release
            # CAPTURE_LOWERED means that a capture by ID has taken more, so the prompt is paid.
            if not (isinstance(error, HoldRefused) and _is_confirmed(error, Code.CAPTURE_LOWERED)):
                _LOG.error("%s before its release failed: %s", charging(self.hold.id), error)

    async def _catch_up(self) -> None:
        """Prices a report that still waits for its rate card, and waits for earlier captures."""
        await self._price_waiting_report()
        await self.captures.wait(self.captures.join())

    async def _price_waiting_report(self) -> None:
        """Prices the report that `observe_usage` leaves if its read of the card does not finish."""
        meter, terms = self.meter, self.meter.terms
        if self.captures.is_open and meter.unpriced and terms is not None:
            prices = await self.hold._read_prices(terms)  # noqa: SLF001 - of the protocol
            report, meter.unpriced = meter.unpriced, None
            if report is not None:  # or `observe_usage` has priced it meanwhile
                meter.price(report, prices, terms)
                meter.store(report, self.hold.maximum)

    def _send(self, record: PayeeRecord) -> Awaitable[Receipt]:
        """Starts to send a capture or a release, and returns the future of its receipt.

        The send goes on even if that future is cancelled. Later records wait until `_on_outcome`.
        """
        connection, expires_at_ns = self.connection, self.hold.expires_at_ns
        settlement = Settlement(
            connection, record, self.payee, NO_DEADLINE, expires_at_ns, self._on_outcome
        )
        settlement.send()
        self.captures.sending_on = connection.loop
        return settlement.result

    def _on_outcome(self, record: PayeeRecord, outcome: Receipt | BaseException) -> None:
        """Records the result of a send in the capture queue, and lets the next record go."""
        self.captures.on_ended()
        if isinstance(outcome, BaseException):
            self.captures.on_failed(record, outcome)
            return
        if isinstance(record, Capture | PricedCapture):
            # Under overrun CAP, the ledger charges less than an amount above the hold's maximum.
            total = self.meter.billed(record.amount, self.hold.maximum)
            self.captures.on_captured(record, total, outcome)
        if closes_hold(record):
            self.hold._on_closed()  # noqa: SLF001 - of the protocol


def is_below_periodic_total(record: Capture, error: HoldRefused, captures: CaptureQueue) -> bool:
    """Whether a final capture was refused only because periodic captures had taken more."""
    is_refundable = bool(captures.periodic) and record.amount >= captures.floor
    return record.final and is_refundable and _is_confirmed(error, Code.CAPTURE_LOWERED)


def _is_confirmed(error: HoldRefused, code: Code) -> bool:
    return error.refusal is code and not isinstance(error, OutcomeUnknown)
