"""The per-account history index, maintained in the background.

The kernel collects postings as it applies blocks (see the core's `_history.pyi`). After each block,
the applying thread checks whether a chunk is full and queues it. A worker packs the chunk and
writes it as a run. It also merges `HISTORY_FANOUT` runs of one level into one run of the next, so
that a search reads few runs. None of this delays a response. All nodes cut identical chunks, so a
full chunk is held back (*resting*) until this node's turn, which staggers the writes across nodes.

A search always sees the complete history: runs, queued chunks and the kernel's postings join
without gaps or overlaps. A single lock makes each move between them atomic.

Invariants:

1. Runs, queued chunks and the kernel's postings, in that order, cover each record exactly once.
2. At most one chunk is held back and at most `HISTORY_CHUNKS_WAITING` are queued for the worker.
   Beyond that, applying blocks waits, which bounds the lag.
3. Before a snapshot, all collected postings are written as a partial chunk (`flush`), because a
   kernel restored from the snapshot starts with none. Partial runs are merged once their chunk is
   complete, so the runs depend only on the log and not on when the node was stopped.
4. An index that is behind the snapshot is deleted, and the log is replayed from the base, or from
   the start. Runs that end before the base are replaced by one run that refers to the epoch files.

A corrupt page fails the search that reads it, and the next start rebuilds the index. A failed write
or merge terminates the process.
"""

import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from tallystick_core import (
    HistoryChunk,
    HistoryMerge,
    HistorySearch,
    Kernel,
    KernelHistory,
    WatchIndex,
)

from tallystick_node.environment import THIS_MACHINE, Environment
from tallystick_node.limits import (
    HISTORY_CHUNK_RECORDS,
    HISTORY_CHUNKS_WAITING,
    HISTORY_FANOUT,
    HISTORY_PAGES_A_WRITE,
    MAX_HISTORY_LEVEL,
    WRITE_TURNS,
)
from tallystick_node.storage import Store
from tallystick_node.storage.disk_space import UsageLevel
from tallystick_node.storage.history import ARCHIVED_LEVEL, Page, RunCatalog, SortedRun, search_run
from tallystick_node.storage.indexes import Cursor
from tallystick_node.storage.old_log import ShouldPause

_FIRST_SEQUENCE: Final = 1  # format.md section 8


def usable_catalogue(store: Store, chunk_records: int = HISTORY_CHUNK_RECORDS) -> RunCatalog | None:
    """Returns the history index's catalogue (its list of sorted runs), or None if it is missing,
    ends before the base or was built with a different chunk size.
    """
    catalogue = store.read_catalogue()
    if catalogue is None or catalogue.chunk_records != chunk_records:
        return None
    return catalogue if catalogue.end(_FIRST_SEQUENCE) >= _base_sequence(store) else None


def _base_sequence(store: Store) -> int:
    base = store.stored_base()
    return _FIRST_SEQUENCE if base is None else base.next_sequence


def _archived_run(end: int) -> SortedRun:
    return SortedRun(ARCHIVED_LEVEL, _FIRST_SEQUENCE, end, is_complete=True)


def first_unindexed_sequence(store: Store, chunk_records: int = HISTORY_CHUNK_RECORDS) -> int:
    """Returns the first sequence number that the on-disk history index lacks."""
    catalogue = usable_catalogue(store, chunk_records)
    return _base_sequence(store) if catalogue is None else catalogue.end(_FIRST_SEQUENCE)


