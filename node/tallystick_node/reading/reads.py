"""Linearizable and stale reads of the state, and envelope lookups.

A linearizable read gets the leader's commit index, confirmed by a quorum (ReadIndex, Raft thesis,
section 6.4), waits until this node has applied that index, and then reads the kernel. There are no
lease reads, because a paused process cannot know that its lease has expired. A stale read skips the
first two steps. ``at_least_sequence`` waits for a sequence number, which gives clients
read-your-writes consistency on any node.

Small reads run on the event loop. Reads that may exceed a millisecond, including their ownership
checks, run on a fairly shared thread pool (shared_threads.py).
"""

import asyncio
import heapq
import itertools
import time
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol, TypeVar

from tallystick_core import Kernel

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.limits import (
    ENVELOPE_PREFIX_BYTES,
    RECORD_BYTES,
)
from tallystick_ledger.state_rows import KeyRow, Table
from tallystick_node.applying.applied_rows import AppliedBlock
from tallystick_node.errors import DamagedLogError, NodeError
from tallystick_node.limits import (
    APPLY_TIMES_KEPT,
    MAX_QUICK_ROWS,
    READS_OF_ONE_STATE,
    STATE_READERS,
)
from tallystick_node.reading.block_cache import BlockCache
from tallystick_node.reading.shared_threads import FairThreadPool
from tallystick_node.storage import Store

Rows = TypeVar("Rows")
_ID: Final = HEADER.slice_of("envelope_id")
_SIGNER: Final = HEADER.slice_of("signer")


class ReadTimeoutError(NodeError):
    """The requested state was not reached in time. Retry, or use another node."""


class ReadIndexSource(Protocol):
    async def read_index(self) -> int:
        """Returns the log index that must be applied before a linearizable read.

        Raises:
            NotLeaderError, NoQuorumError: No quorum has confirmed it within a few seconds.
        """


@dataclass(frozen=True, slots=True)
class FoundEnvelope:
    """An envelope from the log, with its 0-based `position` in the block.

    The timestamp is its first record's. `code` is 0 if it was executed, otherwise 64 to 67.
    `results` has 16 bytes for every record, and `effects` 128 each.
    """

    envelope: bytes
    first_sequence: int
    timestamp_ns: int
    record_count: int
    position: int
    rules_version: int
    code: int
    results: bytes
    effects: bytes


