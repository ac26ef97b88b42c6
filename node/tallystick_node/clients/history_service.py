"""The ListRecords and Watch RPCs, which read an account's history.

Both require permission to read the account. Other callers see an empty history, as for a
nonexistent account, except for what `mandate_history` shows. Status codes are as in
`ledger_service`; a page token from a different listing is INVALID_ARGUMENT.

A watch searches its accounts only when the dispatcher reports new records for them, and checks the
key's access before every response. It runs until the client cancels, an error occurs, the node
loses its quorum or the node stops.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, TypeAlias

import grpc

from tallystick_ledger.limits import ID_BYTES, MAX_U16
from tallystick_node.capacities import Pool
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import (
    ReadService,
    Work,
    abort_unconfirmed,
    wait_for_state,
)
from tallystick_node.errors import NodeError
from tallystick_node.limits import DEFAULT_PAGE_RECORDS, MAX_PAGE_RECORDS, MAX_PAGE_S
from tallystick_node.reading.history_pages import (
    BadPageTokenError,
    HistoryQuery,
    HistoryReads,
    Page,
)
from tallystick_node.reading.mandate_history import payee_page, selects_mandate
from tallystick_node.reading.watch_dispatcher import Change, WatchDispatcher
from tallystick_proto.v1 import ledger_pb2 as pb

ReadPage: TypeAlias = Callable[[Sequence[bytes], tuple[int, int]], Awaitable[Page]]
"""Reads the first page of some accounts' records within a range of sequence numbers."""

_MAX_KINDS: Final = 64
_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT


@dataclass(frozen=True, kw_only=True)
class HistoryService(ReadService):
    history: HistoryReads
    watches: WatchDispatcher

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
        if selects_mandate(listing) and not self._is_visible(caller, listing):
            payee = caller.reader().principal
            page = await payee_page(self.history, listing, (low, high), end, payee)
        else:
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

        async def read(_: Sequence[bytes], within: tuple[int, int]) -> Page:
            return await self._read_page(caller, listing, within, MAX_PAGE_RECORDS)

        first, accounts = request.from_sequence or self.reads.next_sequence, (listing.account,)
        async with aclosing(self._follow(caller, context, accounts, first, read)) as pages:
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
        accounts: tuple[bytes, ...],
        position: int,
        read: ReadPage,
    ) -> AsyncGenerator[tuple[Page, int], None]:
        """Yields the pages from `position` on as they are applied, each with its end."""
        reader = caller.reader()
        access.require_account_reader(reader)
        context.move_to(Pool.WATCHES, f"principal {reader.principal.hex()}")
        loop = asyncio.get_running_loop()
        with self.watches.subscribe(accounts) as subscription:
            change = Change(accounts, position, self.reads.next_sequence, is_progress_due=True)
            while True:
                position, is_all = max(position, change.low), False
                while not is_all:
                    started_s = loop.time()
                    page = await _read_change(change, position, caller, read)
                    read_s, is_all = loop.time() - started_s, page.position is None
                    end = max(position, change.end)
                    position = end if page.position is None else page.position
                    if page.records or change.is_progress_due or subscription.is_progress_due:
                        yield page, position
                if change.accounts:  # a watch searches for at most half of the time
                    await asyncio.sleep(min(read_s, MAX_PAGE_S))
                try:
                    change = await self.watches.next_change(subscription)
                except NodeError as error:
                    await abort_unconfirmed(error, context)

    async def _read_page(
        self, caller: Caller, listing: HistoryQuery, within: tuple[int, int], limit: int
    ) -> Page:
        """Returns a page of history, or an empty page if the account is not visible.

        Raises:
            UnauthenticatedError, DeniedError: The caller may not read any account.
        """
        if not self._is_visible(caller, listing):
            return Page()
        return await self.history.page(listing, *within, limit, caller.reader().principal)

    def _is_visible(self, caller: Caller, listing: HistoryQuery) -> bool:
        return access.ReaderView(self.kernel, caller.reader()).has_account(listing.account)


async def _read_change(change: Change, position: int, caller: Caller, read: ReadPage) -> Page:
    if change.accounts:
        return await read(change.accounts, (position, change.end))
    caller.reader()  # raises if the key was revoked
    return Page()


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
