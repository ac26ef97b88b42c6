"""Converts a node's responses to receipts and errors."""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from tallystick.errors.refusals import Receipt, RecordResult, Refused, refused
from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import EnvelopeId, SequenceNumber, TimestampNs

__all__ = ["OUTCOME", "Created", "Receipt", "RecordResult", "outcome_of", "split_results"]

_ID = TypeVar("_ID", bound=bytes)


@dataclass(frozen=True, slots=True)
class Created(Generic[_ID]):
    """The ID of a newly created object, and the receipt of its envelope.

    Attributes:
        id: The object's 16-byte ID.
        receipt: The receipt of the envelope that created it.
    """

    id: _ID
    receipt: Receipt

    @property
    def hex(self) -> str:
        return self.id.hex()


# An outcome of ledger.proto: code, reserved, record count, first sequence number, timestamp.
OUTCOME: Final = struct.Struct("<HHIQQ8x")


def split_results(
    outcomes: bytes, results: bytes
) -> Iterator[tuple[int, int, tuple[int, int], bytes | None]]:
    """Yields each envelope's code, record count, position and results, for `outcome_of`.

    In a Submit response, `outcomes` has 32 bytes per envelope (see ledger.proto), and `results` has
    16 per committed record, or none if all are OK. The yielded results are None if the response is
    truncated.
    """
    offset = 0
    for code, _, record_count, sequence, timestamp_ns in OUTCOME.iter_unpack(outcomes):
        own: bytes | None = b""
        if results:
            end = offset + record_count * limits.RESULT_BYTES
            own, offset = results[offset:end] if end <= len(results) else None, end
        yield code, record_count, (sequence, timestamp_ns), own


def outcome_of(
    envelope_id: EnvelopeId,
    code: int,
    record_count: int,
    placed: tuple[int, int],
    result_bytes: bytes,
) -> Receipt | Refused:
    """Converts an envelope's outcome to a `Receipt` or a `Refused` error.

    An expired envelope consumes its ID, so a resend returns DUPLICATE with the original EXPIRED
    results. This function returns the same error in both cases.

    Args:
        envelope_id: The envelope's ID.
        code: 0 or DUPLICATE if the envelope was executed, or else its rejection code.
        record_count: The number of records in the envelope.
        placed: The sequence number and timestamp of the first record.
        result_bytes: 16 bytes per record, or empty if all are OK.

    Raises:
        ValueError: The code is unknown to this version.
    """
    first = int.from_bytes(result_bytes[:2], "little")
    if code == Code.DUPLICATE and first in (Code.EXPIRED, Code.ID_CONFLICT, Code.UNKNOWN_KEY):
        code = first
    if code not in (Code.OK, Code.DUPLICATE):
        return refused(Code(code), envelope_id)
    return Receipt(
        envelope_id,
        SequenceNumber(placed[0]),
        TimestampNs(placed[1]),
        record_count,
        result_bytes if any(result_bytes) else b"",
        code == Code.DUPLICATE,
    )


def part_of_receipt(receipt: Receipt, indexes: range) -> Receipt:
    """Returns the receipt of consecutive records, as if they were alone in their envelope."""
    first, size = indexes.start, limits.RESULT_BYTES
    results = receipt.result_bytes and receipt.result_bytes[first * size : indexes.stop * size]
    return Receipt(
        receipt.envelope_id,
        SequenceNumber(receipt.sequence + first),
        TimestampNs(receipt.timestamp_ns + first),
        len(indexes),
        results if results and any(results) else b"",
        receipt.duplicate,
    )