class Reads:
    """Tracks apply progress, lets reads wait for it, and looks up envelopes.

    Calls `on_wait` whenever a read starts waiting for a block. All readers share `blocks`.
    """

    def __init__(
        self,
        *,
        kernel: Kernel,
        store: Store,
        source: ReadIndexSource,
        applied_index: int,
        on_wait: Callable[[], None] = lambda: None,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self.on_wait = on_wait
        self.blocks = BlockCache(store)
        self._kernel = kernel
        self._store = store
        self._source = source
        self._applied_index = applied_index
        status = kernel.status()
        self._next_sequence = status.next_sequence
        self._log_time_ns = status.min_next_timestamp_ns
        self._monotonic_s = monotonic_s
        self._apply_times = deque([(monotonic_s(), self._next_sequence)], APPLY_TIMES_KEPT)
        self._turns = FairThreadPool(STATE_READERS, "reads")
        self._order = itertools.count()
        self._waiting_count = 0
        self._by_index: list[tuple[int, int, asyncio.Future[None]]] = []
        self._by_sequence: list[tuple[int, int, asyncio.Future[None]]] = []

    # -- progress --------------------------------------------------------------------------------

    @property
    def next_sequence(self) -> int:
        """The sequence number after the last record that is applied and stored."""
        return self._next_sequence

    @property
    def applied_index(self) -> int:
        """The last log index that is applied and has its results and index rows stored."""
        return self._applied_index

    @property
    def log_time_ns(self) -> int:
        """The earliest timestamp allowed for the next block to be applied and stored."""
        return self._log_time_ns

    @property
    def is_waiting(self) -> bool:
        return self._waiting_count > 0

    def next_sequence_before(self, age_s: float) -> int:
        """Returns what `next_sequence` was `age_s` seconds ago, or 0 if that is not known."""
        count = bisect_left(self._apply_times, (self._monotonic_s() - age_s, 0))
        return self._apply_times[count - 1][1] if count else 0

    def on_applied(self, index: int, next_sequence: int, log_time_ns: int) -> None:
        """Records apply progress and wakes the waiting reads. Call on the event loop."""
        self._applied_index = max(self._applied_index, index)
        self._next_sequence = max(self._next_sequence, next_sequence)
        self._log_time_ns = max(self._log_time_ns, log_time_ns)
        self._apply_times.append((self._monotonic_s(), self._next_sequence))
        for heap, reached in (
            (self._by_index, self._applied_index),
            (self._by_sequence, self._next_sequence - 1),
        ):
            while heap and heap[0][0] <= reached:
                future = heapq.heappop(heap)[2]
                if not future.done():
                    future.set_result(None)

    async def wait_for_index(self, index: int, timeout_s: float) -> None:
        """Waits until the log entry `index` is applied, or raises ReadTimeoutError."""
        if index > self._applied_index:
            await self._wait(self._by_index, index, timeout_s)

    async def wait_for_sequence(self, sequence: int, timeout_s: float) -> None:
        """Waits until the record `sequence` is applied, or raises ReadTimeoutError."""
        if sequence >= self._next_sequence:
            await self._wait(self._by_sequence, sequence, timeout_s)

    async def _wait(
        self, heap: list[tuple[int, int, asyncio.Future[None]]], until: int, timeout_s: float
    ) -> None:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(heap, (until, next(self._order), future))
        self._waiting_count += 1
        self.on_wait()
        try:
            async with asyncio.timeout(timeout_s):
                await future
        except TimeoutError as error:
            raise ReadTimeoutError(
                f"timed out after {timeout_s} s waiting for this node to apply position {until}"
            ) from error
        finally:
            self._waiting_count -= 1
            # prune timed-out waits, whose target may never come
            if len(heap) > 2 * self._waiting_count:
                heap[:] = sorted(each for each in heap if not each[2].done())

    async def wait_for_state(
        self, *, stale: bool, at_least_sequence: int, timeout_s: float
    ) -> None:
        """Waits until the state is current enough for a linearizable read (skipped if `stale`) and
        includes a given record.

        Raises:
            NotLeaderError, NoQuorumError: A linearizable read could not be confirmed.
            ReadTimeoutError: Applying the log took more than ``timeout_s`` seconds.
        """
        if not stale:
            await self.wait_for_index(await self._source.read_index(), timeout_s)
        if at_least_sequence:
            await self.wait_for_sequence(at_least_sequence, timeout_s)

    async def read_consistently(
        self, party: bytes, row_count: int, read: Callable[[], Rows]
    ) -> tuple[Rows, int]:
        """Runs `read` on a consistent state, and returns its result and the next sequence number.

        Blocks are applied concurrently, so an overlapping read is retried a few times. After that,
        the sequence number may be slightly older than the rows, so a watch from it still misses
        nothing.

        `party` is the caller, for fair queuing. `row_count` is an upper bound on the rows read.
        """
        for attempt in range(READS_OF_ONE_STATE):
            before = self._kernel.next_sequence()
            rows = await self.run(party, read) if row_count > MAX_QUICK_ROWS else read()
            if self._kernel.next_sequence() == before or attempt == READS_OF_ONE_STATE - 1:
                break
            await asyncio.sleep(0)
        return rows, before

    async def run(self, party: bytes, read: Callable[[], Rows]) -> Rows:
        """Runs `read` on a reader thread, in the fair queue of `party`."""
        return await self._turns.run(party, read)

    def close(self) -> None:
        self._turns.close()

    # -- envelope lookups ------------------------------------------------------------------------

    @property
    def is_whole(self) -> bool:
        """Whether this node has the whole log, so that a failed lookup is conclusive."""
        return self._store.is_whole

    def find_by_id(self, principal: bytes, envelope_id: bytes) -> FoundEnvelope | None:
        """Returns the envelope of `principal` with this id, or None.

        Both ids have 16 bytes. `envelope_id` is in header byte order.
        """
        first = self._store.find_id(principal, envelope_id)
        return None if first is None else self.find(first)

    def find_first_by_id(self, envelope_id: bytes) -> FoundEnvelope | None:
        """Returns the earliest envelope with this id, from any principal, or None."""
        first = self._store.find_first_id(envelope_id)
        return None if first is None else self.find(first)

    def find(self, sequence: int) -> FoundEnvelope | None:
        """Returns the envelope that contains a record, or None if no such record is applied.

        Raises:
            DamagedLogError: The record cannot be read.
        """
        if not 0 < sequence < self._next_sequence:
            return None
        return _extract_envelope(self.blocks.block_of(sequence), sequence)

    def find_principal(self, envelope: bytes, first_sequence: int, code: int) -> bytes | None:
        """Returns the principal that signed an envelope in the log, or None if it is unknown."""
        if code not in (Code.DUPLICATE, Code.ID_CONFLICT):
            return self._store.find_principal(envelope[_ID], first_sequence)
        # Only the id's first use is indexed. If others copied the id, the key has to decide.
        uses = self._store.uses_of_id(envelope[_ID])
        earlier = [principal for first, principal in uses if first < first_sequence]
        if len(earlier) == 1:
            return earlier[0]
        key = self._kernel.row(Table.KEY, envelope[_SIGNER])
        return None if key is None else KeyRow.decode(key).principal


def _extract_envelope(block: AppliedBlock, sequence: int) -> FoundEnvelope:
    for position, (first, count, offset) in enumerate(block.envelopes()):
        if first <= sequence < first + count:
            size = ENVELOPE_PREFIX_BYTES + RECORD_BYTES * count
            return FoundEnvelope(
                envelope=block.content[offset : offset + size],
                first_sequence=first,
                timestamp_ns=block.timestamp_ns(first),
                record_count=count,
                position=position,
                rules_version=block.header.rules_version,
                code=block.applied.codes[position],
                results=block.record_results(first, count),
                effects=block.applied.effects_of(position),
            )
    raise DamagedLogError(f"record {sequence} is not in the block that the index names")
