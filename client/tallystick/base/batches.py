"""Sends batches of several envelopes, and keeps the outcome of every envelope.

One envelope's error never stands for the batch. Once any envelope may be committed, a failure is a
`BatchInterrupted`, which has an outcome for each row.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.base.repeated_requests import compared, is_same_request, with_spelling
from tallystick.building.encoded_records import can_repeat, head_indexes, record_at
from tallystick.building.envelopes import Stored
from tallystick.building.references import Reference
from tallystick.errors import (
    BatchInterrupted,
    InvalidArgument,
    ReferenceConflict,
    ReferenceUsed,
    TallystickError,
    TooLate,
)
from tallystick.errors.batches import BatchPart, BatchResult, RowOutcome, RowStatus
from tallystick.errors.key_lookups import KeyLookup
from tallystick.keys.keyfile import Signer
from tallystick.reading.key_lookup import KeyFinder
from tallystick.results import Receipt
from tallystick.transport.retry import TimeLeft
from tallystick.transport.send_window import SendWindow
from tallystick.transport.unconfirmed_refusals import outcome_unknown
from tallystick_ledger.codes import Code
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, RECORD_BYTES
from tallystick_ledger.records import Record


async def send_batch(
    connection: Connection,
    envelopes: Sequence[bytes],
    signer: Signer | None,
    deadline_s: float | None,
    *,
    atomic: bool = False,
    adaptive: bool = False,
    keys: Sequence[Reference] = (),
    finds_repeats: bool = True,
) -> BatchResult:
    """Submits each item of `envelopes`, which are encoded records, in an envelope of its own.

    An envelope is dated only shortly before it can be sent, so that it does not expire in the
    queue. After a failure, no further envelope is started. `adaptive` cuts the items, whose records
    must then be independent, to fit the path. `keys` has each row's idempotency key, as the caller
    spelled it. Without `finds_repeats`, a row whose key was used is left as KEY_USED.

    Raises:
        BatchInterrupted: An envelope failed, and some rows may have been paid.
        TallystickError: The batch paid nothing.
    """
    window, lookups = connection.submitter.window, asyncio.Lock()
    failures: list[TallystickError] = []
    not_sent = TallystickError("The batch ended before this row was sent.", advice="Send it again.")

    async def send(records: bytes, first_row: int) -> BatchPart:
        indexes = head_indexes(records)
        if failures:
            return BatchPart(indexes, not_sent)
        try:
            payer, receipt = await _commit(connection, records, signer, deadline_s, atomic)
        except TallystickError as error:
            failures.append(error)
            return BatchPart(indexes, error)
        if not finds_repeats:
            return BatchPart(indexes, receipt)
        finder = connection.key_finder(payer.principal, payer, deadline_s)
        own_keys = keys[first_row : first_row + len(indexes)]
        # The nodes' responses are several times as large as the rows. Together on a thin link, the
        # lookups of all envelopes would miss their deadlines.
        async with lookups if window.size_bytes < limits.MAX_IN_FLIGHT_BYTES else nullcontext():
            return await with_repeats(BatchPart(indexes, receipt), records, finder, own_keys)

    parts = await _send_paced(_cut(envelopes, window) if adaptive else envelopes, send, window)
    if failures:
        raise _batch_error(parts, failures[0], retryable=all(map(can_repeat, envelopes)))
    result = BatchResult((x.outcome for x in parts if isinstance(x.outcome, Receipt)), parts)
    if atomic and result and not result[0].ok:
        _require_replayed(result)
    return result


def _cut(envelopes: Sequence[bytes], window: SendWindow) -> Iterator[bytes]:
    """Yields the records in pieces, each sized by the window at the time that it is taken."""
    for records in envelopes:
        start = 0
        while start < len(records):
            end = (
                start + (window.share_bytes - ENVELOPE_PREFIX_BYTES) // RECORD_BYTES * RECORD_BYTES
            )
            yield records[start:end]
            start = end


async def _send_paced(
    envelopes: Iterable[bytes],
    send: Callable[[bytes, int], Coroutine[None, None, BatchPart]],
    window: SendWindow,
) -> list[BatchPart]:
    """Calls `send` with each envelope's records and first row, as earlier calls finish."""
    tasks: list[asyncio.Task[BatchPart]] = []
    open_bytes: dict[asyncio.Task[BatchPart], int] = {}
    first_row = 0
    try:
        for records in envelopes:
            tasks.append(asyncio.create_task(send(records, first_row)))
            open_bytes[tasks[-1]] = len(records)
            first_row += len(records) // RECORD_BYTES
            while (
                len(open_bytes) >= limits.BATCH_ENVELOPES_AT_ONCE
                or sum(open_bytes.values()) >= limits.BATCH_WINDOWS_AT_ONCE * window.size_bytes
            ):
                done, _ = await asyncio.wait(open_bytes, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    del open_bytes[task]
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()


async def _commit(
    connection: Connection,
    records: bytes,
    signer: Signer | None,
    deadline_s: float | None,
    atomic: bool,
) -> tuple[Signer, Receipt]:
    """Submits records like `Connection.make`, but does not raise for a rejected record."""
    time, is_retry = TimeLeft(deadline_s), False
    while True:
        draft = connection.draft(signer)
        draft.add_encoded(records)
        try:
            unsigned = draft.unsigned(atomic=atomic)
            return draft.signer, await connection.submitter.begin(unsigned, time.left_s)
        except TooLate:
            if is_retry or time.is_over or not connection.is_behind(draft.valid_until_ns):
                raise
        is_retry = True


async def submit_all(
    connection: Connection, envelopes: Iterable[Stored], deadline_s: float | None
) -> list[Receipt | TallystickError]:
    """Submits signed envelopes as the queue has room, and returns the outcome of each.

    Raises:
        BatchInterrupted: The iterator failed, and earlier envelopes may have been committed.
    """
    submitter, failure = connection.submitter, None
    futures: list[asyncio.Future[Receipt]] = []
    indexes: list[Sequence[int]] = []
    without_receipt: dict[asyncio.Future[Receipt], Stored] = {}

    def forget(future: asyncio.Future[Receipt]) -> None:
        if not future.cancelled() and future.exception() is None:
            del without_receipt[future]

    try:
        for stored in envelopes:
            await submitter.wait_for_room()
            indexes.append(head_indexes(stored.envelope[ENVELOPE_PREFIX_BYTES:]))
            futures.append(submitter.enqueue(stored, submitter.give_up_at(stored, deadline_s)))
            without_receipt[futures[-1]] = stored
            futures[-1].add_done_callback(forget)
    except Exception as error:  # noqa: BLE001 - from the caller's iterator, and raised below
        failure = error
    outcomes: list[Receipt | TallystickError] = []
    for outcome in await asyncio.gather(*futures, return_exceptions=True):
        if not isinstance(outcome, Receipt | TallystickError):
            raise outcome
        outcomes.append(outcome)
    if failure is None:
        return outcomes
    if not outcomes:
        raise failure
    # The caller may have submitted an envelope before, so this call's error does not decide it.
    parts = [
        BatchPart(rows, x if isinstance(x, Receipt) else outcome_unknown(without_receipt[future]))
        for rows, x, future in zip(indexes, outcomes, futures, strict=True)
    ]
    rest = InvalidArgument(f"The items from index {len(parts)} on were not sent, and have no rows.")
    interruption = BatchInterrupted([*parts, BatchPart((), rest)], f"{failure!r}. {rest.details}")
    interruption.advice = "Submit the same envelopes again, including those that were not sent."
    raise interruption from failure


def _batch_error(
    parts: Sequence[BatchPart], failure: TallystickError, *, retryable: bool
) -> TallystickError:
    """Returns `failure` if no envelope can be committed, and otherwise a `BatchInterrupted`."""
    if not any(part.may_be_committed for part in parts):
        return failure
    error = BatchInterrupted(parts, failure.details)
    error.retryable, error.__cause__ = retryable, failure
    return error


async def with_repeats(
    part: BatchPart, records: bytes, finder: KeyFinder, keys: Sequence[Reference] = ()
) -> BatchPart:
    """Compares the rows whose keys were already used with their originals, if the nodes respond."""
    receipt = part.outcome
    if not isinstance(receipt, Receipt):
        return part
    codes = {index: result.code for index, result in receipt.refusals}
    if Code.REFERENCE_USED not in codes.values():
        return part
    groups: dict[int, dict[int, Record]] = defaultdict(dict)
    for index, code in codes.items():
        # An atomic envelope stops at its first used key, and its other keys may be used too.
        if code in (Code.REFERENCE_USED, Code.ATOMIC_ABORTED):
            with suppress(LedgerError):  # an aborted record may be malformed
                record = record_at(records, index)
                if isinstance(record, Record) and getattr(record, "unique", False):
                    groups[record.GROUP][index] = record
    repeats: dict[int, RowOutcome] = {}
    for group, rows in groups.items():
        try:
            originals = await finder.find(
                group, [getattr(x, "reference", 0) for x in rows.values()]
            )
        except TallystickError:
            aborted = [index for index in rows if codes[index] is Code.ATOMIC_ABORTED]
            repeats |= dict.fromkeys(aborted, RowOutcome(RowStatus.KEY_USED, error=receipt.error()))
            continue
        for index, original in zip(rows, originals, strict=True):
            if original:
                key = keys[index] if keys else 0
                repeats[index] = _repeated_row(receipt, index, rows[index], key, original)
    return replace(part, repeats=repeats)


def _repeated_row(
    receipt: Receipt, index: int, record: Record, key: Reference, original: KeyLookup
) -> RowOutcome:
    if original.record is not None and is_same_request(record, original.record):
        return RowOutcome(RowStatus.PAID, original.sequence, original)
    error = compared(ReferenceUsed(Code.REFERENCE_USED, index, 0, receipt), record, original)
    status = RowStatus.KEY_USED if error.same_request is None else RowStatus.NOT_PAID
    return RowOutcome(status, error=with_spelling(error, key))


def _require_replayed(result: BatchResult) -> None:
    """Raises the error of a rejected atomic batch, unless all of its rows were paid before."""
    replayed = [index for index, row in enumerate(result.rows) if row.replayed]
    if len(replayed) == len(result.rows):
        return
    for row in result.rows:
        if isinstance(row.error, ReferenceUsed):
            raise row.error
    if replayed:
        error = ReferenceConflict(Code.REFERENCE_USED, replayed[0], 0, result[0])
        error.original = result.rows[replayed[0]].original
        error.say("This row was paid before, but other rows of the batch were not.", is_alone=False)
        error.advice = "Find the paid rows with payments.find_many(), and leave them out."
        raise error
    result[0].require_ok()
