"""Reads: linearizable by ReadIndex, stale on request, and envelopes of the past by id or number.

Theory of operation. A linearizable read asks the leader for its commit index, confirmed by a
quorum (Raft thesis, section 6.4), waits until this node has applied that far, and then reads the
kernel. There are no lease reads: a paused process cannot know that its lease is over. A stale read
skips the first two steps. ``at_least_sequence`` waits for a sequence number instead, so that a
client reads its own writes from any node.

A read of few rows is done on the event loop. One that may take longer than a millisecond runs on
threads on which those who ask take turns (shared_threads.py), as the rows' owner is looked up
there, too.
"""

import asyncio
import heapq
import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol, TypeVar

from tallystick_core import Kernel

from tallystick_ledger.limits import (
    ENVELOPE_PREFIX_BYTES,
    RECORD_BYTES,
)
from tallystick_node.applying.applied_rows import AppliedBlock
from tallystick_node.errors import DamagedLogError, NodeError
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import MAX_QUICK_ROWS, READS_OF_ONE_STATE, STATE_READERS
from tallystick_node.reading.shared_threads import SharedThreads
from tallystick_node.storage import Store

Rows = TypeVar("Rows")


class ReadTimeoutError(NodeError):
    """The state asked for was not reached in time; try again or another node."""


class ReadIndexSource(Protocol):
    """The part of the replica that reads need."""

    async def read_index(self) -> int:
        """Index up to which a read has to wait."""


