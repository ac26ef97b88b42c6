"""Moves an API key to the mandate with which its customer has renewed the key's own.

A mandate is a budget, and cancelling it is how a customer stops a key. So a key moves only to an
explicit renewal or, once its mandate has expired, to one that repeats its terms.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import Final
from weakref import WeakKeyDictionary

from tallystick import (
    AccountId,
    AsyncClient,
    HistoryFilter,
    Kind,
    MandateId,
    MandateRow,
    Outcome,
    TallystickError,
    TimestampNs,
)
from tallystick.renewals.mandates import replaces
from tallystick_gateway import limits
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.billing.hold import Hold
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.key_scan import KnownMandates, mandate_uses

_LOG: Final = logging.getLogger("tallystick.gateway")
_RENEWABLE: Final = {"MANDATE_ENDED", "MANDATE_NOT_FOUND", "EXPIRY_INVALID"}
_ENDED_MANDATE: Final = slice(8, 24)  # in a MANDATE_END


def find_renewal(mandate: MandateId, given: Sequence[MandateRow]) -> MandateRow | None:
    """Returns the last of the mandates with which `mandate renew` has replaced one."""
    found = None
    for each in sorted(given, key=lambda row: row.created_at_ns):
        if replaces(each, found.mandate if found else mandate):
            found = each
    return found


def find_repeat(
    old: MandateRow, given: Sequence[MandateRow], uses: Mapping[MandateId, bool], now_ns: int
) -> list[MandateRow]:
    """Returns the later mandates that repeat the terms of one, and that are meant for no other key.

    `uses` has the mandates of the account's other API keys, and whether those are unrevoked.
    """
    terms = attrgetter("cap", "cap_each", "card")
    alike = [x for x in given if terms(x) == terms(old) and x.mandate != old.mandate]
    if old.ended_at_ns or any(uses.get(each.mandate) for each in alike):
        return []
    later = [x for x in alike if x.created_at_ns > old.created_at_ns and not x.is_over(now_ns)]
    later = [x for x in later if x.mandate not in uses]
    taken = [find_renewal(each, given) for each in uses] if later else []
    return sorted((x for x in later if x not in taken), key=lambda row: row.created_at_ns)


async def read_final_row(client: AsyncClient, payee: Payee, old: MandateRow) -> MandateRow | None:
    """Returns a pruned mandate with the end that the log shows, or None if that cannot be read."""
    wanted = HistoryFilter(
        (Kind.MANDATE, Kind.MANDATE_END),
        Outcome.EXECUTED,
        since_ns=old.created_at_ns,
        until_ns=old.expires_at_ns,
    )
    # Newest first, so that reaching the MANDATE proves that no page was withheld. A node that does
    # not show these records to a payee returns an empty last page.
    history = client.history(old.payer_account, wanted=wanted, signer=payee.signer)
    with suppress(TallystickError):
        async with aclosing(history):
            async for each in history:
                if each.made == old.mandate:
                    return replace(old, ended_at_ns=TimestampNs(0))
                if each.kind is Kind.MANDATE_END and each.data[_ENDED_MANDATE] == old.mandate:
                    return replace(old, ended_at_ns=each.timestamp_ns)
    return None


async def received_mandates(
    client: AsyncClient, payee: Payee, account: AccountId
) -> list[MandateRow]:
    """Returns the mandates that a provider has received on a paying account."""
    given = client.rows(MandateRow, account=account, signer=payee.signer)
    return [row async for row in given if row.payee == payee.signer.principal]


class MandateRenewals:
    def __init__(
        self, client: AsyncClient, holds: Holds, keys: ApiKeys, database: AsyncDatabase
    ) -> None:
        self._client = client
        self._holds = holds
        self._keys = keys
        self._database = database
        self._known = KnownMandates(database.blocking)
        self._searches: WeakKeyDictionary[BaseException, asyncio.Task[Payer]] = WeakKeyDictionary()

    async def reserve(
        self, payer: Payer, payee: Payee, pricing: Pricing, amount: int, *, waits: bool = True
    ) -> Hold:
        """Like `Holds.reserve`, but tries a refused mandate's successor."""
        try:
            return await self._holds.reserve(payer, payee, pricing, amount, waits=waits)
        except TallystickError as error:
            if payer.signer or error.code not in _RENEWABLE:
                raise
            if error not in self._searches:  # a cached refusal is raised again and again
                self._searches[error] = asyncio.create_task(self._find_renewed_payer(payer, payee))
            mandate = (await asyncio.shield(self._searches[error])).mandate_to(payee)
            if mandate is None or mandate == payer.mandate_to(payee):
                raise
        return await self._holds.reserve(
            payer.under(mandate, payee), payee, pricing, amount, waits=waits
        )

    async def _find_renewed_payer(self, payer: Payer, payee: Payee) -> Payer:
        with suppress(TimeoutError, TallystickError):  # then the refusal stands
            async with asyncio.timeout(limits.RESERVE_DEADLINE_S):
                payer, _ = await self.update(payer, payee)
        return payer

    async def update(self, payer: Payer, payee: Payee) -> tuple[Payer, MandateRow | None]:
        """Moves a key whose mandate has ended to its successor, if there is one.

        Returns the payer, and the last known state of the successor or else of the mandate.
        """
        run, known, client = self._database.run, self._known, self._client
        if (first := payer.mandate_to(payee)) is None:
            return payer, None
        given = await received_mandates(client, payee, payer.account)
        mandate = await run(partial(known.latest, first))
        (row,) = await client.rows.get(MandateRow, [mandate], signer=payee.signer)
        if row is None:
            row = await self._recover_row(payee, mandate, given)
        current, latest = await run(
            partial(self._choose_successor, payer, payee, mandate, row, given)
        )
        if current != first:
            move = partial(_move, payee, first, current)
            await run(partial(self._keys.replace_payer, payer, move))
            _LOG.info("The mandate %s has replaced %s.", current.hex(), first.hex())
        return payer.under(current, payee), latest

    async def _recover_row(
        self, payee: Payee, mandate: MandateId, given: list[MandateRow]
    ) -> MandateRow | None:
        """Reads the end of a mandate that was pruned unseen, if its keys could move to another."""
        if find_renewal(mandate, given):  # an explicit renewal must not wait for old log
            return None
        old = await self._database.run(partial(self._known.with_unknown_end, mandate))
        if old and find_repeat(old, given, {}, self._client.now_ns()):
            return await read_final_row(self._client, payee, old)
        return None

    def _choose_successor(
        self,
        payer: Payer,
        payee: Payee,
        mandate: MandateId,
        row: MandateRow | None,
        given: list[MandateRow],
    ) -> tuple[MandateId, MandateRow | None]:
        known, now_ns = self._known, self._client.now_ns()
        old, new = known.sync(mandate, row), find_renewal(mandate, given)
        if row and row.is_over(now_ns) and not row.ended_at_ns:
            known.note_expiry(mandate)
        if old and not row:
            # It was pruned or lost. Unless it is known to have expired, it counts as cancelled.
            if not (old.ended_at_ns or known.has_expired(mandate)):
                known.sync(mandate, old := replace(old, ended_at_ns=TimestampNs(now_ns)))
            for each in (x for x in given if replaces(old, x.mandate)):  # only after a restore
                new = new or find_renewal(each.mandate, given) or each
        if new:
            known.note_successor(mandate, new)
        elif old and find_repeat(old, given, {}, now_ns):
            uses, own = (
                mandate_uses(self._database.blocking, payer, payee),
                payer.mandate_to(payee),
            )
            others = {each: is_used for each, is_used in uses.items() if each not in {own, mandate}}
            new = next(iter(known.unknown(find_repeat(old, given, others, now_ns))), None)
            hold_ns = int((limits.HOLD_LIFE_S + limits.CLOCK_MARGIN_S) * 10**9)
            if new and old.is_over(now_ns + hold_ns):
                known.note_successor(mandate, new, is_inferred=True)
            elif new:  # it will extend the time, but not the amount
                new = replace(old, expires_at_ns=max(old.expires_at_ns, new.expires_at_ns))
        return known.latest(mandate), new or old  # another worker may have been faster


def _move(payee: Payee, old: MandateId, new: MandateId, payer: Payer) -> Payer:
    return payer.under(new, payee) if payer.mandate_to(payee) == old else payer
