"""Caches API keys at their first use, and polls the database to evict those that have changed.

While the database does not answer, no API key is accepted, because it may have been revoked.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from cachetools import LRUCache

from tallystick_gateway import limits
from tallystick_gateway.api_keys import ApiKey, ApiKeys
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.problems.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.store.async_database import NO_ANSWER, AsyncDatabase
from tallystick_gateway.store.changes import changes_since
from tallystick_gateway.store.key_changes import closed_customer

_LOG: Final = logging.getLogger("tallystick.gateway")


class KeyCache:
    """`revision` is the database's at the latest poll, and `providers_revision` that of the latest
    change to providers.
    """

    def __init__(self, keys: ApiKeys, database: AsyncDatabase) -> None:
        self.revision = self.providers_revision = -1
        self._keys = keys
        self._database = database
        # A flood of unknown API keys must delay neither other queries nor the poll.
        self._lookup_threads = database.new_pool("keys", limits.DATABASE_THREADS)
        self._poll = partial(database.run, threads=database.new_pool("poll", 1), is_logged=False)
        self._lookups = 0
        self._cache = LRUCache[tuple[str, ...], tuple[ApiKey, Payer]](limits.MAX_CACHED_KEYS)

    async def find(self, hashed: str) -> tuple[ApiKey, Payer] | None:
        """Returns the API key with this hash and its payer, unless it is unknown or revoked."""
        return await self._find(self._keys.find_by_hash, hashed)

    async def find_of_member(self, account: str, identity: str) -> tuple[ApiKey, Payer] | None:
        """Returns a member's own API key and its payer, unless that key is revoked."""
        return await self._find(self._keys.find_of_member, account, identity)

    async def is_of_closed_customer(self, hashed: str) -> bool:
        """Whether the API key with this hash was valid until its customer was closed."""
        if self._lookups >= limits.MAX_KEY_LOOKUPS:
            return False
        self._lookups += 1
        try:
            look_up = partial(closed_customer, self._database.blocking, hashed)
            return await self._database.run(look_up, self._lookup_threads) is not None
        finally:
            self._lookups -= 1

    async def _find(
        self, look_up: Callable[..., tuple[ApiKey, Payer] | None], *query: str
    ) -> tuple[ApiKey, Payer] | None:
        if self._database.is_unreachable:
            raise DatabaseUnavailable(NO_ANSWER)
        if query in self._cache:
            return self._cache[query]
        if self._lookups >= limits.MAX_KEY_LOOKUPS:
            raise DatabaseUnavailable("Too many API key lookups are in progress.")
        revision = self.revision
        self._lookups += 1
        try:
            found = await self._database.run(partial(look_up, *query), self._lookup_threads)
        except ConfigurationError as error:
            _LOG.error("Cannot read an API key: %s", error)
            raise DatabaseUnavailable("The gateway cannot read this API key.") from None
        finally:
            self._lookups -= 1
        if found and revision == self.revision:  # else its eviction may already have passed
            self._cache[query] = found
        return found

    async def refresh(self) -> None:
        """Applies the database's changes.

        Raises:
            DatabaseUnavailable: It does not answer.
        """
        database = self._database
        changes = partial(changes_since, database.blocking, self.revision)
        revision, providers, names = await self._poll(changes)
        if revision < self.revision or len(names) >= limits.MAX_CACHE_ENTRIES:
            self._cache.clear()
        elif names:
            for query in [x for x, (key, _) in self._cache.items() if key.name in names]:
                del self._cache[query]
        self.revision = revision
        if providers is not None:
            self.providers_revision = providers
        is_read_only = await self._poll(database.blocking.is_read_only)
        if is_read_only != database.is_read_only:
            _LOG.warning("The database is %s.", "read-only" if is_read_only else "writable again")
        database.is_read_only = is_read_only

    async def poll(self) -> None:
        """Like `refresh`, but notes an outage instead of raising."""
        database = self._database
        try:
            await self.refresh()
        except DatabaseUnavailable as error:
            if not database.is_unreachable:
                _LOG.warning("New calls get 503: %s", error)
            database.is_unreachable = True
            return
        except Exception:
            database.is_unreachable = True  # cached keys may be revoked before the next poll
            raise
        if database.is_unreachable:
            _LOG.warning("The database answers again.")
            self._cache.clear()  # it may have been restored from a backup
        database.is_unreachable = False
