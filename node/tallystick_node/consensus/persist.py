"""Writes and syncs the Raft log and hard state, with group commit.

Each group is written as one batch and synced once. The next group accumulates during the sync,
which releases the GIL. A write is reported to the event loop only after the sync that covers it, so
nothing is acknowledged before it is durable. A failure terminates the process.

Small writes run on the event loop and block it. This happens only while syncs are fast, RocksDB is
not flushing and the worker is idle.

The sync mark is itself synced one second after it advances. Corruption of synced data is reliably
detected only up to the mark (storage/sync_mark.py).
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from statistics import median

from tallystick_node.consensus.actions import Persist
from tallystick_node.environment import Environment
from tallystick_node.limits import (
    CACHED_WAL_BYTES,
    DISK_CHECK_S,
    LONG_SYNC_S,
    MARK_SYNC_S,
    MAX_GROUP_BYTES,
    SHORT_SYNC_S,
    SMALL_WORK_BYTES,
    SYNCS_REMEMBERED,
    SYNCS_VALID_S,
)
from tallystick_node.metrics import NodeMetrics
from tallystick_node.storage import Store


class Persister:
    """Persists log entries and hard state on a worker thread, in order.

    Call `put` and `stop` on the event loop. This is the only writer of the store's log.
    """

    def __init__(
        self,
        store: Store,
        metrics: NodeMetrics,
        on_durable: Callable[[int], None],
        environment: Environment,
    ) -> None:
        """Creates a persister that calls `on_durable` on the event loop after each group of writes,
        with the number of the group's last `Persist`.
        """
        self._store = store
        self._metrics = metrics
        self._on_durable = on_durable
        self._now_s = environment.monotonic_s
        self._waiting: deque[tuple[Persist, int]] = deque()  # each with its size
        self._put_bytes = self._taken_bytes = 0  # the loop updates the first, the writer the second
        self._uncached_bytes = 0
        self._marks_soon = False
        self._syncs_s: deque[float] = deque([0.0], maxlen=SYNCS_REMEMBERED)
        self._synced_s = -math.inf
        self._sync_started_s = math.inf
        self._worker = environment.worker("persist")
        self._loop = asyncio.get_running_loop()

    @property
    def median_fsync_ns(self) -> int:
        """The median duration of recent fsyncs, or 0 if there were none recently."""
        is_old = self._now_s() - self._synced_s > SYNCS_VALID_S
        return 0 if is_old else int(median(self._syncs_s.copy()) * 1e9)

    @property
    def pending_fsync_ns(self) -> int:
        """How long the current write and its fsync have taken so far, or 0 if there is none."""
        return int(max(0.0, self._now_s() - self._sync_started_s) * 1e9)

    def put(self, work: Persist, *, has_sent: bool = False) -> None:
        """Queues a write. Raft's flow control bounds the queue.

        Args:
            work: The entries and hard state to write.
            has_sent: Whether messages were just queued for peers. If so, they are sent first, and
                no callback runs during this call, so a proposer can register its block afterwards.
        """
        size = sum([len(entry.payload) for entry in work.entries])
        self._waiting.append((work, size))
        self._put_bytes += size
        if not has_sent:
            self._submit_pending()
        elif self._put_bytes - self._taken_bytes <= SMALL_WORK_BYTES:
            self._loop.call_soon(self._submit_pending)
        else:
            self._worker.put(self._write_group)

    def _submit_pending(self) -> None:
        self._worker.put(self._write_group, is_small=self._is_small())

    def _is_small(self) -> bool:
        """Returns whether writing on the event loop is cheaper than a thread handoff.

        All pending writes count, as they form one group. Many may have waited for disk space.
        """
        if self._put_bytes - self._taken_bytes > SMALL_WORK_BYTES:
            return False
        syncs_s = self._syncs_s.copy()  # copied, as the worker may append
        return (
            median(syncs_s) <= SHORT_SYNC_S
            and max(syncs_s) < LONG_SYNC_S
            and not self._store.is_flushing()
        )

    async def stop(self) -> None:
        """Finishes the queued writes, if the disk has room, and stops the worker."""
        await self._worker.stop()

    # -- the worker --------------------------------------------------------------------------------

    def _write_group(self) -> None:
        """Writes the pending entries as one group, with a single fsync."""
        group: list[tuple[Persist, int]] = []
        size = 0
        while self._waiting and size < MAX_GROUP_BYTES:
            group.append(self._waiting.popleft())
            size += group[-1][1]
        if not group:
            return
        # Writes without a payload, such as votes, are tiny and never wait for disk space.
        if size and not self._store.disk_space.has_room(size):
            self._waiting.extendleft(reversed(group))
            self._worker.post_callback(
                self._loop.call_later, DISK_CHECK_S, self._worker.put, self._write_group
            )
            return
        self._taken_bytes += size
        started_s = self._sync_started_s = self._now_s()
        self._store.write([(work.entries, work.hard_state) for work, _ in group])
        written_s = self._now_s()
        self._store.sync()
        self._sync_started_s = math.inf
        self._synced_s = self._now_s()
        self._syncs_s.append(self._synced_s - written_s)
        self._metrics.write_path.persist.observe(written_s - started_s)
        self._metrics.write_path.sync.observe(self._syncs_s[-1])
        self._worker.post_callback(self._on_durable, group[-1][0].number)
        if not self._marks_soon:
            self._marks_soon = True
            self._worker.post_callback(
                self._loop.call_later, MARK_SYNC_S, self._worker.put, self._sync_mark
            )

    def _sync_mark(self) -> None:
        self._marks_soon = False
        self._sync_started_s = self._now_s()
        self._store.sync_mark()
        self._sync_started_s = math.inf
        if self._taken_bytes - self._uncached_bytes >= CACHED_WAL_BYTES:
            self._uncached_bytes = self._taken_bytes
            self._store.uncache_wal()
