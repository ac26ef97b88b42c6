"""The durable Raft log and hard state, with a digest for every entry.

`write` puts any number of Raft outputs into one batch, in order. For each, it deletes the
conflicting entries and then adds the new entries and their meta rows. The state row comes last. The
batch is atomic, so the log never has a gap, and an uncommitted suffix is truncated by the same
write that replaces it. `sync` makes the whole group durable and then advances the sync mark.
Nothing may be acknowledged before `sync` returns.

The sealer thread copies old entries into a segment file (segment_chain.py). One batch then
registers the file and deletes their meta rows. Their payload rows are never read again, and
`free_rows` deletes them in bulk.

Invariants:

1. Every entry from `whole_from` to last_index is in a segment, or has a meta row and a matching
   payload.
2. A committed entry is never deleted or rewritten with different bytes (see `restore_payloads`).
3. The state row's group number is never below the sync mark.

Only `Persister` may call `write` and `sync`. A failure terminates the process, because the
OS may have dropped the dirty pages and a retry would prove nothing. Any thread may read.
"""

import threading
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from rocksdict import WriteBatch

from tallystick_node.errors import DamagedLogError
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import READ_CHUNK_BYTES, SEALED_ROWS_BYTES
from tallystick_node.storage.database import Database
from tallystick_node.storage.row_encoding import (
    EntryMeta,
    HardState,
    LogEntry,
    StateRow,
    index_key,
    index_of_key,
)
from tallystick_node.storage.segment_chain import SealedLog, SealedRow
from tallystick_node.storage.segments import Segment
from tallystick_node.storage.sync_mark import SyncMark

STATE_KEY: Final = b"state"
# Meta rows to fetch per lookup, at most 45 bytes each.
_METAS_PER_READ: Final = 256

LogWrite = tuple[Sequence[LogEntry], HardState | None]
"""Entries to append, replacing conflicting ones, and the hard state if it changed."""


