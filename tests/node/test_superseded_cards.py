"""Rate cards stay readable after the state has pruned them."""

from types import SimpleNamespace

import pytest
from tests.differential.book import Book
from tests.differential.builders import raw
from tests.differential.cases.prices import draft_card, names_of, published_card
from tests.differential.engines import SpecEngine
from tests.node.applying.node_engine import NodeEngine
from tests.node.store_tools import new_store

from tallystick_ledger.records import Scope
from tallystick_ledger.state_rows import CardRow, PriceLineRow, Table
from tallystick_node.applying import superseded_cards
from tallystick_node.clients.access import Reader
from tallystick_node.clients.market_service import MarketService
from tallystick_proto.v1 import ledger_pb2 as pb


class InlineReads:
    async def wait_for_state(self, **_):
        pass

    async def read_consistently(self, _party, _count, read):
        return read(), 0

    async def run(self, _party, read):
        return read()


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_pruned_card_is_readable_by_id_but_not_listed(tmp_path, is_upgraded):
    engine = NodeEngine(Book(SpecEngine).genesis.encode(), new_store(tmp_path / "store"))
    book, kernel = Book(lambda _: engine), engine.kernel
    names = names_of(book)
    old, draft = published_card(book, book.alice, names), draft_card(book, book.alice, names)
    draft.fill(book, book.alice)
    with pytest.MonkeyPatch.context() as patch:
        if is_upgraded:
            patch.setattr(superseded_cards, "save_of_block", lambda *_: None)
        new = published_card(book, book.alice, names, supersedes=old)
    if is_upgraded:
        superseded_cards.save_of_snapshot(kernel, engine.store)
    service = MarketService(InlineReads(), None, kernel, store=engine.store)
    bob = SimpleNamespace(reader=lambda: Reader(book.bob.principal, Scope.READ))

    async def read():
        cards = await service.get_cards(pb.GetCardsRequest(ids=old + draft.card + new), bob, None)
        pages = {}, {"first_line": 1}, {"page_size": 1}, {"model": names.model}, {"model": new}
        requests = [pb.ListPricesRequest(card=x, **y) for x in (old, draft.card) for y in pages]
        return [cards.rows, *[(await service.list_prices(x, bob, None)).rows for x in requests]]

    before = await read()
    assert [any(row) for row in CardRow.split(before[0])] == [True, False, True]
    assert len(PriceLineRow.split(before[1])) == 1
    book.now_ns += 10 * 86_400 * 10**9
    book.ok(book.alice.key, raw.transfer(book.alice.account, book.bob.account, 1))
    assert kernel.row(Table.CARD, old) is None
    assert await read() == before
    listed = await service.list_cards(pb.ListCardsRequest(), bob, None)
    assert listed.rows == kernel.row(Table.CARD, new)
