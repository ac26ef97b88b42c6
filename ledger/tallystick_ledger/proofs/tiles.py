"""Proofs from a stored log tree, at any size that it has had.

A log keeps the hashes of its leaves, and of each full subtree of 256, 65,536, … leaves: level L has
one hash for every 256^L leaves. Those never change, so the tree at any earlier size can be read out
of them, and no hash of it needs more than 255 of a level. A proof over a hundred million leaves
reads a dozen short ranges.

The caller passes a function that reads the stored hashes. The proofs are those of RFC 9162
sections 2.1.3 and 2.1.4; `merkle` verifies them, and makes the same out of all leaves at once.
"""

from collections.abc import Callable
from typing import Final

from tallystick_ledger.errors import FieldError
from tallystick_ledger.proofs import merkle

# Like the tiles of C2SP tlog-tiles: what a proof reads of a level fits into 8 KiB.
LEVEL_BITS: Final = 8
LEVEL_WIDTH: Final = 1 << LEVEL_BITS

# (level, index of the first hash, how many) -> the hashes, 32 bytes each.
ReadHashes = Callable[[int, int, int], bytes]


def root(read: ReadHashes, size: int) -> bytes:
    """Returns the root of the tree when it had this size."""
    return _root_of_range(read, 0, size) if size else merkle.EMPTY_ROOT


def inclusion_proof(read: ReadHashes, index: int, size: int) -> list[bytes]:
    """Returns the path that leads from a leaf to the root, leaf's sibling first.

    Raises:
        FieldError: The tree of this size has no such leaf.
    """
    if not 0 <= index < size:
        raise FieldError(f"no leaf {index} in a tree of {size}")
    path, _, _ = _descend(read, index, size, lambda start, end: end - start == 1)
    return path[::-1]


def consistency_proof(read: ReadHashes, old_size: int, size: int) -> list[bytes]:
    """Returns the proof that the tree of `size` leaves extends that of `old_size`.

    Raises:
        FieldError: The old size is not 1 to the new one.
    """
    if not 1 <= old_size <= size:
        raise FieldError(f"no tree of {old_size} leaves within one of {size}")
    path, start, end = _descend(read, old_size - 1, size, lambda _, end: end == old_size)
    if start:  # else what is left is the old tree, whose root the verifier has
        path.append(_root_of_range(read, start, end))
    return path[::-1]


def _descend(
    read: ReadHashes, index: int, size: int, is_there: Callable[[int, int], bool]
) -> tuple[list[bytes], int, int]:
    """Descends from the root towards a leaf, down to a node whose hash is stored.

    Returns:
        The siblings on the way, and the range of leaves below that node.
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
    """The tree hash over the leaves from `start` to `end`, which stand under one node."""
    roots = []
    while start < end:
        count = merkle.left_size(end - start + 1)  # the largest power of two that fits
        roots.append(_root_of_full(read, start, count))
        start += count
    value = roots.pop()
    while roots:
        value = merkle.node_hash(roots.pop(), value)
    return value


def _root_of_full(read: ReadHashes, start: int, count: int) -> bytes:
    """The same over a power of two of leaves that starts at a multiple of it."""
    level, bits = divmod(count.bit_length() - 1, LEVEL_BITS)
    return merkle.root_of_full(read(level, start >> (LEVEL_BITS * level), 1 << bits))
