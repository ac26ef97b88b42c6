"""A hold's records on their way to the ledger, each in its own envelope or in a shared one.

A record is encoded and queued before its caller first waits, and its state is kept here instead of
in a coroutine. So a call needs no task: if the caller is cancelled, a task can take over the wait.
"""

import asyncio
from typing import Generic, TypeAlias, TypeVar

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.base.hold_state import HoldState
from tallystick.building.draft import Draft, Encodable
from tallystick.building.hold_records import PricedCapture
from tallystick.keys.keyfile import Signer
from tallystick.results import Receipt
from tallystick.transport.retry import TimeLeft
from tallystick.transport.shared_envelopes import NO_PLACE, EnvelopeBatcher, PendingRecord
from tallystick_ledger.records import Capture, Release, ServedUsage

PayeeRecord: TypeAlias = Capture | PricedCapture | Release
_Record = TypeVar("_Record", bound=Encodable)


class HoldSubmission(PendingRecord, Generic[_Record]):
    """A `Submission` of one record. It gets an envelope of its own if `batcher` is None."""

    def __init__(
        self,
        connection: Connection,
        state: HoldState,
        record: _Record,
        signer: Signer | None,
        time: TimeLeft,
        batcher: EnvelopeBatcher | None,
    ) -> None:
        PendingRecord.__init__(self, state.loop)
        self.connection = connection
        self.admission = state.admission
        self.record = record
        self.signer = signer
        self.time = time
        self.batcher = batcher
        self._own_draft: Draft | None = None

    def draft(self) -> Draft:
        return self._own_draft or self.connection.draft_like(self.record, self.signer)

    def _enqueue(self, valid_for_s: float | None = None) -> None:
        connection, record, timeout_s = self.connection, self.record, self.time.left_s
        self.outcome, self.indexes = None, NO_PLACE
        self.encoded = record.encode(connection.environment.random_bytes(record.nonce_bytes))
        if self.batcher is None:
            draft = self._own_draft = connection.draft(self.signer, valid_for_s)
            self.add_to(draft)
            delivery = connection.submitter.begin(draft.unsigned(), timeout_s)
            asyncio.ensure_future(delivery).add_done_callback(self._on_delivered)
        else:
            signer = connection.signers.get(self.signer)
            if timeout_s is None:
                timeout_s = connection.valid_for_s + limits.DECISION_MARGIN_S
            self.timeout_s = timeout_s
            self.batcher.add(self, signer, connection.shared_draft, self._max_delay_s(signer))

    def _max_delay_s(self, _signer: Signer, /) -> float:
        return 0.0

    def _on_delivered(self, delivery: asyncio.Future[Receipt]) -> None:
        if not delivery.cancelled():  # by the end of the event loop
            self.complete(delivery.exception() or delivery.result())


class Settlement(HoldSubmission[PayeeRecord]):
    """A capture or a release. `expires_at_ns` is the hold's expiry, if the caller knows it."""

    expires_at_ns: int | None

    def send(self) -> None:
        self._enqueue()

    async def result(self) -> Receipt:
        """Returns the receipt, or raises the error. It may be called again after a cancellation."""
        connection, record = self.connection, self.record
        connection.background_tasks.begin_call(self)
        try:
            receipt = await connection.complete(self)
        finally:
            connection.background_tasks.end_call(self)
        self.admission.on_payee_record(record.hold, is_last=closes_hold(record))
        return receipt

    def _max_delay_s(self, signer: Signer, /) -> float:
        if self.timeout_s < limits.URGENT_CAPTURE_S:
            return 0.0
        return self.admission.capture_delay_s(signer, self.record.hold, self.expires_at_ns)


def closes_hold(record: PayeeRecord) -> bool:
    return isinstance(record, Release) or record.final


def describe(record: PayeeRecord) -> str:
    """Returns what the log calls this work if it fails."""
    verb = "Releasing" if isinstance(record, Release) else "Charging"
    return f"{verb} the hold {record.hold.hex()}"


def require_served_usage(usage: object) -> ServedUsage | None:
    if usage is None or isinstance(usage, ServedUsage):
        return usage
    raise TypeError(
        f"usage must be a ServedUsage, not {type(usage).__name__}: convert it with card.served(), "
        "or call capture_usage() or observe_usage()"
    )


def require_source(source: object) -> None:
    if not isinstance(source, int):
        raise TypeError(f"source must be a CaptureSource, not {type(source).__name__}")
