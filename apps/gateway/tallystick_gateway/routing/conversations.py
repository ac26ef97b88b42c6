"""Remembers which upstream served a conversation, for as long as its prompt cache is warm."""

import asyncio
from contextlib import suppress
from functools import partial

from cachetools import FIFOCache

from tallystick_gateway import limits
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.store import conversations
from tallystick_gateway.store.async_database import AsyncDatabase


class Conversations:
    def __init__(self, database: AsyncDatabase) -> None:
        self._database = database
        self._recent = FIFOCache[str, tuple[str, int]](limits.MAX_CACHE_ENTRIES)
        self._unwritten: dict[str, tuple[str, int]] = {}
        self._has_unwritten = asyncio.Event()

    async def upstream_of(self, conversation: str) -> str | None:
        database, known = self._database, [self._recent.get(conversation, ("", 0))]
        if database.is_shared and conversation not in self._unwritten:
            with suppress(DatabaseUnavailable):
                read = partial(conversations.read, database.blocking, conversation)
                known.append(await database.run(read))
        upstream, until = max(known, key=lambda each: each[1])
        return upstream if until > database.blocking.now_s() else None

    def note(self, conversation: str, upstream: str) -> None:
        entry = self._recent[conversation] = (
            upstream,
            self._database.blocking.now_s() + int(limits.PROMPT_CACHE_S),
        )
        if self._database.is_shared and not self._database.is_unreachable:
            self._unwritten[conversation] = entry
            self._has_unwritten.set()

    async def write_batch(self) -> None:
        """Waits for new conversations, and stores them for the other workers."""
        await self._has_unwritten.wait()
        self._has_unwritten.clear()
        database, entries, self._unwritten = self._database, self._unwritten, {}
        with suppress(DatabaseUnavailable):
            await database.run(partial(conversations.write, database.blocking, entries))