@dataclass(frozen=True, slots=True)
class FoundEnvelope:
    """An envelope in the log, with what the kernel said of it.

    Attributes:
        envelope: Its bytes.
        first_sequence: Sequence number of its first record.
        timestamp_ns: Timestamp of its first record.
        record_count: Its records.
        position: Its place in its block, from 0.
        rules_version: Of its block.
        code: 0 executed, or 64 to 67.
        results: 16 bytes a record, in full.
        effects: 128 bytes each.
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
    """Waits for state and looks up what the log and its derived rows hold.

    Attributes:
        on_wait: Called whenever a read begins to wait for a block.
    """

    def __init__(
        self,
        *,
        kernel: Kernel,
        store: Store,
        source: ReadIndexSource,
        applied_index: int,
        on_wait: Callable[[], None] = lambda: None,
    ) -> None:
        self.on_wait = on_wait
        self._kernel = kernel
        self._store = store
        self._source = source
        self._applied_index = applied_index
        status = kernel.status()
        self._next_sequence = status.next_sequence
        self._log_time_ns = status.min_next_timestamp_ns
        self._turns = SharedThreads(STATE_READERS, "reads")
        self._order = itertools.count()
        self._waiting_count = 0
        self._by_index: list[tuple[int, int, asyncio.Future[None]]] = []
        self._by_sequence: list[tuple[int, int, asyncio.Future[None]]] = []

    # -- progress --------------------------------------------------------------------------------

    @property
    def next_sequence(self) -> int:
        """Sequence number that the next record will take, as far as is applied and stored."""
        return self._next_sequence

    @property
    def applied_index(self) -> int:
        """Raft index up to which state is applied and its derived rows are written."""
        return self._applied_index

    @property
    def log_time_ns(self) -> int:
        """Smallest timestamp that the next block may have, as far as is applied and stored."""
        return self._log_time_ns

    @property
    def is_waiting(self) -> bool:
        """Whether a read waits for a block."""
        return self._waiting_count > 0

    def applied(self, index: int, next_sequence: int, log_time_ns: int) -> None:
        """Wakes the reads that waited for this index or sequence number (event loop)."""
        self._applied_index = max(self._applied_index, index)
        self._next_sequence = max(self._next_sequence, next_sequence)
        self._log_time_ns = max(self._log_time_ns, log_time_ns)
        for heap, reached in (
            (self._by_index, self._applied_index),
            (self._by_sequence, self._next_sequence - 1),
        ):
            while heap and heap[0][0] <= reached:
                future = heapq.heappop(heap)[2]
                if not future.done():
                    future.set_result(None)

    async def wait_for_index(self, index: int, timeout_s: float) -> None:
        """Returns once ``index`` is applied here.

        Raises:
            ReadTimeoutError: It did not happen within ``timeout_s`` seconds.
        """
        if index > self._applied_index:
            await self._wait(self._by_index, index, timeout_s)

    async def wait_for_sequence(self, sequence: int, timeout_s: float) -> None:
        """Returns once the record with this sequence number is applied here.

        Raises:
            ReadTimeoutError: It did not happen within ``timeout_s`` seconds.
        """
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
            await asyncio.wait_for(future, timeout_s)
        except TimeoutError as error:
            raise ReadTimeoutError(f"{until} is not applied here within {timeout_s} s") from error
        finally:
            self._waiting_count -= 1
            if len(heap) > 2 * self._waiting_count:  # what some have waited for may never come
                heap[:] = sorted(each for each in heap if not each[2].done())

    async def wait_for_state(
        self, *, stale: bool, at_least_sequence: int, timeout_s: float
    ) -> None:
        """Waits until the kernel may answer a read with these options.

        Raises:
            NotLeaderError, NoQuorumError: A linearizable read could not be confirmed.
            ReadTimeoutError: It took longer than ``timeout_s`` seconds.
        """
        if not stale:
            try:
                index = await asyncio.wait_for(self._source.read_index(), timeout_s)
            except TimeoutError as error:
                raise ReadTimeoutError(f"no quorum confirmed within {timeout_s} s") from error
            await self.wait_for_index(index, timeout_s)
        if at_least_sequence:
            await self.wait_for_sequence(at_least_sequence, timeout_s)

    async def of_one_state(
        self, party: bytes, row_count: int, read: Callable[[], Rows]
    ) -> tuple[Rows, int]:
        """Reads the kernel, and tells the sequence number that the state read is before.

        Another thread applies blocks; a read that one came into is made again, a few times. After
        that the number is a little below that of the rows: who watches from it misses nothing.

        Args:
            party: The principal that asks, whose turn it takes.
            row_count: How many rows it looks at, at most.
            read: Takes from the kernel, in one or several calls, what an answer needs.
        """
        for attempt in range(READS_OF_ONE_STATE):
            before = self._kernel.status().next_sequence
            rows = await self.run(party, read) if row_count > MAX_QUICK_ROWS else read()
            if self._kernel.status().next_sequence == before or attempt == READS_OF_ONE_STATE - 1:
                break
            await asyncio.sleep(0)
        return rows, before

    async def run(self, party: bytes, read: Callable[[], Rows]) -> Rows:
        """Returns what `read` returns, from a thread, once the party's turn has come."""
        return await self._turns.run(party, read)

    def close(self) -> None:
        """Ends the threads."""
        self._turns.close()

    # -- the past --------------------------------------------------------------------------------

    @property
    def is_whole(self) -> bool:
        """Whether what is not found here is in no block that was applied."""
        return self._store.is_whole

    def find_by_id(self, principal: bytes, envelope_id: bytes) -> FoundEnvelope | None:
        """The envelope that consumed this id, if any is applied here.

        Args:
            principal: 16 bytes.
            envelope_id: 16 bytes as in the header.
        """
        first = self._store.find_id(principal, envelope_id)
        return None if first is None else self.find(first)

    def find_first_by_id(self, envelope_id: bytes) -> FoundEnvelope | None:
        """The first envelope with this id, whoever's it is, if any is applied here."""
        first = self._store.find_first_id(envelope_id)
        return None if first is None else self.find(first)

    def find(self, sequence: int) -> FoundEnvelope | None:
        """The applied envelope that holds the record with this sequence number, if any."""
        if not 0 < sequence < self._next_sequence:
            return None
        index = self._store.index_of_sequence(sequence)
        if index is None:
            return None
        try:
            block = self._store.payload(index)
        except DamagedLogError as error:
            fatal("reads", error)  # a node that lost what it acknowledged must not stay
        if block is None:
            return None
        return _cut_out(AppliedBlock(block, self._store.applied_rows(index)), sequence)


def _cut_out(block: AppliedBlock, sequence: int) -> FoundEnvelope | None:
    """The envelope that holds a sequence number inside the block."""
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
                results=block.results_of(first, count),
                effects=block.applied.effects_of(position),
            )
    return None
