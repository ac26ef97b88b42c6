"""The hashes of the log tree: derived from the log, rebuilt by replay, so that proofs need no pass.

Level 0 has the hash of each leaf, level L one for each full subtree of 256^L leaves. A block
adds one row to level 0 and one for each subtree that it completes; none is ever changed. Family
`tree`:

| key | value |
|---|---|
| level (1) ‖ index of the first hash (8, big-endian) | hashes, 32 bytes each |
| 255 ‖ leaves after a block (8, big-endian) | timestamp of the block (8, big-endian) |
"""

import struct
from typing import Final, NamedTuple

from rocksdict import WriteBatch

from tallystick_ledger.limits import HASH_BYTES
from tallystick_ledger.proofs.merkle import EMPTY_ROOT
from tallystick_node.errors import DamagedLogError
from tallystick_node.fatal_errors import fatal
from tallystick_node.storage.database import Database
from tallystick_node.storage.rows import checked, checksum, index_key, index_of_key

_SUBTREE_BYTES: Final = 9 + HASH_BYTES  # a key, and the hash that stands under it
_SIGNED_KEY: Final = b"signed"
_SIGNED: Final = struct.Struct("<Q32s")
_BLOCK_ENDS: Final = 255  # above every level: 2^64 leaves have eight


class Leaves(NamedTuple):
    """What a block adds to the log tree.

    Attributes:
        first: Index of its first leaf.
        hashes: 32 bytes for each envelope, at least one.
        subtrees: What these complete, as `Applied.subtrees` has it.
    """

    first: int
    hashes: bytes
    subtrees: bytes


class TreeRows:
    """The log tree of a store. Writes belong to the apply thread; reads to any."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def put_leaves(self, batch: WriteBatch, leaves: Leaves, timestamp_ns: int) -> None:
        """Adds a block's leaves, and the subtrees that they complete, to a batch.

        Args:
            batch: What is written for their block.
            leaves: As the kernel gave them.
            timestamp_ns: Of the block.
        """
        family = self._database.handles["tree"]
        end = leaves.first + len(leaves.hashes) // HASH_BYTES
        batch.put(_key(0, leaves.first), leaves.hashes, family)
        batch.put(_key(_BLOCK_ENDS, end), index_key(timestamp_ns), family)
        for start in range(0, len(leaves.subtrees), _SUBTREE_BYTES):
            subtree = leaves.subtrees[start : start + _SUBTREE_BYTES]
            batch.put(subtree[:-HASH_BYTES], subtree[-HASH_BYTES:], family)

    def tree_hashes(self, level: int, first: int, count: int) -> bytes:
        """Hashes of a level, as `tallystick_ledger.proofs.tiles` reads them.

        Args:
            level: 0 for leaves.
            first: Index of the first.
            count: How many, at least one; all of them were written.

        Raises:
            DamagedLogError: One is missing.
        """
        cursor = self._database.tree.cursor()
        cursor.seek_for_prev(_key(level, first))
        parts = []
        at = first
        while at < first + count:
            if not cursor.valid() or cursor.key()[0] != level:
                raise _missing(level, at)
            start, hashes = index_of_key(cursor.key()[1:]), cursor.value()
            part = hashes[(at - start) * HASH_BYTES : (first + count - start) * HASH_BYTES]
            if start > at or not part:
                raise _missing(level, at)
            parts.append(part)
            at += len(part) // HASH_BYTES
            cursor.next()
        return b"".join(parts)

    def signed_tree(self) -> tuple[int, bytes]:
        """Size and root of the largest tree that `write_signed_tree` was given; first the empty.

        Raises:
            DamagedLogError: They cannot be read.
        """
        row: bytes | None = self._database.rows.get(_SIGNED_KEY)
        if row is None:
            return 0, EMPTY_ROOT
        try:
            size, root = _SIGNED.unpack(checked(row, _SIGNED.size))
        except ValueError as error:
            raise DamagedLogError("what this node has signed is damaged") from error
        return size, root

    def write_signed_tree(self, size: int, root: bytes) -> None:
        """Notes durably which tree may be signed from now on. Blocks for a sync; fatal if it fails.

        Args:
            size: Its leaves.
            root: 32 bytes.
        """
        row = _SIGNED.pack(size, root)
        try:
            batch = self._database.batch()
            batch.put(_SIGNED_KEY, row + checksum(row))
            self._database.write(batch)
            self._database.sync()
        except BaseException as error:  # noqa: BLE001 - nothing that fails here may be survived
            fatal("proofs: write", error)

    def tree_time_ns(self, leaf_count: int) -> int | None:
        """Timestamp of the block behind which the tree had this size; None if it never had."""
        value = self._database.tree.get(_key(_BLOCK_ENDS, leaf_count))
        return None if value is None else index_of_key(value)

    def tree_leaf_count(self) -> int:
        """How many leaves were written."""
        cursor = self._database.tree.cursor()
        cursor.seek_for_prev(_key(1, 0))
        if cursor.valid() and cursor.key() == _key(1, 0):
            cursor.prev()
        if not cursor.valid():
            return 0
        return index_of_key(cursor.key()[1:]) + len(cursor.value()) // HASH_BYTES


def _key(level: int, first: int) -> bytes:
    return bytes([level]) + index_key(first)


def _missing(level: int, index: int) -> DamagedLogError:
    return DamagedLogError(f"hash {index} of level {level} of the log tree is missing")
