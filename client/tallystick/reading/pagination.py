"""Async iteration over paginated results.

Async callers see an ordinary async generator. The blocking client fetches whole pages, because each
thread switch costs more than a record.
"""

from collections.abc import AsyncGenerator, Coroutine, Sequence
from contextlib import aclosing
from typing import Any, TypeVar

_Item = TypeVar("_Item")


class Paged(AsyncGenerator[_Item, None]):
    """An async generator that yields the items of a paginated result, and also gives access to
    whole pages.

    Attributes:
        pages: The underlying pages. Iterate over either these or the items, not both.
    """

    def __init__(self, pages: AsyncGenerator[Sequence[_Item], None]) -> None:
        self.pages = pages
        self._items = _flatten_pages(pages)

    def asend(self, value: None) -> Coroutine[Any, Any, _Item]:
        return self._items.asend(value)

    def athrow(self, *error: Any) -> Coroutine[Any, Any, _Item]:  # noqa: ANN401 - as declared there
        return self._items.athrow(*error)

    def aclose(self) -> Coroutine[Any, Any, None]:
        return self._items.aclose()


async def _flatten_pages(
    pages: AsyncGenerator[Sequence[_Item], None],
) -> AsyncGenerator[_Item, None]:
    async with aclosing(pages):
        async for page in pages:
            for item in page:
                yield item
