"""The RPCs of ``tallystick.v1.Changes``, which read many accounts' histories as one stream.

Every response has the node's restore decisions, which never change while it runs. A client
therefore knows which history a response's sequence numbers belong to.

A watch searches its accounts only when the dispatcher reports new records for them, and checks the
key's access before every response. It runs until the client cancels, an error occurs, the node
loses its quorum or the node stops.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from functools import partial
from typing import ClassVar, TypeAlias

import grpc
from google.protobuf.descriptor import ServiceDescriptor

from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.state_rows import AccountRow, Table
from tallystick_node import limits
from tallystick_node.capacities import Pool
from tallystick_node.clients import access
from tallystick_node.clients.audited_calls import split_ids
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.history_service import parse_query
from tallystick_node.clients.read_service import (
    ReadService,
    Work,
    abort_unconfirmed,
    wait_for_state,
)
from tallystick_node.errors import NodeError
from tallystick_node.reading.history_pages import HistoryQuery, HistoryReads, Page
from tallystick_node.reading.watch_dispatcher import Change, WatchDispatcher
from tallystick_proto.v1 import changes_pb2 as pb
from tallystick_proto.v1.ledger_pb2 import ListRecordsRequest, ReadOptions

ReadPage: TypeAlias = Callable[[Sequence[bytes], tuple[int, int]], Awaitable[Page]]
"""Reads the first page of some accounts' records within a range of sequence numbers."""


@dataclass(frozen=True, kw_only=True)
class ChangesService(ReadService):
    SERVICE: ClassVar[ServiceDescriptor] = pb.DESCRIPTOR.services_by_name["Changes"]

    history: HistoryReads
    watches: WatchDispatcher
    restorations: bytes

    def methods(self) -> dict[str, Work]:
        return {
            "GetPosition": self.get_position,
            "ListChanges": self.list_changes,
            "WatchChanges": self.watch_changes,
        }

    async def get_position(
        self, request: pb.GetPositionRequest, caller: Caller, context: RawContext
    ) -> pb.GetPositionResponse:
        received_ns = self.authenticator.clock_ns()
        applied = self.reads.next_sequence_before((received_ns - request.at_ns) / 1e9)
        await wait_for_state(self.reads, ReadOptions(), context)
        party, position = caller.reader().principal, self.reads.next_sequence
        if request.at_ns:
            # The timestamps also limit how early the position is if this node was catching up.
            margin_ns = limits.POSITION_LAG_NS if applied else limits.POSITION_SKEW_NS
            since_ns = max(0, min(request.at_ns, request.client_at_ns or request.at_ns) - margin_ns)
            position = max(applied, 1, await self.history.sequence_at(since_ns, position, party))
        return pb.GetPositionResponse(
            next_sequence=position,
            restorations=self.restorations,
            received_ns=received_ns,
            responded_ns=self.authenticator.clock_ns(),
        )

    async def list_changes(
        self, request: pb.ListChangesRequest, caller: Caller, context: RawContext
    ) -> pb.ListChangesResponse:
        accounts, query = await _parse_request(request, context)
        await wait_for_state(self.reads, ReadOptions(), context)
        end = self.reads.next_sequence
        within = request.from_sequence, end
        page = await self._read_merged(request, caller, query, accounts, within)
        return self._response(page, end if page.position is None else page.position)

    async def watch_changes(
        self, request: pb.ListChangesRequest, caller: Caller, context: RawContext
    ) -> AsyncIterator[pb.ListChangesResponse]:
        accounts, query = await _parse_request(request, context)
        unreadable = accounts

        async def read(affected: Sequence[bytes], within: tuple[int, int]) -> Page:
            """Also updates `unreadable`, because an account may be opened or change its owner."""
            nonlocal unreadable
            page = await self._read_merged(request, caller, query, affected, within)
            if unreadable or page.unreadable:
                hidden = set(unreadable).difference(affected).union(split_ids(page.unreadable))
                unreadable = tuple(each for each in accounts if each in hidden)
            return page

        followed = self._follow(caller, context, accounts, request.from_sequence, read)
        async with aclosing(followed) as pages:
            async for page, position in pages:
                yield self._response(replace(page, unreadable=b"".join(unreadable)), position)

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
                    await asyncio.sleep(min(read_s, limits.MAX_PAGE_S))
                try:
                    change = await self.watches.next_change(subscription)
                except NodeError as error:
                    await abort_unconfirmed(error, context)

    async def _read_merged(
        self,
        request: pb.ListChangesRequest,
        caller: Caller,
        query: HistoryQuery,
        accounts: Sequence[bytes],
        within: tuple[int, int],
    ) -> Page:
        reader = caller.reader()
        view = access.ReaderView(self.kernel, reader)
        read = partial(view.rows, Table.ACCOUNT, b"".join(accounts))
        is_quick = len(accounts) <= limits.MAX_QUICK_ROWS
        rows = read() if is_quick else await self.reads.run(reader.principal, read)
        pairs = list(zip(accounts, map(any, AccountRow.split(rows)), strict=True))
        visible = [replace(query, account=account) for account, is_visible in pairs if is_visible]
        unreadable = b"".join(account for account, is_visible in pairs if not is_visible)
        limit = request.page_size or limits.MAX_PAGE_RECORDS
        page = await self.history.merged_page(visible, *within, limit, reader.principal)
        return replace(page, unreadable=unreadable)

    def _response(self, page: Page, next_sequence: int) -> pb.ListChangesResponse:
        return pb.ListChangesResponse(
            records=page.records,
            effects=page.effects,
            conts=page.conts,
            accounts=page.accounts,
            next_sequence=next_sequence,
            has_more=page.position is not None,
            restorations=self.restorations,
            unreadable=page.unreadable,
        )


async def _read_change(change: Change, position: int, caller: Caller, read: ReadPage) -> Page:
    if change.accounts:
        return await read(change.accounts, (position, change.end))
    caller.reader()  # raises if the key was revoked
    return Page()


async def _parse_request(
    request: pb.ListChangesRequest, context: RawContext
) -> tuple[tuple[bytes, ...], HistoryQuery]:
    """Validates a request, and returns its accounts and the query for the first one."""
    accounts, refusal = tuple(split_ids(request.accounts)), None
    if len(request.accounts) % ID_BYTES or not 1 <= len(accounts) <= limits.MAX_MERGED_ACCOUNTS:
        refusal = f"invalid accounts: expected 1 to {limits.MAX_MERGED_ACCOUNTS} ids of 16 bytes"
    elif len(set(accounts)) < len(accounts):
        refusal = "invalid accounts: an id is repeated"
    elif request.page_size > limits.MAX_PAGE_RECORDS:
        refusal = f"invalid page size: expected at most {limits.MAX_PAGE_RECORDS} records per page"
    if refusal is not None:
        await abort(context, grpc.StatusCode.INVALID_ARGUMENT, refusal)
    first = ListRecordsRequest(
        account=accounts[0], filter=request.filter, oldest_first=True, with_conts=request.with_conts
    )
    return accounts, await parse_query(first, context)
