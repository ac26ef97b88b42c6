"""Batches ReadIndex requests for linearizable reads.

A ReadIndex request costs the leader one round of heartbeats, however many reads share it. Reads
that arrive during a round share the *next* request, never one in flight, whose index may predate
them. The next round starts when the latest is answered, after `READ_INDEX_RETRY_S`, or after a
leader change, because a request can be lost.

Rounds are numbered, and a response completes the reads of its own round and of all earlier rounds:
each of those reads began before the request was sent. A retry therefore cancels nothing, and a
response is valid however late it arrives.

Source: Raft thesis, section 6.4. There are no lease reads, because a paused process cannot know
that its lease has expired.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Callable
from typing import Final, TypeAlias

from tallystick_core import RaftRefused

from tallystick_node.errors import NoQuorumError
from tallystick_node.limits import READ_INDEX_RETRY_S, READ_INDEX_TIMEOUT_S

_CONTEXT_BYTES: Final = 8
# A waiting read and its deadline. Each round checks the deadlines, which is cheaper than timers.
_Read: TypeAlias = tuple[asyncio.Future[int], float]


class ReadBatcher:
    """Shares ReadIndex rounds among concurrent reads. Use only on the event loop."""

    def __init__(self, ask: Callable[[bytes], None]) -> None:
        """Creates a batcher. `ask` sends a ReadIndex request with a context, and may raise
        RaftRefused.
        """
        self._ask = ask
        self._contexts = itertools.count(1)
        self._next: list[_Read] = []
        self._rounds: dict[int, list[_Read]] = {}
        self._context = b""
        self._retry: asyncio.TimerHandle | None = None

    async def read_index(self) -> int:
        """Returns the log index that must be applied before a linearizable read.

        The index is valid for any read that began before this call.

        Raises:
            NoQuorumError: No leader or quorum responded in time.
        """
        loop = asyncio.get_running_loop()
        future: asyncio.Future[int] = loop.create_future()
        self._next.append((future, loop.time() + READ_INDEX_TIMEOUT_S))
        if not self._context and len(self._next) == 1:
            # Deferred, so that other reads in this loop iteration join the round.
            loop.call_soon(self._start_round)
        return await future

    def complete_round(self, context: bytes, index: int) -> None:
        """Completes the reads that began before the request with this context was sent."""
        answered = int.from_bytes(context, "little")
        for number in [each for each in self._rounds if each <= answered]:
            for future, _ in self._rounds.pop(number):
                if not future.done():
                    future.set_result(index)
        if context == self._context or not self._rounds:
            self._start_round()

    def leader_changed(self) -> None:
        """Retries the current round, since the old leader will not respond."""
        if self._context:
            self._start_round()

    def close(self) -> None:
        """Fails all waiting reads with NoQuorumError."""
        for future, _ in itertools.chain(self._next, *self._rounds.values()):
            if not future.done():
                future.set_exception(NoQuorumError("the node is shutting down"))
        self._rounds.clear()
        self._next.clear()
        self._end_round()

    def _start_round(self) -> None:
        self._end_round()
        self._fail_overdue_reads()
        number = next(self._contexts)
        self._rounds[number] = self._next
        self._next = []
        self._rounds = {
            each: reads
            for each, reads in self._rounds.items()
            if not all(read.done() for read, _ in reads)
        }
        if not self._rounds:
            return
        self._context = number.to_bytes(_CONTEXT_BYTES, "little")
        self._retry = asyncio.get_running_loop().call_later(READ_INDEX_RETRY_S, self._start_round)
        # If there is no leader, or it is not ready, the timer retries.
        with contextlib.suppress(RaftRefused):
            self._ask(self._context)

    def _fail_overdue_reads(self) -> None:
        now_s = asyncio.get_running_loop().time()
        for future, deadline_s in itertools.chain(*self._rounds.values()):
            if deadline_s <= now_s and not future.done():
                why = "timed out waiting for a quorum to confirm the read index"
                future.set_exception(NoQuorumError(why))

    def _end_round(self) -> None:
        self._context = b""
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
