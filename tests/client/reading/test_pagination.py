"""Pagination: both clients yield every item in order, and fetch pages lazily."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, closing
from types import SimpleNamespace

import pytest

from tallystick.base.blocking_calls import Blocking, iterates
from tallystick.errors import ProtocolError
from tallystick.reading import ledger_records
from tallystick.reading.pagination import Paged
from tallystick_proto.v1.ledger_pb2 import LogBlock


class Numbers:
    """Counts to 3 over two pages, then fails."""

    def __init__(self) -> None:
        self.steps: list[object] = []

    def __call__(self) -> AsyncGenerator[int, None]:
        return Paged(self._pages())

    async def _pages(self) -> AsyncGenerator[Sequence[int], None]:
        try:
            for page in ((1, 2), (), (3,)):
                self.steps.append(page)
                yield page
            raise ProtocolError("There is no 4.")
        finally:
            self.steps.append("closed")


class BlockingNumbers(Blocking[Numbers]):
    """The blocking version of `Numbers`."""

    __call__ = iterates(Numbers.__call__)


def test_sync_iterator_yields_all_items_before_an_error() -> None:
    numbers = Numbers()
    items = BlockingNumbers(numbers)()
    found = [next(items) for _ in range(3)]
    with pytest.raises(ProtocolError, match="no 4"):
        next(items)
    assert found == [1, 2, 3]
    assert numbers.steps == [(1, 2), (), (3,), "closed"]


def test_sync_iterator_fetches_lazily_and_can_close_early() -> None:
    numbers = Numbers()
    with closing(BlockingNumbers(numbers)()) as items:
        assert next(items) == 1
        assert numbers.steps == [(1, 2)]
    assert numbers.steps == [(1, 2), "closed"]


async def test_async_iterator_behaves_like_the_sync_iterator() -> None:
    numbers = Numbers()
    items = numbers()
    found = [await anext(items) for _ in range(3)]
    with pytest.raises(ProtocolError, match="no 4"):
        await anext(items)
    assert found == [1, 2, 3]
    early = Numbers()
    async with aclosing(early()) as few:
        assert await anext(few) == 1
    assert early.steps == [(1, 2), "closed"]


def test_records_before_a_damaged_block_are_returned(monkeypatch: pytest.MonkeyPatch) -> None:
    def records_of(content: bytes, _: bytes) -> tuple[int, list[SimpleNamespace]]:
        if not content:
            raise ProtocolError("damaged")
        return content[0] + 1, [SimpleNamespace(sequence=content[0])]

    monkeypatch.setattr(ledger_records, "block_records", records_of)
    count = 150
    blocks = [LogBlock(block=bytes([each])) for each in range(1, count + 1)]
    parts = list(ledger_records.record_pages(blocks))
    assert [len(records) for _, records in parts] == [100, 50]
    assert [behind for behind, _ in parts] == [101, 151]
    left = ledger_records.record_pages([*blocks[:3], LogBlock(), *blocks[3:]])
    assert [each.sequence for each in next(left)[1]] == [1, 2, 3]
    with pytest.raises(ProtocolError):
        next(left)
