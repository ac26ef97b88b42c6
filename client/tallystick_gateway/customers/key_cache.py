"""A running gateway's view of the database, which its workers and replicas share.

Queries run in threads, never on the event loop. API keys are cached at their first use, and a poll
evicts those that have changed. While the database does not answer, no API key is accepted, because
it may have been revoked.
"""

import asyncio
import logging
import time
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from sqlalchemy import case, func, select

from tallystick_gateway import limits
from tallystick_gateway.api_keys import ApiKey, ApiKeys
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.store.schema import API_KEYS, LEASES, PROVIDERS, STATE

_LOG: Final = logging.getLogger("tallystick.gateway")
_T = TypeVar("_T")
_MINUTE_S: Final = 60
_NO_ANSWER: Final = "The gateway's database does not answer."


class SharedState:
    """The API keys and short-lived facts that all workers of a gateway see.

    Attributes:
        keys: The API keys, for use in `run`.
        is_shared: Whether other processes serve the same customers.
        is_unreachable: Whether the latest poll failed.
        is_read_only: Whether the database refused writes at the latest poll.
        revision: The database's revision at the latest poll.
        providers_revision: The revision of the latest change to providers.
    """

    def __init__(self, keys: ApiKeys, *, is_shared: bool) -> None:
        self.keys = keys
        self.is_shared = is_shared
        self.is_unreachable = self.is_read_only = False
        self.revision = self.providers_revision = -1
        self._database = keys.database
        self._threads = ThreadPoolExecutor(limits.DATABASE_THREADS, "database")
        # A flood of unknown API keys must delay neither other queries nor the poll.
        self._lookup_threads = ThreadPoolExecutor(limits.DATABASE_THREADS, "database-keys")
        self._poll_thread = ThreadPoolExecutor(1, "database-poll")
        # Nor must an API key whose counter another session has locked.
        self._retry_thread = ThreadPoolExecutor(1, "database-retry")
        self._lookups = 0
        self._next_log_s = 0.0
        self._failed_counters: set[str] = set()
        self._cache: OrderedDict[str, tuple[ApiKey, Payer]] = OrderedDict()  # by hash
        self._conversations: OrderedDict[str, tuple[str, int]] = OrderedDict()
        self._unwritten: dict[str, tuple[str, int]] = {}
        self._has_unwritten = asyncio.Event()

    def close(self) -> None:
        for threads in (self._threads, self._lookup_threads, self._poll_thread, self._retry_thread):
            threads.shutdown(wait=False, cancel_futures=True)

    async def run(self, work: Callable[[], _T], threads: ThreadPoolExecutor | None = None) -> _T:
        """Runs blocking database work in a thread.

        Raises:
            DatabaseUnavailable: The database failed, or did not answer in time.
        """
        future = asyncio.get_running_loop().run_in_executor(threads or self._threads, work)
        try:
            return await asyncio.wait_for(future, limits.DATABASE_TIMEOUT_S)
        except (TimeoutError, DatabaseUnavailable) as error:
            reason = error.message if isinstance(error, DatabaseUnavailable) else _NO_ANSWER
        if threads is not self._poll_thread and time.monotonic() >= self._next_log_s:
            self._next_log_s = time.monotonic() + limits.DATABASE_LOG_EVERY_S
            _LOG.warning("A query failed: %s", reason)
        raise DatabaseUnavailable(reason)

    async def find_key(self, hashed: str) -> tuple[ApiKey, Payer] | None:
        """Returns the API key with this hash and its payer, unless it is unknown or revoked."""
        if self.is_unreachable:
            raise DatabaseUnavailable(_NO_ANSWER)
        if hashed in self._cache:
            self._cache.move_to_end(hashed)
            return self._cache[hashed]
        if self._lookups >= limits.MAX_KEY_LOOKUPS:
            raise DatabaseUnavailable("Too many API key lookups are in progress.")
        revision = self.revision
        self._lookups += 1
        try:
            found = await self.run(partial(self.keys.find_by_hash, hashed), self._lookup_threads)
        except ConfigurationError as error:
            _LOG.error("Cannot read an API key: %s", error)
            raise DatabaseUnavailable("The gateway cannot read this API key.") from None
        finally:
            self._lookups -= 1
        if found and revision == self.revision:  # else its eviction may already have passed
            _remember(self._cache, hashed, found, limits.MAX_CACHED_KEYS)
        return found

    async def claim(self, name: str, seconds: float) -> bool:
        """Takes a name for so long, and returns whether no worker had it."""
        return (await self.run(partial(self._count, name, int(seconds))))[0] == 1

    async def unclaim(self, name: str) -> None:
        def delete() -> None:
            with self._database.connect() as connection:
                connection.execute(LEASES.delete().where(LEASES.c.name == name))

        with suppress(DatabaseUnavailable):  # it expires
            await self.run(delete)

    async def rate_limit_wait_s(self, key: ApiKey) -> float:
        """Counts a call of a key with a rate limit. Returns 0, or how long the key must wait."""
        name = f"calls {key.family}"

        def count_call() -> tuple[int, int]:
            try:
                return self._count(name, _MINUTE_S)
            except DatabaseUnavailable:  # not if it merely waited for a thread
                self._failed_counters.add(name)
                raise

        threads = self._retry_thread if name in self._failed_counters else None
        count, until = await self.run(count_call, threads)
        self._failed_counters.discard(name)
        return 0 if count <= key.rate_limit else max(1, until - time.time())

    async def upstream_of(self, conversation: str) -> str | None:
        """Returns the upstream that recently served a conversation."""

        def read() -> tuple[str, int]:
            query = select(LEASES.c.value, LEASES.c.expires_at).where(LEASES.c.name == conversation)
            with self._database.connect() as connection:
                row = connection.execute(query).first()
            return ("", 0) if row is None else (row[0], row[1])

        known = [self._conversations.get(conversation, ("", 0))]
        if self.is_shared and conversation not in self._unwritten:
            with suppress(DatabaseUnavailable):
                known.append(await self.run(read))
        upstream, until = max(known, key=lambda each: each[1])
        return upstream if until > time.time() else None

    def note_conversation(self, conversation: str, upstream: str) -> None:
        entry = upstream, int(time.time() + limits.PROMPT_CACHE_S)
        _remember(self._conversations, conversation, entry, limits.MAX_CACHE_ENTRIES)
        if self.is_shared and not self.is_unreachable:
            self._unwritten[conversation] = entry
            self._has_unwritten.set()

    async def write_conversations(self) -> None:
        """Writes the noted conversations for other workers, in batches, until it is cancelled."""
        insert = self._database.insert(LEASES)
        new = {"value": insert.excluded.value, "expires_at": insert.excluded.expires_at}
        upsert = insert.on_conflict_do_update(index_elements=["name"], set_=new)

        def write(entries: dict[str, tuple[str, int]]) -> None:
            rows = [  # sorted, so that two workers cannot deadlock
                {"name": name, "value": value, "count": 0, "expires_at": until}
                for name, (value, until) in sorted(entries.items())
            ]
            with self._database.connect() as connection:
                connection.execute(upsert, rows)

        while await self._has_unwritten.wait():
            self._has_unwritten.clear()
            entries, self._unwritten = self._unwritten, {}
            with suppress(DatabaseUnavailable):
                await self.run(partial(write, entries))
            await asyncio.sleep(limits.CONVERSATION_BATCH_S)

    async def poll(self) -> None:
        """Applies the database's changes.

        Raises:
            DatabaseUnavailable: It does not answer.
        """
        revision, providers, names = await self.run(self._changes, self._poll_thread)
        if revision < self.revision or len(names) >= limits.MAX_CACHE_ENTRIES:
            self._cache.clear()
        elif names:
            for hashed in [x for x, (key, _) in self._cache.items() if key.name in names]:
                del self._cache[hashed]
        self.revision, self.providers_revision = revision, providers
        is_read_only = await self.run(self._database.is_read_only, self._poll_thread)
        if is_read_only != self.is_read_only:
            _LOG.warning("The database is %s.", "read-only" if is_read_only else "writable again")
        self.is_read_only = is_read_only

    async def poll_forever(self) -> None:
        def prune() -> None:
            with self._database.connect() as connection:
                connection.execute(LEASES.delete().where(LEASES.c.expires_at < int(time.time())))

        prune_at = time.monotonic() + _MINUTE_S
        while True:
            await asyncio.sleep(limits.RELOAD_EVERY_S)
            try:
                await self.poll()
            except DatabaseUnavailable as error:
                if not self.is_unreachable:
                    _LOG.warning("New calls get 503: %s", error)
                self.is_unreachable = True
                continue
            except Exception:
                self.is_unreachable = True  # cached keys may be revoked before the restart
                raise
            if self.is_unreachable:
                _LOG.warning("The database answers again.")
                self._cache.clear()  # it may have been restored from a backup
            self.is_unreachable = False
            if time.monotonic() > prune_at:
                prune_at = time.monotonic() + _MINUTE_S
                with suppress(DatabaseUnavailable):
                    await self.run(prune)

    def _changes(self) -> tuple[int, int, set[str]]:
        """Returns the revision, the providers' revision, and the names of changed API keys."""
        with self._database.connect() as connection:
            revision = connection.execute(select(STATE.c.revision)).scalar_one()
            if revision == self.revision:
                return revision, self.providers_revision, set()
            providers = connection.execute(select(func.max(PROVIDERS.c.revision))).scalar() or 0
            since = self.revision if self.revision >= 0 else revision
            changed = select(API_KEYS.c.name).where(API_KEYS.c.revision > since)
            names = connection.execute(changed.limit(limits.MAX_CACHE_ENTRIES)).scalars()
            return revision, providers, {*names}

    def _count(self, name: str, seconds: int) -> tuple[int, int]:
        """Increments a counter that restarts after so long. Returns its value and its end."""
        now = int(time.time())
        is_over = LEASES.c.expires_at <= now
        new = {
            "count": case((is_over, 1), else_=LEASES.c["count"] + 1),
            "expires_at": case((is_over, now + seconds), else_=LEASES.c.expires_at),
        }
        insert = self._database.insert(LEASES).values(
            name=name, value="", count=1, expires_at=now + seconds
        )
        upsert = insert.on_conflict_do_update(index_elements=["name"], set_=new)
        columns = LEASES.c["count"], LEASES.c.expires_at
        with self._database.connect() as connection:
            if self._database.is_remote:  # saves a round trip while the row is locked
                row = connection.execute(upsert.returning(*columns)).one()
            else:
                connection.execute(upsert)
                row = connection.execute(select(*columns).where(LEASES.c.name == name)).one()
        return row[0], row[1]


def _remember(cache: OrderedDict[str, _T], name: str, value: _T, size: int) -> None:
    cache[name] = value
    cache.move_to_end(name)
    if len(cache) > size:
        cache.popitem(last=False)
