"""Applies committed log entries to the state machine, in log order.

The event loop delivers committed entries in log order. A worker thread runs the kernel (with the
GIL released), writes the derived rows in one batch (unsynced, since replay rebuilds them) and
reports the result to the loop. Small blocks cost less than the thread handoff, so they are applied
on the loop when the worker is idle. A snapshot is taken after a configured amount of log; a restart
loads the latest snapshot and replays the rest.

On a follower, usually no request is waiting for a block. Very small blocks are then batched for a
few milliseconds, which is much cheaper than applying them one by one. A waiting read ends the delay
immediately.

Invariants:

1. Entries are applied exactly once, in order and without gaps. A gap terminates the process.
2. The records that a block cites are read from the log before it is applied (cited_payments.py).
3. A client that has received a response can read the block's derived rows. They are written before
   the event loop is notified.
4. The history index (history_index.py), snapshots (snapshot_writer.py) and log segments
   (segment_writer.py) are maintained in the background and never delay a response.
5. A block that cites a record which only the archive has waits for it, with all later entries.
6. Any other failure terminates the process: a node that cannot apply entries must not serve.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Final

from tallystick_core import Applied, Kernel, block_header, is_light

from tallystick_node.applying import superseded_cards
from tallystick_node.applying.applied_rows import encode_applied
from tallystick_node.applying.cited_payments import load_citations
from tallystick_node.applying.history_index import HistoryIndex
from tallystick_node.applying.membership_changes import changes_in_block
from tallystick_node.applying.segment_writer import SegmentSealer
from tallystick_node.applying.snapshot_writer import SnapshotWriter
from tallystick_node.consensus.replica import CommittedEntry
from tallystick_node.environment import Environment
from tallystick_node.errors import ArchiveUnavailableError, DamagedSegmentError
from tallystick_node.limits import GATHER_S, GATHERED_BLOCKS, GATHERED_BYTES, SMALL_WORK_BYTES
from tallystick_node.metrics import WritePathMetrics
from tallystick_node.storage import Store
from tallystick_node.storage.merkle_tree import AppendedLeaves

OnApplied = Callable[[int, int, Applied | None], None]
# Older blocks, as seen when a node catches up, do not count against the log budget.
_CHARGED_NS: Final = 86_400_000_000_000
_PAYLOAD: Final = attrgetter("payload")


def apply_entry(
    kernel: Kernel, store: Store, index: int, payload: bytes, *, threads: int = 1
) -> Applied | None:
    """Applies one committed entry to the kernel, and stores and returns its results.

    Returns None for Raft's internal entries, whose `payload` is empty. `store` also supplies the
    cited records, and `threads` verify voucher signatures.

    Raises:
        DamagedLogError: A record that the block cites cannot be read.
    """
    if not payload:
        return None
    try:
        citations = load_citations(store, payload, store.cited_row)
    except DamagedSegmentError:  # blocks with citations are never applied on the event loop
        load = partial(load_citations, store, payload, store.cited_row)
        citations = store.segments.retry_after_repair(load)
    applied = kernel.apply(payload, threads, citations)
    store.update_operators(kernel.operators())
    superseded_cards.save_of_block(kernel, store, payload, applied.timestamp_ns)
    rows = encode_applied(applied)
    store.write_applied(
        index,
        first_sequence=applied.first_sequence,
        timestamp_ns=applied.timestamp_ns,
        rows=rows,
        ids=applied.ids,
        names=applied.names,
        leaves=AppendedLeaves(applied.first_leaf, applied.leaf_hashes, applied.subtrees),
        steps=tuple(changes_in_block(index, payload, rows, applied))
        if applied.has_new_nodes
        else (),
    )
    return applied


@dataclass(kw_only=True, eq=False)
class Applier:
    """Applies committed entries in log order. Call `put` and `stop` on the event loop.

    Attributes:
        kernel: The state as of `applied_index`.
        store: Stores derived rows and snapshots.
        history: The history index, notified of every block.
        applied_index: The last log index that the kernel has applied.
        on_applied: Called on the event loop with (index, term, applied).
        metrics: Latency histograms for each phase.
        checkpoint_every_bytes: Minimum amount of log to apply between two snapshots.
        threads: Number of threads that verify voucher signatures.
        environment: Provides workers and a clock.
        count_quota: Called with each block that is less than a day old, before it is applied.
        on_new_nodes: Called on the event loop with the node table when a block changes it, before
            `on_applied`.
        is_awaited: Returns whether a request is waiting for committed entries. A request that
            starts waiting calls `flush_batch`.
        may_apply_now: Returns whether no message or write should go first, because the node is the
            leader and its whole log is committed.
        fetch_citations: Called on the event loop with a block that needs the archive, and with a
            callback for when its citations are stored.
    """

    kernel: Kernel
    store: Store
    history: HistoryIndex
    applied_index: int
    on_applied: OnApplied
    metrics: WritePathMetrics
    checkpoint_every_bytes: int
    threads: int
    environment: Environment
    count_quota: Callable[[bytes], None] = lambda _: None
    on_new_nodes: Callable[[bytes], None] = lambda _: None
    is_awaited: Callable[[], bool] = lambda: True
    may_apply_now: Callable[[], bool] = lambda: False
    fetch_citations: Callable[[bytes, Callable[[], None]], None] | None = None

    def __post_init__(self) -> None:
        self._sealer = SegmentSealer(self.store, self.applied_index, self.environment)
        self._snapshot_writer = SnapshotWriter(
            self.kernel, self.store, self.history, self.checkpoint_every_bytes, self.environment
        )
        self._worker = self.environment.worker("apply")
        self._waiting: deque[CommittedEntry] = deque()
        self._batch: list[CommittedEntry] = []
        self._batch_bytes = 0
        self._deferred_count = 0  # the jobs that wait for the archive
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()

    def put(self, entries: Sequence[CommittedEntry]) -> None:
        """Queues committed entries, batching small ones while no caller is waiting."""
        self._batch += entries
        for entry in entries:
            self._batch_bytes += len(entry.payload)
        has_room = len(self._batch) < GATHERED_BLOCKS and self._batch_bytes < GATHERED_BYTES
        if not (has_room and self.environment.has_fast_paths) or self.is_awaited():
            self.flush_batch()
        elif self._timer is None:
            self._timer = self._loop.call_later(GATHER_S, self.flush_batch)

    def flush_batch(self) -> None:
        """Submits the batched entries to be applied without further delay."""
        if self._timer is not None:
            self._timer.cancel()
        entries, size_bytes = self._batch, self._batch_bytes
        self._batch, self._batch_bytes, self._timer = [], 0, None
        is_first = not self._waiting
        self._waiting += entries
        # Many small entries, as during catch-up, would starve the event loop.
        if not (is_first and 0 < len(entries) <= GATHERED_BLOCKS) or size_bytes > SMALL_WORK_BYTES:
            for _ in entries:
                self._worker.put(self._apply_next)
        elif self.may_apply_now():
            self._apply_fast_path(entries)
        else:  # let this iteration's network sends and disk writes go first
            self._loop.call_soon(self._apply_fast_path, entries)

    def _apply_fast_path(self, entries: Sequence[CommittedEntry]) -> None:
        """Queues small entries to be applied, allowing that to happen on the event loop if none of
        them could stall it.
        """
        is_small = (
            # The worker may have applied some of these already, and a large block may be next.
            len(self._waiting) == len(entries)
            and self._waiting[0] is entries[0]
            and all(map(is_light, map(_PAYLOAD, entries)))
            and not self.history.is_behind
            and not self.store.is_flushing()
        )
        for _ in entries:
            self._worker.put(self._apply_next, is_small=is_small)

    async def stop(self) -> None:
        """Applies all queued entries, then stops writing snapshots and segment files."""
        self.flush_batch()
        await asyncio.sleep(0)  # small entries are queued in the next loop iteration
        await self._worker.stop()
        await self._snapshot_writer.stop(self.applied_index)
        await self._sealer.stop()

    def _apply_deferred(self) -> None:
        count, self._deferred_count = self._deferred_count, 0
        for _ in range(count):
            self._apply_next()

    def _apply_next(self) -> None:
        """Applies the oldest queued entry, which preserves log order on any thread."""
        if self._deferred_count:
            self._deferred_count += 1
            return
        entry = self._waiting.popleft()
        index, term, payload = entry.index, entry.term, entry.payload
        if index != self.applied_index + 1:
            raise RuntimeError(f"gap in the log: entry {index} follows entry {self.applied_index}")
        if (
            payload
            and self.environment.clock_ns() - block_header(payload).timestamp_ns < _CHARGED_NS
        ):
            self.count_quota(payload)  # first, because the block may evict a key that signed in it
        started_s = time.perf_counter()
        try:
            applied = apply_entry(self.kernel, self.store, index, payload, threads=self.threads)
        except ArchiveUnavailableError:  # raised before the kernel sees the block
            if self.fetch_citations is None:
                raise
            self._waiting.appendleft(entry)
            self._deferred_count = 1
            resume = partial(self._worker.put, self._apply_deferred)
            self._worker.post_callback(self.fetch_citations, payload, resume)
            return
        self.applied_index = index
        self.metrics.apply.observe(time.perf_counter() - started_s)
        if applied is not None:  # before any notification, so no reader misses the block
            if applied.vouchers_verified:
                self.metrics.vouchers_verified.inc(applied.vouchers_verified)
            if applied.has_new_nodes:  # read now, as the next block may change the table
                self._worker.post_callback(self.on_new_nodes, self.kernel.nodes())
        self._worker.post_callback(self.on_applied, index, term, applied)
        if applied is not None:
            self.history.on_applied(applied.first_sequence + applied.record_count)
        self._snapshot_writer.on_applied(index, len(payload))
        self._sealer.on_applied(index, len(payload))
