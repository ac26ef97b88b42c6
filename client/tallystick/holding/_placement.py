"""A RESERVE on its way to the ledger, in an envelope of its own or in a shared one.

Both classes are a `Submission`, whose `hold` is the ID of the latest attempt's hold. `note_id`
learns each ID before the hold is sent.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Protocol

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.building.draft import Draft, unsigned_fast_path
from tallystick.errors import TallystickError
from tallystick.holding._records_fast_path import ReserveRecord
from tallystick.holding._state import hold_state
from tallystick.keys.keyfile import Signer
from tallystick.results import Receipt
from tallystick.transport.retry import TimeLeft
from tallystick.transport.shared_envelopes import EnvelopeBatcher, PendingRecord
from tallystick_ledger.ids import HoldId, object_id


class Request(Protocol):
    connection: Connection
    record: ReserveRecord
    signer: Signer | None
    releaser: Signer | None
    note_id: Callable[[HoldId], None] | None
    valid_for_s: float | None

    def dated_record(self) -> ReserveRecord:
        """Returns the record for an attempt that starts now."""


class SinglePlacement:
    """A hold in an envelope of its own. Cancelling the wait stops its delivery."""

    def __init__(self, request: Request, time: TimeLeft) -> None:
        self._request = request
        self.time = time

    def send(self) -> None:
        request, connection = self._request, self._request.connection
        record, timeout_s = request.dated_record(), self.time.left_s
        signer, valid_for_s = connection.signers.get(request.signer), request.valid_for_s
        if valid_for_s is None:
            valid_for_s = connection.valid_for_s
        if timeout_s is None:
            timeout_s = valid_for_s + limits.DECISION_MARGIN_S
        envelope = unsigned_fast_path(
            record, connection.ledger_id, signer, valid_for_s, connection.ledger_time
        )
        hold = object_id(connection.ledger_id, signer.principal, envelope.envelope_id, 0)
        self.hold = HoldId(hold)
        if request.note_id is not None:
            request.note_id(self.hold)
        self._envelope = envelope
        self.valid_until_ns: int = envelope.valid_until_ns
        self._delivery = connection.submitter.begin(envelope, timeout_s)

    def wait(self) -> Awaitable[Receipt]:
        return self._delivery

    def draft(self) -> Draft:
        request = self._request
        return request.connection.draft_like(request.record, request.signer)

    def withdraw(self) -> bool:
        """Returns whether the hold was never sent, and will not be."""
        return not self._envelope.signed

    async def may_exist(self) -> bool:
        """Sends the same bytes again, and returns whether they may have placed the hold.

        With `batch_holds`, this outlasts the caller's deadline, and an error counts as True, as it
        does for a shared hold. Otherwise an error counts as False, so that no release is sent.
        """
        connection = self._request.connection
        is_batching = hold_state(connection).hold_batcher is not None
        timeout_s = None if is_batching else self.time.left_s
        try:
            return (await connection.submitter.submit(self._envelope, timeout_s)).ok
        except TallystickError:
            return is_batching


class SharedPlacement(PendingRecord):
    """A hold in a shared envelope, which is delivered whatever becomes of this caller."""

    def __init__(self, request: Request, time: TimeLeft, batcher: EnvelopeBatcher) -> None:
        self._request = request
        self.time = time
        self._batcher = batcher
        self.needs_outcome = request.releaser is not None
        # The envelope is filled outside the caller's task.
        self._context = None if request.note_id is None else copy_context()

    def send(self) -> None:
        request = self._request
        connection = request.connection
        self.prepare(request.dated_record(), connection, self.time)
        self._batcher.add(self, connection.signers.get(request.signer), connection.shared_draft)

    def add_to(self, draft: Draft) -> None:
        self.hold = HoldId(draft.next_id())
        if self._context is not None and self._request.note_id is not None:
            self._context.run(self._request.note_id, self.hold)
        PendingRecord.add_to(self, draft)

    def draft(self) -> Draft:
        return self._request.connection.draft_like(self._request.record, self._request.signer)

    def withdraw(self) -> bool:
        """Returns whether the hold was never sent, and will not be."""
        if not self.indexes:
            self.complete(asyncio.CancelledError())
        return not self.indexes

    async def may_exist(self) -> bool:
        """Waits for the envelope's outcome, and returns False if the hold was rejected."""
        while self.outcome is None:
            with suppress(TallystickError):
                await self.wait()
        # The failure of a second delivery says nothing about the first.
        return not isinstance(self.outcome, Receipt) or self.outcome.ok
