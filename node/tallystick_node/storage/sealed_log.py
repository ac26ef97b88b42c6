"""Which segments hold the old part of a store's log, and reading from them.

Theory of operation
-------------------
Entries 1 … `last` lie in segment files (segments.py), and those behind it, the *open part*, in rows
of RocksDB (log.py). A segment counts from the batch on that names it; until then its entries are
read from their rows. Files that no row names are left over from a crash.

A start reads the row `sealed` alone, however many segments there are. Default family:

| key | value |
|---|---|
| `sealed` | as `SealedRow` writes it |
| `segment` ‖ first index (8, big-endian) | name (32) |
"""

import struct
from bisect import bisect_right
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple, Self

from rocksdict import WriteBatch

from tallystick_node.errors import DamagedLogError
from tallystick_node.storage.database import Database
from tallystick_node.storage.rows import LogEntry, checked, checksum, index_key, index_of_key
from tallystick_node.storage.segments import (
    NO_SEGMENT,
    Runs,
    Segment,
    SegmentWriter,
    file_name,
    write_segment,
)

SEALED_KEY: Final = b"sealed"
SEGMENT_PREFIX: Final = b"segment"
SEGMENTS_DIRECTORY: Final = "segments"
_SEALED: Final = struct.Struct("<4sIQQ32s")
_MAGIC: Final = b"TSL1"
_RUN: Final = struct.Struct("<QQ")
# Open tables: some 10 KiB each.
_TABLES_KEPT: Final = 16


@dataclass(frozen=True, slots=True)
class SealedRow:
    """What a start has to know of the sealed part.

    Attributes:
        whole_from: Index from which on the log is here; 1 unless the node began without old log.
        last: Index of the last sealed entry, `whole_from` - 1 if there is none.
        name: Of the last segment, or `NO_SEGMENT`.
        runs: Terms of the sealed entries.
    """

    whole_from: int = 1
    last: int = 0
    name: bytes = NO_SEGMENT
    runs: Runs = ()

    def followed_by(self, segment: Segment) -> Self:
        """The row once this segment counts, too.

        Raises:
            ValueError: It does not follow the last one.
        """
        table, term = segment.table, self.runs[-1][1] if self.runs else 0
        if table.first != self.last + 1 or table.previous != self.name or table.runs[0][1] < term:
            raise ValueError(f"{segment.path} does not follow entry {self.last}")
        runs = table.runs[1:] if table.runs[0][1] == term else table.runs
        return type(self)(self.whole_from, table.last, table.name, self.runs + runs)

    def encode(self) -> bytes:
        """The row, with a checksum."""
        head = _SEALED.pack(_MAGIC, len(self.runs), self.whole_from, self.last, self.name)
        row = head + b"".join(_RUN.pack(*run) for run in self.runs)
        return row + checksum(row)

    @classmethod
    def decode(cls, row: bytes) -> Self:
        """Reads what `encode` wrote.

        Raises:
            ValueError: The row is damaged.
        """
        content = checked(row, len(row) - len(checksum(b"")))
        magic, runs, whole_from, last, name = _SEALED.unpack_from(content)
        if magic != _MAGIC or len(content) != _SEALED.size + runs * _RUN.size:
            raise ValueError("the row has an unknown version")
        return cls(whole_from, last, name, tuple(_RUN.iter_unpack(content[_SEALED.size :])))


class _Named(NamedTuple):
    """A segment that counts."""

    first: int
    name: bytes


