"""The leaves that a block adds to the log tree, from what a node says became of it.

A leaf holds the roots over an envelope's results and effects. So whoever has a block and a signed
checkpoint can check both the block and these results, without applying the log.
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
    """Yields the hash of each envelope's leaf, 32 bytes.

    Args:
        content: A block that `check_block` has accepted.
        row: As `encode_applied` made it; empty for a plain block.

    Raises:
        ValueError: The row is not about this block.
    """
    block = AppliedBlock(content, row)
    if len(block.applied.effect_counts) != block.header.envelope_count:
        raise ValueError("these results are those of another block")
    for position, (first, count, at) in enumerate(block.envelopes()):
        results = merkle.root_of(block.results_of(first, count), RESULT_BYTES) if row else b""
        yield Leaf(
            block.header.rules_version,
            count,
            SequenceNumber(first),
            TimestampNs(block.timestamp_ns(first)),
            content[at : at + ENVELOPE_HEADER_BYTES],
            Signature(content[at + ENVELOPE_HEADER_BYTES : at + ENVELOPE_PREFIX_BYTES]),
            results or _plain_root(count),
            merkle.root_of(block.applied.effects_of(position), EFFECT_BYTES),
        ).leaf_hash()


def new_member(content: bytes, row: bytes) -> bytes:
    """Returns the MEMBERS record of a block that has changed who the nodes are; else nothing."""
    block = AppliedBlock(content, row)
    if block.header.record_count != 1 or any(block.results_of(block.header.first_sequence)):
        return b""
    record = content[-RECORD_BYTES:]
    return record if record[:2] == _MEMBERS else b""


@lru_cache(maxsize=1024)
def _plain_root(record_count: int) -> bytes:
    """The root over the results of so many plain successes."""
    return merkle.root_of(bytes(RESULT_BYTES * record_count), RESULT_BYTES)
