"""Finds the records by which a block changed who runs the ledger: nodes and TLS authorities."""

from collections.abc import Iterator
from typing import Final

from tallystick_core import Applied

from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, HASH_BYTES, RECORD_BYTES
from tallystick_ledger.records import Kind
from tallystick_node.applying.applied_rows import AppliedBlock
from tallystick_node.storage.membership_changes import MembershipChange

_KINDS: Final = {kind.to_bytes(2, "little") for kind in (Kind.MEMBERS, Kind.AUTHORITY)}


def steps_of(
    index: int, payload: bytes, row: bytes, applied: Applied
) -> Iterator[MembershipChange]:
    """Yields the steps of a block that has changed the table of nodes.

    Args:
        index: Log index of the block.
        payload: The block.
        row: As `encode_applied` made it.
        applied: What the kernel said of it.
    """
    block = AppliedBlock(payload, row)
    size = applied.first_leaf + len(applied.leaf_hashes) // HASH_BYTES
    for position, (first, count, offset) in enumerate(block.envelopes()):
        if block.applied.codes[position]:
            continue
        for number in range(count):
            at = offset + ENVELOPE_PREFIX_BYTES + RECORD_BYTES * number
            is_step = payload[at : at + 2] in _KINDS
            if is_step and not any(block.results_of(first + number)):
                yield MembershipChange(first + number, index, size)
