"""Batches ReadIndex requests for linearizable reads.

A ReadIndex request costs the leader one round of heartbeats, however many reads share it. At most
one request is in flight. Reads that arrive meanwhile share the *next* request, never the one in
flight, whose index may predate them. A request can be lost with a message or a leader, so after a
timeout or leader change it is retried for all waiting reads, with a new context.

Source: Raft thesis, section 6.4. There are no lease reads, because a paused process cannot know
that its lease has expired.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Callable
from typing import Final

from tallystick_core import RaftRefused

from tallystick_node.errors import NoQuorumError
from tallystick_node.limits import READ_INDEX_RETRY_S, READ_INDEX_TIMEOUT_S

_CONTEXT_BYTES: Final = 8


class ReadBatcher:
    """Shares ReadIndex rounds among concurrent reads. Use only on the event loop."""

    def __init__(self, ask: Callable[[bytes], None]) -> None:
        """Creates a batcher. `ask` sends a ReadIndex request with a context, and may raise
        RaftRefused.
        """
        self._ask = ask
        self._contexts = itertools.count(1)
        self._next: list[asyncio.Future[int]] = []
        self._asked: list[asyncio.Future[int]] = []
        self._context = b""
        self._retry: asyncio.TimerHandle | None = None

    async def read_index(self) -> int:
        """Returns the log index that must be applied before a linearizable read.

        The index is valid for any read that began before this call.

        Raises:
            NoQuorumError: No leader or quorum responded in time.
        """
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._next.append(future)
        if not self._context and len(self._next) == 1:
            # Deferred, so that other reads in this loop iteration join the round.
            asyncio.get_running_loop().call_soon(self._start_round)
        try:
            async with asyncio.timeout(READ_INDEX_TIMEOUT_S):
                return await future
        except TimeoutError as error:
            raise NoQuorumError(
                "timed out waiting for a quorum to confirm the read index"
            ) from error

    def complete_round(self, context: bytes, index: int) -> None:
        """Completes the reads of the round with this context and starts the next round."""
        if context != self._context:
            return
        for future in self._asked:
            if not future.done():
                future.set_result(index)
        self._asked = []
        self._end_round()
        if self._next:
            self._start_round()

    def leader_changed(self) -> None:
        """Retries the current round, since the old leader will not respond."""
        if self._context:
            self._start_round()

    def close(self) -> None:
        """Fails all waiting reads with NoQuorumError."""
        for future in (*self._asked, *self._next):
            if not future.done():
                future.set_exception(NoQuorumError("the node is shutting down"))
        self._asked, self._next = [], []
        self._end_round()

    def _start_round(self) -> None:
        self._end_round()
        self._asked = [future for future in (*self._asked, *self._next) if not future.done()]
        self._next = []
        if not self._asked:
            return
        self._context = next(self._contexts).to_bytes(_CONTEXT_BYTES, "little")
        self._retry = asyncio.get_running_loop().call_later(READ_INDEX_RETRY_S, self._start_round)
        # If there is no leader, or it is not ready, the timer retries.
        with contextlib.suppress(RaftRefused):
            self._ask(self._context)

    def _end_round(self) -> None:
        self._context = b""
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
