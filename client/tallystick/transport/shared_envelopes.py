"""Lets concurrent records of one key share an envelope (`batch_captures` and `batch_holds`).

A principal has a quota of recent envelopes, and each envelope costs a signature. Captures and
releases can share one, because repeating them pays nothing. Holds can, because a hold pays nobody.
The two kinds never mix, so an envelope of captures is always safe to repeat.

Invariants:

1. The envelope is not atomic, so the ledger judges each record alone.
2. A caller's receipt, error and deadline concern only its own record, which it has encoded itself.
3. A place in an envelope, and thus a hold's ID, is offered to only one record.
4. A record waits for at most `limits.CAPTURE_INTERVAL_S`, and only while another envelope of its
   key is in flight, unless its caller allows a delay.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from tallystick import limits
from tallystick.building.draft import Draft, Encodable
from tallystick.building.envelopes import Unsigned
from tallystick.environment import Environment
from tallystick.errors import OutcomeUnknown, RecordRefused
from tallystick.keys.keyfile import Signer
from tallystick.results import Receipt, part_of_receipt
from tallystick.transport.retry import TimeLeft
from tallystick.transport.submitter import Submitter
from tallystick.transport.unconfirmed_refusals import as_outcome_unknown, outcome_unknown

_NO_PLACE: Final = range(0)


class Sender(Protocol):
    environment: Environment
    loop: asyncio.AbstractEventLoop | None


class PendingRecord:
    """A record on its way to the ledger, whose delivery goes on if its caller is cancelled.

    Attributes:
        encoded: The record with its CONT records.
        deadline: When its caller stops waiting, in event loop time. None is the envelope's expiry.
        needs_outcome: Whether delivery should go on after that, for a later `wait`.
        indexes: Its place in the envelope. Empty until it has one.
        valid_until_ns: The envelope's expiry.
        outcome: The receipt of this record alone, or its error. None while it is pending.
    """

    needs_outcome = False

    def prepare(self, record: Encodable, sender: Sender, time: TimeLeft) -> None:
        """Starts an attempt. Encoding the record here keeps any error from its neighbors."""
        self.encoded = record.encode(sender.environment.random_bytes(record.nonce_bytes))
        self.deadline = time.ends_s
        self.indexes = _NO_PLACE
        self.valid_until_ns = 0
        self.outcome: Receipt | BaseException | None = None
        self._loop = sender.loop
        self._waiter: asyncio.Future[Receipt] | None = None

    def add_to(self, draft: Draft) -> None:
        index = draft.add_encoded(self.encoded)
        self.indexes = range(index, draft.record_count)
        self.valid_until_ns = draft.valid_until_ns

    def wait(self) -> asyncio.Future[Receipt]:
        """Returns a new future for the outcome. Cancelling it ends only that wait."""
        waiter = self._waiter = asyncio.Future(loop=self._loop)
        if self.outcome is not None:
            self.wake(self.outcome)
        return waiter

    def complete(self, outcome: Receipt | BaseException) -> None:
        if self.outcome is None:
            self.outcome = outcome
            self.wake(outcome)

    def wake(self, result: Receipt | BaseException) -> None:
        """Ends the current wait, if there is one."""
        waiter, self._waiter = self._waiter, None
        if waiter is None or waiter.done():
            return
        if isinstance(result, Receipt):
            waiter.set_result(result)
        elif isinstance(result, StopIteration):  # which a future refuses
            waiter.set_exception(RuntimeError("a callback raised StopIteration"))
        else:
            waiter.set_exception(result)


@dataclass(slots=True)
class _KeyQueue:
    """The records that wait for a key's next envelope. Times are in event loop time.

    Attributes:
        is_delayed: Whether the records wait for more, even while nothing is in flight.
        sent_s: When the latest envelope was sent.
    """

    signer: Signer
    new_draft: Callable[[Signer], Draft]
    waiting: deque[PendingRecord] = field(default_factory=deque)
    timer: asyncio.Handle | None = None
    in_flight_count: int = 0
    is_delayed: bool = False
    sent_s: float = 0.0


class EnvelopeBatcher:
    """Collects records of one kind by signing key, on one event loop."""

    def __init__(self, submitter: Submitter) -> None:
        self._submitter = submitter
        self._queues: dict[bytes, _KeyQueue] = {}  # by public key
        self._is_closing = False

    def add(
        self,
        record: PendingRecord,
        signer: Signer,
        new_draft: Callable[[Signer], Draft],
        max_delay_s: float = 0.0,
    ) -> None:
        """Queues a record for its key's next envelope."""
        queue = self._queues.get(signer.key.public_key)
        if queue is None:
            queue = self._queues[signer.public_key] = _KeyQueue(signer, new_draft)
        queue.waiting.append(record)
        if len(queue.waiting) == 1:
            self._schedule(queue, 0.0 if self._is_closing else max_delay_s)
        elif queue.is_delayed and (
            not max_delay_s or len(queue.waiting) >= limits.MAX_CAPTURES_PER_ENVELOPE
        ):
            self._schedule(queue)

    def stop_delaying(self) -> None:
        """Sends all delayed records, and delays no later one."""
        self._is_closing = True
        for queue in self._queues.values():
            if queue.is_delayed:
                self._schedule(queue)

    def _schedule(self, queue: _KeyQueue, delay_s: float = 0.0) -> None:
        loop = asyncio.get_running_loop()
        if queue.timer is not None:
            queue.timer.cancel()
        queue.is_delayed = delay_s > limits.CAPTURE_INTERVAL_S
        if queue.is_delayed:
            queue.timer = loop.call_later(delay_s, self._flush, queue)
        elif queue.in_flight_count:
            queue.timer = loop.call_at(queue.sent_s + limits.CAPTURE_INTERVAL_S, self._flush, queue)
        else:
            queue.timer = loop.call_soon(self._flush_first, queue)

    def _flush_first(self, queue: _KeyQueue) -> None:
        """Sends the records of a key that has nothing in flight.

        Callers that share an envelope return together, so the client and the nodes would take turns
        working. An idle client therefore sends half of them first, and then works for one half
        while the nodes work for the other.
        """
        half = len(queue.waiting) // 2
        if half >= limits.MIN_CAPTURES_PER_HALF and self._submitter.is_idle:
            self._send_waiting(queue, keep_count=half)
        if queue.in_flight_count:
            self._schedule(queue)
        else:
            self._flush(queue)

    def _flush(self, queue: _KeyQueue) -> None:
        """Sends the waiting records, and forgets a key that has nothing in flight."""
        if queue.timer is not None:
            queue.timer.cancel()
        queue.timer, queue.is_delayed = None, False
        self._send_waiting(queue)
        if not queue.in_flight_count:
            del self._queues[queue.signer.public_key]

    def _send_waiting(self, queue: _KeyQueue, keep_count: int = 0) -> None:
        while (count := len(queue.waiting) - keep_count) > 0:
            try:
                draft = queue.new_draft(queue.signer)
            except Exception as error:  # noqa: BLE001 - a program's own clock can raise anything
                queue.waiting.popleft().complete(error)
                continue
            if batch := _fill(draft, queue.waiting, min(count, limits.MAX_CAPTURES_PER_ENVELOPE)):
                self._send(queue, _SharedEnvelope(draft.unsigned(), batch))

    def _send(self, queue: _KeyQueue, shared: "_SharedEnvelope") -> None:
        deadline = shared.start_timeouts(self._submitter.give_up_at(shared.envelope))
        delivery = self._submitter.enqueue(shared.envelope, deadline, shared.complete_accepted)
        delivery.add_done_callback(partial(self._on_delivered, queue, shared))
        queue.sent_s = asyncio.get_running_loop().time()
        queue.in_flight_count += 1

    def _on_delivered(
        self, queue: _KeyQueue, shared: "_SharedEnvelope", delivery: asyncio.Future[Receipt]
    ) -> None:
        error = delivery.exception()
        if isinstance(error, OutcomeUnknown) and any(x.needs_outcome for x in shared.records):
            shared.wake_all(error)
            deadline = self._submitter.give_up_at(shared.envelope)
            again = self._submitter.enqueue(shared.envelope, deadline, shared.complete_accepted)
            again.add_done_callback(shared.complete_all)
        else:
            shared.complete_all(delivery)
        queue.in_flight_count -= 1
        if not queue.in_flight_count and not queue.is_delayed:
            self._flush(queue)