class HistoryIndex:
    """A node's history index. Only the applying thread may call `on_applied` and `flush`."""

    def __init__(
        self,
        kernel: Kernel,
        store: Store,
        *,
        chunk_records: int = HISTORY_CHUNK_RECORDS,
        environment: Environment = THIS_MACHINE,
    ) -> None:
        """Opens the history index, and resets it if its stored list of runs is unusable or was
        built with a different chunk size.

        `kernel` must be the state of the genesis or the base, or one that the on-disk index covers
        (`first_unindexed_sequence`).

        Raises:
            HistoryGapError: The kernel has applied records that the index lacks.
        """
        catalogue = usable_catalogue(store, chunk_records)
        if catalogue is None:
            store.reset_history()
            archived = (_archived_run(store.base.next_sequence),) if store.base else ()
            catalogue = RunCatalog(chunk_records, archived)
        self._store = store
        self._catalogue = catalogue
        end = catalogue.end(_FIRST_SEQUENCE)
        store.delete_orphan_runs(end)
        self._chunk_records = chunk_records
        self._chunk_first = catalogue.chunk_first(_FIRST_SEQUENCE)
        self._gathering = KernelHistory(
            kernel,
            chunk_first=self._chunk_first,
            since=end,
            chunk_records=chunk_records,
        )
        self._kernel = kernel
        self._lock = threading.Lock()
        self._waiting: tuple[HistoryChunk, ...] = ()
        # The newest queued chunk, until it is handed to the worker.
        self._resting: HistoryChunk | None = None
        self._rest_records = chunk_records * store.turn // WRITE_TURNS
        self._merging: Iterator[None] | None = None
        self._worker = environment.worker(
            "history", limit=HISTORY_CHUNKS_WAITING, idle=self._merge_next_page
        )
        self.stop = self._worker.stop  # unfinished merges resume at the next start

    # -- applying thread -------------------------------------------------------------------------

    @property
    def is_behind(self) -> bool:
        """Whether index data is waiting to be written to disk, so that `on_applied` may block."""
        return len(self._waiting) > (self._resting is not None)

    def on_applied(self, next_sequence: int) -> None:
        """Records how far the log is applied, and queues the in-memory chunk of the index for
        writing once it is full.

        Blocks only if the disk cannot keep up. `next_sequence` is the sequence number after the
        block's last record.
        """
        # Tracked here because querying the kernel would release the GIL on every block.
        if next_sequence - self._chunk_first >= self._chunk_records:
            self._collect_entries()
        if self._resting and next_sequence - self._chunk_first >= self._rest_records:
            self._queue_write()

    def flush(self, then: Callable[[], None]) -> None:
        """Queues an unsynced write of all in-memory index entries. The worker thread calls `then`
        after the write.
        """
        self._collect_entries()
        self._queue_write()
        self._worker.put(then)

    def _collect_entries(self) -> None:
        self._queue_write()
        with self._lock:
            chunk = self._gathering.take()
            if chunk is None:
                return
            self._waiting += (chunk,)
        if chunk.is_complete:
            self._chunk_first = chunk.end_sequence
        self._resting = chunk

    def _queue_write(self) -> None:
        if self._resting is not None:
            self._worker.put(self._write, self._resting)
            self._resting = None

    # -- worker thread ---------------------------------------------------------------------------

    def _merge_next_page(self) -> bool:
        """Writes the next page of a merge of index runs. Returns False if no merge is due or the
        disk is full.
        """
        if self._merging is None and self._store.base is not None:
            self._drop_archived_runs()
        self._merging = self._merging or self._next_merge()
        # A merge rewrites its input, so it pauses while the disk is full.
        if self._merging is None or self._store.disk_space.fill >= UsageLevel.FULL:
            return False
        with self._store.checking_history_pages():
            if next(self._merging, True):
                self._merging = None  # the merge is complete
        return True

    def _drop_archived_runs(self) -> None:
        runs, end = self._catalogue.runs, _base_sequence(self._store)
        old = [run for run in runs if run.end <= end]
        if old and old[-1].level != ARCHIVED_LEVEL:
            catalogue = replace(
                self._catalogue, runs=(_archived_run(old[-1].end), *runs[len(old) :])
            )
            with self._lock:
                self._store.publish(catalogue, old)
                self._catalogue = catalogue

    def _write(self, chunk: HistoryChunk) -> None:
        runs = self._catalogue.runs
        is_part = not chunk.is_complete or bool(runs and not runs[-1].is_complete)
        run = SortedRun(
            int(not is_part), chunk.first_sequence, chunk.end_sequence, chunk.is_complete
        )
        self._store.write_pages(run, self._gathering.pack(chunk))
        catalogue = replace(self._catalogue, runs=(*runs, run))
        with self._lock:
            self._store.publish(catalogue)
            self._catalogue = catalogue
            self._waiting = self._waiting[1:]

    def _next_merge(self) -> Iterator[None] | None:
        """Returns the next merge that is due, or None. The choice is deterministic."""
        runs = self._catalogue.runs
        parts = [run for run in runs if run.level == 0]
        complete = next((number for number, run in enumerate(parts, 1) if run.is_complete), None)
        if complete is not None:
            return self._merge(parts[:complete], 1)
        for level in range(1, MAX_HISTORY_LEVEL):
            peers = [run for run in runs if run.level == level]
            if len(peers) >= HISTORY_FANOUT:
                return self._merge(peers[:HISTORY_FANOUT], level + 1)
        return None

    def _merge(self, inputs: list[SortedRun], level: int) -> Iterator[None]:
        """Merges adjacent runs into one run at `level`, yielding after each page."""
        target = SortedRun(level, inputs[0].first, inputs[-1].end, is_complete=True)
        self._store.clear_run(target)
        merge = HistoryMerge(target.first, len(inputs))
        pages = [self._store.run_pages(run) for run in inputs]
        done: list[Page] = []
        while (wanted := merge.run()) is not None:
            merge.feed(wanted, next(pages[wanted], None))
            done += merge.take_pages()
            if len(done) >= HISTORY_PAGES_A_WRITE:
                self._store.write_pages(target, done)
                done = []
            yield
        self._store.write_pages(target, done + merge.finish())
        runs = self._catalogue.runs
        at = runs.index(inputs[0])
        catalogue = replace(self._catalogue, runs=(*runs[:at], target, *runs[at + len(inputs) :]))
        with self._lock:
            self._store.publish(catalogue, inputs)
            self._catalogue = catalogue

    # -- any thread ------------------------------------------------------------------------------

    @property
    def unwritten_records(self) -> int:
        """The number of applied records that the on-disk index does not cover yet."""
        return max(0, self._kernel.status().next_sequence - self._catalogue.end(_FIRST_SEQUENCE))

    def find_watchers(
        self, index: WatchIndex, low: int, high: int
    ) -> list[tuple[int, list[bytes]]] | None:
        """Returns the watchers of the records in [low, high), each with its affected accounts.

        Returns None if the postings of those records have already left the kernel.
        """
        return self._gathering.find_watchers(index, low, high)

    def search(
        self,
        search: HistorySearch,
        *,
        account: bytes,
        newest_first: bool,
        should_pause: ShouldPause = lambda _: False,
    ) -> None:
        """Runs a search over the in-memory chunks and on-disk runs, in the given order.

        `account` (16 bytes) and `newest_first` must match the account and order of `search`.

        Raises:
            SearchPausedError: `should_pause` has stopped the search before an epoch.
        """
        with self._store.checking_history_pages():
            if newest_first:
                self._search_back(search, account, should_pause)
            else:
                self._search_forward(search, account, should_pause)

    def _search_back(self, search: HistorySearch, account: bytes, pause: ShouldPause) -> None:
        with self._lock:
            search.narrow(0, self._gathering.search(search))
            waiting, runs = self._waiting, self._catalogue.runs
            cursor = self._store.history_cursor()
        for chunk in reversed(waiting):
            if _is_done(search):
                return
            self._gathering.search_chunk(chunk, search)
            search.narrow(0, chunk.first_sequence)
        for run in reversed(runs):
            if _is_done(search):
                return
            if run.first < search.high:
                self._search_run(cursor, run, search, account, pause, newest_first=True)
                search.narrow(0, run.first)

    def _search_forward(self, search: HistorySearch, account: bytes, pause: ShouldPause) -> None:
        until = search.high
        while not _is_done(search):
            with self._lock:
                first = self._gathering.first_sequence
                if first <= search.low:
                    self._gathering.search(search)
                    return
                waiting, runs = self._waiting, self._catalogue.runs
                cursor = self._store.history_cursor()
            for run in runs:
                if _is_done(search):
                    return
                if run.end > search.low:
                    self._search_run(cursor, run, search, account, pause, newest_first=False)
                    search.narrow(run.end, until)
            for chunk in waiting:
                if _is_done(search):
                    return
                if chunk.end_sequence > search.low:
                    self._gathering.search_chunk(chunk, search)
                    search.narrow(chunk.end_sequence, until)
            if search.low < first:  # older records are in no chunk, and none are missing
                search.narrow(first, until)

    def _search_run(
        self,
        cursor: Cursor,
        run: SortedRun,
        search: HistorySearch,
        account: bytes,
        pause: ShouldPause,
        *,
        newest_first: bool,
    ) -> None:
        if run.level == ARCHIVED_LEVEL:
            self._store.old_log().search(search, account, pause, newest_first=newest_first)
        else:
            search_run(cursor, run, search, account=account, newest_first=newest_first)


def _is_done(search: HistorySearch) -> bool:
    return search.is_full or search.low >= search.high
