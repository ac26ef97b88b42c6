"""Computes Merkle roots and proofs from hashes stored at every eighth tree level.

The log stores the hash of each leaf and of each perfect subtree of 256, 65,536, … leaves: level L
has one hash per 256^L leaves. These never change, so they yield the tree at any earlier size, and
no node hash needs more than 255 hashes of one level. A proof over a hundred million leaves reads
about a dozen short ranges.

The caller supplies a function that reads the stored hashes. The proofs follow RFC 9162 sections
2.1.3 and 2.1.4. `merkle` verifies them, and builds the same proofs from a full list of leaves.
"""

from collections.abc import Callable
from typing import Final

from tallystick_ledger.errors import FieldError
from tallystick_ledger.proofs import merkle

# As in C2SP tlog-tiles, a proof reads at most 8 KiB per level.
LEVEL_BITS: Final = 8
LEVEL_WIDTH: Final = 1 << LEVEL_BITS

# (level, index of the first hash, count) -> the concatenated 32-byte hashes.
ReadHashes = Callable[[int, int, int], bytes]


def root(read: ReadHashes, size: int) -> bytes:
    """Returns the Merkle root of the first `size` leaves."""
    return _root_of_range(read, 0, size) if size else merkle.EMPTY_ROOT


def frontier(read: ReadHashes, size: int) -> merkle.Frontier:
    """Returns what is needed to extend the tree of the first `size` leaves."""
    return merkle.Frontier(size, tuple(_peaks(read, 0, size)))


def inclusion_proof(read: ReadHashes, index: int, size: int) -> list[bytes]:
    """Returns the inclusion proof for leaf `index` in the tree of `size` leaves.

    Raises:
        FieldError: `index` is out of range.
    """
    if not 0 <= index < size:
        raise FieldError(f"leaf index {index} is out of range for a tree of {size} leaves")
    path, _, _ = _descend(read, index, size, lambda start, end: end - start == 1)
    return path[::-1]


def consistency_proof(read: ReadHashes, old_size: int, size: int) -> list[bytes]:
    """Returns the consistency proof between the trees of `old_size` and `size` leaves.

    Raises:
        FieldError: `old_size` is not between 1 and `size`.
    """
    if not 1 <= old_size <= size:
        raise FieldError(f"invalid old tree size {old_size}: expected 1 to {size}")
    path, start, end = _descend(read, old_size - 1, size, lambda _, end: end == old_size)
    if start:  # otherwise the range is the old tree, whose root the verifier already has
        path.append(_root_of_range(read, start, end))
    return path[::-1]


def _descend(
    read: ReadHashes, index: int, size: int, is_there: Callable[[int, int], bool]
) -> tuple[list[bytes], int, int]:
    """Walks down the tree toward leaf `index`. Returns the sibling hashes on the way and the leaf
    range where it stops.
    """
    start, end = 0, size
    siblings = []
    while not is_there(start, end):
        split = start + merkle.left_size(end - start)
        if index < split:
            siblings.append(_root_of_range(read, split, end))
            end = split
        else:
            siblings.append(_root_of_range(read, start, split))
            start = split
    return siblings, start, end


def _root_of_range(read: ReadHashes, start: int, end: int) -> bytes:
    """Returns the root of the subtree over the leaves from `start` up to `end`."""
    roots = _peaks(read, start, end)
    value = roots.pop()
    while roots:
        value = merkle.node_hash(roots.pop(), value)
    return value


def _peaks(read: ReadHashes, start: int, end: int) -> list[bytes]:
    """Returns the roots of the perfect subtrees that cover a range, largest first."""
    roots = []
    while start < end:
        count = merkle.left_size(end - start + 1)  # the largest power of two that fits
        roots.append(_perfect_subtree_root(read, start, count))
        start += count
    return roots


def _perfect_subtree_root(read: ReadHashes, start: int, count: int) -> bytes:
    """Returns the root of the perfect subtree of `count` leaves that begins at `start`."""
    level, bits = divmod(count.bit_length() - 1, LEVEL_BITS)
    return merkle.root_of_full(read(level, start >> (LEVEL_BITS * level), 1 << bits))