def _fill(draft: Draft, waiting: deque[PendingRecord], count: int) -> list[PendingRecord]:
    """Moves up to `count` records into a draft, and returns them."""
    batch = []
    for _ in range(count):
        record = waiting.popleft()
        if record.outcome is not None:  # its caller has withdrawn it
            continue
        try:
            record.add_to(draft)
        except BaseException as error:  # noqa: BLE001 - from `note_id`
            record.complete(error)
            break  # the next record would get the ID that this caller has seen
        batch.append(record)
        if record.indexes.stop >= limits.MAX_SHARED_RECORDS:
            break
    return batch


@dataclass(slots=True)
class _SharedEnvelope:
    """Divides an envelope's outcome among its records."""

    envelope: Unsigned
    records: list[PendingRecord]
    timers: list[asyncio.TimerHandle] = field(default_factory=list)

    def start_timeouts(self, default: float) -> float:
        """Returns the latest deadline, and sets a timer for each that is clearly earlier.

        The other callers get the envelope's own error, which may show that nothing was sent.
        """
        loop = asyncio.get_running_loop()
        deadlines = [default if each.deadline is None else each.deadline for each in self.records]
        latest = max(deadlines)
        self.timers = [
            loop.call_at(deadline, self._time_out, each)
            for each, deadline in zip(self.records, deadlines, strict=True)
            if deadline < latest - limits.CAPTURE_INTERVAL_S
        ]
        return latest

    def complete_accepted(self, unconfirmed: Receipt) -> None:
        """Completes the accepted records, because only a rejection needs a second node's word."""
        for each in self.records:
            if (own := part_of_receipt(unconfirmed, each.indexes)).ok:
                each.complete(own)

    def complete_all(self, delivery: asyncio.Future[Receipt]) -> None:
        self._cancel_timers()
        error = delivery.exception()
        for each in self.records:
            if each.outcome is not None:
                continue
            if error is None:
                each.complete(part_of_receipt(delivery.result(), each.indexes))
            else:
                each.complete(self._own_error(each, error))

    def wake_all(self, error: OutcomeUnknown) -> None:
        self._cancel_timers()
        for each in self.records:
            each.wake(self._own_error(each, error))

    def _cancel_timers(self) -> None:
        for timer in self.timers:
            timer.cancel()

    def _time_out(self, record: PendingRecord) -> None:
        """Ends one caller's wait. The envelope is still retried for the others."""
        if record.outcome is not None:  # it was accepted, and a neighbor awaits confirmation
            return
        try:
            error = outcome_unknown(self.envelope, "the deadline passed")
        except Exception:  # noqa: BLE001 - signing has failed, which the submitter reports to all
            return
        record.wake(self._own_error(record, error))

    def _own_error(self, record: PendingRecord, error: BaseException) -> BaseException:
        """Returns an error for one caller, because callers change their errors."""
        own = copy(error)
        own.__cause__ = error.__cause__
        if isinstance(error, RecordRefused):  # it is unconfirmed, and may be a neighbor's
            rejection = part_of_receipt(error.receipt, record.indexes).error()
            own = as_outcome_unknown(rejection or outcome_unknown(self.envelope), self.envelope)
        if isinstance(own, OutcomeUnknown):
            own.record_indexes = record.indexes
        return own
