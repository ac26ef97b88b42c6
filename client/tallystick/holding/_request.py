"""One call of `holds.reserve`: admit the hold, place it, and wrap it in a `Hold`.

Invariants:

1. A hold is signed again only after `TooLate`, or after its own confirmed rejection.
2. If the caller is cancelled, the hold that it has placed is released with the payee's key. A
   replayed hold belongs to an earlier call, and stays open.
3. With `batch_holds`, so is the hold of a caller that times out, unless it has an idempotency key:
   that error is retryable, and the retry needs the hold.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from tallystick.base.connection import Connection
from tallystick.base.repeated_requests import compared, first_result, has_ended
from tallystick.building.draft import require_amount
from tallystick.building.references import ResolvedReference
from tallystick.errors import (
    HoldExpired,
    HoldNotFound,
    InsufficientFunds,
    OutcomeUnknown,
    PayeeOverloaded,
    ReferenceUsed,
)
from tallystick.holding._default_payee import DefaultPayee
from tallystick.holding._hold import Hold, HoldRecords
from tallystick.holding._placement import SharedPlacement, SinglePlacement
from tallystick.holding._records_fast_path import ReserveRecord
from tallystick.holding._state import hold_state
from tallystick.holding.sizing import Sizing, WorstCase
from tallystick.keys.keyfile import Signer
from tallystick.results import Receipt
from tallystick.transport.retry import NO_DEADLINE, TimeLeft
from tallystick.transport.shared_envelopes import EnvelopeBatcher
from tallystick_ledger.ids import NO_ID, NS_PER_S, HoldId
from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.records import Reserve
from tallystick_ledger.state_rows import HoldRow


@dataclass(slots=True, eq=False)
class HoldRequest:
    """The arguments of `holds.reserve`.

    `record` has the amount and the expiry of the latest attempt. `life_s` is None if the caller has
    fixed the expiry. `releaser` is the key that can release an abandoned hold. `read_confirmed`
    reads holds from two nodes.
    """

    holds: HoldRecords
    connection: Connection
    default_payee: DefaultPayee
    read_confirmed: Callable[..., Awaitable[list[HoldRow | None]]]
    record: ReserveRecord
    maximum: int
    life_s: float | None
    reference: ResolvedReference
    sizing: Sizing
    signer: Signer | None
    payee: Signer | None
    note_id: Callable[[HoldId], None] | None
    valid_for_s: float | None
    deadline_s: float | None
    releaser: Signer | None = None

    async def open(self) -> Hold:
        """Places the hold, unless the payee's quotas would not cover its capture."""
        connection, quota = self.connection, None
        state = hold_state(connection)
        admission = state.admission
        time = NO_DEADLINE if self.deadline_s is None else TimeLeft(self.deadline_s)
        connection.background_tasks.begin_call(self)
        try:
            payee = self.payee or await self._find_payee(time)
            self.releaser = self.payee if state.hold_batcher is None else payee
            try:
                quota = await admission.admit(payee, time) if isinstance(payee, Signer) else None
            except PayeeOverloaded:
                if not (self.reference.replay and await self._is_key_used(time)):
                    raise
            hold = await self._place(state.hold_batcher, time)
        finally:
            connection.background_tasks.end_call(self)
            if quota is not None:
                quota.placing_count -= 1
        if quota is not None:
            admission.on_placed(quota, hold.id, hold.expires_at_ns)
        return hold

    async def _find_payee(self, time: TimeLeft) -> Signer | None:
        if self.record.mandate != NO_ID:  # which was given in the terms
            return self.connection.signers.get(self.signer)
        return await self.default_payee.find(self.signer, self.record.payee_account, time)

    async def _place(self, batcher: EnvelopeBatcher | None, time: TimeLeft) -> Hold:
        """Places the hold, retrying with smaller amounts if funds are insufficient."""
        record = self.record
        record.maximum = self.sizing.first(record.payee_account, self.maximum)
        if record.unique or record.destination is not None or self.valid_for_s is not None:
            batcher = None
        while True:
            placement = (
                SinglePlacement(self, time)
                if batcher is None
                else SharedPlacement(self, time, batcher)
            )
            placement.send()
            try:
                receipt = await self.connection.complete(placement)
            except asyncio.CancelledError:
                self._abandon(placement)
                raise
            except ReferenceUsed as error:
                return await self._first_hold(error, time)
            except OutcomeUnknown:
                if hold_state(self.connection).hold_batcher is not None and not record.unique:
                    self._abandon(placement)
                raise
            except InsufficientFunds:
                record.maximum = self.sizing.smaller(record.maximum)
                if not record.maximum or time.is_over:
                    raise
            else:
                return self._wrap(placement.hold, receipt)

    def dated_record(self) -> ReserveRecord:
        """Returns the record for an attempt that starts now."""
        record = self.record
        if self.life_s is not None:
            record.expires_at_ns = self.connection.time_in(self.life_s)
        if record.maximum is not self.maximum or not 0 <= record.expires_at_ns <= MAX_U64:
            record.maximum = require_amount(record.maximum)
            record.check()
        return record

    def _wrap(self, hold_id: HoldId, receipt: Receipt) -> Hold:
        hold = Hold(self.holds, hold_id, self.record, receipt, payer=self.signer, payee=self.payee)
        hold.sized_by(self.sizing, self.maximum)
        if self.payee is None:
            hold.paid_to(partial(self.default_payee.to_capture, self.signer, hold.payee_account))
        return hold

    async def _is_key_used(self, time: TimeLeft) -> bool:
        signer = self.connection.signers.get(self.signer)
        finder = self.connection.key_finder(signer.principal, signer, time.left_s)
        (original,) = await finder.find(Reserve.GROUP, [self.record.reference])
        return bool(original)

    async def _first_hold(self, error: ReferenceUsed, time: TimeLeft) -> Hold:
        """Returns the hold that was placed under the same idempotency key, in its current state.

        Raises:
            ReferenceUsed: `replay` is false, the requests may differ, or the hold has ended.
        """
        connection, record = self.connection, self.record
        if not isinstance(self.sizing, WorstCase):
            error = _compared_without_size(error, replace(record, maximum=self.maximum).to_record())
        first = first_result(error, self.reference)
        (row,) = await self.read_confirmed(
            [first.id], signer=connection.signers.get(self.signer), deadline_s=time.left_s
        )
        if row is None or not row.is_open or row.expires_at_ns <= connection.time_in(0):
            raise has_ended(error, "hold")
        if self.note_id is not None:
            self.note_id(row.hold)
        record.maximum, record.expires_at_ns = row.maximum, row.expires_at_ns
        hold = self._wrap(row.hold, first.receipt)
        if error.original is not None and isinstance(error.original.record, Reserve):
            hold.life_s = (error.original.record.expires_at_ns - row.created_at_ns) / NS_PER_S
        hold.captured_before(row.captured)
        return hold

    def _abandon(self, placement: SinglePlacement | SharedPlacement) -> None:
        """Releases a hold that has no caller, once it is known that the hold may exist."""

        async def release() -> None:
            if await placement.may_exist():
                with suppress(HoldNotFound, HoldExpired):
                    await self.holds.release(placement.hold, signer=self.releaser)

        if not placement.withdraw() and self.releaser and self.record.destination is None:
            self.connection.background_tasks.start(release(), "Releasing a hold")


def _compared_without_size(error: ReferenceUsed, request: Reserve) -> ReferenceUsed:
    """Compares a sized request again, because the first hold may have started at another amount."""
    original = error.original
    if error.same_request or original is None or not isinstance(original.record, Reserve):
        return error
    size = min(original.record.maximum, request.maximum)
    error = compared(error, replace(request, maximum=size), original)
    if error.same_request and size < request.maximum:
        error.same_request = None  # a record does not show the maximum of a sized hold
        error.say(
            f"The idempotency key was already used by record {error.original_sequence}, for a "
            "smaller hold whose maximum is unknown.",
            is_alone=True,
        )
        error.advice = (
            f"Check hold {original.made.hex()}. To replay a hold reliably, place it without sizing."
        )
    return error
