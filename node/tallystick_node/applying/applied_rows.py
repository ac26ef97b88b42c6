"""Writes down how a block was applied, and reads it beside the block.

`tallystick_ledger.encoding.applied_block` has the layout. The row is derived, and rebuilt by
replay.
"""

import struct
from collections.abc import Iterator
from typing import Final

from tallystick_core import Applied, block_header

from tallystick_ledger.encoding.applied_block import ENVELOPE, HEAD, SPARSE, AppliedRows
from tallystick_ledger.limits import (
    BLOCK_HEADER_BYTES,
    EFFECT_BYTES,
    ENVELOPE_PREFIX_BYTES,
    RECORD_BYTES,
)

_CODE: Final = struct.Struct("<H")
# Rows of ``Applied.envelopes``.
ROW_BYTES: Final = 48
CODE_OFFSET: Final = 12
ORIGINAL_OFFSET: Final = 16


def encode_applied(applied: Applied) -> bytes:
    """The row for a block; empty when all its records were plain successes."""
    if applied.plain:
        return b""
    counts = memoryview(applied.effect_counts).cast("I")
    rows = applied.envelopes
    envelopes = b"".join(
        ENVELOPE.pack(_CODE.unpack_from(rows, position * ROW_BYTES + CODE_OFFSET)[0], 0, count)
        for position, count in enumerate(counts)
    )
    sparse = applied.sparse_results
    head = HEAD.pack(len(counts), len(sparse) // SPARSE.size, len(applied.effects) // EFFECT_BYTES)
    return b"".join((head, envelopes, sparse, applied.effects))


class AppliedBlock:
    """A block of the log, and how it was applied.

    Attributes:
        content: The block.
        header: Its header.
        next_sequence: Sequence number of the first record behind it.
        applied: How it was applied.
    """

    def __init__(self, content: bytes, row: bytes | None) -> None:
        """Reads it; `row` is what `encode_applied` made, None or nothing for a plain block."""
        self.content = content
        self.header = header = block_header(content)
        self.next_sequence = header.first_sequence + header.record_count
        none = (0,) * header.envelope_count
        self.applied = AppliedRows.decode(row) if row else AppliedRows(none, none, b"", b"")

    def envelopes(self) -> Iterator[tuple[int, int, int]]:
        """(first sequence number, records, offset) of each envelope, in order."""
        offset, first = BLOCK_HEADER_BYTES, self.header.first_sequence
        for _ in range(self.header.envelope_count):
            count = _u32(self.content, offset + 12)
            yield first, count, offset
            offset += ENVELOPE_PREFIX_BYTES + RECORD_BYTES * count
            first += count

    def results_of(self, first_sequence: int, count: int = 1) -> bytes:
        """The 16-byte results of ``count`` records from this sequence number on."""
        return self.applied.results_of(first_sequence - self.header.first_sequence, count)

    def timestamp_ns(self, sequence: int) -> int:
        """That of a record."""
        return self.header.timestamp_ns + sequence - self.header.first_sequence


def _u32(data: bytes, offset: int) -> int:
    return int.from_bytes(data[offset : offset + 4], "little")
