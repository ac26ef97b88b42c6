"""On-disk storage of the history index: sorted runs of entries, and the catalogue that lists them.

The index is derived from the log and can be rebuilt by replay. A *run* holds the postings of
consecutive records, as pages sorted by account (see the core's `_history.pyi`). Column family
`history`:

| key | value |
|---|---|
| level (1) ‖ first sequence number (8) ‖ account (16) ‖ sequence number (8) | page |

Numbers are big-endian, and the last two fields come from the page's first posting. The *catalogue*,
a row in the default family, lists the live runs in log order, without gaps. It is updated only
after all pages of a new run are written, in one batch with the deletion of the replaced runs.
Unlisted pages are leftovers from a crash, and are deleted before their keys are reused.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, Self

from tallystick_core import HistoryPageError, HistorySearch

from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import HISTORY_PAGES_A_WRITE, MAX_HISTORY_LEVEL
from tallystick_node.storage.database import Database
from tallystick_node.storage.indexes import Cursor

CATALOGUE_KEY: Final = b"history"
_VERSION: Final = 1
_HEAD: Final = struct.Struct("<HHI")
_RUN: Final = struct.Struct("<BB6xQQ")
_PREFIX: Final = struct.Struct(">BQ")
_NUMBER: Final = struct.Struct(">Q")
_IS_COMPLETE: Final = 1
# The level of a first run without pages, which stands for records that the epoch files index.
ARCHIVED_LEVEL: Final = MAX_HISTORY_LEVEL + 1

Page = tuple[bytes, bytes, int]
"""A page of the history index: its 24-byte key (account, first sequence number), its content and
its number of entries.
"""


@dataclass(frozen=True, slots=True)
class SortedRun:
    """A sorted run of history index entries for the sequence numbers [first, end).

    Level 0 is a partial chunk, 1 a chunk, and higher levels merge several lower runs. `is_complete`
    means it ends at a chunk boundary, as it always does from level 1 on.
    """

    level: int
    first: int
    end: int
    is_complete: bool

    @property
    def prefix(self) -> bytes:
        return _PREFIX.pack(self.level, self.first)


@dataclass(frozen=True, slots=True)
class RunCatalog:
    """The list of the history index's sorted runs, in log order, and the chunk size that the index
    was built with.
    """

    chunk_records: int
    runs: tuple[SortedRun, ...] = ()

    def end(self, first: int) -> int:
        """Returns the first sequence number not covered, or `first` if there are no runs."""
        return self.runs[-1].end if self.runs else first

    def chunk_first(self, first: int) -> int:
        """Returns the sequence number after the history index's last complete chunk of records, or
        `first` if there is none.
        """
        return next((run.end for run in reversed(self.runs) if run.is_complete), first)

    def encode(self) -> bytes:
        head = _HEAD.pack(_VERSION, 0, self.chunk_records)
        return head + b"".join(
            _RUN.pack(run.level, _IS_COMPLETE if run.is_complete else 0, run.first, run.end)
            for run in self.runs
        )

    @classmethod
    def decode(cls, row: bytes) -> Self | None:
        """Parses a catalogue, or returns None if it is malformed or of another version."""
        if len(row) < _HEAD.size or (len(row) - _HEAD.size) % _RUN.size:
            return None
        version, _, chunk_records = _HEAD.unpack_from(row)
        if version != _VERSION:
            return None
        parts = _RUN.iter_unpack(row[_HEAD.size :])
        runs = tuple(
            SortedRun(level, first, end, bool(flags & _IS_COMPLETE))
            for level, flags, first, end in parts
        )
        ends = (run.end for run in runs)
        if any(run.first != end for run, end in zip(runs[1:], ends, strict=False)):
            return None
        return cls(chunk_records, runs)


class HistoryRows:
    """Reads and writes the history index's rows.

    Only the history thread may write, and a failed write is fatal. Any thread may read.
    """

    def __init__(self, database: Database) -> None:
        self._database = database

    def read_catalogue(self) -> RunCatalog | None:
        """Returns the stored catalogue, or None if it is missing or unusable."""
        row: bytes | None = self._database.rows.get(CATALOGUE_KEY)
        return None if row is None else RunCatalog.decode(row)

    def reset_history(self) -> None:
        try:
            batch = self._database.batch()
            batch.delete(CATALOGUE_KEY)
            batch.delete_range(b"\x00", b"\xff", self._database.handles["history"])
            self._database.write(batch)
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("history: write", error)

    def delete_orphan_runs(self, end: int) -> None:
        """Deletes the pages of runs that are not in the catalogue and start at or after `end`."""
        levels = range(MAX_HISTORY_LEVEL + 1)
        self._delete([(_PREFIX.pack(level, end), bytes([level + 1])) for level in levels])

    def clear_run(self, run: SortedRun) -> None:
        self._delete([_key_range(run)])

    def write_pages(self, run: SortedRun, pages: Sequence[Page]) -> None:
        """Writes pages of a run. Searches ignore them until `publish` adds the run to the
        catalogue.
        """
        try:
            for start in range(0, len(pages), HISTORY_PAGES_A_WRITE):
                self._database.wait_for_history_flush()
                batch = self._database.batch()
                for key, page, _ in pages[start : start + HISTORY_PAGES_A_WRITE]:
                    batch.put(run.prefix + key, page, self._database.handles["history"])
                self._database.write(batch)
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("history: write", error)

    def publish(self, catalogue: RunCatalog, removed: Sequence[SortedRun] = ()) -> None:
        """Atomically stores a catalogue and deletes the runs that it replaces."""
        self._delete([_key_range(run) for run in removed], catalogue)

    @contextmanager
    def checking_history_pages(self) -> Iterator[None]:
        """Turns a corrupt page into an UnreadableIndexError, and schedules a rebuild."""
        try:
            yield
        except HistoryPageError as error:
            self._database.history.raise_unreadable(error)

    def history_cursor(self) -> Cursor:
        """Returns a cursor over a consistent snapshot of the history index."""
        return self._database.history.cursor()

    def run_pages(self, run: SortedRun) -> Iterator[bytes]:
        """Yields a run's pages in key order."""
        cursor = self.history_cursor()
        cursor.seek(run.prefix)
        while cursor.valid() and cursor.key().startswith(run.prefix):
            yield cursor.value()
            cursor.next()

    def _delete(
        self, ranges: Iterable[tuple[bytes, bytes]], catalogue: RunCatalog | None = None
    ) -> None:
        """Deletes key ranges, atomically with storing `catalogue` if one is given."""
        try:
            batch = self._database.batch()
            for low, high in ranges:
                batch.delete_range(low, high, self._database.handles["history"])
            if catalogue is not None:
                batch.put(CATALOGUE_KEY, catalogue.encode())
            self._database.write(batch)
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("history: write", error)


