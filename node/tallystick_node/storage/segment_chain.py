"""The older part of the log, stored as a hash chain of segment files.

Entries `whole_from` … `last` are in segment files (segments.py). Later entries, the *open part*,
are in RocksDB rows (log.py), and earlier ones in epoch files (old_log.py). A segment takes effect
with the batch that registers it; until then, its entries are read from their rows. Unregistered
files are leftovers from a crash.

Startup reads only the `sealed` row, however many segments exist. In the default column family:

| key | value |
|---|---|
| `sealed` | an encoded `SealedRow` |
| `segment` ‖ first index (8, big-endian) | the segment's hash (32) |
"""

import struct
import threading
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple, Self, TypeVar

from rocksdict import WriteBatch

from tallystick_node.errors import DamagedLogError, DamagedSegmentError
from tallystick_node.portability import evict_from_page_cache
from tallystick_node.storage.damage_reports import DamageReports
from tallystick_node.storage.database import Database
from tallystick_node.storage.row_encoding import (
    LogEntry,
    checksum,
    index_key,
    index_of_key,
    verify_checksum,
)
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
# Segment tables to cache, about 10 KiB each.
_TABLES_KEPT: Final = 16
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class SealedRow:
    """The database row that records how much of the log has been moved to segments.

    Attributes:
        whole_from: The first index after the base, or 1.
        last: The last sealed index, or `whole_from` - 1 if nothing is sealed.
        name: The hash of the last segment, or `NO_SEGMENT`.
        runs: The terms of the entries from 1 to `last`.
    """

    whole_from: int = 1
    last: int = 0
    name: bytes = NO_SEGMENT
    runs: Runs = ()

    def with_segment(self, segment: Segment) -> Self:
        """Returns the row with `segment` appended. Raises ValueError if it does not follow."""
        table, term = segment.table, self.runs[-1][1] if self.runs else 0
        if table.first != self.last + 1 or table.previous != self.name or table.runs[0][1] < term:
            raise ValueError(
                f"{segment.path} does not start right after the previous segment, which ends at "
                f"entry {self.last}"
            )
        runs = table.runs[1:] if table.runs[0][1] == term else table.runs
        return type(self)(self.whole_from, table.last, table.name, self.runs + runs)

    def encode(self) -> bytes:
        head = _SEALED.pack(_MAGIC, len(self.runs), self.whole_from, self.last, self.name)
        row = head + b"".join(_RUN.pack(*run) for run in self.runs)
        return row + checksum(row)

    @classmethod
    def decode(cls, row: bytes) -> Self:
        """Parses the row, raising ValueError if it is corrupt."""
        content = verify_checksum(row, len(row) - len(checksum(b"")))
        magic, runs, whole_from, last, name = _SEALED.unpack_from(content)
        if magic != _MAGIC or len(content) != _SEALED.size + runs * _RUN.size:
            raise ValueError(
                "the database row that lists the log segments has an unknown format version"
            )
        return cls(whole_from, last, name, tuple(_RUN.iter_unpack(content[_SEALED.size :])))


class _SegmentRef(NamedTuple):
    first: int
    name: bytes


