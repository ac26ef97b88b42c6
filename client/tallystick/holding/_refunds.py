"""Returns what a handle's periodic captures took beyond the call's final cost.

A capture can never lower a hold's total, and a refund cites one capture. So this module reads what
the closed hold has charged, and refunds its captures, newest first.

Invariants:

1. The payer still pays the total of every capture that was not a periodic one of this handle. Only
   a capture by ID that repeats a periodic total and leaves the hold open cannot be seen.
2. A handle tries once. After an error, its program may refund the amount itself.
"""

import asyncio
from copy import copy
from dataclasses import dataclass

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.base.rate_card_reader import CardReader
from tallystick.errors import CitationsFull, LookupFailed, OutcomeUnknown, TallystickError
from tallystick.holding._captures import CaptureQueue, PeriodicCapture
from tallystick.holding._meter import UsageMeter
from tallystick.keys.keyfile import Signer
from tallystick.reading.envelope_lookup import envelope_request
from tallystick.results import Receipt
from tallystick.transport.fork_safety import process_id
from tallystick_ledger.ids import HoldId, SequenceNumber
from tallystick_ledger.records import CorrectionReason, Refund
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.state_rows import HoldStatus


@dataclass(slots=True)
class ExcessRefund:
    """The refund of one hold."""

    connection: Connection
    captures: CaptureQueue
    meter: UsageMeter
    payee: Signer

    @property
    def owed(self) -> int:
        """The excess that has not been returned yet."""
        return max(0, self.captures.total - max(self.meter.cost, self.captures.floor))

    async def run(self) -> None:
        """Refunds the excess, if any. The periodic captures are forgotten, so it tries only once.

        Raises:
            LookupFailed: Part of the excess became a debt, which has no payment to refund.
        """
        periodic, self.captures.periodic = self.captures.periodic, ()
        # Nothing needs to be read if no periodic capture has exceeded the final cost.
        if all(each.record.amount <= self.meter.cost for each in periodic):
            return
        for cited, paid in (await self._read_payments(periodic)).items():
            if amount := min(paid, self.owed):
                await self._send(Refund(cited, amount, CorrectionReason.ERROR))
                self.captures.total -= amount
        if self.owed:
            raise LookupFailed("The excess became a debt.", advice="See client.claims.")

    async def _read_payments(
        self, periodic: tuple[PeriodicCapture, ...]
    ) -> dict[SequenceNumber, int]:
        """Returns what each capture to refund has paid, by its sequence number, newest first.

        It sets `captures.total` to what the ledger has charged. It also raises `captures.floor` to
        the total before the selected captures, so that `owed` covers only their part.
        """
        connection, hold = self.connection, self.captures.hold
        reader = CardReader(connection)
        row, terms = await reader.hold_with_terms(hold, self.payee, connection.valid_for_s)
        # `beyond` is what was charged above the reserved funds. The loop goes back through the
        # captures, and `prior_total` is the hold's total before those that it has selected.
        charged = prior_total = self.captures.total = row.captured + (terms.beyond if terms else 0)
        payments: dict[SequenceNumber, int] = {}
        # A final capture is never periodic, so the payer owes its whole total (invariant 1).
        is_final = row.status is HoldStatus.CAPTURED
        for capture in () if is_final else reversed(periodic):
            if sum(payments.values()) >= charged - self.meter.cost:  # enough to cover the excess
                break
            if capture.process != process_id():  # made before a fork, so the parent may refund it
                break
            if capture.record.amount < prior_total:  # another capture has raised the total since
                continue
            for sequence, effect in await read_effects(
                connection, hold, capture.outcome, self.payee
            ):
                # A claim is part of the total, but has moved no money that could be refunded.
                if effect.cause in {Cause.CAPTURE, Cause.CLAIM}:
                    prior_total -= effect.amount
                if effect.cause is Cause.CAPTURE:
                    payments[sequence] = payments.get(sequence, 0) + effect.amount
        self.captures.floor = max(self.captures.floor, prior_total)
        return payments

    async def _send(self, record: Refund) -> Receipt:
        """Sends a refund, and retries a few times if its block had no room for another refund."""
        for pause_s in limits.REFUND_PAUSES_S:
            try:
                return await self.connection.send(record, self.payee, None)
            except CitationsFull as error:
                # The refund may have been executed after all, and a retry could then pay it twice.
                if isinstance(error, OutcomeUnknown):
                    raise
                await asyncio.sleep(pause_s)
        return await self.connection.send(record, self.payee, None)

    def explain(self, error: TallystickError, owed: str) -> TallystickError:
        """Returns a copy of an error that names the amount that the payer is still owed."""
        error = copy(error)  # the captures of one envelope share their error
        problem = f"The call was charged {owed} too much, and the refund has failed."
        error.message = f"{problem} {error.message}"
        error.details = f"Hold {self.captures.hold.hex()}: {problem} {error.details}"
        error.retryable = False  # repeating the call would charge a second hold
        if self.captures.is_open:
            error.advice += " Then call hold.end() again."
        else:
            error.advice += " The hold is closed, and the client does not repeat the refund."
        return error


async def read_effects(
    connection: Connection, hold: HoldId, outcome: Receipt | OutcomeUnknown | None, signer: Signer
) -> list[tuple[SequenceNumber, Effect]]:
    """Returns one record's effects on a hold, each with that record's sequence number.

    `outcome` is the record's receipt, or its `OutcomeUnknown`. For the latter, the result is empty
    if the ledger has no receipt of the envelope.

    Raises:
        LookupFailed: The receipt's record is not found, or `outcome` is None because the event loop
            that sent the record has ended.
    """
    if isinstance(outcome, Receipt):
        request = envelope_request(outcome.sequence, None)
    elif isinstance(outcome, OutcomeUnknown):
        request = envelope_request(outcome.envelope_id, signer.principal)
    else:
        raise LookupFailed("The outcome of a capture is unknown.", advice="Check the history.")
    info = await connection.confirmer.find(request, [signer.key], connection.valid_for_s)
    if info.receipt is None:
        if isinstance(outcome, Receipt):
            raise LookupFailed(f"Record {outcome.sequence} was not found.")
        return []
    # The envelope may be shared with other calls, so the record's index in it is needed. Without
    # `record_indexes`, the record had an envelope of its own.
    if isinstance(outcome, Receipt):
        index = outcome.sequence - info.receipt.sequence
    else:
        index = outcome.record_indexes.start if outcome.record_indexes else 0
    effects = (x for x in info.effects if x.origin == hold and x.record_index == index)
    return [(info.receipt[index].sequence, effect) for effect in effects]
