"""Reads the earlier records that a block cites, before the block is applied.

The core extracts the cited sequence numbers from the block; usually there are none. Each cited
record is in an earlier block, whose entry and derived rows are already in the store: rows after the
last snapshot are written (or rewritten by replay) before the next block is applied, and earlier
rows were synced with the snapshot. The lookup is therefore deterministic across normal operation,
replay and all replicas.

A cited record that cannot be read or repaired terminates the process, because continuing without it
would make the state diverge.
"""

import struct
from typing import Final

from tallystick_core import cited_sequences, cut_records

from tallystick_ledger.cited_payments import posting_of
from tallystick_ledger.ids import SequenceNumber, TimestampNs
from tallystick_node.applying.applied_rows import AppliedLog, find_block_index, read_block

_CUT: Final = struct.Struct("<IIQ16s32s128s")  # the output layout of the core's cut_records


def load_citations(log: AppliedLog, block: bytes) -> bytes:
    """Returns the earlier payments that a block's records refer to, encoded in 208 bytes each.

    Raises:
        DamagedLogError: A cited record cannot be read from `log`.
    """
    packed = cited_sequences(block)
    if not packed:
        return b""
    numbers = memoryview(packed).cast("Q")
    by_block: dict[int, list[int]] = {}
    for number in numbers:
        by_block.setdefault(find_block_index(log, number), []).append(number)
    found: dict[int, bytes] = {}
    for index, group in by_block.items():  # read each block once, whatever the citation order
        found |= zip(group, _read_cited_in_block(log, index, group), strict=True)
    return b"".join(found[number] for number in numbers)


def _read_cited_in_block(log: AppliedLog, index: int, numbers: list[int]) -> list[bytes]:
    block = read_block(log, index)
    cuts = _CUT.iter_unpack(cut_records(block.content, struct.pack(f"<{len(numbers)}Q", *numbers)))
    return [
        posting_of(
            SequenceNumber(number),
            TimestampNs(block.timestamp_ns(number)),
            record,
            block.record_results(number),
            block.applied.effects_of_record(envelope, place),
        ).encode()
        for number, (envelope, place, _, _, _, record) in zip(numbers, cuts, strict=True)
    ]
