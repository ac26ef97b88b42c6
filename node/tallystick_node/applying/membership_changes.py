"""Finds the membership and certificate authority changes in an applied block."""

from collections.abc import Iterator
from typing import Final

from tallystick_core import Applied

from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, HASH_BYTES, RECORD_BYTES
from tallystick_ledger.records import Kind
from tallystick_node.applying.applied_rows import AppliedBlock
from tallystick_node.storage.membership_changes import MembershipChange

_KINDS: Final = {kind.to_bytes(2, "little") for kind in (Kind.MEMBERS, Kind.AUTHORITY)}


def changes_in_block(
    index: int, payload: bytes, row: bytes, applied: Applied
) -> Iterator[MembershipChange]:
    """Yields the block's successful MEMBERS and AUTHORITY records.

    `index` and `payload` are the block's log entry, and `row` is the output of `encode_applied`.
    """
    block = AppliedBlock(payload, row)
    size = applied.first_leaf + len(applied.leaf_hashes) // HASH_BYTES
    for position, (first, count, offset) in enumerate(block.envelopes()):
        if block.applied.codes[position]:
            continue
        for number in range(count):
            at = offset + ENVELOPE_PREFIX_BYTES + RECORD_BYTES * number
            is_step = payload[at : at + 2] in _KINDS
            if is_step and not any(block.record_results(first + number)):
                yield MembershipChange(first + number, index, size)
