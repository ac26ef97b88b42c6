"""Lets the concurrent captures and releases of one key share an envelope (`batch_captures`).

A principal has a quota of recent envelopes, and each envelope costs a signature. Captures
and releases can share one, because repeating them pays nothing. Transfers and holds cannot: a
caller that resends the envelope would repeat its neighbors' payments, and a hold's ID follows from
its envelope's ID and its index.

Invariants:

1. The envelope is not atomic, so the ledger judges each record alone.
2. A caller's receipt, error and deadline concern only its own record.
3. A record waits only while another envelope of its key is in flight, and then for at most
   `limits.CAPTURE_INTERVAL_S`.
"""

import asyncio
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, field
from functools import partial

from tallystick import limits
from tallystick.building.draft import Draft
from tallystick.building.envelopes import Unsigned
from tallystick.errors import OutcomeUnknown
from tallystick.keys.keyfile import Signer
from tallystick.results import Receipt, part_of_receipt
from tallystick.transport.submitter import Submitter
from tallystick.transport.unconfirmed_refusals import outcome_unknown
from tallystick_ledger.records import Capture, Release


@dataclass(slots=True, eq=False)
class BatchedRecord:
    """One caller's record in a shared envelope.

    Attributes:
        record: The record.
        deadline_s: The caller's timeout, counted from when the envelope is sent.
        future: Receives the receipt of this record alone, or its error.
        indexes: The record's place in the envelope, with its CONT records. Empty until it is sent.
        valid_until_ns: The envelope's expiry. Zero until it is sent.
    """

    record: Capture | Release
    deadline_s: float
    future: asyncio.Future[Receipt]
    indexes: range = range(0)
    valid_until_ns: int = 0

    def fail(self, error: BaseException) -> None:
        """Raises a copy of the envelope's error, because callers change their errors."""
        if self.future.done():
            return
        own = copy(error)
        own.__cause__ = error.__cause__
        if isinstance(own, OutcomeUnknown):
            own.record_indexes = self.indexes
        self.future.set_exception(own)


@dataclass(slots=True)
class _KeyQueue:
    """The records that wait for a key's next envelope. `sent_s` is in event loop time."""

    signer: Signer
    waiting: list[BatchedRecord] = field(default_factory=list)
    timer: asyncio.Handle | None = None
    in_flight_count: int = 0
    sent_s: float = 0.0


class CaptureBatcher:
    """Collects records by signing key, on one event loop."""

    def __init__(
        self, submitter: Callable[[], Submitter], new_draft: Callable[[Signer], Draft]
    ) -> None:
        self._submitter = submitter
        self._new_draft = new_draft
        self._queues: dict[bytes, _KeyQueue] = {}  # by public key

    def add(self, record: Capture | Release, signer: Signer, deadline_s: float) -> BatchedRecord:
        """Queues a record for its key's next envelope."""
        loop = asyncio.get_running_loop()
        queue = self._queues.get(signer.public_key)
        if queue is None:
            queue = self._queues[signer.public_key] = _KeyQueue(signer)
        batched = BatchedRecord(record, deadline_s, loop.create_future())
        queue.waiting.append(batched)
        if queue.timer is None and queue.in_flight_count:
            queue.timer = loop.call_at(queue.sent_s + limits.CAPTURE_INTERVAL_S, self._flush, queue)
        elif queue.timer is None:
            queue.timer = loop.call_soon(self._flush_first, queue)
        return batched

    def _flush_first(self, queue: _KeyQueue) -> None:
        """Sends the records of a key that has nothing in flight.

        Callers that share an envelope return together, so the client and the nodes would take turns
        working. An idle client therefore sends half of them first, and then works for one half
        while the nodes work for the other.
        """
        half = len(queue.waiting) // 2
        if half >= limits.MIN_CAPTURES_PER_HALF and self._submitter().is_idle:
            self._send_waiting(queue, half)
        if queue.in_flight_count:
            loop = asyncio.get_running_loop()
            queue.timer = loop.call_later(limits.CAPTURE_INTERVAL_S, self._flush, queue)
        else:
            self._flush(queue)

    def _flush(self, queue: _KeyQueue) -> None:
        """Sends the waiting records, and forgets a key that has nothing in flight."""
        if queue.timer is not None:
            queue.timer.cancel()
            queue.timer = None
        self._send_waiting(queue, len(queue.waiting))
        if not queue.in_flight_count:
            del self._queues[queue.signer.public_key]

    def _send_waiting(self, queue: _KeyQueue, count: int) -> None:
        records, queue.waiting = queue.waiting[:count], queue.waiting[count:]
        for start in range(0, count, limits.MAX_CAPTURES_PER_ENVELOPE):
            batch = records[start : start + limits.MAX_CAPTURES_PER_ENVELOPE]
            try:
                self._send(queue, batch)
            except Exception as error:  # noqa: BLE001 - a subclass's `draft` can raise anything
                for each in batch:
                    each.fail(error)

    def _send(self, queue: _KeyQueue, batch: list[BatchedRecord]) -> None:
        draft = self._new_draft(queue.signer)
        for each in batch:
            each.indexes = range(draft.add(each.record), draft.record_count)
            each.valid_until_ns = draft.valid_until_ns
        envelope = draft.unsigned()

        loop = asyncio.get_running_loop()
        longest_s = max(each.deadline_s for each in batch)
        timeouts = [
            loop.call_later(each.deadline_s, _time_out, each, envelope)
            for each in batch
            if each.deadline_s < longest_s
        ]
        queue.sent_s = loop.time()
        outcome = self._submitter().enqueue(
            envelope, queue.sent_s + longest_s, partial(_complete_accepted, batch)
        )
        queue.in_flight_count += 1
        outcome.add_done_callback(partial(self._on_outcome, queue, batch, timeouts))

    def _on_outcome(
        self,
        queue: _KeyQueue,
        batch: list[BatchedRecord],
        timeouts: list[asyncio.TimerHandle],
        outcome: asyncio.Future[Receipt],
    ) -> None:
        for timeout in timeouts:
            timeout.cancel()
        error = outcome.exception()
        for each in batch:
            if error is not None:
                each.fail(error)
            elif not each.future.done():
                each.future.set_result(part_of_receipt(outcome.result(), each.indexes))
        queue.in_flight_count -= 1
        if not queue.in_flight_count:
            self._flush(queue)


def _complete_accepted(batch: list[BatchedRecord], unconfirmed: Receipt) -> None:
    """Completes the accepted records, because only a rejection needs a second node's word."""
    for each in batch:
        own = part_of_receipt(unconfirmed, each.indexes)
        if own.ok and not each.future.done():
            each.future.set_result(own)


def _time_out(batched: BatchedRecord, envelope: Unsigned) -> None:
    """Ends one caller's wait. The envelope is still retried for the others."""
    try:
        batched.fail(outcome_unknown(envelope, "the deadline passed"))
    except Exception:  # noqa: BLE001 - signing has failed, which the submitter reports to all
        return
