"""A capture, release or TAKE on its way to the ledger, in its own envelope or in a shared one.

Callbacks drive it, so it ends whether or not its caller still waits, and `client.close()` waits for
it. Only an outcome other than a plain success takes a task, which checks or resends it.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeAlias

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.base.rate_card_reader import CardReader
from tallystick.building.draft import Draft
from tallystick.errors import HoldExpired, HoldRefused, InvalidArgument, OutcomeUnknown
from tallystick.errors.refusals import unsent_receipt
from tallystick.holding._records_fast_path import PricedCapture
from tallystick.holding._state import hold_state
from tallystick.keys.keyfile import Signer
from tallystick.results import Receipt
from tallystick.transport.background_tasks import log_failure
from tallystick.transport.retry import TimeLeft
from tallystick.transport.shared_envelopes import PendingRecord
from tallystick_ledger.codes import Code
from tallystick_ledger.records import Capture, CaptureSource, Overrun, Release, ServedUsage, Take
from tallystick_ledger.state_rows import HoldRow, HoldStatus, TermsRow
from tallystick_proto.backoff import Backoff

PayeeRecord: TypeAlias = Capture | PricedCapture | Release | Take
_SOURCES: Final = frozenset(CaptureSource)
_FIRST_PAUSE_S: Final = 0.05
_LONGEST_PAUSE_S: Final = 2.0


class Settlement(PendingRecord):
    """A `Submission` of a payee's record. Start it with `send`.

    Attributes:
        result: Receives the receipt or the error. If it is cancelled, an error is logged instead.
        expires_at_ns: The hold's expiry, if the caller knows it.
        on_end: Called with the record and its receipt or error.
    """

    def __init__(
        self,
        connection: Connection,
        record: PayeeRecord,
        signer: Signer | None,
        time: TimeLeft,
        expires_at_ns: int | None = None,
        on_end: Callable[[PayeeRecord, Receipt | BaseException], None] | None = None,
    ) -> None:
        self._connection = connection
        self._state = hold_state(connection)
        self._record = record
        self._signer = signer
        self.time = time
        self.expires_at_ns = expires_at_ns
        self.on_end = on_end
        self.result: asyncio.Future[Receipt] = asyncio.Future(loop=connection.loop)
        self._own_draft: Draft | None = None
        self._has_task = False

    def send(self) -> None:
        connection, batcher = self._connection, self._state.capture_batcher
        self.prepare(self._record, connection, self.time)
        if batcher is None:
            draft = self._own_draft = connection.draft(self._signer, None)
            self.add_to(draft)
            delivery = connection.submitter.begin(draft.unsigned(), self.time.left_s)
            asyncio.ensure_future(delivery).add_done_callback(self._on_delivered)
        else:
            signer, delay_s = connection.signers.get(self._signer), 0.0
            left_s = self.time.left_s
            if (connection.valid_for_s if left_s is None else left_s) >= limits.URGENT_CAPTURE_S:
                admission, hold = self._state.admission, self._record.hold
                delay_s = admission.capture_delay_s(signer, hold, self.expires_at_ns)
            batcher.add(self, signer, connection.shared_draft, delay_s)
        connection.background_tasks.begin_call(self)

    def _follow(self, work: Coroutine[Any, Any, Receipt]) -> None:
        """Runs `work` in a task, and ends with its outcome."""
        self._has_task = True
        self._connection.background_tasks.spawn(work).add_done_callback(self._on_task_done)

    def draft(self) -> Draft:
        return self._own_draft or self._connection.draft_like(self._record, self._signer)

    def wake(self, result: Receipt | BaseException) -> None:
        if self._has_task:
            super().wake(result)
        elif isinstance(result, Receipt) and self._connection.needs_no_check(result):
            self._count_record()
            self._succeed(result)
        else:
            self.outcome = result  # which may be this caller's timeout
            self._follow(self._check())

    def _on_delivered(self, delivery: asyncio.Future[Receipt]) -> None:
        if not delivery.cancelled():  # by the end of the event loop
            self.complete(delivery.exception() or delivery.result())

    async def _check(self) -> Receipt:
        backoff = Backoff(_FIRST_PAUSE_S, _LONGEST_PAUSE_S)
        while True:
            try:
                receipt = await self._connection.complete(self)
            except HoldExpired as error:
                if self.time.is_over or not await self._was_too_soon(error):
                    raise
                await asyncio.sleep(backoff.next_delay_s())
                self.send()
            else:
                self._count_record()
                return receipt

    async def _was_too_soon(self, error: HoldExpired) -> bool:
        """Whether a late capture or release came before the ledger had marked its hold as expired.

        Each block marks only so many holds, and after an outage many expire at once.
        """
        if not closes_hold(self._record) or isinstance(error, OutcomeUnknown):
            return False
        reader, hold = CardReader(self._connection), self._record.hold
        ((row, terms),) = await reader.holds_with_terms([hold], self._signer, self.time.left_s)
        if row is None or terms is None or terms.overrun is Overrun.REJECT:
            return False
        return row.is_open or row.ended_at_ns > error.receipt.timestamp_ns

    def _count_record(self) -> None:
        self._state.admission.on_payee_record(self._record.hold, is_last=closes_hold(self._record))

    def _on_task_done(self, task: asyncio.Future[Receipt]) -> None:
        error = asyncio.CancelledError() if task.cancelled() else task.exception()
        if error is None:
            self._succeed(task.result())
            return
        if task.cancelled():
            self.result.cancel()
        elif self.result.cancelled():
            log_failure(describe(self._record), error)
        else:
            self.result.set_exception(error)
        self._end(error)

    def _succeed(self, receipt: Receipt) -> None:
        if not self.result.cancelled():
            self.result.set_result(receipt)
        self._end(receipt)

    def _end(self, outcome: Receipt | BaseException) -> None:
        self._connection.background_tasks.end_call(self)
        if self.on_end is not None:
            self.on_end(self._record, outcome)


def closes_hold(record: PayeeRecord) -> bool:
    return isinstance(record, Release) or (not isinstance(record, Take) and record.final)


def describe(record: PayeeRecord) -> str:
    """Returns what the log calls this work if it fails."""
    verb = {Release: "Releasing", Take: "Taking"}.get(type(record), "Charging")
    return f"{verb} the hold {record.hold.hex()}"


def refuse_excess(amount: int, row: HoldRow | None, terms: TermsRow | None) -> None:
    """Raises `HoldRefused` if the ledger would lower an amount to the hold's maximum."""
    if row is None or terms is None or terms.overrun is not Overrun.CAP or amount <= row.maximum:
        return
    if row.status in {HoldStatus.OPEN, HoldStatus.EXPIRED}:  # otherwise the ledger refuses it
        code = Code.CAPTURE_EXCEEDS_HOLD
        error = HoldRefused(code, 0, 0, unsent_receipt(code))
        error.advice = (
            "Have the hold extended, or charge only its maximum: pass cap=True to the SDK, or "
            "--cap to the command."
        )
        raise error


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
    if source not in _SOURCES:
        raise InvalidArgument(f"Invalid source: {source}. Expected a CaptureSource.")