class LogRows:
    def __init__(
        self, database: Database, mark: SyncMark, state: StateRow, sealed: SealedLog
    ) -> None:
        self._database = database
        self._mark = mark
        self._state = state
        self._sealed = sealed
        self._sync_count = 0
        # Held during a write, and by a reader that must rule out a concurrent write.
        self._write_lock = threading.Lock()

    # -- writing ---------------------------------------------------------------------------------

    def write(self, group: Sequence[LogWrite]) -> None:
        """Writes a group of entries and hard states atomically, without syncing.

        `group` must be in the order in which Raft produced it. A failure is fatal.
        """
        try:
            batch = self._database.batch()
            last, hard_state = self._state.last_index, self._state.hard_state
            for entries, changed in group:
                last = self._add_entries(batch, entries, last)
                hard_state = changed or hard_state
            state = StateRow(hard_state, last, self._state.group + 1)
            batch.put(STATE_KEY, state.encode())
            with self._write_lock:
                self._database.write(batch)
                self._state = state
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("persist: write", error)

    def sync(self) -> None:
        """Makes all earlier writes durable, and records that in the sync mark file, which detects
        lost writes. A failure is fatal.
        """
        try:
            group = self._state.group
            self._database.sync()
            self._mark.advance(group)
            self._sync_count += 1
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("persist: sync", error)

    def sync_mark(self) -> None:
        """Fsyncs the sync mark, the file that records the last synced write. A failure is fatal."""
        try:
            self._mark.sync()
        except OSError as error:
            fatal("persist: sync mark", error)

    def indexes_to_repair(self, index: int) -> list[int]:
        """Returns the indexes that must be fetched to repair the corrupt entry `index`."""
        return (
            self._sealed.indexes_to_repair(index) if index < self.first_unsealed_index else [index]
        )

    def restore_payloads(self, payloads: Mapping[int, bytes]) -> bool:
        """Durably replaces corrupt payloads. Returns False and writes nothing if the replacements
        do not match the stored digests.

        `payloads` must cover all indexes from `indexes_to_repair`, and need not be trusted. A write
        failure is fatal.

        Raises:
            DamagedLogError: An entry's meta row is corrupt too.
        """
        index = min(payloads)
        if index >= self.first_unsealed_index:
            return self._restore_row(index, payloads[index])
        try:
            return self._sealed.repair(index, payloads)
        except BaseException as error:  # noqa: BLE001 - as in `write` and `sync`
            fatal("repair", error)

    def _restore_row(self, index: int, payload: bytes) -> bool:
        key = index_key(index)
        if (
            _entry_if_intact(index, _decode_meta(index, self._read_metas([key])[0]), payload)
            is None
        ):
            return False
        try:
            batch = self._database.batch()
            batch.put(key, payload, self._database.handles["log"])
            self._database.write(batch)
            self._database.sync()
        except BaseException as error:  # noqa: BLE001 - as in `write` and `sync`
            fatal("repair", error)
        return True

    def seal(self, segment: Segment) -> None:
        """Durably switches a range of the log from database rows to a segment file.

        Call only on the sealer thread. `segment` must continue the sealed log and contain only
        applied entries. A failure is fatal.
        """
        try:
            self._mark.require_segments()
            batch = self._database.batch()
            row = self._sealed.put(batch, segment)
            low, high = index_key(segment.first), index_key(segment.last + 1)
            batch.delete_range(low, high, self._database.handles["meta"])
            with self._write_lock:
                self._database.write(batch)
                self._sealed.row = row
            self._database.sync()
        except BaseException as error:  # noqa: BLE001 - as in `write` and `sync`
            fatal("seal", error)

    def free_rows(self, min_bytes: int = SEALED_ROWS_BYTES) -> None:
        """Deletes the database rows of entries that were copied to segments, once those segments
        total `min_bytes`.

        Call only with the lock of `segments`. A failure is fatal.
        """
        cursor = self._database.log.iter()
        cursor.seek_to_first()
        low = index_of_key(cursor.key()) if cursor.valid() else self.first_unsealed_index
        if low >= self.first_unsealed_index:
            return
        size = sum(path.stat().st_size for path in self._sealed.paths(low))
        if size < min_bytes:
            return
        cursor.seek_for_prev(index_key(self.first_unsealed_index - 1))  # an install leaves a gap
        high = index_of_key(cursor.key()) + 1
        del cursor  # it would keep the old files
        try:
            self._database.free_payloads(low, high)
        except BaseException as error:  # noqa: BLE001 - as in `write` and `sync`
            fatal("seal: free rows", error)

    def _add_entries(self, batch: WriteBatch, entries: Sequence[LogEntry], last: int) -> int:
        if not entries:
            return last
        first = entries[0].index
        kept = max(self._state.hard_state.commit, self._sealed.row.last)
        if not kept < first <= last + 1:
            raise RuntimeError(
                f"entry {first} does not continue the log, which ends at index {last}"
            )
        database = self._database
        if first <= last:
            for name in ("log", "meta"):
                batch.delete_range(index_key(first), index_key(last + 1), database.handles[name])
        for position, entry in enumerate(entries):
            if entry.index != first + position:
                raise RuntimeError(
                    f"expected entry {first + position}, but got entry {entry.index}"
                )
            key = index_key(entry.index)
            batch.put(key, entry.payload, database.handles["log"])
            batch.put(key, EntryMeta.from_entry(entry).encode(), database.handles["meta"])
        return entries[-1].index

    # -- reading ---------------------------------------------------------------------------------

    @property
    def sync_count(self) -> int:
        """The number of log syncs since the store was opened."""
        return self._sync_count

    @property
    def last_index(self) -> int:
        return self._state.last_index

    @property
    def is_whole(self) -> bool:
        """Whether this node has the log from its first entry.

        If not, a failed lookup is inconclusive, and must never be reported as "did not happen".
        """
        return self._sealed.row.whole_from == 1

    @property
    def first_unsealed_index(self) -> int:
        """The index of the first entry that has not been moved to a segment."""
        return self._sealed.row.last + 1

    @property
    def segments(self) -> SealedLog:
        return self._sealed

    def payload(self, index: int) -> bytes | None:
        """Returns the verified payload at `index`, or None if the log lacks that entry.

        Raises:
            DamagedLogError: The entry is missing or does not match its digest.
        """
        if not 0 < index <= self._state.last_index:
            return None
        found = self.entries(index, index + 1)
        return found[0].payload if found else None

    def entries(self, low: int, high: int, max_bytes: int = READ_CHUNK_BYTES) -> list[LogEntry]:
        """Returns verified entries from [low, high), up to `max_bytes` but at least one.

        Returns none if this node lacks the entry `low`, and fewer if the log is truncated
        concurrently. `high` may be past the end of the log.

        Raises:
            DamagedLogError: An entry is missing or does not match its digest.
        """
        if low < self.first_unsealed_index:
            is_here = low >= self._sealed.row.whole_from
            return self._sealed.entries(low, high, max_bytes) if is_here else []
        found: list[LogEntry] = []
        size = 0
        high = min(high, low + _METAS_PER_READ, self._state.last_index + 1)
        keys = [index_key(index) for index in range(low, high)]
        for index, key, row in zip(range(low, high), keys, self._read_metas(keys), strict=True):
            meta = _decode_meta(index, row)
            size += meta.length if meta else 0
            if found and size > max_bytes:
                break
            entry = self._verify_entry(index, meta, self._read_payload(index, key))
            if entry is None:
                break
            found.append(entry)
        return found

    def payloads(self, low: int, high: int) -> Iterator[tuple[int, bytes]]:
        """Yields (index, payload) for the entries in [low, high), read in bounded chunks.

        In a node, this waits for the repair of damaged segments (`SealedLog.retry_after_repair`).

        Raises:
            DamagedLogError: An entry is missing or does not match its digest.
        """
        while low < high and (
            found := self._sealed.retry_after_repair(partial(self.entries, low, high))
        ):
            for entry in found:
                yield entry.index, entry.payload
            low = found[-1].index + 1

    def _verify_entry(
        self, index: int, meta: EntryMeta | None, payload: bytes | None
    ) -> LogEntry | None:
        """Verifies an entry, rereading it under the write lock if it does not match.

        Returns None if the entry was truncated during the read.
        """
        entry = _entry_if_intact(index, meta, payload)
        if entry is not None:
            return entry
        with self._write_lock:
            # No write is in progress, so a mismatch is corruption, unless the entry was moved.
            if index > self._state.last_index:
                return None
            if index < self.first_unsealed_index:
                return self._sealed.entries(index, index + 1, 0)[0]
            key = index_key(index)
            meta = _decode_meta(index, self._read_metas([key])[0])
            entry = _entry_if_intact(index, meta, self._read_payload(index, key))
        if entry is None:
            raise _damage_error(index, "payload or meta row")
        return entry

    def _read_metas(self, keys: list[bytes]) -> list[bytes | None]:
        try:
            rows: list[bytes | None] | None = self._database.meta.get([*keys])
        except Exception as error:
            raise _damage_error(index_of_key(keys[0]), f"meta row ({error})") from error
        if rows is None:
            raise _damage_error(index_of_key(keys[0]), "meta row")
        return rows

    def _read_payload(self, index: int, key: bytes) -> bytes | None:
        try:
            payload: bytes | None = self._database.log.get(key)
        except Exception as error:
            raise _damage_error(index, f"payload ({error})") from error
        return payload


