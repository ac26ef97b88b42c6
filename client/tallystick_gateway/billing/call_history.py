"""Reads an API key's charged calls from the ledger.

A call is a CAPTURE. Its RESERVE, which comes earlier, has the API key's tag and the model. So one
search from newer records to older ones finds both.

Searches share the event loop and the nodes with paid calls. They therefore read small pages at a
limited rate, one search for each account at a time. A repeated search reads only what is new.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Hashable, Iterable, Iterator
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakValueDictionary

from tallystick import (
    AccessDenied,
    AccountId,
    AsyncClient,
    Capture,
    HistoryFilter,
    HistoryRecord,
    Kind,
    NameId,
    Outcome,
    Reserve,
    Signer,
)
from tallystick.statements._charges import amounts_of, billed
from tallystick_gateway import limits, refusals
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_ledger.records import Extend

_KINDS: Final = (Kind.RESERVE, Kind.EXTEND, Kind.CAPTURE)
_HOLD: Final = slice(8, 24)  # in an EXTEND or a CAPTURE
_MAX_PAUSE_S: Final = 1.0  # a slower page has waited for a node, and not worked


@dataclass(frozen=True, slots=True)
class View:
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
class _Found:
    """All of a key's calls from the record `newest` back to `reached_ns`, which is 0 if there are
    no older ones.
    """

    newest: HistoryRecord | None = None
    calls: list[Call] = field(default_factory=list)
    reached_ns: int = 0


def views(payer: Payer, payees: Iterable[Payee]) -> list[View]:
    """Returns the payer's own account, or under mandates the accounts of its providers."""
    if payer.signer is not None:
        return [View(payer.account, payer.signer)]
    return [View(x.account, x.signer, payer.account) for x in payees if payer.mandate_to(x)]


class CallHistory:
    """Runs one worker's searches."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._locks = WeakValueDictionary[AccountId, asyncio.Lock]()
        self._cache: dict[Hashable, _Found] = {}
        self._next_page_at = 0.0

    async def read(
        self, payer: Payer, sources: list[View], before_ns: int, size: int
    ) -> tuple[list[Call], int]:
        """Returns up to `size` calls before a time (0 for now), newest first, and the time before
        which to continue (0 at the end). A page can be short, because its search is bounded.

        Raises:
            ApiError: The account's earlier searches took too long.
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

    async def _search(self, payer: Payer, view: View, before_ns: int, size: int) -> _Found:
        key = payer.account, payer.tag, view.account, before_ns, size
        found, cached, searched = _Found(), self._cache.pop(key, _Found()), 0
        is_collecting, oldest_ns = True, 0  # afterwards, it only looks for the holds in `waiting`
        waiting: dict[bytes, list[HistoryRecord]] = {}  # for their RESERVE, by hold
        async with aclosing(self._entries(view, before_ns)) as entries:
            async for entry in entries:
                found.newest, searched = found.newest or entry, searched + 1
                if is_collecting and entry == cached.newest:  # so no restore has lost it
                    found.calls += cached.calls
                    found.reached_ns, is_collecting = cached.reached_ns, False
                    oldest_ns = entry.timestamp_ns + 1
                elif is_collecting:
                    oldest_ns = entry.timestamp_ns
                hold = entry.made or entry.data[_HOLD]
                if hold in waiting or (is_collecting and _is_charge(entry)):
                    waiting.setdefault(hold, []).append(entry)
                if entry.made in waiting:
                    calls = _calls_of_hold(payer, view, waiting.pop(hold)[::-1])
                    found.calls += [each for each in calls if each.timestamp_ns >= oldest_ns]
                is_full = len(found.calls) >= size or searched >= limits.MAX_SEARCHED_RECORDS
                if is_collecting and is_full:
                    found.reached_ns, is_collecting = oldest_ns, False
                if not (is_collecting or waiting):
                    break
        self._cache[key] = _Found(found.newest, *_merge([found], size))
        if len(self._cache) > limits.MAX_CACHED_SEARCHES:
            del self._cache[next(iter(self._cache))]
        return found

    async def _entries(self, view: View, before_ns: int) -> AsyncGenerator[HistoryRecord, None]:
        wanted = HistoryFilter(_KINDS, Outcome.EXECUTED, None, view.counterparty, 0, before_ns)
        token = b""
        with suppress(*((AccessDenied,) if view.counterparty else ())):  # the provider has left
            while True:
                started_at = max(time.monotonic(), self._next_page_at)
                self._next_page_at = started_at + 1 / limits.HISTORY_PAGES_PER_S
                await asyncio.sleep(started_at - time.monotonic())
                page = await self._client.history.page(
                    view.account,
                    wanted=wanted,
                    page_size=limits.HISTORY_PAGE_RECORDS,
                    page_token=token,
                    with_conts=True,
                    signer=view.signer,
                )
                try:
                    for entry in page.records:
                        yield entry
                finally:  # also after a search's last page, or many short ones would not pause
                    spent_s = time.monotonic() - started_at
                    await asyncio.sleep(min(spent_s / limits.HISTORY_SHARE - spent_s, _MAX_PAUSE_S))
                if not (token := page.page_token):
                    return


def _merge(results: list[_Found], size: int) -> tuple[list[Call], int]:
    reached_ns = max((each.reached_ns for each in results), default=0)
    calls = [x for each in results for x in each.calls if x.timestamp_ns >= reached_ns]
    calls.sort(key=lambda each: -each.timestamp_ns)
    return calls[:size], calls[size - 1].timestamp_ns if len(calls) > size else reached_ns


def _is_charge(entry: HistoryRecord) -> bool:
    """A repeated CAPTURE has no effects."""
    return entry.kind is Kind.CAPTURE and bool(entry.effects)


def _calls_of_hold(payer: Payer, view: View, entries: list[HistoryRecord]) -> Iterator[Call]:
    """Yields the charges among a hold's records, oldest first, if the hold is this API key's."""
    reserve = entries[0].record if payer.tag in entries[0].conts else None  # decoding is slow
    if not isinstance(reserve, Reserve) or reserve.terms is None:
        return
    if (reserve.payer_account, reserve.terms.end_user) != (payer.account, payer.tag):
        return
    held, charged = int(reserve.maximum), 0
    for entry in entries[1:]:
        if isinstance(record := entry.record, Extend):
            held += record.additional
        elif isinstance(record, Capture) and _is_charge(entry):
            cost = billed(record.amount, held) - charged
            paid, charged = amounts_of(entry, view.account).payer_share, charged + cost
            sold = reserve.payee_account, reserve.terms.model
            yield Call(entry.sequence, entry.timestamp_ns, record, *sold, cost, paid)