class SealedLog:
    """The sealed part of one log. `put` and `mend` belong to one thread, reads to any.

    Attributes:
        row: What counts now.
        directory: Of the segment files.
    """

    def __init__(self, database: Database, directory: Path, ledger_id: bytes) -> None:
        """Reads the row.

        Args:
            database: Of the store.
            directory: Of the store.
            ledger_id: Whose log it is.

        Raises:
            DamagedLogError: The row is damaged.
        """
        self._database = database
        self._ledger_id = ledger_id
        self.directory = directory / SEGMENTS_DIRECTORY
        self._open = lru_cache(_TABLES_KEPT)(Segment.open)
        row: bytes | None = database.rows.get(SEALED_KEY)
        try:
            self.row = SealedRow() if row is None else SealedRow.decode(row)
        except (ValueError, struct.error) as error:
            raise DamagedLogError(f"the row of the sealed log is damaged: {error}") from error

    def begin(self) -> SegmentWriter:
        """Begins the next segment.

        Raises:
            OSError: It cannot be written.
        """
        return SegmentWriter(self.directory, self._ledger_id, self.row.name, self.row.last + 1)

    def put(self, batch: WriteBatch, segment: Segment) -> SealedRow:
        """Has a segment count once a batch is written; returns what `row` is then.

        Args:
            batch: Drops the rows of its entries.
            segment: Follows the last one.
        """
        row = self.row.followed_by(segment)
        batch.put(SEGMENT_PREFIX + index_key(segment.first), row.name)
        batch.put(SEALED_KEY, row.encode())
        return row

    def entries(self, low: int, high: int, max_bytes: int) -> list[LogEntry]:
        """Entries of one segment, as `Segment.entries` gives them.

        Args:
            low: A sealed index.
            high: First index not wanted; may be behind the end of the segment.
            max_bytes: Bound for all but the first.

        Raises:
            DamagedLogError: Its file is missing or damaged; names the first entry concerned.
        """
        try:
            return self._open(self._path(self._named(low))).entries(low, high, max_bytes)
        except DamagedLogError as error:
            raise DamagedLogError(str(error), max(low, error.index)) from error

    def paths(self, low: int = 1) -> list[Path]:
        """The files that count, from that of entry `low` on, in the order of the log."""
        found, index = list[Path](), self.row.last
        while index >= max(low, self.row.whole_from):
            named = self._named(index)
            found.append(self._path(named))
            index = named.first - 1
        return found[::-1]

    def lost_with(self, index: int) -> list[int]:
        """The entries that the segment of a damaged entry has lost; at least that one."""
        named = self._named(index)
        known = self._salvage(named)
        return [each for each in self._indexes(named) if each not in known]

    def mend(self, index: int, payloads: Mapping[int, bytes]) -> bool:
        """Writes the segment of a damaged entry again, durably.

        Args:
            index: Of the entry.
            payloads: Of all entries that `lost_with` named, from anywhere.

        Returns:
            False, and the file stays as it is, if this is not what it had.

        Raises:
            OSError: It cannot be written.
        """
        named, runs = self._named(index), self.row.runs
        payload_of = {**self._salvage(named), **payloads}
        before = self._named(named.first - 1).name if named.first > 1 else NO_SEGMENT
        entries = (
            LogEntry(each, runs[bisect_right(runs, each, key=_first_of) - 1][1], payload_of[each])
            for each in self._indexes(named)
        )
        mended = write_segment(self.directory, self._ledger_id, before, entries)
        self._open.cache_clear()
        if mended.name != named.name:
            mended.path.unlink()
        return mended.name == named.name

    def _salvage(self, named: _Named) -> dict[int, bytes]:
        """Payloads by index, as far as they can be read."""
        try:
            return Segment.open(self._path(named)).salvage()
        except DamagedLogError:
            return {}

    def _path(self, named: _Named) -> Path:
        return self.directory / file_name(*named)

    def _indexes(self, named: _Named) -> range:
        cursor = self._database.rows.iter()
        cursor.seek(SEGMENT_PREFIX + index_key(named.first + 1))
        following = cursor.valid() and cursor.key().startswith(SEGMENT_PREFIX)
        end = index_of_key(cursor.key()[len(SEGMENT_PREFIX) :]) if following else self.row.last + 1
        return range(named.first, end)

    def _named(self, index: int) -> _Named:
        """The segment that has a sealed entry."""
        cursor = self._database.rows.iter()
        cursor.seek_for_prev(SEGMENT_PREFIX + index_key(index))
        if not cursor.valid() or not cursor.key().startswith(SEGMENT_PREFIX):
            raise DamagedLogError(f"no segment of the log has entry {index}", index)
        return _Named(index_of_key(cursor.key()[len(SEGMENT_PREFIX) :]), cursor.value())


def _first_of(run: tuple[int, int]) -> int:
    return run[0]
