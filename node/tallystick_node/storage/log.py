"""The Raft log and the hard state on disk.

Theory of operation
-------------------
`write` puts any number of Raft's outputs into one batch, in order: for each, what its entries
conflict with is deleted, then the entries and their meta rows are put; the state row comes last.
The batch is atomic, so the log never has a hole, and an uncommitted suffix disappears in the very
write that replaces it. `sync` makes it durable, once for the group, then moves the sync mark. Only
after `sync` returns may anything be acknowledged.

Old entries leave their rows: the seal thread writes them into a segment file (sealed_log.py), and
one batch then names the file and drops their meta rows. Nobody reads their payload rows after that;
`free_rows` removes many at a time.

Invariants:

1. Each entry from `whole_from` to last_index has its place in a segment, or else a meta row and a
   payload that matches it.
2. A committed entry is never deleted, nor rewritten with other bytes (`put_back`).
3. The state row's group number is never below the sync mark.

`write` and `sync` belong to one thread (persist). A failed one ends the process: the pages may be
gone, so trying again would prove nothing. Reads may come from any thread.
"""

import threading
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from rocksdict import WriteBatch

from tallystick_node.errors import DamagedLogError
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import READ_CHUNK_BYTES, SEALED_ROWS_BYTES
from tallystick_node.storage.database import Database
from tallystick_node.storage.rows import (
    EntryMeta,
    HardState,
    LogEntry,
    StateRow,
    index_key,
    index_of_key,
)
from tallystick_node.storage.sealed_log import SealedLog, SealedRow
from tallystick_node.storage.segments import Segment
from tallystick_node.storage.sync_mark import SyncMark

STATE_KEY: Final = b"state"
# Meta rows looked up at a time: 45 bytes each at most.
_METAS_PER_READ: Final = 256

LogWrite = tuple[Sequence[LogEntry], HardState | None]
"""Entries to append (replacing what they conflict with) and the hard state, if it changed."""


