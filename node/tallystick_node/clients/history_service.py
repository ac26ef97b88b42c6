"""The ListRecords RPC, which reads an account's history.

It requires permission to read the account. Other callers see an empty history, as for a nonexistent
account, except for what `mandate_history` shows. Status codes are as in `ledger_service`; a page
token from a different listing is INVALID_ARGUMENT.
"""

from dataclasses import dataclass
from typing import Final

import grpc

from tallystick_ledger.limits import ID_BYTES, MAX_U16
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import (
    ReadService,
    Work,
    wait_for_state,
)
from tallystick_node.limits import DEFAULT_PAGE_RECORDS, MAX_PAGE_RECORDS
from tallystick_node.reading.history_pages import (
    BadPageTokenError,
    HistoryQuery,
    HistoryReads,
    Page,
)
from tallystick_node.reading.mandate_history import payee_page, selects_mandate
from tallystick_proto.v1 import ledger_pb2 as pb

_MAX_KINDS: Final = 64
_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT


@dataclass(frozen=True, kw_only=True)
class HistoryService(ReadService):
    history: HistoryReads

    def methods(self) -> dict[str, Work]:
        return {"ListRecords": self.list_records}

    async def list_records(
        self, request: pb.ListRecordsRequest, caller: Caller, context: RawContext
    ) -> pb.ListRecordsResponse:
        listing = await parse_query(request, context)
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


async def parse_query(request: pb.ListRecordsRequest, context: RawContext) -> HistoryQuery:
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
        not request.oldest_first,
        frozenset(wanted.kinds),
        executed=outcome != pb.HistoryFilter.REFUSED and not wanted.code,
        refused=outcome != pb.HistoryFilter.EXECUTED,
        code=wanted.code,
        counterparty=wanted.counterparty,
        since_ns=wanted.since_ns,
        until_ns=wanted.until_ns,
        with_conts=request.with_conts,
    )
