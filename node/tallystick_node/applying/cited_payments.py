"""Reads the earlier records that a block cites, before the block is applied.

The core extracts the cited sequence numbers from the block; usually there are none. Each cited
record is in an earlier block, whose entry and derived rows are already in the store: rows after the
last snapshot are written (or rewritten by replay) before the next block is applied, and earlier
rows were synced with the snapshot. The lookup is therefore deterministic across normal operation,
replay and all replicas.

A cited record that cannot be read or repaired terminates the process, because continuing without it
would make the state diverge. If it is before the base, the node waits for the archive instead, and
keeps the citation in a `cited` row (archive/citations.py).
"""

import struct
from collections.abc import Callable, Sequence
from typing import Final

from tallystick_core import cited_sequences, cut_records

from tallystick_ledger.cited_payments import posting_of
from tallystick_ledger.ids import SequenceNumber, TimestampNs
from tallystick_node.applying.applied_rows import AppliedLog, find_block_index, read_block
from tallystick_node.storage import Store
from tallystick_node.storage.archive_rows import CITED_PREFIX

_CUT: Final = struct.Struct("<IIQ16s32s128s")  # the output layout of the core's cut_records


def load_citations(
    log: AppliedLog, block: bytes, kept: Callable[[int], bytes | None] = lambda _: None
) -> bytes:
    """Returns the earlier payments that a block's records refer to, encoded in 208 bytes each.

    `kept` returns a record's citation if it is stored apart from the log.

    Raises:
        DamagedLogError: A cited record cannot be read from `log`.
    """
    packed = cited_sequences(block)
    if not packed:
        return b""
    found = {number: kept(number) for number in memoryview(packed).cast("Q")}
    read = _read_cited(log, [number for number, row in found.items() if row is None])
    return b"".join(row or read[number] for number, row in found.items())


def missing_citations(store: Store, block: bytes, before: int) -> list[int]:
    """Returns the records before a sequence number that a block cites, and that have no row."""
    numbers = memoryview(cited_sequences(block)).cast("Q")
    return [each for each in numbers if each < before and store.cited_row(each) is None]


def keep_citations(store: Store, numbers: Sequence[int]) -> None:
    """Stores the citations of records, so that blocks can be applied without those records."""
    store.write_numbered_rows(CITED_PREFIX, _read_cited(store, numbers))


def keep_old_citations(
    store: Store, low: int, high: int, rest: Callable[[], None] = lambda: None
) -> None:
    """Stores what the entries in [low, high) cite before `store.first_local_sequence`."""
    for _, block in store.payloads(low, high):
        if missing := missing_citations(store, block, store.first_local_sequence):
            keep_citations(store, missing)
        rest()


def _read_cited(log: AppliedLog, numbers: Sequence[int]) -> dict[int, bytes]:
    by_block: dict[int, list[int]] = {}
    for number in numbers:
        by_block.setdefault(find_block_index(log, number), []).append(number)
    found: dict[int, bytes] = {}
    for index, group in by_block.items():  # read each block once, whatever the citation order
        found |= zip(group, _read_cited_in_block(log, index, group), strict=True)
    return found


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