class SealedLog:
    """Locates, reads and repairs the segment files of one store. `row` records how much of the log
    they cover, and `damage` collects the segments that a read found damaged.

    Hold `lock` to add or remove segments. Only one thread may call `repair`. Any thread may read.
    """

    def __init__(self, database: Database, directory: Path, ledger_id: bytes) -> None:
        """Loads the row that records the extent of the segments, raising DamagedLogError if it is
        corrupt.
        """
        self._database = database
        self._ledger_id = ledger_id
        self.directory = directory / SEGMENTS_DIRECTORY
        self.damage = DamageReports()
        self.lock = threading.Lock()
        self._open = lru_cache(_TABLES_KEPT)(Segment.open)
        row: bytes | None = database.rows.get(SEALED_KEY)
        try:
            self.row = SealedRow() if row is None else SealedRow.decode(row)
        except (ValueError, struct.error) as error:
            raise DamagedLogError(
                f"the database row that lists the log segments is corrupt: {error}"
            ) from error

    def start_segment(self) -> SegmentWriter:
        """Returns a writer for the next segment.

        Raises:
            OSError: The file cannot be created.
        """
        return SegmentWriter(self.directory, self._ledger_id, self.row.name, self.row.last + 1)

    def put(self, batch: WriteBatch, segment: Segment) -> SealedRow:
        """Adds the rows that register `segment` to a batch and returns the new row.

        `segment` must continue the sealed log, and `batch` must also delete its entries' rows.
        """
        row = self.row.with_segment(segment)
        batch.put(SEGMENT_PREFIX + index_key(segment.first), row.name)
        batch.put(SEALED_KEY, row.encode())
        return row

    def put_base(self, batch: WriteBatch, index: int, runs: Runs) -> SealedRow:
        """Like `put`, to drop the segments that end by `index`. `runs` must reach that entry."""
        if self.row.last < index:
            row, kept = SealedRow(index + 1, index, NO_SEGMENT, runs), index + 1
        else:  # a repair needs the hash of the segment before the first
            row = replace(self.row, whole_from=index + 1)
            first = self._find_segment(index + 1).first if index < row.last else index + 1
            kept = self._predecessor(first).first
        batch.delete_range(SEGMENT_PREFIX, SEGMENT_PREFIX + index_key(kept))
        batch.put(SEALED_KEY, row.encode())
        return row

    def remove_unlisted_files(self) -> None:
        for path in {*self.directory.glob("*.segment")} - {*self.paths()}:
            path.unlink()
        self._open.cache_clear()

    def entries(self, low: int, high: int, max_bytes: int) -> list[LogEntry]:
        """Returns entries from [low, high), all from the segment that contains `low`.

        `low` must be a sealed index. The limits work as in `Segment.entries`.

        Raises:
            DamagedSegmentError: The file is missing or corrupt. It has the first affected index.
        """
        named = self._find_segment(low)
        with self._reporting_damage(named, low):
            return self._open(self._path(named)).entries(low, high, max_bytes)

    def retry_after_repair(self, read: Callable[[], _T]) -> _T:
        """Calls `read`, and calls it again whenever a damaged segment that it needs is repaired.

        This blocks, so it must not run on the event loop of a running node.
        """
        while True:
            try:
                return read()
            except DamagedSegmentError as error:
                if not self.damage.wait(error.first):
                    raise

    def scrub(self, first: int) -> Iterator[int]:
        """Verifies a segment one chunk at a time, and yields the size of each.

        Raises:
            DamagedSegmentError: The file is missing or corrupt.
        """
        try:
            named = self._find_segment(first)
            with self._reporting_damage(named, first):
                yield from self._reopen(named).scrub()
        except DamagedLogError:
            if not self._is_dropped(first):
                raise

    def first_indexes(self) -> list[int]:
        """Returns the first log index of each segment, in order."""
        return [named.first for named in self._list_segments(1)]

    def paths(self, low: int = 1) -> list[Path]:
        """Returns the paths of the segment that contains `low` and all later ones, in order."""
        return [self._path(named) for named in self._list_segments(low)]

    def indexes_to_repair(self, index: int) -> list[int]:
        """Returns the unreadable indexes in the segment that contains `index`."""
        if self._is_dropped(index):
            return []
        named = self._find_segment(index)
        known = self._salvage(named)
        self._open.cache_clear()  # the file may have been replaced
        return [each for each in self._indexes(named) if each not in known]

    def repair(self, index: int, payloads: Mapping[int, bytes]) -> bool:
        """Rewrites a corrupt segment with `payloads` and returns whether its hash matches.

        `payloads` must cover all indexes from `indexes_to_repair`, and need not be trusted. If the
        hash does not match, the existing file is left unchanged.

        Raises:
            OSError: The segment cannot be written.
        """
        named, runs = self._find_segment(index), self.row.runs
        payload_of = {**self._salvage(named), **payloads}
        if any(each not in payload_of for each in self._indexes(named)):
            return False  # the damage has spread since `lost_with`
        before = self._predecessor(named.first).name
        entries = (
            LogEntry(
                each, runs[bisect_right(runs, each, key=_first_index) - 1][1], payload_of[each]
            )
            for each in self._indexes(named)
        )
        repaired = write_segment(self.directory, self._ledger_id, before, entries)
        self._open.cache_clear()
        if repaired.name != named.name:
            repaired.path.unlink()
        return repaired.name == named.name

    @contextmanager
    def _reporting_damage(self, named: _SegmentRef, low: int) -> Iterator[None]:
        """Reports the segment as damaged if a read from index `low` fails."""
        try:
            yield
        except DamagedLogError as error:
            if not self._is_dropped(low):
                self.damage.report(named.first)
            raise DamagedSegmentError(str(error), max(low, error.index), named.first) from error

    def _is_dropped(self, index: int) -> bool:
        """Returns whether the segment that had entry `index` ended before the base."""
        row = self.row
        return index < row.whole_from and (
            row.last < row.whole_from or index < self._find_segment(row.whole_from).first
        )

    def _predecessor(self, first: int) -> _SegmentRef:
        try:
            return self._find_segment(first - 1)
        except DamagedLogError:  # the chain starts at entry 1, or after a base
            return _SegmentRef(0, NO_SEGMENT)

    def _reopen(self, named: _SegmentRef) -> Segment:
        """Opens a segment after evicting it from the page cache, which would hide a bad disk."""
        path = self._path(named)
        with suppress(OSError), path.open("rb") as file:
            evict_from_page_cache(file.fileno())
        return Segment.open(path)

    def _list_segments(self, low: int) -> list[_SegmentRef]:
        found, index = list[_SegmentRef](), self.row.last
        while index >= max(low, self.row.whole_from):
            found.append(self._find_segment(index))
            index = found[-1].first - 1
        return found[::-1]

    def _salvage(self, named: _SegmentRef) -> dict[int, bytes]:
        """Returns the payloads that can still be read from a segment, by index."""
        try:
            return self._reopen(named).salvage()
        except DamagedLogError:
            return {}

    def _path(self, named: _SegmentRef) -> Path:
        return self.directory / file_name(*named)

    def _indexes(self, named: _SegmentRef) -> range:
        last = self.row.last  # read first, because the sealer may add a segment meanwhile
        cursor = self._database.rows.iter()
        cursor.seek(SEGMENT_PREFIX + index_key(named.first + 1))
        following = cursor.valid() and cursor.key().startswith(SEGMENT_PREFIX)
        end = index_of_key(cursor.key()[len(SEGMENT_PREFIX) :]) if following else last + 1
        return range(named.first, end)

    def _find_segment(self, index: int) -> _SegmentRef:
        cursor = self._database.rows.iter()
        cursor.seek_for_prev(SEGMENT_PREFIX + index_key(index))
        if not cursor.valid() or not cursor.key().startswith(SEGMENT_PREFIX):
            raise DamagedLogError(f"no log segment contains entry {index}", index)
        return _SegmentRef(index_of_key(cursor.key()[len(SEGMENT_PREFIX) :]), cursor.value())


def _first_index(run: tuple[int, int]) -> int:
    return run[0]
