"""Wakes the watches whose accounts have new records, and checks the quorum for all of them.

While any watch is open, two tasks run:

1. At most once per `WATCH_INTERVAL_S`, one task asks the kernel which watched accounts the newly
   applied records affect. Only their watches wake up, and each searches only those accounts. If the
   postings have just left the kernel for the history index, all watches search all their accounts.
2. Once per `WATCH_PROGRESS_S`, the other task has every watch report its position. If nothing was
   applied since the last time, the ledger is idle or this node is cut off. One linearizable read
   tells which, and its failure ends all watches.

Invariant: up to `WatchDispatcher.end`, a subscription's accounts have no records that `next_change`
has not covered, apart from those in its pending change.
"""

import asyncio
import itertools
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from tallystick_core import WatchIndex

from tallystick_node.applying.history_index import HistoryIndex
from tallystick_node.fatal_errors import is_failure
from tallystick_node.limits import (
    MAX_QUICK_ROWS,
    READ_TIMEOUT_S,
    WATCH_INTERVAL_S,
    WATCH_PROGRESS_S,
    WATCHES_AT_ONCE,
)
from tallystick_node.reading.reads import Reads, ReadTimeoutError

_OWN_PARTY: Final = b""


@dataclass(frozen=True, slots=True)
class Change:
    """What a watch has to search since its last change.

    Attributes:
        accounts: The watched accounts that may have new records, in the watch's order.
        low: The new records have sequence numbers from here on.
        end: The sequence number up to which the other accounts have no new records.
        is_progress_due: Whether to respond even without records.
    """

    accounts: tuple[bytes, ...]
    low: int
    end: int
    is_progress_due: bool


class Subscription:
    """One watch's accounts, and what has happened to them since it last looked."""

    def __init__(self, accounts: tuple[bytes, ...]) -> None:
        self.accounts = {account: number for number, account in enumerate(accounts)}
        self.affected: set[bytes] = set()
        self.low = 0
        self.is_progress_due = False
        self.error: BaseException | None = None
        self.ready = asyncio.Event()

    def add_affected(self, accounts: Iterable[bytes], low: int) -> None:
        if not self.affected:
            self.low = low
        self.affected.update(accounts)
        self.ready.set()


class WatchDispatcher:
    """Serves all watches of a node. Use only on the event loop.

    Attributes:
        end: The sequence number up to which the subscriptions have been notified.
    """

    def __init__(self, reads: Reads, history: HistoryIndex) -> None:
        self._reads = reads
        self._history = history
        self._index = WatchIndex()
        self._numbers = itertools.count()
        self._subscriptions: dict[int, Subscription] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self.end = 0

    @contextmanager
    def subscribe(self, accounts: tuple[bytes, ...]) -> Iterator[Subscription]:
        """Subscribes to accounts. The caller must itself read the records applied so far."""
        if not self._subscriptions:
            self.end = self._reads.next_sequence
            self._tasks = [
                asyncio.create_task(self._dispatch_forever()),
                asyncio.create_task(self._report_progress_forever()),
            ]
        number, subscription = next(self._numbers), Subscription(accounts)
        self._subscriptions[number] = subscription
        self._index.add(number, b"".join(accounts))
        try:
            yield subscription
        finally:
            self._index.remove(number, b"".join(accounts))
            del self._subscriptions[number]
            for task in () if self._subscriptions else self._tasks:
                task.cancel()

    async def next_change(self, subscription: Subscription) -> Change:
        """Waits until a subscription has new records, or must report progress.

        Raises:
            NoQuorumError, NotLeaderError, ReadTimeoutError: This node may be missing records.
        """
        await subscription.ready.wait()
        subscription.ready.clear()
        if subscription.error is not None:
            raise subscription.error.with_traceback(None)
        affected = tuple(sorted(subscription.affected, key=subscription.accounts.__getitem__))
        is_due = subscription.is_progress_due
        subscription.affected, subscription.is_progress_due = set(), False
        return Change(affected, subscription.low if affected else self.end, self.end, is_due)

    async def _dispatch_forever(self) -> None:
        while True:
            with self._ending_watches_on_failure():
                with suppress(ReadTimeoutError):
                    await self._reads.wait_for_sequence(self.end, WATCH_PROGRESS_S)
                await self._dispatch(self.end, self._reads.next_sequence)
            await asyncio.sleep(WATCH_INTERVAL_S)

    async def _dispatch(self, low: int, high: int) -> None:
        find = partial(self._history.find_watchers, self._index, low, high)
        is_quick = high - low <= MAX_QUICK_ROWS
        found = find() if is_quick else await self._reads.run(_OWN_PARTY, find)
        if found is None:
            for subscription in self._subscriptions.values():
                subscription.add_affected(subscription.accounts, low)
        for number, accounts in found or ():
            if number in self._subscriptions:
                self._subscriptions[number].add_affected(accounts, low)
        self.end = high

    async def _report_progress_forever(self) -> None:
        while True:
            before = self._reads.next_sequence
            await asyncio.sleep(WATCH_PROGRESS_S)
            with self._ending_watches_on_failure():
                if self._reads.next_sequence == before:
                    await self._reads.wait_for_state(
                        stale=False, at_least_sequence=0, timeout_s=READ_TIMEOUT_S
                    )
                for count, subscription in enumerate([*self._subscriptions.values()], 1):
                    subscription.is_progress_due = True
                    subscription.ready.set()
                    if not count % WATCHES_AT_ONCE:
                        await asyncio.sleep(0)

    @contextmanager
    def _ending_watches_on_failure(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:  # includes Rust panics
            if not is_failure(error):
                raise
            for subscription in self._subscriptions.values():
                subscription.error = error
                subscription.ready.set()
