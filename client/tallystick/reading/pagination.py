"""Items that come in pages, and are read one by one.

A program with asyncio sees an asynchronous generator. The blocking client takes whole pages, since
each step from its background thread to the caller's costs more than a record.
"""

from collections.abc import AsyncGenerator, Coroutine, Sequence
from contextlib import aclosing
from typing import Any, TypeVar

_Item = TypeVar("_Item")


class Paged(AsyncGenerator[_Item, None]):
    """Iterates over the items of pages.

    Attributes:
        pages: The pages. Read either these or the items.
    """

    def __init__(self, pages: AsyncGenerator[Sequence[_Item], None]) -> None:
        self.pages = pages
        self._items = _items_of(pages)

    def asend(self, value: None) -> Coroutine[Any, Any, _Item]:
        """Returns the next item; see `AsyncGenerator`."""
        return self._items.asend(value)

    def athrow(self, *error: Any) -> Coroutine[Any, Any, _Item]:  # noqa: ANN401 - as declared there
        """Raises an error where the last item was returned; see `AsyncGenerator`."""
        return self._items.athrow(*error)

    def aclose(self) -> Coroutine[Any, Any, None]:
        """Ends the reading."""
        return self._items.aclose()


async def _items_of(pages: AsyncGenerator[Sequence[_Item], None]) -> AsyncGenerator[_Item, None]:
    async with aclosing(pages):
        async for page in pages:
            for item in page:
                yield item
