"""Merkle trees (RFC 6962 section 2.1) and their proofs (RFC 9162 section 2.1).

    T()   = H("")          T(x) = H(0x00 || x)
    T(xs) = H(0x01 || T(first k) || T(rest)),   k the largest power of two below the count

Records, results, effects and the log are all hashed this way. A `Frontier` is the state of a
growing tree: one hash per perfect subtree, largest first.

`root_of` uses the Rust core if it is installed, because clients sign thousands of records at a
time. The result is the same as in pure Python.
"""

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits, native
from tallystick_ledger.errors import FieldError, ProofError

EMPTY_ROOT: Final = hashlib.sha256(b"").digest()

_LEAF: Final = b"\x00"
_NODE: Final = b"\x01"

BytesLike = bytes | bytearray | memoryview


def leaf_hash(leaf: BytesLike) -> bytes:
    """Returns SHA-256(0x00 || leaf)."""
    digest = hashlib.sha256(_LEAF)
    digest.update(leaf)
    return digest.digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """Returns SHA-256(0x01 || left || right)."""
    return hashlib.sha256(_NODE + left + right).digest()


def tree_root(leaves: Iterable[BytesLike]) -> bytes:
    return root_of_hashes(leaf_hash(leaf) for leaf in leaves)


def root_of(data: bytes, leaf_bytes: int) -> bytes:
    """Returns the Merkle root of `data` split into leaves of `leaf_bytes` bytes.

    Raises:
        FieldError: The length of `data` is not a multiple of `leaf_bytes`.
    """
    if leaf_bytes <= 0 or len(data) % leaf_bytes:
        raise FieldError(f"cannot split {len(data)} bytes into leaves of {leaf_bytes} bytes")
    if native.is_installed:
        return native.core.tree_root(data, leaf_bytes)
    return root_of_in_python(data, leaf_bytes)


def root_of_in_python(data: BytesLike, leaf_bytes: int) -> bytes:
    """Computes `root_of` without the Rust core."""
    view = memoryview(data)
    return tree_root(view[start : start + leaf_bytes] for start in range(0, len(data), leaf_bytes))


def root_of_hashes(leaf_hashes: Iterable[bytes]) -> bytes:
    level = list(leaf_hashes)
    if not level:
        return EMPTY_ROOT
    while len(level) > 1:
        above = [node_hash(level[index], level[index + 1]) for index in range(0, len(level) - 1, 2)]
        if len(level) % 2:
            above.append(level[-1])  # a node without a sibling is promoted unchanged
        level = above
    return level[0]


def root_of_full(hashes: bytes) -> bytes:
    """Returns the root of a perfect subtree from a power-of-two number of hashes."""
    count = len(hashes) // limits.HASH_BYTES
    if native.is_installed:
        return native.core.tree_subtree_roots(hashes, count)
    starts = range(0, len(hashes), limits.HASH_BYTES)
    return root_of_hashes(hashes[at : at + limits.HASH_BYTES] for at in starts)


@dataclass(frozen=True, slots=True)
class Frontier:
    """The subtree roots needed to append to a Merkle tree and compute its root.

    Attributes:
        size: Number of leaves so far.
        peaks: The root of each perfect subtree, largest first: one per set bit of `size`.
    """

    size: int = 0
    peaks: tuple[bytes, ...] = ()

    def __post_init__(self) -> None:
        if self.size < 0 or len(self.peaks) != self.size.bit_count():
            raise FieldError(
                f"invalid Merkle frontier: {len(self.peaks)} subtree roots do not fit a tree of "
                f"{self.size} leaves"
            )
        if any(len(peak) != limits.HASH_BYTES for peak in self.peaks):
            raise FieldError("invalid Merkle frontier: each subtree root must be 32 bytes")

    def extended(self, leaf_hashes: Iterable[bytes]) -> Self:
        size, peaks = self.size, list(self.peaks)
        for value in leaf_hashes:
            peaks.append(value)
            carries = size
            while carries & 1:
                right = peaks.pop()
                peaks[-1] = node_hash(peaks[-1], right)
                carries >>= 1
            size += 1
        return type(self)(size, tuple(peaks))

    def root(self) -> bytes:
        if not self.peaks:
            return EMPTY_ROOT
        root = self.peaks[-1]
        for peak in reversed(self.peaks[:-1]):
            root = node_hash(peak, root)
        return root


def inclusion_proof(leaf_hashes: Sequence[bytes], index: int) -> list[bytes]:
    """Returns the inclusion proof for the leaf at `index`, from the bottom up.

    Raises:
        FieldError: `index` is out of range.
    """
    if not 0 <= index < len(leaf_hashes):
        raise FieldError(
            f"leaf index {index} is out of range for a tree of {len(leaf_hashes)} leaves"
        )
    if len(leaf_hashes) == 1:
        return []
    split = left_size(len(leaf_hashes))
    left, right = leaf_hashes[:split], leaf_hashes[split:]
    if index < split:
        return [*inclusion_proof(left, index), root_of_hashes(right)]
    return [*inclusion_proof(right, index - split), root_of_hashes(left)]


