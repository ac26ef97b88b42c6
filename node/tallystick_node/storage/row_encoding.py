"""The binary encodings of the Raft log's database rows.

Integers are little-endian in values and big-endian in keys, so that RocksDB sorts keys numerically.
This module performs no I/O.
"""

import hashlib
import struct
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, Self

from tallystick_core import short_sha256, tree_lanes, tree_root_of_cut

_STATE: Final = struct.Struct("<4sQQQQQ")
_STATE_MAGIC: Final = b"TSH1"
_META: Final = struct.Struct("<QI32s")
# The leaf size of a tree digest. Large, so that inner nodes cost little.
_TREE_LEAF_BYTES: Final = 2_048
# A smaller payload would leave SIMD lanes idle, so plain SHA-256 is just as fast.
_MIN_TREE_BYTES: Final = 16 * _TREE_LEAF_BYTES
_SHORT_BYTES: Final = 2_048
_HAS_LANES: Final = tree_lanes() > 1
_OWNER: Final = struct.Struct("<4s32sQ16s")
_OWNER_MAGIC: Final = b"TSO1"
_KEY: Final = struct.Struct(">Q")
KEY_BYTES: Final = _KEY.size
_CHECK_BYTES: Final = 8

index_key: Final[Callable[[int], bytes]] = _KEY.pack
"""Encodes a number as a big-endian key, so that keys sort numerically."""


def index_of_key(key: bytes) -> int:
    number: int = _KEY.unpack(key)[0]
    return number


@dataclass(slots=True, unsafe_hash=True)
class HardState:
    """Raft's persistent state: the latest term, the vote in that term (a Raft id, or 0) and the
    commit index.
    """

    term: int
    vote: int
    commit: int


@dataclass(slots=True, unsafe_hash=True)
class LogEntry:
    """A Raft log entry, with a 1-based index.

    The payload is a block (format.md section 8), or empty for Raft's internal entries.
    """

    index: int
    term: int
    payload: bytes


@dataclass(frozen=True, slots=True)
class RecoveredState:
    """The Raft state that `Store.open` found on disk and validated.

    `hard_state.commit` is raised to the applied index. `runs` has the (first index, term) of each
    term, ascending. `last_index` is 0 for an empty log.
    """

    hard_state: HardState
    runs: tuple[tuple[int, int], ...]
    last_index: int


@dataclass(slots=True)
class StateRow:
    """The row written at the end of each group of log writes, with the Raft state at that point.

    `group` is the number of earlier groups, which is compared with the sync mark.
    """

    hard_state: HardState
    last_index: int
    group: int

    def encode(self) -> bytes:
        """Encodes the row as 44 bytes plus an 8-byte checksum."""
        state = self.hard_state
        row = _STATE.pack(
            _STATE_MAGIC, state.term, state.vote, state.commit, self.last_index, self.group
        )
        return row + checksum(row)

    @classmethod
    def decode(cls, row: bytes) -> Self:
        """Parses the row, raising ValueError if it is corrupt."""
        magic, term, vote, commit, last, group = _STATE.unpack(verify_checksum(row, _STATE.size))
        if magic != _STATE_MAGIC:
            raise ValueError("the stored Raft hard state has an unknown format version")
        return cls(HardState(term, vote, commit), last, group)


class DigestKind(IntEnum):
    """The hash function for an entry's payload. Every node can verify all kinds."""

    SHA_256 = 0
    """SHA-256 of the whole payload."""
    TREE = 1
    """The RFC 6962 root over 2,048-byte leaves, of which the last may be shorter. CPUs without SHA
    instructions hash the leaves in parallel, several times faster.
    """

    def digest(self, payload: bytes) -> bytes:
        """Returns the digest of `payload`. Releases the GIL for large payloads."""
        if self is DigestKind.TREE:
            return tree_root_of_cut(payload, _TREE_LEAF_BYTES)
        is_short = len(payload) <= _SHORT_BYTES
        return short_sha256(payload) if is_short else hashlib.sha256(payload).digest()


@dataclass(slots=True)
class EntryMeta:
    """An entry's metadata, stored separately to distinguish corruption from absence.

    `length` (in bytes) and `digest` are the payload's, even if it is empty.
    """

    term: int
    length: int
    digest: bytes
    kind: DigestKind = DigestKind.SHA_256

    @classmethod
    def from_entry(cls, entry: LogEntry) -> Self:
        """Computes an entry's metadata, using the digest that is fastest on this machine."""
        is_tree = _HAS_LANES and len(entry.payload) >= _MIN_TREE_BYTES
        kind = DigestKind.TREE if is_tree else DigestKind.SHA_256
        return cls(entry.term, len(entry.payload), kind.digest(entry.payload), kind)

    def matches(self, payload: bytes) -> bool:
        return len(payload) == self.length and self.kind.digest(payload) == self.digest

    def encode(self) -> bytes:
        """Encodes the row as 44 bytes, plus one for the digest kind unless it is SHA_256."""
        row = _META.pack(self.term, self.length, self.digest)
        return row + bytes([self.kind]) if self.kind else row

    @classmethod
    def decode(cls, row: bytes) -> Self:
        """Parses the row, raising ValueError if it is malformed."""
        if len(row) not in {_META.size, _META.size + 1}:
            raise ValueError("the metadata of a log entry has an invalid size")
        kind = DigestKind(row[_META.size]) if len(row) > _META.size else DigestKind.SHA_256
        term, length, digest = _META.unpack_from(row)
        return cls(term, length, digest, kind)


@dataclass(frozen=True, slots=True)
class OwnerRow:
    """The ledger, Raft id and incarnation of a store, which must match to open it."""

    ledger_id: bytes
    raft_id: int
    incarnation: bytes

    def encode(self) -> bytes:
        """Encodes the row as 60 bytes plus an 8-byte checksum."""
        row = _OWNER.pack(_OWNER_MAGIC, self.ledger_id, self.raft_id, self.incarnation)
        return row + checksum(row)

    @classmethod
    def decode(cls, row: bytes) -> Self:
        """Parses the row, raising ValueError if it is corrupt."""
        magic, ledger_id, raft_id, incarnation = _OWNER.unpack(verify_checksum(row, _OWNER.size))
        if magic != _OWNER_MAGIC:
            raise ValueError(
                "the database row that names the store's node and ledger has an unknown format "
                "version"
            )
        return cls(ledger_id, raft_id, incarnation)


def checksum(row: bytes) -> bytes:
    """Returns a row's checksum: the first 8 bytes of its SHA-256."""
    return short_sha256(row)[:_CHECK_BYTES]


def verify_checksum(row: bytes, size: int) -> bytes:
    """Verifies a row's size and checksum, and returns it without the checksum.

    Raises:
        ValueError: The size or checksum is wrong.
    """
    if len(row) != size + _CHECK_BYTES or checksum(row[:size]) != row[size:]:
        raise ValueError("a database row does not match its checksum")
    return row[:size]
