"""Values that go into the store and come out of it, and their bytes.

All integers in values are little-endian; those in keys are big-endian, so that RocksDB's byte order
is their order. Nothing here touches a disk.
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
# Leaves of a tree digest: long, so that inner nodes cost little.
_TREE_LEAF_BYTES: Final = 2_048
# A payload with fewer leaves leaves lanes empty; its SHA-256 costs no more.
_MIN_TREE_BYTES: Final = 16 * _TREE_LEAF_BYTES
_SHORT_BYTES: Final = 2_048
_HAS_LANES: Final = tree_lanes() > 1
_OWNER: Final = struct.Struct("<4s32sQ16s")
_OWNER_MAGIC: Final = b"TSO1"
_KEY: Final = struct.Struct(">Q")
KEY_BYTES: Final = _KEY.size
_CHECK_BYTES: Final = 8

index_key: Final[Callable[[int], bytes]] = _KEY.pack
"""The key of anything that stands under one log index, sequence number or Raft id."""


def index_of_key(key: bytes) -> int:
    """The number that `index_key` wrote."""
    number: int = _KEY.unpack(key)[0]
    return number


@dataclass(slots=True, unsafe_hash=True)
class HardState:
    """What Raft must never forget.

    Attributes:
        term: the latest term this node has seen.
        vote: the Raft id it voted for in `term`, 0 for none.
        commit: an index known to be committed.
    """

    term: int
    vote: int
    commit: int


@dataclass(slots=True, unsafe_hash=True)
class LogEntry:
    """One entry of the Raft log.

    Attributes:
        index: its position, from 1.
        term: the term of the leader that made it.
        payload: a block (format.md section 8), or nothing for Raft's own entries.
    """

    index: int
    term: int
    payload: bytes


@dataclass(frozen=True, slots=True)
class Recovered:
    """What the log on disk says at start, checked (see `Store.open`).

    Attributes:
        hard_state: with `commit` raised to what is known to be applied.
        runs: (first index, term) of each run of entries with one term, ascending; empty for an
            empty log.
        last_index: 0 for an empty log.
    """

    hard_state: HardState
    runs: tuple[tuple[int, int], ...]
    last_index: int


@dataclass(slots=True)
class StateRow:
    """The row that each group of log writes ends with.

    Attributes:
        hard_state: as of this group.
        last_index: last entry of the log after this group.
        group: how many groups were written before; the sync mark is compared with it.
    """

    hard_state: HardState
    last_index: int
    group: int

    def encode(self) -> bytes:
        """44 bytes and the first 8 of their SHA-256."""
        state = self.hard_state
        row = _STATE.pack(
            _STATE_MAGIC, state.term, state.vote, state.commit, self.last_index, self.group
        )
        return row + checksum(row)

    @classmethod
    def decode(cls, row: bytes) -> Self:
        """Read what `encode` wrote.

        Raises:
            ValueError: the row is damaged.
        """
        magic, term, vote, commit, last, group = _STATE.unpack(checked(row, _STATE.size))
        if magic != _STATE_MAGIC:
            raise ValueError("the hard state has an unknown version")
        return cls(HardState(term, vote, commit), last, group)


class DigestKind(IntEnum):
    """How the digest of a payload is made. Each node reads all of them."""

    SHA_256 = 0
    """Over the payload as it is."""
    TREE = 1
    """The RFC 6962 root over leaves of 2,048 bytes, of which the last may be shorter. Processors
    without SHA instructions hash the leaves side by side, several times as fast."""

    def digest(self, payload: bytes) -> bytes:
        """The digest of a payload. Hashing much releases the GIL."""
        if self is DigestKind.TREE:
            return tree_root_of_cut(payload, _TREE_LEAF_BYTES)
        is_short = len(payload) <= _SHORT_BYTES
        return short_sha256(payload) if is_short else hashlib.sha256(payload).digest()


@dataclass(slots=True)
class EntryMeta:
    """What is kept of an entry apart from its payload, so that damage is told from absence.

    Attributes:
        term: term of the entry.
        length: bytes of payload.
        digest: of the payload (of nothing, for an empty entry).
        kind: of the digest.
    """

    term: int
    length: int
    digest: bytes
    kind: DigestKind = DigestKind.SHA_256

    @classmethod
    def of(cls, entry: LogEntry) -> Self:
        """The meta row of an entry, with the digest that this machine makes fastest."""
        is_tree = _HAS_LANES and len(entry.payload) >= _MIN_TREE_BYTES
        kind = DigestKind.TREE if is_tree else DigestKind.SHA_256
        return cls(entry.term, len(entry.payload), kind.digest(entry.payload), kind)

    def matches(self, payload: bytes) -> bool:
        """Whether this is the payload that was written."""
        return len(payload) == self.length and self.kind.digest(payload) == self.digest

    def encode(self) -> bytes:
        """44 bytes, and the kind of the digest in one more unless it is SHA_256."""
        row = _META.pack(self.term, self.length, self.digest)
        return row + bytes([self.kind]) if self.kind else row

    @classmethod
    def decode(cls, row: bytes) -> Self:
        """Read what `encode` wrote.

        Raises:
            ValueError: the row has the wrong size, or a digest of unknown kind.
        """
        if len(row) not in {_META.size, _META.size + 1}:
            raise ValueError("an entry's meta row has the wrong size")
        kind = DigestKind(row[_META.size]) if len(row) > _META.size else DigestKind.SHA_256
        term, length, digest = _META.unpack_from(row)
        return cls(term, length, digest, kind)


@dataclass(frozen=True, slots=True)
class OwnerRow:
    """Whose store this is: a store of another ledger, node or incarnation is never opened."""

    ledger_id: bytes
    raft_id: int
    incarnation: bytes

    def encode(self) -> bytes:
        """60 bytes and the first 8 of their SHA-256."""
        row = _OWNER.pack(_OWNER_MAGIC, self.ledger_id, self.raft_id, self.incarnation)
        return row + checksum(row)

    @classmethod
    def decode(cls, row: bytes) -> Self:
        """Read what `encode` wrote.

        Raises:
            ValueError: the row is damaged or of another version.
        """
        magic, ledger_id, raft_id, incarnation = _OWNER.unpack(checked(row, _OWNER.size))
        if magic != _OWNER_MAGIC:
            raise ValueError("the owner row has an unknown version")
        return cls(ledger_id, raft_id, incarnation)


def checksum(row: bytes) -> bytes:
    """The 8 bytes that end a row that must not be misread."""
    return short_sha256(row)[:_CHECK_BYTES]


def checked(row: bytes, size: int) -> bytes:
    """The first `size` bytes of a row, whose checksum follows them.

    Raises:
        ValueError: wrong size or checksum.
    """
    if len(row) != size + _CHECK_BYTES or checksum(row[:size]) != row[size:]:
        raise ValueError("a row does not match its checksum")
    return row[:size]
