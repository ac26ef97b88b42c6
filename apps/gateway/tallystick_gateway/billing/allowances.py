"""Remembers what each payer can spend, so that sizing a cap needs no read of the ledger.

The amounts are estimates: the ledger alone decides whether a hold is created.
"""

import asyncio
from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf

from tallystick import AsyncClient, TallystickError
from tallystick_gateway import limits
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.payer import (
    UNLIMITED,
    Payee,
    Payer,
    SpendableAmount,
    read_allowance,
    read_mandate,
)


@dataclass(slots=True)
class KnownAllowance:
    """What one SPEND key or mandate can pay to one provider, in minor units.

    Attributes:
        total: The amount at the last read, less this worker's charges since; 0 if unknown.
        held: The part that this worker's calls hold, or are about to.
        max_hold: A mandate's cap per call.
        read_at: The loop time of that read.
        reading: Lets concurrent calls share a read.
    """

    total: int = 0
    held: int = 0
    max_hold: int = UNLIMITED
    read_at: float = -inf
    reading: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def share(self) -> int:
        """What one call with an automatic cap may use."""
        return (self.total - self.held) // limits.AUTO_CAP_SHARES

    def is_outdated(self, wanted: int) -> bool:
        is_ample = wanted <= self.share
        max_age_s = limits.ALLOWANCE_CACHE_S if is_ample else limits.LOW_ALLOWANCE_CACHE_S
        return asyncio.get_running_loop().time() >= self.read_at + max_age_s

    def end_hold(self, amount: int, cost: int) -> None:
        self.held -= amount
        self.total -= cost

    def correct(self, allowance: SpendableAmount | None) -> None:
        """Takes the allowance that was read after a refused hold, or None if it is unknown."""
        self.total = allowance.amount + self.held if allowance else 0
        self.read_at = asyncio.get_running_loop().time()

    def expire_soon(self) -> None:
        """Expects a top-up, but does not let a customer without money cause a read per call."""
        now = asyncio.get_running_loop().time()
        self.read_at = now - limits.LOW_ALLOWANCE_CACHE_S + limits.REFUSAL_CACHE_S


class Allowances:
    def __init__(self, client: AsyncClient, holds: Holds) -> None:
        self._client = client
        self._holds = holds
        self._known = OrderedDict[object, KnownAllowance]()

    def of(self, payer: Payer, payee: Payee) -> KnownAllowance:
        key = payer.account, payer.spend_key or payer.mandate_to(payee), payee
        if (known := self._known.get(key)) is None:
            if len(self._known) >= limits.MAX_CACHE_ENTRIES:
                self._known.popitem(last=False)
            known = self._known[key] = KnownAllowance()
        return known

    async def refresh(self, known: KnownAllowance, payer: Payer, payee: Payee) -> None:
        """Reads an allowance from the ledger. If that fails, the last known amount stays."""
        read_at = known.read_at
        async with known.reading:
            if known.read_at != read_at or self._holds.health.is_unreachable:
                return
            with suppress(TallystickError):
                await self._read(known, payer, payee)
            known.read_at = asyncio.get_running_loop().time()

    async def _read(self, known: KnownAllowance, payer: Payer, payee: Payee) -> None:
        held = self._holds.held_for(payer)
        if payer.signer is None:
            if row := await read_mandate(self._client, payer, payee):
                known.total, known.max_hold = row.cap - row.used + known.held, row.cap_each
        elif found := await read_allowance(self._client, payer, payee, *held):
            known.total = found.after_holds
