"""Computes Merkle leaf hashes from a block and its results, without the kernel.

A leaf contains the Merkle roots of an envelope's results and effects. A signed checkpoint therefore
authenticates both a block and its reported results, without replaying the log.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from tallystick_ledger.ids import SequenceNumber, Signature, TimestampNs
from tallystick_ledger.limits import (
    EFFECT_BYTES,
    ENVELOPE_HEADER_BYTES,
    ENVELOPE_PREFIX_BYTES,
    RECORD_BYTES,
    RESULT_BYTES,
)
from tallystick_ledger.proofs import merkle
from tallystick_ledger.proofs.leaf import Leaf
from tallystick_ledger.records import Kind
from tallystick_node.applying.applied_rows import AppliedBlock

_MEMBERS: Final = Kind.MEMBERS.to_bytes(2, "little")


def leaf_hashes(content: bytes, row: bytes) -> Iterator[bytes]:
    """Yields the Merkle leaf hash of each envelope in a block that `check_block` accepted.

    `row` is the output of `encode_applied`, empty if all records succeeded without effects.

    Raises:
        ValueError: `row` belongs to a different block.
    """
    block = AppliedBlock(content, row)
    if len(block.applied.effect_counts) != block.header.envelope_count:
        raise ValueError("the execution results belong to a different block")
    for position, (first, count, at) in enumerate(block.envelopes()):
        results = merkle.root_of(block.record_results(first, count), RESULT_BYTES) if row else b""
        yield Leaf(
            block.header.rules_version,
            count,
            SequenceNumber(first),
            TimestampNs(block.timestamp_ns(first)),
            content[at : at + ENVELOPE_HEADER_BYTES],
            Signature(content[at + ENVELOPE_HEADER_BYTES : at + ENVELOPE_PREFIX_BYTES]),
            results or _all_success_root(count),
            merkle.root_of(block.applied.effects_of(position), EFFECT_BYTES),
        ).leaf_hash()


def find_members_record(content: bytes, row: bytes) -> bytes:
    """Returns the block's successful MEMBERS record, or b"" if there is none."""
    block = AppliedBlock(content, row)
    if block.header.record_count != 1 or any(block.record_results(block.header.first_sequence)):
        return b""
    record = content[-RECORD_BYTES:]
    return record if record[:2] == _MEMBERS else b""


@lru_cache(maxsize=1024)
def _all_success_root(record_count: int) -> bytes:
    """Returns the Merkle root of `record_count` all-zero (successful) results."""
    return merkle.root_of(bytes(RESULT_BYTES * record_count), RESULT_BYTES)
