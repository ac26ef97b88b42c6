"""Finds damaged segment files in a running node, and repairs them with entries from peers.

One task rereads all segments at a limited rate. Another repairs each segment that the first task or
any reader reports (storage/damage_reports.py). It fetches entries as `tallystick node repair` does
(repair.py), and keeps the result only if it has the hash that the node recorded when it sealed the
segment. No peer is trusted.

The node keeps voting meanwhile, because segments contain only committed entries. Clients that need
a damaged entry are sent to another node, and followers that need it wait.
"""

import asyncio
import secrets
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import TypeVar

import structlog

from tallystick_node.admin.repair import PeerChannels, peer_addresses, restore_from_peers
from tallystick_node.config import NodeConfig
from tallystick_node.consensus.actions import Alarm, AlarmKind
from tallystick_node.consensus.block_continuity import newest_rules
from tallystick_node.errors import DamagedLogError, DamagedSegmentError, NodeError
from tallystick_node.fatal_errors import exit_if_task_failed
from tallystick_node.limits import REPAIR_FIRST_RETRY_S, REPAIR_LONGEST_RETRY_S, REPAIR_WAIT_S
from tallystick_node.metrics import NodeMetrics
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.storage import Store
from tallystick_node.throttle import Throttle
from tallystick_proto.backoff import Backoff

_log = structlog.get_logger(__name__)
_T = TypeVar("_T")


class Scrubber:
    """Verifies and repairs the segments of one node. Use only on the event loop."""

    def __init__(self, config: NodeConfig, identity: NodeIdentity, metrics: NodeMetrics) -> None:
        self._config, self._identity = config, identity
        self._scrubbed = metrics.register_counter("scrubbed_bytes")
        self._passes = metrics.register_counter("scrub_passes")
        self._repaired = metrics.register_counter("segments_repaired")
        metrics.register_gauge("damaged_segments", lambda: len(self._segments.damage.pending()))
        self._thread = ThreadPoolExecutor(1, "scrubber")
        self._reported = asyncio.Event()
        self._alarm: Callable[[Alarm], None] = lambda _: None
        self._tasks: list[asyncio.Task[None]] = []

    async def open(self, store: Store) -> None:
        """Starts repairing, so that the replay at startup can wait for the segments it needs.

        Raises:
            DamagedLogError: The newest block is damaged, and no peer supplied it.
        """
        self._segments = segments = store.segments
        loop = asyncio.get_running_loop()
        segments.damage.on_new = partial(loop.call_soon_threadsafe, self._reported.set)
        segments.damage.wait_s = None
        self._add(asyncio.create_task(self._repair_forever(), name="segment repair"))
        # The node reads its newest block on the event loop, where it cannot wait for a repair.
        indexes = range(store.last_index, store.base_index, -1)
        blocks = (block for index in indexes for _, block in store.payloads(index, index + 1))
        await asyncio.to_thread(newest_rules, blocks)

    def start(self, alarm: Callable[[Alarm], None]) -> None:
        """Starts scrubbing, once the node is running."""
        self._alarm = alarm
        self._segments.damage.wait_s = REPAIR_WAIT_S
        if self._config.work.scrub_bytes_per_s:
            self._add(asyncio.create_task(self._scrub_forever(), name="scrub"))

    async def stop(self) -> None:
        """Stops using the store. An unfinished repair leaves the segment as it was."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.to_thread(self._thread.shutdown)

    def _add(self, task: asyncio.Task[None]) -> None:
        task.add_done_callback(exit_if_task_failed)
        self._tasks.append(task)

    async def _run(self, work: Callable[[], _T]) -> _T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def _scrub_forever(self) -> None:
        work = self._config.work
        pace = Throttle(work.scrub_bytes_per_s)
        while True:
            try:
                firsts = await self._run(self._segments.first_indexes)
                # Start anywhere, so that frequent restarts do not leave the same segments unread.
                start = secrets.randbelow(len(firsts) or 1)
                for first in firsts[start:] + firsts[:start]:
                    await self._scrub(first, pace)
                self._passes.inc()
            except DamagedLogError as error:  # the database rows that list the segments
                self._raise_alarm(error)
            await asyncio.sleep(work.scrub_pause_s)

    async def _scrub(self, first: int, pace: Throttle) -> None:
        chunks = self._segments.scrub(first)
        with suppress(DamagedSegmentError):  # it is already reported
            while size_bytes := await self._run(lambda: next(chunks, 0)):
                self._scrubbed.inc(size_bytes)
                await asyncio.sleep(pace.rest_s(size_bytes))

    async def _repair_forever(self) -> None:
        damage = self._segments.damage
        backoff = Backoff(REPAIR_FIRST_RETRY_S, REPAIR_LONGEST_RETRY_S)
        while True:
            self._reported.clear()
            for first in damage.pending():
                damage.finish(first, is_repaired=await self._try_repair(first))
            is_done = not damage.pending()
            with suppress(TimeoutError):
                async with asyncio.timeout(None if is_done else backoff.next_delay_s()):
                    await self._reported.wait()
            if is_done:
                backoff.reset()

    async def _try_repair(self, first: int) -> bool:
        async def put_back(payloads: Mapping[int, bytes]) -> bool:
            return await self._run(partial(self._segments.repair, first, payloads))

        try:
            lost = await self._run(partial(self._segments.indexes_to_repair, first))
            if not lost:  # the read error was transient, or an operator has replaced the file
                return True
            _log.warning("a segment is damaged", first_index=first, entries=len(lost))
            others = await self._run(partial(peer_addresses, self._config, self._identity))
            async with PeerChannels(others, self._identity) as peers:
                peer = await restore_from_peers(list(others), lost, peers.fetch_entry, put_back)
            if await self._run(partial(self._segments.indexes_to_repair, first)):
                raise DamagedLogError(f"the segment from entry {first} is corrupt after its repair")
        except (NodeError, OSError) as error:
            self._raise_alarm(error)
            return False
        self._repaired.inc()
        _log.warning("a segment was repaired", first_index=first, peer=peer)
        return True

    def _raise_alarm(self, error: Exception) -> None:
        _log.error("a segment cannot be repaired", why=str(error))
        self._alarm(Alarm(AlarmKind.DAMAGED_SEGMENT, self._config.raft_id, 0, str(error)))
