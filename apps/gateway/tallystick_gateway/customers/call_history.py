"""Reads an API key's charged calls from the ledger.

A call is a CAPTURE. Its RESERVE, which comes earlier, has the API key's tag and the model. So one
search from newer records to older ones finds both.

Searches share the event loop and the nodes with paid calls. They therefore read small pages at a
limited rate, one search for each account at a time. A repeated search reads only what is new,
and one that is too long for a request continues when the request is retried.

While the archive is unreachable, a page ends with the log that the nodes have.
"""

import asyncio
import time
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from cachetools import FIFOCache

from tallystick import (
    AccessDenied,
    AccountId,
    ArchiveUnavailable,
    AsyncClient,
    Capture,
    ConnectionFailed,
    HistoryFilter,
    HistoryRecord,
    Kind,
    NameId,
    Outcome,
    RecordPage,
    Reserve,
    Signer,
)
from tallystick.limits import LOCAL_LOG_NS
from tallystick.statements._charges import added_to_hold, billed, moved_amounts
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError

_KINDS: Final = (Kind.RESERVE, Kind.EXTEND, Kind.CAPTURE)
_HOLD: Final = slice(8, 24)  # in an EXTEND or a CAPTURE
_MAX_PAUSE_S: Final = 1.0  # a slower page has waited for a node, and not worked
_MAX_PAGES: Final = 100  # of one search in one request
_MAX_SUSPENDED: Final = 8  # searches, of up to 8 MB each
_SUSPENDED_LIFE_S: Final = 60.0  # so that a retry does not get an old list
_FIRST_DEADLINE_S: Final = 4.0  # of a page, after which an unreachable archive is given up
_ARCHIVE_RETRY_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class HistoryView:
    """An account whose history has a payer's calls, with a key that may read it."""

    account: AccountId
    signer: Signer
    counterparty: AccountId | None = None


@dataclass(frozen=True, slots=True)
class Call:
    """A charged call. `paid` is what the payer's account paid of its cost, without grants."""

    sequence: int
    timestamp_ns: int
    capture: Capture
    payee: AccountId
    model: NameId
    cost: int
    paid: int


@dataclass(slots=True)
class _FoundCalls:
    """All of a key's calls from the record `newest` back to `reached_ns`, which is 0 if there are
    no older ones.
    """

    newest: HistoryRecord | None = None
    calls: list[Call] = field(default_factory=list)
    reached_ns: int = 0


@dataclass(slots=True)
class _CaptureSearch:
    """Collects captures back to `oldest_ns`, and then reads on until it has found their holds.

    `waiting` has the records of each hold whose RESERVE is still missing. No record before
    `since_ns` is read.
    """

    cached: _FoundCalls
    since_ns: int = 0
    found: _FoundCalls = field(default_factory=_FoundCalls)
    waiting: dict[bytes, list[HistoryRecord]] = field(default_factory=dict)
    is_collecting: bool = True
    oldest_ns: int = 0
    record_count: int = 0
    page_token: bytes = b""
    expires_at: float = 0.0

    def add(self, entry: HistoryRecord, payer: Payer, view: HistoryView, size: int) -> bool:
        """Adds the next older record, and returns whether the search is complete."""
        found, waiting, hold = self.found, self.waiting, entry.made or entry.data[_HOLD]
        found.newest, self.record_count = found.newest or entry, self.record_count + 1
        if self.is_collecting and entry == self.cached.newest:  # so no restore has lost it
            found.calls += self.cached.calls
            found.reached_ns, self.is_collecting = self.cached.reached_ns, False
        elif self.is_collecting:
            self.oldest_ns = entry.timestamp_ns
        if hold in waiting or (self.is_collecting and _is_charge(entry)):
            waiting.setdefault(hold, []).append(entry)
        if entry.made in waiting:
            calls = _calls_of_hold(payer, view, waiting.pop(hold)[::-1])
            found.calls += [each for each in calls if each.timestamp_ns >= self.oldest_ns]
        is_full = len(found.calls) >= size or self.record_count >= limits.MAX_SEARCHED_RECORDS
        if self.is_collecting and is_full:
            found.reached_ns, self.is_collecting = self.oldest_ns, False
        return not (self.is_collecting or waiting)

    def result(self, size: int) -> _FoundCalls:
        found = self.found
        if self.since_ns:  # the next page has the captures whose holds are older
            unmatched = (each[0].timestamp_ns + 1 for each in self.waiting.values())
            since_ns = self.since_ns if self.is_collecting else 0
            found.reached_ns = max(found.reached_ns, since_ns, *unmatched)
        return _FoundCalls(found.newest, *_merge([found], size))


def history_views(payer: Payer, payees: Iterable[Payee]) -> list[HistoryView]:
    """Returns the payer's own account, or under mandates the accounts of its providers."""
    if payer.signer is not None:
        return [HistoryView(payer.account, payer.signer)]
    return [HistoryView(x.account, x.signer, payer.account) for x in payees if payer.mandate_to(x)]