def path_length(index: int, size: int) -> int:
    """Returns the number of hashes in the inclusion proof of leaf `index`.

    Raises:
        ProofError: `index` is out of range.
    """
    if not 0 <= index < size:
        raise ProofError(f"leaf index {index} is out of range for a tree of {size} leaves")
    position, last, length = index, size - 1, 0
    while last:
        # At the right edge, a node without a sibling is promoted unchanged.
        length += position & 1 or position < last
        position, last = position >> 1, last >> 1
    return length


def verify_inclusion(
    value: bytes, index: int, size: int, proof: Sequence[bytes], root: bytes
) -> None:
    """Raises `ProofError` unless `proof` places leaf hash `value` at `index` in the tree.

    Implements RFC 9162 section 2.1.3.2.
    """
    if not 0 <= index < size:
        raise ProofError(f"leaf index {index} is out of range for a tree of {size} leaves")
    _require_hashes([value, root, *proof])
    position, last = index, size - 1
    for sibling in proof:
        if last == 0:
            raise ProofError("the inclusion proof is too long")
        if position & 1 or position == last:
            value = node_hash(sibling, value)
            while not position & 1 and position:
                position, last = position >> 1, last >> 1
        else:
            value = node_hash(value, sibling)
        position, last = position >> 1, last >> 1
    if last:
        raise ProofError("the inclusion proof is too short")
    if value != root:
        raise ProofError("the inclusion proof does not match the Merkle root")


def consistency_proof(leaf_hashes: Sequence[bytes], old_size: int) -> list[bytes]:
    """Returns the proof that the first `old_size` leaves are a prefix of the tree.

    Raises:
        FieldError: `old_size` is not between 1 and the number of leaves.
    """
    if not 1 <= old_size <= len(leaf_hashes):
        raise FieldError(f"invalid old tree size {old_size}: expected 1 to {len(leaf_hashes)}")
    return _subproof(leaf_hashes, old_size, is_old_root=True)


def verify_consistency(
    old_size: int, old_root: bytes, new_size: int, new_root: bytes, proof: Sequence[bytes]
) -> None:
    """Raises `ProofError` unless `proof` shows that the new tree extends the old one.

    Implements RFC 9162 section 2.1.4.2.
    """
    _require_hashes([old_root, new_root, *proof])
    if not 1 <= old_size <= new_size:
        raise ProofError(f"invalid old tree size {old_size}: expected 1 to {new_size}")
    if old_size == new_size:
        if proof or old_root != new_root:
            raise ProofError(
                "trees of equal size must have equal roots and an empty consistency proof"
            )
        return
    path = [old_root, *proof] if old_size.bit_count() == 1 else list(proof)
    if not path:
        raise ProofError("the consistency proof is empty")
    if _compute_roots(old_size, new_size, path) != (old_root, new_root):
        raise ProofError("the consistency proof does not match the Merkle roots")


def _compute_roots(old_size: int, new_size: int, path: Sequence[bytes]) -> tuple[bytes, bytes]:
    """Computes the old and new roots from a consistency proof."""
    position, last = old_size - 1, new_size - 1
    while position & 1:
        position, last = position >> 1, last >> 1
    old = new = path[0]
    for sibling in path[1:]:
        if last == 0:
            raise ProofError("the consistency proof is too long")
        if position & 1 or position == last:
            old, new = node_hash(sibling, old), node_hash(sibling, new)
            while not position & 1 and position:
                position, last = position >> 1, last >> 1
        else:
            new = node_hash(new, sibling)
        position, last = position >> 1, last >> 1
    if last:
        raise ProofError("the consistency proof is too short")
    return old, new


def _subproof(hashes: Sequence[bytes], old_size: int, *, is_old_root: bool) -> list[bytes]:
    if old_size == len(hashes):
        return [] if is_old_root else [root_of_hashes(hashes)]
    split = left_size(len(hashes))
    if old_size <= split:
        below = _subproof(hashes[:split], old_size, is_old_root=is_old_root)
        return [*below, root_of_hashes(hashes[split:])]
    below = _subproof(hashes[split:], old_size - split, is_old_root=False)
    return [*below, root_of_hashes(hashes[:split])]


def left_size(count: int) -> int:
    """Returns the size of the left subtree: the largest power of two below `count`.

    `count` must be at least 2.
    """
    return 1 << ((count - 1).bit_length() - 1)


def _require_hashes(values: Iterable[bytes]) -> None:
    if any(len(value) != limits.HASH_BYTES for value in values):
        raise ProofError("invalid hash in a Merkle proof: expected 32 bytes")
