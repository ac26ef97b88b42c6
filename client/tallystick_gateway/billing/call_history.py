"""Reads an API key's charged calls from the ledger.

A call is a CAPTURE. Its RESERVE, which comes earlier, has the API key's tag and the model. So one
search from newer records to older ones finds both.
"""

import asyncio
from collections.abc import Iterable
from contextlib import aclosing, suppress
from dataclasses import dataclass

from tallystick import (
    AccessDenied,
    AccountId,
    AsyncClient,
    Capture,
    Cause,
    HistoryFilter,
    HistoryRecord,
    Kind,
    NameId,
    Outcome,
    Reserve,
    Signer,
)
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import Payee, Payer


@dataclass(frozen=True, slots=True)
class View:
    """An account whose history has a payer's calls, with a key that may read it."""

    account: AccountId
    signer: Signer
    counterparty: AccountId | None = None


@dataclass(frozen=True, slots=True)
class Call:
    """A charged call. `paid` is what the payer's account paid of its cost, without grants."""

    entry: HistoryRecord
    capture: Capture
    payee: AccountId
    model: NameId
    paid: int


def views(payer: Payer, payees: Iterable[Payee]) -> list[View]:
    """Returns the payer's own account, or under mandates the accounts of its providers."""
    if payer.signer is not None:
        return [View(payer.account, payer.signer)]
    return [View(x.account, x.signer, payer.account) for x in payees if payer.mandate_to(x)]


async def read_calls(
    client: AsyncClient, payer: Payer, sources: list[View], before_ns: int, size: int
) -> tuple[list[Call], int]:
    """Returns up to `size` calls before a time (0 for now), newest first, and the time before which
    to continue (0 at the end). A page can be short, because its search is bounded.
    """
    pages = await asyncio.gather(*(_search(client, payer, x, before_ns, size) for x in sources))
    reached_ns = max((reached for _, reached in pages), default=0)
    calls = [x for found, _ in pages for x in found if x.entry.timestamp_ns >= reached_ns]
    calls.sort(key=lambda each: -each.entry.timestamp_ns)
    return calls[:size], calls[size - 1].entry.timestamp_ns if len(calls) > size else reached_ns


async def _search(
    client: AsyncClient, payer: Payer, view: View, before_ns: int, size: int
) -> tuple[list[Call], int]:
    """Returns all calls back to some time, and that time; 0 if there are no older calls."""
    kinds, searched, reached_ns = (Kind.RESERVE, Kind.CAPTURE), 0, 0
    calls: list[Call] = []
    wanted = HistoryFilter(kinds, Outcome.EXECUTED, None, view.counterparty, until_ns=before_ns)
    waiting: dict[bytes, list[tuple[HistoryRecord, Capture]]] = {}  # for their RESERVE, by hold
    page_size = limits.HISTORY_PAGE_RECORDS
    entries = client.history(
        view.account, wanted=wanted, page_size=page_size, with_conts=True, signer=view.signer
    )
    with suppress(*((AccessDenied,) if view.counterparty else ())):  # the provider has left
        async with aclosing(entries):
            async for entry in entries:
                searched += 1
                if entry.kind is Kind.RESERVE and entry.made in waiting:
                    found = (_call(payer, entry.record, *x) for x in waiting.pop(entry.made))
                    calls += filter(None, found)
                elif entry.kind is Kind.CAPTURE and not reached_ns:
                    capture = entry.record
                    if isinstance(capture, Capture):
                        waiting.setdefault(capture.hold, []).append((entry, capture))
                if len(calls) >= size or searched >= limits.MAX_SEARCHED_RECORDS:
                    reached_ns = reached_ns or entry.timestamp_ns
                if reached_ns and not waiting:
                    break
    return calls, reached_ns


def _call(payer: Payer, reserve: object, entry: HistoryRecord, capture: Capture) -> Call | None:
    if not isinstance(reserve, Reserve) or reserve.terms is None:
        return None
    if (reserve.payer_account, reserve.terms.end_user) != (payer.account, payer.tag):
        return None
    own = (Cause.CAPTURE, capture.hold, payer.account)
    paid = sum(x.amount for x in entry.effects if (x.cause, x.origin, x.debit_account) == own)
    return Call(entry, capture, reserve.payee_account, reserve.terms.model, paid)