def check_log(
    database: Database, state: StateRow, sealed: SealedRow
) -> tuple[tuple[int, int], ...]:
    """Checks that the log entries after the last segment are contiguous up to the recorded last
    index.

    Returns:
        The (first index, term) of each run of entries with the same term, ascending.

    Raises:
        DamagedLogError: A meta row is missing, corrupt or unexpected, or a term decreases.
    """
    runs = list(sealed.runs)
    expected = sealed.last + 1
    try:
        for index, row in _meta_rows(database, expected):
            term = _check_meta(expected, index, row, runs[-1][1] if runs else 0)
            if not runs or term > runs[-1][1]:
                runs.append((index, term))
            expected += 1
    except DamagedLogError:
        raise
    except Exception as error:  # rocksdict has no specific exception types
        raise _damage_error(expected, f"meta row ({error})") from error
    if expected != state.last_index + 1:
        raise DamagedLogError(
            f"the log ends at index {expected - 1}, but the stored Raft state says "
            f"{state.last_index}",
            min(expected, state.last_index + 1),
        )
    if state.hard_state.commit > state.last_index:
        raise DamagedLogError(
            f"entry {state.hard_state.commit} was committed, but the log ends at "
            f"{state.last_index}: acknowledged entries are missing",
            state.last_index + 1,
        )
    return tuple(runs)


def _meta_rows(database: Database, first: int) -> Iterator[tuple[int, bytes]]:
    cursor = database.meta.iter()
    cursor.seek(index_key(first))
    while cursor.valid():
        yield index_of_key(cursor.key()), cursor.value()
        cursor.next()
    cursor.status()  # raises if the cursor stopped on a read error


def _check_meta(expected: int, index: int, row: bytes, term_before: int) -> int:
    """Validates one entry's metadata and returns its term."""
    if index != expected:
        raise _damage_error(expected, "meta row")
    meta = _decode_meta(index, row)
    if meta is None:
        raise _damage_error(index, "meta row")
    term = meta.term
    if term < term_before:
        raise DamagedLogError(f"entry {index} has a lower term than the previous entry", index)
    return term


def _entry_if_intact(index: int, meta: EntryMeta | None, payload: bytes | None) -> LogEntry | None:
    if meta is None or payload is None or not meta.matches(payload):
        return None
    return LogEntry(index, meta.term, payload)


def _decode_meta(index: int, row: bytes | None) -> EntryMeta | None:
    try:
        return EntryMeta.decode(row) if row else None
    except ValueError as error:
        raise _damage_error(index, "meta row") from error


def _damage_error(index: int, what: str) -> DamagedLogError:
    return DamagedLogError(
        f"the {what} of log entry {index} is missing or corrupt. This node must not vote or "
        "acknowledge entries until `tallystick node repair` has restored it",
        index,
    )
