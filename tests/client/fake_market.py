"""Card and name reads for fake nodes, served from the specification's state."""

import hashlib
from collections.abc import Awaitable, Callable, Iterable
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import Message

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import CardId
from tallystick_ledger.records import Name, decode, head_fields
from tallystick_ledger.state_rows import NameRow, Table
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller
from tallystick_proto.v1 import ledger_pb2 as pb

if TYPE_CHECKING:
    from tests.client.fake_ledger import FakeLedger

Work = Callable[..., Awaitable[Message]]
PAGE: Final = 3  # small, so that every list is paginated


class FakeMarket:
    """The RPCs of `clients/market_service.py` for one ledger."""

    def __init__(self, ledger: "FakeLedger") -> None:
        self._ledger = ledger

    def reads(self) -> dict[str, tuple[type[Message], Work]]:
        """Request and method of each RPC, by its name."""
        return {
            "GetCards": (pb.GetCardsRequest, self._get_cards),
            "ListCards": (pb.ListCardsRequest, self._list_cards),
            "ListPrices": (pb.ListPricesRequest, self._list_prices),
            "GetNames": (pb.GetNamesRequest, self._get_names),
            "ListNames": (pb.ListNamesRequest, self._list_names),
        }

    def _rows(self, reader: access.Reader, ids: Iterable[bytes]) -> bytes:
        principal = None if reader.is_auditor else reader.principal
        return self._ledger.rows.rows(Table.CARD, b"".join(ids), principal)

    async def _get_cards(self, request: pb.GetCardsRequest, caller: Caller) -> pb.GetCardsResponse:
        return pb.GetCardsResponse(rows=self._rows(caller.reader(), [request.ids]))

    async def _list_cards(
        self, request: pb.ListCardsRequest, caller: Caller
    ) -> pb.ListCardsResponse:
        state, reader = self._ledger.state, caller.reader()
        wanted = [
            row.card
            for row in sorted(state.cards, key=lambda row: row.card)
            if row.card > request.page_token
            and request.owner in (b"", row.owner)
            and (not request.model or request.model in self._models(row.card))
            and (row.is_published or reader.is_auditor or row.owner == reader.principal)
        ]
        page = wanted[:PAGE]
        token = page[-1] if len(wanted) > PAGE else b""
        return pb.ListCardsResponse(rows=self._rows(reader, page), page_token=token)

    def _models(self, card: CardId) -> set[bytes]:
        return {line.model for line in self._ledger.state.price_lines.members(card)}

    async def _list_prices(
        self, request: pb.ListPricesRequest, caller: Caller
    ) -> pb.ListPricesResponse:
        if not any(self._rows(caller.reader(), [request.card])):
            return pb.ListPricesResponse()
        lines = self._ledger.state.price_lines.members(CardId(request.card))
        wanted = [
            line.encode()
            for line in sorted(lines, key=lambda line: line.index)
            if line.index >= request.first_line and request.model in (b"", line.model)
        ]
        return pb.ListPricesResponse(rows=b"".join(wanted[: request.page_size]))

    async def _get_names(self, request: pb.GetNamesRequest, caller: Caller) -> pb.GetNamesResponse:
        caller.reader()
        texts = self._texts()
        rows = [self._ledger.state.names.get(each) for each in ids_of(request.ids)]
        names = b"".join(_encoded(row, texts) for row in rows if row is not None)
        return pb.GetNamesResponse(names=names)

    async def _list_names(
        self, request: pb.ListNamesRequest, caller: Caller
    ) -> pb.ListNamesResponse:
        caller.reader()
        texts = self._texts()
        prefix = request.prefix.encode()
        found = sorted(
            (texts[row.text_hash] + b"\0" + row.name, row)
            for row in self._ledger.state.names
            if row.name_kind == request.kind and texts[row.text_hash].startswith(prefix)
        )
        rest = [each for each in found if each[0] > request.page_token]
        token = rest[PAGE - 1][0] if len(rest) > PAGE else b""
        names = b"".join(_encoded(row, texts) for _, row in rest[:PAGE])
        return pb.ListNamesResponse(names=names, page_token=token)

    def _texts(self) -> dict[bytes, bytes]:
        """Texts of the names in the log, by their hash."""
        texts = (
            text
            for entry in self._ledger.log
            for index, text in _names_in(bytes(entry.envelope))
            if entry.outcome.results[index].code is Code.OK
        )
        return {hashlib.sha256(text).digest(): text for text in texts}


@lru_cache(maxsize=4_096)
def _names_in(envelope):
    """Returns the index and the text of each NAME record."""
    heads = (x for x in Envelope.parse(envelope).heads() if head_fields(x.data)[0] == Name.KIND)
    return [(head.index, decode(head.data).text.encode()) for head in heads]


def ids_of(joined: bytes) -> list[Any]:
    """Splits concatenated 16-byte ids, typed as whichever kind of id the caller needs."""
    return [joined[start : start + 16] for start in range(0, len(joined), 16)]


def _encoded(row: NameRow, texts: dict[bytes, bytes]) -> bytes:
    text = texts[row.text_hash]
    numbers = row.name_kind.to_bytes(2, "little") + len(text).to_bytes(2, "little")
    return row.name + row.owner + numbers + text
