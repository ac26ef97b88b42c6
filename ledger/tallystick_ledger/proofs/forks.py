"""Compares signed evidence about one log: receipts, checkpoints and consistency proofs.

The Merkle root of a range of envelopes is the same in every tree that contains the range. A proof
reveals such roots, and the checkpoint's signatures cover them. Two different roots for one range
are therefore proof that the nodes have signed two logs. So are two leaves whose order contradicts
their sequence numbers or times, and a smaller tree whose last block is the later one.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import combinations, product
from typing import Final, TypeAlias

from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs import merkle
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.leaf import Leaf

_Range: TypeAlias = tuple[int, int]  # the first envelope's index, and the one after the last
# A restore decision has an operator's time, and a checkpoint the log's time.
_MAX_CLOCK_SKEW_S: Final = 300


@dataclass(slots=True)
class SignedTree:
    """What is proved about the log of a checkpoint whose signatures have been verified.

    Attributes:
        checkpoint: The checkpoint.
        signed_at_s: The time of its last block.
        is_time_agreed: Whether all of its cosignatures have that time.
        roots: The known Merkle roots of ranges.
        leaves: The known leaves, by index.
    """

    checkpoint: Checkpoint
    signed_at_s: int
    is_time_agreed: bool = True
    roots: dict[_Range, bytes] = field(default_factory=dict)
    leaves: dict[int, Leaf] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.roots[0, self.checkpoint.size] = self.checkpoint.root

    def add_inclusion(self, index: int, leaf: Leaf, path: Sequence[bytes]) -> None:
        """Adds what an inclusion proof reveals. Raises `ProofError` if it is invalid."""
        siblings = [*_siblings(index, index + 1, self.checkpoint.size)]
        self._add([(index, index + 1), *siblings], [leaf.leaf_hash(), *path])
        self.leaves[index] = leaf

    def add_consistency(
        self, old_size: int, hashes: Sequence[bytes], old_root: bytes = b""
    ) -> None:
        """Adds what a consistency proof reveals. Raises `ProofError` if it is invalid.

        A proof from a power of two leaves out the old root, so it needs `old_root`.
        """
        size = self.checkpoint.size
        if not 0 < old_size <= size:
            raise ProofError(f"invalid old tree size {old_size}: expected 1 to {size}")
        start = old_size & (old_size - 1)  # of the old tree's last complete subtree
        if old_size < size and (start or old_root):
            hashes = hashes if start else [old_root, *hashes]
            self._add([(start, old_size), *_siblings(start, old_size, size)], hashes)

    def root_of(self, start: int, end: int) -> bytes | None:
        """Returns the Merkle root of a range, if the known roots determine it."""
        return _root_of(self.roots, start, end) if end <= self.checkpoint.size else None

    def extends(self, other: "SignedTree") -> bool:
        return self.root_of(0, other.checkpoint.size) == other.checkpoint.root

    def _add(self, ranges: Sequence[_Range], hashes: Sequence[bytes]) -> None:
        if len(ranges) != len(hashes) or any(len(x) != len(self.checkpoint.root) for x in hashes):
            raise ProofError("the proof has the wrong length")
        roots = dict(zip(ranges, hashes, strict=True))
        if _root_of(roots, 0, self.checkpoint.size) != self.checkpoint.root:
            raise ProofError("the proof does not match the Merkle root")
        self.roots |= roots


def _siblings(start: int, end: int, size: int) -> Iterator[_Range]:
    """Yields the siblings of a subtree and of its ancestors, from the bottom up."""
    low, high, found = 0, size, list[_Range]()
    while (low, high) != (start, end) and high - low > 1:
        split = low + merkle.left_size(high - low)
        found.append((split, high) if start < split else (low, split))
        low, high = (low, split) if start < split else (split, high)
    return reversed(found)


def _root_of(roots: dict[_Range, bytes], start: int, end: int) -> bytes | None:
    if (start, end) in roots or end - start <= 1:
        return roots.get((start, end))
    split = start + merkle.left_size(end - start)
    left = _root_of(roots, start, split)
    right = left and _root_of(roots, split, end)
    return merkle.node_hash(left, right) if left and right else None


@dataclass(frozen=True, slots=True)
class Conflict:
    """Two signed trees, by their positions, that differ within their first `size` envelopes."""

    first: int
    second: int
    size: int


def find_conflicts(trees: Sequence[SignedTree]) -> list[Conflict]:
    """Returns each pair of trees that cannot be of one log.

    Each tree first learns what is known about the trees that it extends.
    """
    for larger in sorted(trees, key=lambda each: each.checkpoint.size):
        while new := [x for x in trees if larger.extends(x) and x.roots.keys() - larger.roots]:
            for smaller in new:
                larger.roots |= smaller.roots
                larger.leaves |= smaller.leaves
    pairs = combinations(enumerate(trees), 2)
    sizes = ((i, j, min(_differences(one, other), default=0)) for (i, one), (j, other) in pairs)
    return [Conflict(*each) for each in sizes if each[2]]


def _differences(one: SignedTree, other: SignedTree) -> Iterator[int]:
    """Yields log sizes within which the two trees are known to differ."""
    for start, end in one.roots.keys() | other.roots:
        roots = one.root_of(start, end), other.root_of(start, end)
        if all(roots) and roots[0] != roots[1]:
            yield end
    smaller, larger = sorted((one, other), key=lambda each: each.checkpoint.size)
    has_shrunk = smaller.signed_at_s > larger.signed_at_s and not larger.extends(smaller)
    if has_shrunk and one.is_time_agreed and other.is_time_agreed:
        yield smaller.checkpoint.size
    for pair in product(one.leaves.items(), other.leaves.items()):
        (index, leaf), (later_index, later) = sorted(pair, key=lambda each: each[0])
        is_in_order = (
            leaf.first_sequence + leaf.record_count <= later.first_sequence
            and leaf.timestamp_ns <= later.timestamp_ns
        )
        if index < later_index and not is_in_order:
            yield later_index + 1


def explaining_restore(
    conflict: Conflict, trees: Sequence[SignedTree], restorations: Iterable[Restoration]
) -> Restoration | None:
    """Returns a restore that came between the two trees, and went back to before they differ."""
    pair = trees[conflict.first], trees[conflict.second]
    earlier_s, later_s = sorted(each.signed_at_s for each in pair)
    for each in restorations:
        decided_s = each.time_ns // 10**9
        is_between = earlier_s <= decided_s <= later_s + _MAX_CLOCK_SKEW_S
        is_kept = all(tree.root_of(0, each.size) in {None, each.root} for tree in pair)
        if is_between and is_kept and each.size < conflict.size:
            return each
    return None


def are_of_one_log(compared: Iterable[SignedTree], trees: Sequence[SignedTree]) -> bool:
    """Returns whether each pair of `compared` is known to be extended by one of `trees`.

    Call `find_conflicts` first.
    """
    extended_by = [{i for i, tree in enumerate(trees) if tree.extends(each)} for each in compared]
    return not any(one.isdisjoint(other) for one, other in combinations(extended_by, 2))