def _key_range(run: SortedRun) -> tuple[bytes, bytes]:
    return run.prefix, _PREFIX.pack(run.level, run.first + 1)


def search_run(
    cursor: Cursor, run: SortedRun, search: HistorySearch, *, account: bytes, newest_first: bool
) -> None:
    """Passes to `search` the pages of a run that may contain the account's index entries.

    `cursor` must date from a time when the run was in the catalogue. `account` (16 bytes) and
    `newest_first` must match `search`.

    Raises:
        HistoryPageError: A page is corrupt.
    """
    prefix = run.prefix
    own = prefix + account
    place = max(search.high, 1) - 1 if newest_first else search.low
    cursor.seek_for_prev(own + _NUMBER.pack(place))
    if not newest_first and not (cursor.valid() and cursor.key().startswith(prefix)):
        cursor.seek(prefix)
    while cursor.valid() and not search.is_full:
        key = cursor.key()
        # Only the first page found for `place` may start with a smaller account.
        if not key.startswith(prefix) or (key > own and not key.startswith(own)):
            break
        search.page(cursor.value())
        if newest_first:
            if key <= own + _NUMBER.pack(search.low):
                break
            cursor.prev()
        else:
            cursor.next()
            if not cursor.valid() or cursor.key() >= own + _NUMBER.pack(search.high):
                break
