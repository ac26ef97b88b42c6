"""Moves an API key to the mandate with which its customer has renewed the key's own.

A mandate is a budget, and cancelling it is how a customer stops a key. So a key never takes another
key's mandate, and stays stopped after a cancellation: see `choose_successor`.
"""

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

from tallystick import AccountId, AsyncClient, MandateId, MandateRow, TallystickError, TimestampNs
from tallystick.statements._renewals import replaces
from tallystick_gateway import limits
from tallystick_gateway.billing.holds import Hold, Holds
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.errors import FundsBusy
from tallystick_gateway.shared_state import SharedState
from tallystick_gateway.store.key_scan import KnownMandates, mandate_uses

_LOG: Final = logging.getLogger("tallystick.gateway")
_RENEWABLE: Final = {"MANDATE_ENDED", "MANDATE_NOT_FOUND", "MANDATE_EXCEEDED", "EXPIRY_INVALID"}
# The pause after listing a provider's mandates, which bounds what refused calls can cost.
_PAUSE_S: Final = 0.1
_PAUSE_PER_ROW_S: Final = 0.0002


def choose_successor(
    old: MandateRow | None,
    given: Sequence[MandateRow],
    unused: Sequence[MandateRow],
    others: Collection[MandateId],
    now_ns: int,
) -> MandateRow | None:
    """Returns the mandate that renews another, if that is unambiguous.

    Args:
        old: The key's mandate; None if it was pruned before the gateway saw it.
        given: All mandates from the same account to the same provider.
        unused: The later ones that no API key is known to have had.
        others: Those of the account's other API keys.
        now_ns: The time.
    """
    if old and old.ended_at_ns:
        new = next((each for each in given if replaces(each, old)), None)
        return choose_successor(new, given, [], others, now_ns) if new and new.ended_at_ns else new
    rivals = [each for each in given if each.mandate in others]
    taken = [choose_successor(each, given, [], (), now_ns) for each in rivals if each.ended_at_ns]
    card = old.card if old else bytes(16)
    found = [x for x in unused if x not in taken and x.card == card and covers(x, 1, now_ns)]
    if others:  # only the caps can tell which key a mandate is meant for
        caps = {(x.cap, x.cap_each) for x in [old] if x} - {(x.cap, x.cap_each) for x in rivals}
        found = [each for each in found if (each.cap, each.cap_each) in caps]
    return min(found, key=lambda each: each.created_at_ns, default=None)


def covers(row: MandateRow, amount: int, now_ns: int) -> bool:
    """Whether a mandate has an amount left, and outlasts a new hold."""
    until_ns = now_ns + int((limits.HOLD_LIFE_S + limits.CLOCK_MARGIN_S) * 10**9)
    return not row.is_over(until_ns) and row.cap - row.used >= amount


class _Received:
    """A provider's mandates by paying account, by which the ledger cannot search."""

    def __init__(self) -> None:
        self._ids: dict[AccountId, list[MandateId]] = {}
        self._listed_at = self._next_at = float("-inf")
        self._listing: asyncio.Task[None] | None = None

    async def read(
        self, client: AsyncClient, payee: Payee, account: AccountId, since: float
    ) -> list[MandateRow]:
        """Returns at least the mandates that existed at the monotonic time `since`."""
        while self._listed_at < since:
            await asyncio.sleep(self._next_at - time.monotonic())
            if self._listing is None or (self._listing.done() and self._listed_at < since):
                self._listing = asyncio.create_task(self._list(client, payee))
            await asyncio.shield(self._listing)  # a caller's deadline must not undo the work
        rows = await client.rows.get(MandateRow, self._ids.get(account, []), signer=payee.signer)
        return [*filter(None, rows)]

    async def _list(self, client: AsyncClient, payee: Payee) -> None:
        started_at, pause_s, ids = time.monotonic(), _PAUSE_S, defaultdict(list)
        try:
            async for row in client.rows(MandateRow, signer=payee.signer):
                pause_s += _PAUSE_PER_ROW_S
                if row.payee == payee.signer.principal:
                    ids[row.payer_account].append(row.mandate)
        finally:
            self._next_at = time.monotonic() + pause_s
        self._ids, self._listed_at = ids, started_at


