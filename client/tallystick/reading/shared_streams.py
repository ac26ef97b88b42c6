"""Lets all of a client's followers with the same key and filter share one WatchChanges call.

As with etcd's synced and unsynced watchers, only followers that have caught up subscribe. A
subscription ends on any trouble: an error, a restore, or a consumer that is too slow. Its follower
then reads pages by itself (`changes.py`), so errors are handled in one place, and no follower can
delay or fail another.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import replace

from tallystick import limits
from tallystick.errors import TallystickError
from tallystick.reading.change_pages import ChangeQuery, Entry, EntryPage
from tallystick.reading.cursors import Cursor, RestoreHistory
from tallystick.reading.read_requests import Reader
from tallystick.transport.nodes import WATCH_CHANGES
from tallystick_ledger.ids import AccountId


class Subscription:
    """One follower's queue of pages. Every entry before `cursor` has been queued."""

    def __init__(self, stream: "SharedStream", query: ChangeQuery, cursor: Cursor) -> None:
        self.accounts, self.cursor = query.accounts, cursor
        self._stream = stream
        self._pages = deque[EntryPage]()
        self._changed = asyncio.Event()
        self._queued_s = asyncio.get_running_loop().time()
        self._is_open = True

    async def next_page(self) -> EntryPage | None:
        """Returns the next page, or None once the subscription has ended."""
        while self._is_open and not self._pages:
            self._changed.clear()
            await self._changed.wait()
        return self._pages.popleft() if self._pages else None

    def offer(self, page: EntryPage, entries: list[Entry], now_s: float) -> None:
        """Queues the follower's `entries` of a page, or now and then only the page's cursor."""
        first = self.cursor.next_sequence
        if not self._is_open or page.cursor.next_sequence < first:
            return
        self.cursor = page.cursor
        new = tuple(each for each in entries if each[1].sequence >= first)
        if new or now_s - self._queued_s >= limits.CURSOR_UPDATE_S:
            self._pages.append(EntryPage(new, page.cursor, page.has_more))
            self._queued_s = now_s
            self._changed.set()
        if len(self._pages) >= limits.MAX_QUEUED_PAGES:
            self.close()

    def close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._changed.set()
            self._stream.remove(self)


class SharedStream:
    """A WatchChanges call for its subscribers' accounts, which restarts when a subscriber joins."""

    def __init__(
        self,
        reader: Reader,
        query: ChangeQuery,
        epoch: int,
        restores_of: Callable[[bytes], Awaitable[RestoreHistory]],
    ) -> None:
        self._reader, self._query, self._epoch = reader, query, epoch
        self._restores_of = restores_of
        self._subscriptions: dict[Subscription, None] = {}  # an ordered set
        self._account_count = 0
        self._has_newcomers = False
        self._restart: asyncio.Timeout | None = None  # of a call that has responded
        self._task = asyncio.create_task(self._run())

    @property
    def is_open(self) -> bool:
        return bool(self._subscriptions)

    def accepts(self, query: ChangeQuery, cursor: Cursor) -> bool:
        own = self._query
        return (
            (query.wanted, query.with_conts) == (own.wanted, own.with_conts)
            and query.key.public_key == own.key.public_key
            and cursor.epoch == self._epoch
            and self._account_count + len(query.accounts) <= limits.MAX_STREAM_ACCOUNTS
        )

    def subscribe(self, query: ChangeQuery, cursor: Cursor) -> Subscription:
        subscription = Subscription(self, query, cursor)
        self._subscriptions[subscription] = None
        self._account_count += len(query.accounts)
        self._has_newcomers = True
        self._schedule_restart()
        return subscription

    def remove(self, subscription: Subscription) -> None:
        del self._subscriptions[subscription]
        self._account_count -= len(subscription.accounts)
        if not self._subscriptions:
            self._task.cancel()

    def close(self) -> None:
        for subscription in list(self._subscriptions):
            subscription.close()

    def _schedule_restart(self) -> None:
        if self._has_newcomers and self._restart is not None and self._restart.when() is None:
            self._restart.reschedule(asyncio.get_running_loop().time() + limits.STREAM_RESTART_S)

    async def _run(self) -> None:
        try:
            while self._subscriptions:
                with suppress(TimeoutError):
                    async with asyncio.timeout(None) as restart:
                        await self._call(restart)
                        return
        except TallystickError:
            return  # if the cause persists, each follower's own read raises it
        finally:
            self.close()

    async def _call(self, restart: asyncio.Timeout) -> None:
        """Serves the current subscribers, until the call ends or shows another restore epoch."""
        self._has_newcomers, self._restart = False, None
        members = list(self._subscriptions)
        by_account = defaultdict[AccountId, list[Subscription]](list)
        for member in members:
            for account in member.accounts:
                by_account[account].append(member)
        query = replace(self._query, accounts=tuple(sorted(by_account)))
        cursor = min((each.cursor for each in members), key=lambda each: each.next_sequence)
        responses = self._reader.stream(WATCH_CHANGES, query.request(cursor), query.key)
        unreadable = set(query.accounts)
        async with aclosing(responses):
            async for response in responses:
                restores = await self._restores_of(response.restorations)
                if restores.start.epoch != self._epoch:
                    return
                page = query.decode(response, cursor)
                if not unreadable.issuperset(page.unreadable):
                    return  # an issuer was replaced, which its follower's own read reports
                unreadable = set(page.unreadable)
                entries = defaultdict[Subscription, list[Entry]](list)
                for entry in page.entries:
                    for member in by_account[entry[0]]:
                        entries[member].append(entry)
                cursor, now_s = page.cursor, asyncio.get_running_loop().time()
                for member in members:
                    member.offer(page, entries[member], now_s)
                self._restart = restart
                self._schedule_restart()
