"""The ListRecords and Watch RPCs, which read an account's history.

Both require permission to read the account. Other callers see an empty history, as for a
nonexistent account. Status codes are as in `ledger_service`; a page token from a different listing
is INVALID_ARGUMENT.

A watch searches the newly applied records at most once per `WATCH_INTERVAL_S`, and rechecks the
key's access each time. It runs until the client cancels, an error occurs or the node stops.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import grpc

from tallystick_ledger.limits import ID_BYTES, MAX_U16
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import ReadService, Work, wait_for_state
from tallystick_node.limits import (
    DEFAULT_PAGE_RECORDS,
    MAX_PAGE_RECORDS,
    MAX_PAGE_S,
    MAX_WATCHES,
    WATCH_INTERVAL_S,
    WATCH_PROGRESS_S,
)
from tallystick_node.reading.history_pages import (
    BadPageTokenError,
    HistoryQuery,
    HistoryReads,
    Page,
)
from tallystick_node.reading.reads import ReadTimeoutError
from tallystick_node.reading.shared_threads import SlotPool
from tallystick_proto.v1 import ledger_pb2 as pb

_MAX_KINDS: Final = 64
_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT


@dataclass(frozen=True, kw_only=True)
class HistoryService(ReadService):
    history: HistoryReads
    _watches: SlotPool = field(default_factory=SlotPool, init=False)

    def methods(self) -> dict[str, Work]:
        return {"ListRecords": self.list_records, "Watch": self.watch}

    async def list_records(
        self, request: pb.ListRecordsRequest, caller: Caller, context: RawContext
    ) -> pb.ListRecordsResponse:
        listing = await parse_query(request, not request.oldest_first, context)
        limit = request.page_size or DEFAULT_PAGE_RECORDS
        if limit > MAX_PAGE_RECORDS:
            await abort(
                context,
                _INVALID,
                f"invalid page size: expected at most {MAX_PAGE_RECORDS} records per page",
            )
        position: int | None = None
        if request.page_token:
            try:
                position = listing.position(request.page_token)
            except BadPageTokenError as error:
                await abort(context, _INVALID, str(error))
        await wait_for_state(self.reads, request.options, context)
        end = self.reads.next_sequence
        low, high = 0, end
        if position is not None and listing.newest_first:
            high = min(position, end)
        elif position is not None:
            low = position
        page = await self._read_page(caller, listing, (low, high), limit)
        token = b"" if page.position is None else listing.token(page.position)
        return pb.ListRecordsResponse(
            records=page.records,
            effects=page.effects,
            page_token=token,
            next_sequence=end,
            conts=page.conts,
        )

    async def watch(
        self, request: pb.WatchRequest, caller: Caller, context: RawContext
    ) -> AsyncIterator[pb.WatchResponse]:
        """Streams an account's records from a sequence number on, as they are applied."""
        listing = await parse_query(request, False, context)
        read = partial(self._read_page, caller, listing, limit=MAX_PAGE_RECORDS)
        first = request.from_sequence or self.reads.next_sequence
        async with aclosing(self._follow(caller, context, first, read)) as pages:
            async for page, position in pages:
                yield pb.WatchResponse(
                    records=page.records,
                    effects=page.effects,
                    next_sequence=position,
                    conts=page.conts,
                )

    async def _follow(
        self,
        caller: Caller,
        context: RawContext,
        position: int,
        read: Callable[[tuple[int, int]], Awaitable[Page]],
    ) -> AsyncGenerator[tuple[Page, int], None]:
        """Yields the pages from `position` on as they are applied, each with its end."""
        reader = caller.reader()
        access.require_account_reader(reader)
        if not self._watches.try_acquire(reader.principal, MAX_WATCHES):
            await abort(
                context,
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                "too many open watches for this principal on this node: try another node",
            )
        try:
            told_s = -math.inf
            loop = asyncio.get_running_loop()
            while True:
                end, started_s = self.reads.next_sequence, loop.time()
                page = await read((position, end))
                pause_s = min(max(WATCH_INTERVAL_S, loop.time() - started_s), MAX_PAGE_S)
                is_all = page.position is None
                position = max(position, end) if page.position is None else page.position
                if page.records or loop.time() - told_s >= WATCH_PROGRESS_S:
                    told_s = loop.time()
                    yield page, position
                if is_all:
                    await asyncio.sleep(pause_s)
                    await self._wait_for_record(end, told_s + WATCH_PROGRESS_S - loop.time())
        finally:
            self._watches.release(reader.principal)

    async def _wait_for_record(self, end: int, timeout_s: float) -> None:
        """Waits up to `timeout_s` for the record `end` to be applied."""
        with suppress(ReadTimeoutError):
            await self.reads.wait_for_sequence(end, timeout_s)

    async def _read_page(
        self, caller: Caller, listing: HistoryQuery, within: tuple[int, int], limit: int
    ) -> Page:
        """Returns a page of history, or an empty page if the account is not visible.

        Raises:
            UnauthenticatedError, DeniedError: The caller may not read any account.
        """
        reader = caller.reader()
        if not access.ReaderView(self.kernel, reader).has_account(listing.account):
            return Page()
        return await self.history.page(listing, *within, limit, reader.principal)


async def parse_query(
    request: pb.ListRecordsRequest | pb.WatchRequest, newest_first: bool, context: RawContext
) -> HistoryQuery:
    """Validates a request's account and filter and returns them as a `HistoryQuery`."""
    wanted = request.filter
    outcome = wanted.outcome
    refusal = None
    if len(request.account) != ID_BYTES:
        refusal = "invalid account id: expected 16 bytes"
    elif len(wanted.counterparty) not in (0, ID_BYTES):
        refusal = "invalid counterparty id: expected 16 bytes"
    elif len(wanted.kinds) > _MAX_KINDS:
        refusal = f"too many kinds in the filter: expected at most {_MAX_KINDS}"
    elif max(wanted.kinds, default=0) > MAX_U16 or wanted.code > MAX_U16:
        refusal = "invalid filter: kinds and codes must fit in 16 bits"
    elif outcome not in (
        pb.HistoryFilter.OUTCOME_UNSPECIFIED,
        pb.HistoryFilter.EXECUTED,
        pb.HistoryFilter.REFUSED,
    ):
        refusal = "invalid outcome in the filter"
    elif wanted.code and outcome == pb.HistoryFilter.EXECUTED:
        refusal = "invalid filter: an error code cannot be combined with the outcome EXECUTED"
    if refusal is not None:
        await abort(context, _INVALID, refusal)
    return HistoryQuery(
        request.account,
        newest_first,
        frozenset(wanted.kinds),
        executed=outcome != pb.HistoryFilter.REFUSED and not wanted.code,
        refused=outcome != pb.HistoryFilter.EXECUTED,
        code=wanted.code,
        counterparty=wanted.counterparty,
        since_ns=wanted.since_ns,
        until_ns=wanted.until_ns,
        with_conts=request.with_conts,
    )