class Mandates:
    def __init__(self, state: SharedState, holds: Holds) -> None:
        self._state = state
        self._holds = holds
        self._known = KnownMandates(state.keys.database)
        self._received: defaultdict[AccountId, _Received] = defaultdict(_Received)
        self._searches: WeakKeyDictionary[BaseException, asyncio.Task[Payer]] = WeakKeyDictionary()

    async def reserve(self, payer: Payer, payee: Payee, pricing: Pricing, amount: int) -> Hold:
        """Like `Holds.reserve`, but tries a refused mandate's successor."""
        try:
            return await self._holds.reserve(payer, payee, pricing, amount)
        except TallystickError as error:
            cause = error.__cause__ if isinstance(error, FundsBusy) else error
            if payer.signer or getattr(cause, "code", "") not in _RENEWABLE:
                raise
            if error not in self._searches:  # a cached refusal is raised again and again
                self._searches[error] = asyncio.create_task(self._renewed(payer, payee, amount))
            mandate = (await asyncio.shield(self._searches[error])).mandate_to(payee)
            if mandate is None or mandate == payer.mandate_to(payee):
                raise
        return await self._holds.reserve(payer.under(mandate, payee), payee, pricing, amount)

    async def _renewed(self, payer: Payer, payee: Payee, amount: int) -> Payer:
        with suppress(TimeoutError, TallystickError):  # then the refusal stands
            async with asyncio.timeout(limits.RESERVE_DEADLINE_S):
                payer, _ = await self.update(payer, payee, time.monotonic(), amount)
        return payer

    async def update(
        self, payer: Payer, payee: Payee, since: float, amount: int = 1
    ) -> tuple[Payer, MandateRow | None]:
        """Moves a key whose mandate no longer covers an amount to its successor, if there is one.

        Returns the payer, and the last known state of the successor or else of the mandate. Those
        given after the monotonic time `since` may be missed.
        """
        run, known, client = self._state.run, self._known, self._holds.client
        if (first := payer.mandate_to(payee)) is None:
            return payer, None
        given = await self._received[payee.account].read(client, payee, payer.account, since)
        mandate = await run(partial(known.latest, first))
        (row,) = await client.rows.get(MandateRow, [mandate], signer=payee.signer)

        def decide() -> tuple[MandateId, MandateRow | None]:
            old, now_ns = known.sync(mandate, row), time.time_ns()
            if old and not row:  # pruned, or lost in a restore
                old = replace(old, expires_at_ns=min(old.expires_at_ns, TimestampNs(now_ns)))
            if all(each.mandate == mandate for each in given):
                return mandate, old
            uses = mandate_uses(self._state.keys.database, payer, payee)
            others = {x for x, use in uses.items() if not use.is_revoked} - {first, mandate}
            since_ns = (
                old.created_at_ns if old else uses[first].since_ns if first in uses else now_ns
            )
            later = [x for x in given if x.created_at_ns > since_ns and x.mandate not in uses]
            new = choose_successor(old, given, known.unknown(later), others, now_ns)
            left = row.cap - row.used if row and covers(row, 1, now_ns) else 0
            if new and left < min(amount, new.cap):
                known.note_successor(mandate, new.mandate)
                known.sync(new.mandate, new)
            return known.latest(mandate), new or old  # another worker may have been faster

        current, latest = await run(decide)
        if current != first:
            move = partial(_move, payee, first, current)
            await run(partial(self._state.keys.replace_payer, payer, move))
            _LOG.info("The mandate %s has replaced %s.", current.hex(), first.hex())
        return payer.under(current, payee), latest


def _move(payee: Payee, old: MandateId, new: MandateId, payer: Payer) -> Payer:
    return payer.under(new, payee) if payer.mandate_to(payee) == old else payer