class LogRows:
    """The log side of a store."""

    def __init__(
        self, database: Database, mark: SyncMark, state: StateRow, sealed: SealedLog
    ) -> None:
        self._database = database
        self._mark = mark
        self._state = state
        self._sealed = sealed
        self._sync_count = 0
        # Held by a write, and by a reader that has to know whether one is under way.
        self._write_lock = threading.Lock()

    # -- writing ---------------------------------------------------------------------------------

    def write(self, group: Sequence[LogWrite]) -> None:
        """Write a group of Raft's outputs in one batch, not yet durable. Fatal if it fails.

        Args:
            group: in the order in which Raft made them.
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
        except BaseException as error:  # noqa: BLE001 - nothing that fails here may be survived
            fatal("persist: write", error)

    def sync(self) -> None:
        """Make all that was written durable and move the sync mark. Fatal if it fails."""
        try:
            group = self._state.group
            self._database.sync()
            self._mark.advance(group)
            self._sync_count += 1
        except BaseException as error:  # noqa: BLE001 - nothing that fails here may be survived
            fatal("persist: sync", error)

    def sync_mark(self) -> None:
        """Make the sync mark itself durable. Fatal if it fails."""
        try:
            self._mark.sync()
        except OSError as error:
            fatal("persist: sync mark", error)

    def lost_with(self, index: int) -> list[int]:
        """Which entries have to be put back together with a damaged one, itself among them."""
        return self._sealed.lost_with(index) if index < self.open_from else [index]

    def put_back(self, payloads: Mapping[int, bytes]) -> bool:
        """Write the payloads of damaged entries again, durably. Fatal if it fails.

        Args:
            payloads: from anywhere, by index, of all that `lost_with` named.

        Returns:
            False, and nothing is written, if this is not what the entries had.

        Raises:
            DamagedLogError: the meta row of an entry is damaged, too.
        """
        index = min(payloads)
        if index >= self.open_from:
            return self._put_back_row(index, payloads[index])
        try:
            return self._sealed.mend(index, payloads)
        except BaseException as error:  # noqa: BLE001 - as in `write` and `sync`
            fatal("repair", error)

    def _put_back_row(self, index: int, payload: bytes) -> bool:
        key = index_key(index)
        if _match(index, _decode_meta(index, self._read_metas([key])[0]), payload) is None:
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
        """Rely on a segment for its entries from now on, durably. Fatal if it fails.

        Belongs to the seal thread.

        Args:
            segment: follows the sealed part; all its entries are applied.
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
        """Give the room of sealed payloads back to the disk, once there are enough of them.

        Belongs to the seal thread. Fatal if it fails.

        Args:
            min_bytes: size of their segments from which on it is worth the work.
        """
        cursor = self._database.log.iter()
        cursor.seek_to_first()
        low = index_of_key(cursor.key()) if cursor.valid() else self.open_from
        if low >= self.open_from:
            return
        size = sum(path.stat().st_size for path in self._sealed.paths(low))
        if size < min_bytes:
            return
        try:
            self._database.free_payloads(low, self.open_from)
        except BaseException as error:  # noqa: BLE001 - as in `write` and `sync`
            fatal("seal: free rows", error)

    def _add_entries(self, batch: WriteBatch, entries: Sequence[LogEntry], last: int) -> int:
        if not entries:
            return last
        first = entries[0].index
        kept = max(self._state.hard_state.commit, self._sealed.row.last)
        if not kept < first <= last + 1:
            raise RuntimeError(f"entry {first} does not follow the log, which ends at {last}")
        database = self._database
        if first <= last:
            for name in ("log", "meta"):
                batch.delete_range(index_key(first), index_key(last + 1), database.handles[name])
        for position, entry in enumerate(entries):
            if entry.index != first + position:
                raise RuntimeError(f"entry {entry.index} stands where {first + position} belongs")
            key = index_key(entry.index)
            batch.put(key, entry.payload, database.handles["log"])
            batch.put(key, EntryMeta.of(entry).encode(), database.handles["meta"])
        return entries[-1].index

    # -- reading ---------------------------------------------------------------------------------

    @property
    def sync_count(self) -> int:
        """Groups made durable since the store was opened."""
        return self._sync_count

    @property
    def last_index(self) -> int:
        """Last entry of the log as written."""
        return self._state.last_index

    @property
    def is_whole(self) -> bool:
        """Whether the log is here from its first entry on.

        If not, what this node does not find may still stand in the ledger: it must never answer
        that something did not happen.
        """
        return self._sealed.row.whole_from == 1

    @property
    def open_from(self) -> int:
        """First entry that is not in a segment."""
        return self._sealed.row.last + 1

    @property
    def segments(self) -> SealedLog:
        """The part before."""
        return self._sealed

    def payload(self, index: int) -> bytes | None:
        """The payload of one entry, checked; None where the log does not reach.

        Raises:
            DamagedLogError: it is missing or does not match its digest.
        """
        if not self._sealed.row.whole_from <= index <= self._state.last_index:
            return None
        found = self.entries(index, index + 1)
        return found[0].payload if found else None

    def entries(self, low: int, high: int, max_bytes: int = READ_CHUNK_BYTES) -> list[LogEntry]:
        """Entries from `low` on, up to `high` (exclusive), each checked.

        At least one where the log reaches `low`, none if this node lacks so old log. Fewer, too, if
        a suffix is replaced meanwhile.

        Args:
            low: first index.
            high: first index not wanted; may be behind the end of the log.
            max_bytes: the second and later entries are left out above this sum of payloads.

        Raises:
            DamagedLogError: an entry is missing or does not match its digest.
        """
        if low < self.open_from:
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
            entry = self._checked(index, meta, self._read_payload(index, key))
            if entry is None:
                break
            found.append(entry)
        return found

    def payloads(self, low: int, high: int) -> Iterator[tuple[int, bytes]]:
        """(index, payload) of each entry in [low, high), in order, read in bounded pieces.

        Raises:
            DamagedLogError: an entry is missing or does not match its digest.
        """
        while low < high and (found := self.entries(low, high)):
            for entry in found:
                yield entry.index, entry.payload
            low = found[-1].index + 1

    def _checked(
        self, index: int, meta: EntryMeta | None, payload: bytes | None
    ) -> LogEntry | None:
        """The entry, if both fit; None if it was replaced while it was being read."""
        entry = _match(index, meta, payload)
        if entry is not None:
            return entry
        with self._write_lock:
            # No write is under way now: what does not fit is damaged, unless it is gone.
            if index > self._state.last_index:
                return None
            if index < self.open_from:
                return self._sealed.entries(index, index + 1, 0)[0]
            key = index_key(index)
            meta = _decode_meta(index, self._read_metas([key])[0])
            entry = _match(index, meta, self._read_payload(index, key))
        if entry is None:
            raise _damaged(index, "payload or meta row")
        return entry

    def _read_metas(self, keys: list[bytes]) -> list[bytes | None]:
        try:
            rows: list[bytes | None] | None = self._database.meta.get([*keys])
        except Exception as error:
            raise _damaged(index_of_key(keys[0]), f"meta row ({error})") from error
        if rows is None:
            raise _damaged(index_of_key(keys[0]), "meta row")
        return rows

    def _read_payload(self, index: int, key: bytes) -> bytes | None:
        try:
            payload: bytes | None = self._database.log.get(key)
        except Exception as error:
            raise _damaged(index, f"payload ({error})") from error
        return payload


def check_log(
    database: Database, state: StateRow, sealed: SealedRow
) -> tuple[tuple[int, int], ...]:
    """Check that the log is contiguous from its sealed part up to the state row's last index.

    Returns:
        Its terms as runs: (first index, term), ascending.

    Raises:
        DamagedLogError: a meta row is missing, damaged or too many, or terms go back.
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
    except Exception as error:  # rocksdict raises nothing more precise
        raise _damaged(expected, f"meta row ({error})") from error
    if expected != state.last_index + 1:
        raise DamagedLogError(
            f"the log ends at {expected - 1}, but its last write ended at {state.last_index}",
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
    cursor.status()  # raises if the cursor stopped because it could not read on


def _check_meta(expected: int, index: int, row: bytes, term_before: int) -> int:
    """The term of the entry at `index`, which must be the expected one."""
    if index != expected:
        raise _damaged(expected, "meta row")
    meta = _decode_meta(index, row)
    if meta is None:
        raise _damaged(index, "meta row")
    term = meta.term
    if term < term_before:
        raise DamagedLogError(f"entry {index} has a lower term than the one before", index)
    return term


def _match(index: int, meta: EntryMeta | None, payload: bytes | None) -> LogEntry | None:
    if meta is None or payload is None or not meta.matches(payload):
        return None
    return LogEntry(index, meta.term, payload)


def _decode_meta(index: int, row: bytes | None) -> EntryMeta | None:
    try:
        return EntryMeta.decode(row) if row else None
    except ValueError as error:
        raise _damaged(index, "meta row") from error


def _damaged(index: int, what: str) -> DamagedLogError:
    return DamagedLogError(
        f"entry {index} of the log was written, but its {what} is missing or damaged; this node "
        "must not vote or acknowledge before `tallystick node repair` has put it back",
        index,
    )
