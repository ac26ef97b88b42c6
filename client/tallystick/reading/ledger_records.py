"""Converts the log's blocks to history records."""

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from tallystick import limits
from tallystick.errors import ProtocolError
from tallystick.reading.history import HistoryRecord
from tallystick_ledger.encoding.applied_block import AppliedRows
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import (
    AccountId,
    LedgerId,
    PrincipalId,
    PublicKey,
    SequenceNumber,
    TimestampNs,
    object_id,
)
from tallystick_ledger.limits import RECORD_BYTES
from tallystick_ledger.records import Channel, Grant, Kind, Mandate, Reserve
from tallystick_ledger.results import OK_RESULT, Cause, Effect, Result, decode_effects
from tallystick_proto.v1 import ledger_pb2

_ENDED: Final = frozenset({Cause.EXPIRY, Cause.CHANNEL_CLOSE, Cause.GRANT_RETURN})
_MAKING: Final = frozenset({Kind.RESERVE, Kind.MANDATE, Kind.CHANNEL, Kind.GRANT})


def block_records(content: bytes, row: bytes) -> tuple[SequenceNumber, list[HistoryRecord]]:
    """Returns the first sequence number after a block, and the block's records.

    `content` is the encoded block and `row` its encoded results. The records' `made` is not set.

    Raises:
        ProtocolError: The data is corrupt, or the results do not match the block.
    """
    try:
        block = Block.parse(content)
        rows = AppliedRows.decode(row) if row else None
        return block.header.next_sequence, list(_records(block, rows))
    except (LedgerError, ValueError, IndexError) as error:
        raise ProtocolError(f"Invalid log response from a node: {error}.") from error


def record_pages(
    blocks: Iterable[ledger_pb2.LogBlock],
) -> Iterator[tuple[SequenceNumber, list[HistoryRecord]]]:
    """Yields the records of `blocks` in pages, each with the next sequence number.

    Raises:
        ProtocolError: A block is corrupt. All records before it have been yielded.
    """
    next_sequence, found = SequenceNumber(0), list[HistoryRecord]()
    for block in blocks:
        try:
            next_sequence, records = block_records(block.block, block.applied)
        except ProtocolError:
            yield next_sequence, found
            raise
        found += records
        if len(found) >= limits.DEFAULT_PAGE_RECORDS:
            yield next_sequence, found
            found = []
    yield next_sequence, found


def _records(block: Block, rows: AppliedRows | None) -> Iterator[HistoryRecord]:
    behind = 0
    for position, envelope in enumerate(block.envelopes):
        first, behind = behind, behind + envelope.header.record_count
        if rows is None:
            yield from _executed_records(block, envelope, first, b"", [])
        # otherwise the whole envelope was rejected and had no effect
        elif not rows.codes[position]:
            results = rows.results_of(first, envelope.header.record_count)
            yield from _executed_records(
                block, envelope, first, results, decode_effects(rows.effects_of(position))
            )


def _executed_records(
    block: Block, envelope: Envelope, first: int, results: bytes, effects: list[Effect]
) -> Iterator[HistoryRecord]:
    by_record: dict[int, list[Effect]] = {}
    for effect in effects:
        by_record.setdefault(effect.record_index, []).append(effect)
    header, number = envelope.header, block.header.first_sequence + first
    size = len(OK_RESULT)
    for head in envelope.heads():
        own = by_record.get(head.index, [])
        result = Result.decode(results[size * head.index : size * (head.index + 1)] or OK_RESULT)
        yield HistoryRecord(
            SequenceNumber(number + head.index),
            TimestampNs(block.header.timestamp_ns + first + head.index),
            any(effect.cause in _ENDED for effect in own),
            header.envelope_id,
            SequenceNumber(number),
            header.signer,
            result.code,
            result.detail,
            bytes(head.data[:RECORD_BYTES]),
            tuple(own),
            bytes(head.data[RECORD_BYTES:]),
        )


def creator_keys(
    records: list[HistoryRecord], known: Container[PublicKey]
) -> dict[PublicKey, AccountId]:
    """Returns each new key that created an object, with an account of the key's principal.

    Keys are pruned, but accounts are not, and their owners never change.
    """
    found = {}
    for key, entry in {x.signer: x for x in records if x.signer and _creates_object(x)}.items():
        record = None if key in known else entry.record
        if isinstance(record, Grant):
            found[key] = record.pool_account
        elif isinstance(record, Reserve) and record.is_mandated:
            found[key] = record.payee_account
        elif isinstance(record, Reserve | Mandate | Channel):
            found[key] = record.payer_account
    return found


def with_created_id(
    record: HistoryRecord, ledger_id: LedgerId, principals: Mapping[PublicKey, PrincipalId | None]
) -> HistoryRecord:
    """Returns the record with `made` set to the ID of the object that it created.

    The record is unchanged if its signer's principal is unknown.
    """
    owner = principals.get(record.signer) if record.signer and _creates_object(record) else None
    if owner is None or record.envelope_id is None:
        return record
    index = record.sequence - (record.envelope_sequence or 0)
    return replace(record, made=object_id(ledger_id, owner, record.envelope_id, index))


def _creates_object(record: HistoryRecord) -> bool:
    return record.ok and record.kind in _MAKING
