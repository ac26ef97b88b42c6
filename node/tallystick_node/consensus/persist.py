"""Raft's outputs onto the disk, by a worker: one sync for whatever has gathered.

Each group is written as one batch and then synced once; while a sync runs, the next group gathers.
The GIL is free during the sync. What was written is reported to the event loop only after the sync
that covers it, so nothing can be acknowledged earlier. A failure ends the process.

A small write is done on the event loop, which stands still meanwhile. So that happens only while
syncs are short, RocksDB writes no tables, and the worker has nothing to do.

The sync mark is synced itself a second after it moved: damage to what was synced shows for certain
only where the mark reaches (storage/sync_mark.py).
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
    """Writes the log. `put` and `stop` belong to the event loop."""

    def __init__(
        self,
        store: Store,
        metrics: NodeMetrics,
        on_durable: Callable[[int], None],
        machine: Environment,
    ) -> None:
        """Make it.

        Args:
            store: whose log side is written here and nowhere else.
            metrics: for the phases `persist` and `sync`.
            on_durable: called on the event loop with the number of the last `Persist` of a group.
            machine: for a worker and a clock.
        """
        self._store = store
        self._metrics = metrics
        self._on_durable = on_durable
        self._now_s = machine.monotonic_s
        self._waiting: deque[tuple[Persist, int]] = deque()  # each with its size
        self._put_bytes = self._taken_bytes = 0  # the loop adds to one, who writes to the other
        self._uncached_bytes = 0
        self._marks_soon = False
        self._syncs_s: deque[float] = deque([0.0], maxlen=SYNCS_REMEMBERED)
        self._synced_s = -math.inf
        self._worker = machine.worker("persist")
        self._loop = asyncio.get_running_loop()

    @property
    def sync_ns(self) -> int:
        """What a sync takes; 0 if there was none of late."""
        is_old = self._now_s() - self._synced_s > SYNCS_VALID_S
        return 0 if is_old else int(median(self._syncs_s.copy()) * 1e9)

    def put(self, work: Persist, *, has_sent: bool = False) -> None:
        """Queue a write; Raft bounds how much can be under way.

        Args:
            work: what to write.
            has_sent: whether messages were handed to the links just before; these leave first.
                Nor is anything reported during this call: who proposes a block notes it afterwards.
        """
        size = sum([len(entry.payload) for entry in work.entries])
        self._waiting.append((work, size))
        self._put_bytes += size
        if not has_sent:
            self._hand_on()
        elif self._put_bytes - self._taken_bytes <= SMALL_WORK_BYTES:
            self._loop.call_soon(self._hand_on)
        else:
            self._worker.put(self._write_group)

    def _hand_on(self) -> None:
        self._worker.put(self._write_group, is_small=self._is_small())

    def _is_small(self) -> bool:
        """Whether writing takes less than the way to the worker and back: the loop stands still.

        All that waits counts, since it is written together: much may have waited for room.
        """
        if self._put_bytes - self._taken_bytes > SMALL_WORK_BYTES:
            return False
        syncs_s = self._syncs_s.copy()  # the worker may add to them
        return (
            median(syncs_s) <= SHORT_SYNC_S
            and max(syncs_s) < LONG_SYNC_S
            and not self._store.is_flushing()
        )

    async def stop(self) -> None:
        """Write what is queued, if there is room."""
        await self._worker.stop()

    # -- the worker --------------------------------------------------------------------------------

    def _write_group(self) -> None:
        """Writes whatever has gathered, up to a bound; nothing if that was done before."""
        group: list[tuple[Persist, int]] = []
        size = 0
        while self._waiting and size < MAX_GROUP_BYTES:
            group.append(self._waiting.popleft())
            size += group[-1][1]
        if not group:
            return
        # What has no payload, such as a vote, needs next to nothing and never waits for room.
        if size and not self._store.room.has_room(size):
            self._waiting.extendleft(reversed(group))
            self._worker.tell(
                self._loop.call_later, DISK_CHECK_S, self._worker.put, self._write_group
            )
            return
        self._taken_bytes += size
        started_s = self._now_s()
        self._store.write([(work.entries, work.hard_state) for work, _ in group])
        written_s = self._now_s()
        self._store.sync()
        self._synced_s = self._now_s()
        self._syncs_s.append(self._synced_s - written_s)
        self._metrics.write_path.persist.observe(written_s - started_s)
        self._metrics.write_path.sync.observe(self._syncs_s[-1])
        self._worker.tell(self._on_durable, group[-1][0].number)
        if not self._marks_soon:
            self._marks_soon = True
            self._worker.tell(self._loop.call_later, MARK_SYNC_S, self._worker.put, self._sync_mark)

    def _sync_mark(self) -> None:
        self._marks_soon = False
        self._store.sync_mark()
        if self._taken_bytes - self._uncached_bytes >= CACHED_WAL_BYTES:
            self._uncached_bytes = self._taken_bytes
            self._store.uncache_wal()
