"""Remembers what each payer can spend, so that sizing a cap needs no read of the ledger.

The amounts are estimates: the ledger alone decides whether a hold is created.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from weakref import WeakValueDictionary

from tallystick import AccountId, AsyncClient, TallystickError
from tallystick_gateway import limits
from tallystick_gateway.billing.hold import Hold
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.payer import (
    UNLIMITED,
    Payee,
    Payer,
    SpendableAmount,
    read_allowance,
    read_mandate,
)


@dataclass(slots=True, weakref_slot=True)
class _Spending:
    """This worker's charges and open holds (`placed`), and the holds that it is placing."""

    placed: int = 0
    pending: int = 0


@dataclass(slots=True)
class _Bound:
    """`limit` is how far `spending` can rise."""

    spending: _Spending = field(default_factory=_Spending)
    limit: int = 0

    @property
    def rest(self) -> int:
        return self.limit - self.spending.placed - self.spending.pending


@dataclass(slots=True)
class KnownAllowance:
    """What one SPEND key or mandate can pay to one provider, in minor units.

    Attributes:
        shared: The balance and the limits, which the account's other keys use too.
        own: The key's limit, or the mandate.
        max_hold: A mandate's cap per call.
        read_at: The loop time of the last read.
        reading: Lets concurrent calls share a read.
    """

    shared: _Bound
    own: _Bound = field(default_factory=_Bound)
    max_hold: int = UNLIMITED
    read_at: float = -inf
    reading: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def share(self) -> int:
        """What one call with an automatic cap may use."""
        return min(self.own.rest, self.shared.rest) // limits.AUTO_CAP_SHARES

    def is_outdated(self, wanted: int) -> bool:
        is_ample = wanted <= self.share
        max_age_s = limits.ALLOWANCE_CACHE_S if is_ample else limits.LOW_ALLOWANCE_CACHE_S
        return asyncio.get_running_loop().time() >= self.read_at + max_age_s

    async def count(self, placing: Awaitable[Hold], amount: int) -> Hold:
        """Awaits a hold, whose amount is unavailable from now until the hold ends."""
        self._add(pending=amount)
        try:
            hold = await placing
        finally:
            self._add(pending=-amount)
        self._add(placed=amount)
        hold.on_end = lambda cost: self._add(placed=cost - amount)
        return hold

    def _add(self, placed: int = 0, pending: int = 0) -> None:
        for spending in (self.own.spending, self.shared.spending):
            spending.placed += placed
            spending.pending += pending

    def update(self, allowance: SpendableAmount | None) -> None:
        """Takes an allowance that was just read, or None if it cannot be known."""
        if allowance is None:
            self.set_rests(0, 0)
        else:
            self.set_rests(allowance.rest(of_key=True), allowance.rest(of_key=False))

    def set_rests(self, own: int, shared: int) -> None:
        self.own.limit = own + self.own.spending.placed
        self.shared.limit = shared + self.shared.spending.placed
        self.read_at = asyncio.get_running_loop().time()

    def expire_soon(self) -> None:
        """Allows another read in a moment, so that failing calls do not cause one each."""
        now = asyncio.get_running_loop().time()
        self.read_at = now - limits.LOW_ALLOWANCE_CACHE_S + limits.REFUSAL_CACHE_S


class Allowances:
    def __init__(self, client: AsyncClient, holds: Holds) -> None:
        self._client = client
        self._holds = holds
        self._known = OrderedDict[object, KnownAllowance]()
        self._accounts = WeakValueDictionary[AccountId, _Spending]()

    def of(self, payer: Payer, payee: Payee) -> KnownAllowance:
        key = payer.account, payer.spend_key or payer.mandate_to(payee), payee
        if (known := self._known.get(key)) is None:
            if len(self._known) >= limits.MAX_CACHE_ENTRIES:
                self._known.popitem(last=False)
            spending = self._accounts.setdefault(payer.account, _Spending())
            known = self._known[key] = KnownAllowance(_Bound(spending))
        self._known.move_to_end(key)
        return known

    async def refresh(self, known: KnownAllowance, payer: Payer, payee: Payee) -> None:
        """Reads an allowance from the ledger. If that fails, the last known amount stays."""
        read_at = known.read_at
        async with known.reading:
            if known.read_at != read_at or self._holds.health.is_unreachable:
                return
            with suppress(TallystickError):
                await self._read(known, payer, payee)
            if known.read_at == read_at:
                known.expire_soon()

    async def _read(self, known: KnownAllowance, payer: Payer, payee: Payee) -> None:
        held = self._holds.held_for(payer)
        if payer.signer is None:
            if row := await read_mandate(self._client, payer, payee):
                known.set_rests(row.cap - row.used, UNLIMITED)
                known.max_hold = row.cap_each
        elif found := await read_allowance(self._client, payer, payee, *held):
            known.update(found)
