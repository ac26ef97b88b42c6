"""Watches the disk of a running node, and says when it takes no more work.

A leader whose disk is full first frees what the write-ahead log holds twice, then refuses new work
and hands leadership over: another node may have room. If none has, the ledger goes on answering
reads, and takes work again by itself once there is room.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from tallystick_node.limits import DISK_CHECK_S, FULL_LEADER_S, RESERVE_STEP_BYTES
from tallystick_node.metrics import NodeMetrics
from tallystick_node.storage import Store
from tallystick_node.storage.disk_space import Fill

_EVENTS: Final = {
    Fill.LOW: "the disk is getting full",
    Fill.FULL: "the disk is full: the node takes no new work",
    Fill.OUT: "the disk has no room: the node falls behind its leader",
}

# Writing out may take as long as so many looks.
_LOOKS_AHEAD: Final = 4

_log = structlog.get_logger(__name__)


class DiskMonitor:
    """The watch of one node. Belongs to the event loop.

    Attributes:
        is_full: Whether the node takes no new work.
    """

    def __init__(
        self,
        store: Store,
        metrics: NodeMetrics,
        hand_over: Callable[[], Awaitable[bool]],
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Make it; `run` runs it.

        Args:
            store: whose disk it is.
            metrics: of the node.
            hand_over: hands leadership to another node; False if this one does not lead.
            clock_s: seconds that never go back.
        """
        self._store = store
        self._hand_over = hand_over
        self._clock_s = clock_s
        self._said = Fill.AMPLE
        self._handed_over_s = -FULL_LEADER_S
        self.is_full = store.room.measure() >= Fill.FULL
        metrics.watch(
            "disk_free_bytes", "Room left on the disk of the store", lambda: store.room.free_bytes
        )
        metrics.watch(
            "disk_full", "1 while the node takes no new work for want of room", lambda: self.is_full
        )

    async def run(self) -> None:
        """Looks again and again, for as long as the node runs."""
        while True:
            await self.look()
            await asyncio.sleep(DISK_CHECK_S)

    async def look(self) -> None:
        """Measures once, and acts on it."""
        room = self._store.room
        before_bytes = room.free_bytes
        fill = room.measure()
        lost_bytes = max(0, before_bytes - room.free_bytes)
        if fill >= Fill.FULL and self._store.unwritten_bytes() > RESERVE_STEP_BYTES:
            fill = await self._write_out(lost_bytes)
        self.is_full = fill >= Fill.FULL
        self._say(fill)
        if fill is Fill.OUT:
            if lost_bytes < RESERVE_STEP_BYTES:  # else another program would take it, too
                room.release_reserve()
        elif not self.is_full:
            await asyncio.to_thread(room.keep_reserve)
        elif self._clock_s() - self._handed_over_s >= FULL_LEADER_S and await self._hand_over():
            self._handed_over_s = self._clock_s()

    async def _write_out(self, lost_bytes: int) -> Fill:
        """Frees room by writing out what is in memory, which needs as much room first.

        A write that fails would end the node. So it waits while another program fills the disk, and
        then has the reserve.

        Args:
            lost_bytes: what went since the last look, and may go on going.
        """
        room = self._store.room
        needed_bytes = self._store.unwritten_bytes() + _LOOKS_AHEAD * lost_bytes
        if room.free_bytes < needed_bytes <= room.free_bytes + room.reserve_bytes():
            room.release_reserve()
            room.measure()
        if room.free_bytes >= needed_bytes:
            await asyncio.to_thread(self._store.write_out)
        return room.measure()

    def _say(self, fill: Fill) -> None:
        """Logs each step once, until the disk is ample again."""
        free_mib = self._store.room.free_bytes >> 20
        if fill > self._said:
            (_log.error if self.is_full else _log.warning)(_EVENTS[fill], free_mib=free_mib)
        elif self._said >= Fill.FULL > fill:
            _log.warning("the disk has room again: the node takes work", free_mib=free_mib)
        self._said = fill
