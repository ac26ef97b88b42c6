"""The RPCs that list rate cards, prices and registered names.

Any registered key can read published cards and names. A draft is visible only to its owner and to
auditors; other callers see it as nonexistent. Status codes are as in `ledger_service`; a malformed
page token is INVALID_ARGUMENT.
"""

from dataclasses import dataclass
from typing import Final

import grpc

from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.state_rows import CardRow, PriceLineRow, Table
from tallystick_node.clients.access import ReaderView
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import ReadService, Work, check_ids, wait_for_state
from tallystick_node.limits import (
    DEFAULT_PAGE_RECORDS,
    MAX_PAGE_RECORDS,
    MAX_READ_IDS,
    MAX_READ_LINES,
    MAX_READ_NAMES,
)
from tallystick_node.storage import Store
from tallystick_proto.v1 import ledger_pb2 as pb

_CARD_BYTES: Final = CardRow.LAYOUT.size
_NO_CARD: Final = bytes(_CARD_BYTES)
_MODEL: Final = PriceLineRow.LAYOUT.slice_of("model")
_BEFORE_ALL: Final = bytes(ID_BYTES)
_ALL_CARDS: Final = MAX_READ_IDS  # large enough to move the read off the event loop
_MAX_TEXT_BYTES: Final = 256
_MAX_KIND: Final = 0xFFFF
_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT


@dataclass(frozen=True, kw_only=True)
class MarketService(ReadService):
    store: Store

    def methods(self) -> dict[str, Work]:
        return {
            "GetCards": self.get_cards,
            "ListCards": self.list_cards,
            "ListPrices": self.list_prices,
            "GetNames": self.get_names,
            "ListNames": self.list_names,
        }

    async def get_cards(
        self, request: pb.GetCardsRequest, caller: Caller, context: RawContext
    ) -> pb.GetCardsResponse:
        """Returns rate cards by id, including published ones that the state has pruned."""
        await check_ids(request.ids, MAX_READ_IDS, context)
        ids = [request.ids[at : at + ID_BYTES] for at in range(0, len(request.ids), ID_BYTES)]

        def read(sight: ReaderView) -> list[bytes]:
            return CardRow.split(sight.rows(Table.CARD, request.ids))

        def with_pruned() -> list[bytes]:
            saved = self.store.superseded_card
            return [x if x != _NO_CARD else saved(y) or x for x, y in zip(rows, ids, strict=True)]

        rows, before = await self.read(request.options, caller, context, len(ids), read)
        if _NO_CARD in rows:
            rows = await self.reads.run(caller.reader().principal, with_pruned)
        return pb.GetCardsResponse(rows=b"".join(rows), next_sequence=before)

    async def list_cards(
        self, request: pb.ListCardsRequest, caller: Caller, context: RawContext
    ) -> pb.ListCardsResponse:
        for each in (request.owner, request.model, request.page_token):
            await _check_optional_id(each, context)
        limit = await _page_size(request.page_size, context)

        def read(sight: ReaderView) -> bytes:
            return self.kernel.card_list(
                request.page_token or _BEFORE_ALL,
                limit,
                drafts_of=None if sight.reader.is_auditor else sight.reader.principal,
                owner=request.owner or None,
                model=request.model or None,
            )

        rows, before = await self.read(request.options, caller, context, _ALL_CARDS, read)
        is_full = len(rows) == limit * _CARD_BYTES
        token = rows[-_CARD_BYTES:][:ID_BYTES] if is_full else b""
        return pb.ListCardsResponse(rows=rows, page_token=token, next_sequence=before)

    async def list_prices(
        self, request: pb.ListPricesRequest, caller: Caller, context: RawContext
    ) -> pb.ListPricesResponse:
        """Returns a page of a rate card's price lines, or none if the card is not visible."""
        await check_ids(request.card, 1, context)
        await _check_optional_id(request.model, context)
        limit = request.page_size or MAX_READ_LINES
        if limit > MAX_READ_LINES:
            await abort(
                context,
                _INVALID,
                f"invalid page size: expected at most {MAX_READ_LINES} lines per page",
            )

        def read(sight: ReaderView) -> bytes:
            if not any(sight.rows(Table.CARD, request.card)):
                return b""
            model = request.model or None
            return self.kernel.card_lines(request.card, request.first_line, limit, model=model)

        def read_pruned() -> bytes:
            lines = PriceLineRow.split(self.store.superseded_lines(request.card))
            wanted = [x for x in lines[request.first_line :] if request.model in (b"", x[_MODEL])]
            return b"".join(wanted[:limit])

        rows, before = await self.read(request.options, caller, context, limit, read)
        rows = rows or await self.reads.run(caller.reader().principal, read_pruned)
        return pb.ListPricesResponse(rows=rows, next_sequence=before)

    async def get_names(
        self, request: pb.GetNamesRequest, caller: Caller, context: RawContext
    ) -> pb.GetNamesResponse:
        await check_ids(request.ids, MAX_READ_NAMES, context)
        await wait_for_state(self.reads, request.options, context)
        party = caller.reader().principal
        before = self.reads.next_sequence
        names = await self.reads.run(party, lambda: self.store.names_by_id(request.ids))
        return pb.GetNamesResponse(names=names, next_sequence=before)

    async def list_names(
        self, request: pb.ListNamesRequest, caller: Caller, context: RawContext
    ) -> pb.ListNamesResponse:
        """Returns a page of registered names of one kind that start with a prefix."""
        prefix, after = request.prefix.encode(), request.page_token
        if request.kind > _MAX_KIND or len(prefix) > _MAX_TEXT_BYTES:
            await abort(
                context, _INVALID, "the name kind is out of range, or the prefix is too long"
            )
        if after and not (after.startswith(prefix) and after[-ID_BYTES - 1 : -ID_BYTES] == b"\0"):
            await abort(context, _INVALID, "invalid page token for this listing")
        limit = await _page_size(request.page_size, context)
        await wait_for_state(self.reads, request.options, context)
        party = caller.reader().principal
        before = self.reads.next_sequence
        names, token = await self.reads.run(
            party, lambda: self.store.names_by_text(request.kind, prefix, after, limit)
        )
        return pb.ListNamesResponse(names=names, page_token=token, next_sequence=before)


async def _check_optional_id(value: bytes, context: RawContext) -> None:
    if len(value) not in (0, ID_BYTES):
        await abort(context, _INVALID, "invalid id: expected 16 bytes")


async def _page_size(asked: int, context: RawContext) -> int:
    if asked > MAX_PAGE_RECORDS:
        await abort(
            context,
            _INVALID,
            f"invalid page size: expected at most {MAX_PAGE_RECORDS} rows per page",
        )
    return asked or DEFAULT_PAGE_RECORDS
