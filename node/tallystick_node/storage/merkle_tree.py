"""On-disk storage of the log's Merkle tree hashes.

The hashes are derived from the log and rebuilt by replay. They let proofs be built without scanning
the log. Level 0 has each leaf's hash, and level L has one hash per complete subtree of 256^L
leaves. A block adds one row to level 0 and one for each subtree that it completes. Rows are
immutable. Column family `tree`:

| key | value |
|---|---|
| level (1) ‖ index of the first hash (8, big-endian) | hashes, 32 bytes each |
| 255 ‖ leaves after a block (8, big-endian) | timestamp of the block (8, big-endian) |
"""

import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from rocksdict import WriteBatch

from tallystick_ledger.limits import HASH_BYTES
from tallystick_ledger.proofs.merkle import EMPTY_ROOT
from tallystick_ledger.proofs.merkle_tiles import LEVEL_WIDTH
from tallystick_node.errors import DamagedLogError
from tallystick_node.fatal_errors import fatal
from tallystick_node.storage.database import Database
from tallystick_node.storage.row_encoding import checksum, index_key, index_of_key, verify_checksum

_SUBTREE_BYTES: Final = 9 + HASH_BYTES  # a key followed by its hash
_SIGNED_KEY: Final = b"signed"
_SIGNED: Final = struct.Struct("<Q32s")
_BLOCK_ENDS: Final = 255  # above any real level: 2^64 leaves need only eight


class AppendedLeaves(NamedTuple):
    """A block's additions to the log's Merkle tree, starting at the leaf index `first`.

    `hashes` has 32 bytes per envelope and is never empty. `subtrees` is as in `Applied.subtrees`.
    """

    first: int
    hashes: bytes
    subtrees: bytes


class TreeRows:
    """Reads and writes the log tree's hashes.

    Only the apply thread may write. Any thread may read.
    """

    def __init__(self, database: Database) -> None:
        self._database = database

    def put_leaves(self, batch: WriteBatch, leaves: AppendedLeaves, timestamp_ns: int) -> None:
        family = self._database.handles["tree"]
        end = leaves.first + len(leaves.hashes) // HASH_BYTES
        batch.put(_row_key(0, leaves.first), leaves.hashes, family)
        batch.put(_row_key(_BLOCK_ENDS, end), index_key(timestamp_ns), family)
        for start in range(0, len(leaves.subtrees), _SUBTREE_BYTES):
            subtree = leaves.subtrees[start : start + _SUBTREE_BYTES]
            batch.put(subtree[:-HASH_BYTES], subtree[-HASH_BYTES:], family)

    def put_tree_base(
        self, batch: WriteBatch, size: int, rows: Iterable[tuple[bytes, bytes]]
    ) -> None:
        """Replaces the rows of the first `size` leaves by those of that tree's snapshot."""
        family = self._database.handles["tree"]
        for level, end in ((0, size), (1, size // LEVEL_WIDTH), (_BLOCK_ENDS, size)):
            batch.delete_range(_row_key(level, 0), _row_key(level, end), family)
        for key, hashes in rows:
            batch.put(key, hashes, family)

    def tree_hashes(self, level: int, first: int, count: int) -> bytes:
        """Returns `count` concatenated hashes of one tree level, starting at `first`.

        This is the reader for `tallystick_ledger.proofs.merkle_tiles`. Level 0 has the leaves.
        `count` must be at least 1, and all requested hashes must have been written.

        Raises:
            DamagedLogError: A hash is missing.
        """
        cursor = self._database.tree.cursor()
        cursor.seek_for_prev(_row_key(level, first))
        parts = []
        at = first
        while at < first + count:
            if not cursor.valid() or cursor.key()[0] != level:
                raise _missing_hash_error(level, at)
            start, hashes = index_of_key(cursor.key()[1:]), cursor.value()
            part = hashes[(at - start) * HASH_BYTES : (first + count - start) * HASH_BYTES]
            if start > at or not part:
                raise _missing_hash_error(level, at)
            parts.append(part)
            at += len(part) // HASH_BYTES
            cursor.next()
        return b"".join(parts)

    def signed_tree(self) -> tuple[int, bytes]:
        """Returns the size and root of the largest Merkle tree that this node has signed or was
        about to sign.

        Initially, this is the empty tree.

        Raises:
            DamagedLogError: The row is corrupt.
        """
        row: bytes | None = self._database.rows.get(_SIGNED_KEY)
        if row is None:
            return 0, EMPTY_ROOT
        try:
            size, root = _SIGNED.unpack(verify_checksum(row, _SIGNED.size))
        except ValueError as error:
            raise DamagedLogError(
                "the stored copy of the last checkpoint that this node signed is corrupt"
            ) from error
        return size, root

    def write_signed_tree(self, size: int, root: bytes) -> None:
        """Durably records a tree before it is signed. A failure is fatal.

        Blocks for an fsync.
        """
        row = _SIGNED.pack(size, root)
        try:
            batch = self._database.batch()
            batch.put(_SIGNED_KEY, row + checksum(row))
            self._database.write(batch)
            self._database.sync()
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("proofs: write", error)

    def tree_time_ns(self, leaf_count: int) -> int | None:
        """Returns the time of the block that ends at `leaf_count` leaves, or None."""
        value = self._database.tree.get(_row_key(_BLOCK_ENDS, leaf_count))
        return None if value is None else index_of_key(value)

    def tree_leaf_count(self) -> int:
        cursor = self._database.tree.cursor()
        cursor.seek_for_prev(_row_key(1, 0))
        if cursor.valid() and cursor.key() == _row_key(1, 0):
            cursor.prev()
        if not cursor.valid():
            return 0
        return index_of_key(cursor.key()[1:]) + len(cursor.value()) // HASH_BYTES


def _row_key(level: int, first: int) -> bytes:
    return bytes([level]) + index_key(first)


def _missing_hash_error(level: int, index: int) -> DamagedLogError:
    return DamagedLogError(f"hash {index} of level {level} of the log tree is missing")