class CallHistory:
    """Runs one worker's searches."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._locks = WeakValueDictionary[AccountId, asyncio.Lock]()
        self._cache = FIFOCache[Hashable, _FoundCalls](limits.MAX_CACHED_SEARCHES)
        self._suspended = FIFOCache[Hashable, _CaptureSearch](_MAX_SUSPENDED)
        self._next_page_at = 0.0
        self._archive_retry_at = 0.0

    async def read(
        self, payer: Payer, sources: list[HistoryView], before_ns: int, size: int
    ) -> tuple[list[Call], int]:
        """Returns up to `size` calls before a time (0 for now), newest first, and the time before
        which to continue (0 at the end). A page can be short, because its search is bounded.

        Raises:
            ApiError: This search, or the account's earlier ones, took too long, or the page needs
                an unreachable archive.
        """
        lock = self._locks.setdefault(payer.account, asyncio.Lock())
        try:
            async with asyncio.timeout(limits.HISTORY_WAIT_S):
                await lock.acquire()
        except TimeoutError:
            message = "Too many requests for this account's calls. Send one at a time."
            raise refusals.rate_limited(message) from None
        try:
            return _merge([await self._search(payer, x, before_ns, size) for x in sources], size)
        finally:
            lock.release()

    async def _search(
        self, payer: Payer, view: HistoryView, before_ns: int, size: int
    ) -> _FoundCalls:
        if time.monotonic() < self._archive_retry_at and (
            found := await self._search_recent(payer, view, before_ns, size)
        ):
            return found
        try:
            return await self._search_period(payer, view, 0, before_ns, size)
        except ArchiveUnavailable as error:
            self._archive_retry_at = time.monotonic() + _ARCHIVE_RETRY_S
            if found := await self._search_recent(payer, view, before_ns, size):
                return found
            message = "Older calls are in the ledger's archive, which is unreachable. Retry later."
            raise ApiError(503, "archive_unavailable", message) from error

    async def _search_recent(
        self, payer: Payer, view: HistoryView, before_ns: int, size: int
    ) -> _FoundCalls | None:
        """Searches only the log that the nodes have. Returns None if the page begins before it."""
        status = await self._client.status()
        since_ns = max(self._client.now_ns() - LOCAL_LOG_NS, status.first_local_ns)
        if 0 < before_ns <= since_ns:
            return None
        found = await self._search_period(payer, view, since_ns, before_ns, size)
        return None if 0 < before_ns <= found.reached_ns else found

    async def _search_period(
        self, payer: Payer, view: HistoryView, since_ns: int, before_ns: int, size: int
    ) -> _FoundCalls:
        key = payer.account, payer.tag, view.account, bool(since_ns), before_ns, size
        search = self._suspended.pop(key, None)
        if search is None or search.expires_at < time.monotonic():
            search = _CaptureSearch(self._cache.pop(key, _FoundCalls()), since_ns)
        for _ in range(_MAX_PAGES):
            try:
                page = await self._page(view, search, before_ns)
            except AccessDenied:
                if view.counterparty is None:
                    raise
                return _FoundCalls()  # the provider has left
            if any(search.add(x, payer, view, size) for x in page.records) or not page.page_token:
                found = search.result(size)
                self._cache[key] = found
                return found
            search.page_token = page.page_token
        if sum(map(len, search.waiting.values())) <= 2 * limits.MAX_SEARCHED_RECORDS:
            search.expires_at = time.monotonic() + _SUSPENDED_LIFE_S
            self._suspended[key] = search
        raise refusals.rate_limited("The search for your calls is unfinished. Retry to continue.")

    async def _page(self, view: HistoryView, search: _CaptureSearch, before_ns: int) -> RecordPage:
        started_at = max(time.monotonic(), self._next_page_at)
        self._next_page_at = started_at + 1 / limits.HISTORY_PAGES_PER_S
        await asyncio.sleep(started_at - time.monotonic())
        period = search.since_ns, before_ns
        read = partial(
            self._client.history.page,
            view.account,
            wanted=HistoryFilter(_KINDS, Outcome.EXECUTED, None, view.counterparty, *period),
            page_size=limits.HISTORY_PAGE_RECORDS,
            page_token=search.page_token,
            with_conts=True,
            signer=view.signer,
        )
        try:
            page = await read(deadline_s=_FIRST_DEADLINE_S)
        except ArchiveUnavailable:
            raise
        except ConnectionFailed:
            page = await read()
        spent_s = time.monotonic() - started_at
        await asyncio.sleep(min(spent_s / limits.HISTORY_SHARE - spent_s, _MAX_PAUSE_S))
        return page


def _merge(results: list[_FoundCalls], size: int) -> tuple[list[Call], int]:
    reached_ns = max((each.reached_ns for each in results), default=0)
    calls = [x for each in results for x in each.calls if x.timestamp_ns >= reached_ns]
    calls.sort(key=lambda each: -each.timestamp_ns)
    return calls[:size], calls[size - 1].timestamp_ns if len(calls) > size else reached_ns


def _is_charge(entry: HistoryRecord) -> bool:
    """Whether a record is a CAPTURE with usage that has moved money, or has ended a free call.

    A repeated CAPTURE has no effects. Nor has a free call's, if grants had funded its whole hold.
    """
    if entry.kind is not Kind.CAPTURE or not entry.conts:
        return False
    if entry.effects:
        return True
    return isinstance(record := entry.record, Capture) and record.final and not record.amount


def _calls_of_hold(payer: Payer, view: HistoryView, entries: list[HistoryRecord]) -> Iterator[Call]:
    """Yields the charges among a hold's records, oldest first, if the hold is this API key's."""
    reserve = entries[0].record if payer.tag in entries[0].conts else None  # decoding is slow
    if not isinstance(reserve, Reserve) or reserve.terms is None:
        return
    if (reserve.payer_account, reserve.terms.end_user) != (payer.account, payer.tag):
        return
    held, charged, has_ended = int(reserve.maximum), 0, False
    for entry in entries[1:]:
        held += added_to_hold(entry)
        if has_ended and not entry.effects:  # a repeat of the final capture
            continue
        if isinstance(record := entry.record, Capture) and _is_charge(entry):
            cost = billed(record.amount, held) - charged
            paid, charged = moved_amounts(entry, view.account).payer_share, charged + cost
            sold = reserve.payee_account, reserve.terms.model
            yield Call(entry.sequence, entry.timestamp_ns, record, *sold, cost, paid)
            has_ended = record.final
