"""Judges upgrades to rules version 4 and later, which need the state before their block.

The kernel rejects an unapproved upgrade, so such a block must never enter the log. The leader
(writing/pending_upgrade.py) and the followers (append_validation_queue.py) therefore apply the
preceding log before they append the block. ADR 0034 explains why that cannot deadlock.
"""

from tallystick_core import Kernel

from tallystick_ledger.rules import FOURTH
from tallystick_node.consensus.block_continuity import BLOCK_HEADER_BYTES, parse_block


def needs_state(previous_version: int, version: int) -> bool:
    """Returns whether only the state can say if a block may have `version` in its header."""
    return version >= FOURTH and version == previous_version + 1


def is_unapproved_upgrade(kernel: Kernel, block: bytes) -> bool:
    """Returns whether a block is the kernel's next, and upgrades without the state's approval."""
    place, status = parse_block(block), kernel.status()
    if place is None or not needs_state(status.log_version, place.rules_version):
        return False
    if kernel.approves_upgrade(block[BLOCK_HEADER_BYTES:]):
        return False
    # If another thread has applied a block here meanwhile, Raft ignores this one.
    return kernel.status().next_sequence <= place.first_sequence
