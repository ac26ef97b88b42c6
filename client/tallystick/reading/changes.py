"""Reads the change stream: the merged histories of accounts, from a cursor on.

Every request starts at an absolute position, so a retry on any node continues without a gap or a
repeat. Every response is checked against the cursor's restore epoch before it is used.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager, closing

from tallystick import limits
from tallystick.errors import ArchiveUnavailable, ConnectionFailed, ProtocolError
from tallystick.reading.change_pages import ChangeQuery, EntryPage
from tallystick.reading.cursors import Cursor, RestoreHistory
from tallystick.reading.read_requests import Reader
from tallystick.reading.restore_decisions import DecisionVerifier
from tallystick.reading.shared_streams import SharedStream, Subscription
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import (
    GET_CHECKPOINT,
    GET_POSITION,
    LIST_CHANGES,
)
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import changes_pb2, ledger_pb2


class ChangeReader:
    """Serves all of a client's cursors and watches. Use it only from one event loop."""

    def __init__(
        self,
        reader: Callable[[], Reader],
        pool: NodePool,
        ledger_id: LedgerId,
        decisions: DecisionVerifier | None,
        now_ns: Callable[[], int],
    ) -> None:
        """`decisions` is None if the client has no genesis, and so cannot verify restores."""
        self._reader, self._pool, self._now_ns = reader, pool, now_ns
        self._ledger_id, self._decisions = ledger_id, decisions
        self._restores = RestoreHistory(b"", ledger_id)
        self._read_slots = asyncio.Semaphore(limits.MAX_CHANGE_READS)
        self._last_failure: ConnectionFailed | None = None  # unless a later read succeeded
        self._streams: list[SharedStream] = []
        self._paused_reads = 0
        self._is_closed = False

    def close(self) -> None:
        """Makes all followers raise `ConnectionFailed`."""
        self._is_closed = True
        for stream in self._streams:
            stream.close()

    async def restores(self, deadline_s: float) -> RestoreHistory:
        """Returns one node's restore decisions. Needs no key."""
        request = ledger_pb2.GetCheckpointRequest()
        response = await self._open_reader().call(GET_CHECKPOINT, request, None, deadline_s)
        return await self._restores_of(response.restorations)

    async def end(self, key: SigningKey, deadline_s: float) -> Cursor:
        """Returns the cursor after the ledger's last record."""
        request = changes_pb2.GetPositionRequest()
        response = await self._open_reader().call(GET_POSITION, request, key, deadline_s)
        return await self._cursor_of(response)

    async def end_at(self, local_ns: int, key: SigningKey, deadline_s: float) -> Cursor:
        """Returns where the log ended at a past time of this machine's clock.

        As in NTP, each response bounds the offset between the clocks. A position counts only if its
        own response confirms the offset. The first request may include a handshake, so it only
        measures.
        """
        request, offset_ns = changes_pb2.GetPositionRequest(client_at_ns=local_ns), 0
        for _ in range(limits.POSITION_ATTEMPTS):
            sent_ns = self._now_ns()
            response = await self._open_reader().call(GET_POSITION, request, key, deadline_s)
            low_ns, high_ns = response.responded_ns - self._now_ns(), response.received_ns - sent_ns
            width_ns = min(high_ns - low_ns, limits.MAX_OFFSET_ERROR_NS)
            if abs(offset_ns - low_ns) > width_ns:
                offset_ns = low_ns  # which errs towards an earlier start
            elif request.at_ns:
                return await self._cursor_of(response)
            request.at_ns = max(1, local_ns + offset_ns)
        raise ConnectionFailed(
            "Failed to find the start of the watch, because the nodes' responses kept disagreeing "
            "about the time.",
            advice="Check the clocks, or pass from_sequence.",
        )

    async def page(self, query: ChangeQuery, cursor: Cursor, deadline_s: float) -> EntryPage:
        """Returns the page after a cursor. The read is linearizable.

        Raises:
            LedgerRestored: A restore has discarded records before the cursor.
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        page = await self._read_page(query, cursor, deadline_s)
        if page.cursor.next_sequence < cursor.next_sequence:
            raise ProtocolError(
                f"The ledger ends at record {page.cursor.next_sequence - 1:,}, before the cursor "
                f"{cursor}, and no restore decision explains it.",
                advice="Check the cursor, and check the nodes with `tallystick audit`.",
            )
        return page

    async def _read_page(self, query: ChangeQuery, cursor: Cursor, deadline_s: float) -> EntryPage:
        request = query.request(cursor)
        response = await self._open_reader().call(LIST_CHANGES, request, query.key, deadline_s)
        restores = await self._restores_of(response.restorations)
        return query.decode(response, self._in_epoch(cursor, restores))

    async def follow(
        self, query: ChangeQuery, cursor: Cursor, deadline_s: float, *, forever: bool = True
    ) -> AsyncGenerator[EntryPage, None]:
        """Yields the pages after a cursor. See `page` for the errors."""
        end = None if forever else await self.end(query.key, deadline_s)
        while True:
            async with self.read_slot(deadline_s):
                page = await self.page(query, cursor, deadline_s)
            is_stalled, cursor = page.cursor == cursor, page.cursor
            if page.has_more and (end is None or cursor.next_sequence < end.next_sequence):
                yield page
                if is_stalled:
                    await self._pause()
                continue
            # Subscribe before yielding, or a slow consumer would join with an outdated cursor.
            if forever and (subscription := self._subscribe(query, cursor)):
                with closing(subscription):
                    yield page
                    while pushed := await subscription.next_page():
                        yield pushed
                cursor = subscription.cursor
            else:
                yield page
            if not forever:
                return
            await self._pause()

    @asynccontextmanager
    async def read_slot(self, deadline_s: float) -> AsyncIterator[None]:
        """Limits the followers' concurrent reads. In an outage, those that wait fail together."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        async with self._read_slots:
            failure = self._last_failure
            if failure is not None and loop.time() - began_s >= deadline_s / 2:
                raise ConnectionFailed(failure.details, advice=failure.advice)
            try:
                yield
            except ConnectionFailed as error:
                self._last_failure = None if isinstance(error, ArchiveUnavailable) else error
                raise
            self._last_failure = None

    def _subscribe(self, query: ChangeQuery, cursor: Cursor) -> Subscription | None:
        """Returns None if the follower must poll."""
        self._streams = [each for each in self._streams if each.is_open]
        stream = next((each for each in self._streams if each.accepts(query, cursor)), None)
        if stream is None and len(self._streams) < limits.MAX_SHARED_STREAMS:
            stream = SharedStream(self._open_reader(), query, cursor.epoch, self._restores_of)
            self._streams.append(stream)
        return None if stream is None else stream.subscribe(query, cursor)

    async def _pause(self) -> None:
        """Waits before a follower's next read, longer if many followers are waiting."""
        self._open_reader()
        self._paused_reads += 1
        try:
            await asyncio.sleep(max(limits.POLL_PAUSE_S, self._paused_reads / limits.POLLS_PER_S))
        finally:
            self._paused_reads -= 1

    def _in_epoch(self, cursor: Cursor, restores: RestoreHistory) -> Cursor:
        """Returns the same position in a node's restore epoch, if the position has survived."""
        try:
            restores.check(cursor)
        except ConnectionFailed:
            self._pool.on_failure(self._pool.target)
            raise
        return restores.start.moved_to(cursor.next_sequence)

    async def _cursor_of(self, response: changes_pb2.GetPositionResponse) -> Cursor:
        restores = await self._restores_of(response.restorations)
        return restores.start.moved_to(response.next_sequence)

    async def _restores_of(self, encoded: bytes) -> RestoreHistory:
        if encoded != self._restores.encoded:
            if self._decisions is not None:
                await self._decisions.verify(encoded)
            self._restores = RestoreHistory(encoded, self._ledger_id)
        return self._restores

    def _open_reader(self) -> Reader:
        if self._is_closed:
            raise ConnectionFailed("The client was closed.", advice="Create a new client.")
        return self._reader()
