"""Moves applied log entries from the database into segment files, beside the work.

Theory of operation. A start reads one row for each entry that is in no segment, so the sealer moves
old entries into segments. All nodes cut the log at the same places (`SEGMENT_ENTRIES`,
`SEGMENT_BYTES`). The sealer takes only applied entries, which nobody can replace any more.

A worker adds entries to the next segment soon after they were applied, a small piece at a time. It
rests after each piece, so that it takes `SEALING_SHARE` of one processor. While more comes in than
it could seal, it takes less. When the segment is full, the worker syncs it and reads it back. Only
then does the store rely on it (`LogRows.seal`). A crash before that leaves a file that counts for
nothing, and the next start begins the segment anew.

Without room on the disk, the sealer waits. A damaged entry ends the sealing but not the node: the
others may need this one.
"""

import asyncio
import errno

import structlog

from tallystick_node.environment import Environment
from tallystick_node.errors import DamagedLogError
from tallystick_node.limits import (
    BUSY_SEALING_SHARE,
    DISK_CHECK_S,
    SEALED_AT_ONCE,
    SEALED_AT_ONCE_BYTES,
    SEALING_SHARE,
    SEGMENT_BYTES,
    SEGMENT_ENTRIES,
)
from tallystick_node.storage import Store
from tallystick_node.storage.segments import Segment, SegmentWriter

_log = structlog.get_logger(__name__)


class Cutter:
    """Cuts the log of a store into segments. Belongs to one thread."""

    def __init__(
        self,
        store: Store,
        *,
        segment_entries: int = SEGMENT_ENTRIES,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> None:
        """Makes it.

        Args:
            store: Whose log it is.
            segment_entries: A segment ends with the entry that brings it to so many,
            segment_bytes: or to so many bytes of payload.
        """
        self._store = store
        self._segment_entries = segment_entries
        self._segment_bytes = segment_bytes
        self._writer: SegmentWriter | None = None
        self._written_bytes = 0

    def seal_some(self, applied_index: int) -> bool:
        """Adds some entries to a segment; has the store rely on it when it is full.

        Args:
            applied_index: Last index that was applied.

        Returns:
            Whether there is more to do at once.

        Raises:
            DamagedLogError: An entry is damaged.
            OSError: There is no room, or the disk refuses. The next call begins the segment anew.
        """
        writer = self._writer
        low = self._store.open_from if writer is None else writer.next_index
        if low > applied_index:
            return False
        self._writer = None
        if not self._store.room.has_room(self._segment_bytes):
            raise OSError(errno.ENOSPC, "the disk is full")
        if writer is None:
            writer, self._written_bytes = self._store.segments.begin(), 0
        for entry in self._store.entries(low, applied_index + 1, SEALED_AT_ONCE_BYTES):
            writer.add(entry)
            self._written_bytes += len(entry.payload)
            if (
                writer.next_index - self._store.open_from >= self._segment_entries
                or self._written_bytes >= self._segment_bytes
            ):
                self._finish(writer)
                return True
        self._writer = writer
        return writer.next_index <= applied_index

    def close(self) -> None:
        """Gives up the segment that was begun."""
        if self._writer is not None:
            self._writer.close()

    def _finish(self, writer: SegmentWriter) -> None:
        segment = writer.finish()
        Segment.open(segment.path).verify()  # before the rows go
        self._store.seal(segment)
        self._store.free_rows()
        _log.info("old log was sealed", first_index=segment.first, last_index=segment.last)


class Sealer:
    """Seals the log of one node. `applied` belongs to who applies, the rest to the event loop."""

    def __init__(
        self,
        store: Store,
        applied_index: int,
        machine: Environment,
        *,
        segment_entries: int = SEGMENT_ENTRIES,
    ) -> None:
        """Makes it, and begins with what earlier releases or the last run left.

        Args:
            store: Whose log it is.
            applied_index: Last index that was applied.
            machine: For a worker and a clock.
            segment_entries: As for a `Cutter`.
        """
        self._cutter = Cutter(store, segment_entries=segment_entries)
        self._at_once = min(SEALED_AT_ONCE, segment_entries)
        self._applied_index = applied_index
        self._now_s = machine.monotonic_s
        self._waiting_count = applied_index + 1 - store.open_from
        self._waiting_bytes = 0
        self._started_s = self._took_s = 0.0  # of the last piece
        self._is_busy = False
        self._loop = asyncio.get_running_loop()
        self._worker = machine.worker("sealer")
        self._begin_if_due()

    def applied(self, index: int, size_bytes: int) -> None:
        """An entry was applied; has the worker continue once there are some."""
        self._applied_index = index
        self._waiting_count += 1
        self._waiting_bytes += size_bytes
        self._begin_if_due()

    async def stop(self) -> None:
        """Returns when nothing more is written. The next start begins the last segment anew."""
        await self._worker.stop()
        self._cutter.close()

    def _begin_if_due(self) -> None:
        is_due = self._waiting_count >= self._at_once or self._waiting_bytes >= SEALED_AT_ONCE_BYTES
        if is_due and not self._is_busy:
            self._is_busy = True
            self._worker.put(self._work)

    def _work(self) -> None:
        """Seals a piece, and has the next one follow after a rest."""
        started_s = self._now_s()
        share = self._share(started_s)
        self._waiting_count = self._waiting_bytes = 0
        try:
            self._is_busy = self._cutter.seal_some(self._applied_index)
            self._started_s, self._took_s = started_s, self._now_s() - started_s
            rest_s = self._took_s * (1 / share - 1)
        except DamagedLogError as error:
            _log.error("the log is damaged, and no more of it is sealed", why=str(error))
            return
        except OSError as error:
            _log.warning("old log cannot be sealed now", why=str(error))
            rest_s = DISK_CHECK_S
        if self._is_busy:
            self._worker.tell(self._loop.call_later, rest_s, self._worker.put, self._work)

    def _share(self, now_s: float) -> float:
        """How much of a processor to take, by what has come in since the last piece."""
        needed_s = self._waiting_bytes / SEALED_AT_ONCE_BYTES * self._took_s
        keeps_up = needed_s <= SEALING_SHARE * (now_s - self._started_s)
        return SEALING_SHARE if keeps_up else BUSY_SEALING_SHARE
