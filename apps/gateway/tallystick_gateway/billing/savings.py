"""Bounds what a customer can save on prompts that the model server has not confirmed.

Only a stream delivers output before the server's counts. So the streams of a customer that has
saved too much are buffered, and arrive in one piece after those counts. It is not charged more.

Each provider's account has its own sums and allowance. So a provider can neither raise what its
competitors lose, nor end streaming at theirs.
"""

import asyncio
from collections import defaultdict
from dataclasses import dataclass

from cachetools import FIFOCache

from tallystick import AccountId, PrincipalId
from tallystick_gateway import limits

Parties = tuple[PrincipalId, AccountId]  # a customer, and the account that it pays


@dataclass(slots=True)
class _Sum:
    amount: int = 0
    saved_at: float = 0.0  # the loop time from which a positive amount falls


class Savings:
    """One worker's sums of what each customer may have saved, less a share of what it has paid.

    A provider's most expensive model so far sets its allowance. A positive sum falls by one
    allowance in each `ALLOWANCE_PERIOD_S`. Amounts are in minor units.
    """

    def __init__(self) -> None:
        self._sums = FIFOCache[Parties, _Sum](limits.MAX_SAVINGS)
        self._allowances = defaultdict[AccountId, int](int)

    def raise_allowance(self, payee: AccountId, allowance: int) -> None:
        self._allowances[payee] = max(self._allowances[payee], allowance)

    def add(self, parties: Parties, *, saved: int, paid: int) -> None:
        try:
            total = self._sums[parties]
        except KeyError:
            total = self._sums[parties] = _Sum()
        if saved or total.amount > 0:
            now = asyncio.get_running_loop().time()
            total.amount, total.saved_at = self._amount(total, parties[1], now), now
        total.amount += saved - paid * limits.ALLOWANCE_PERCENT // 100

    def exceed_allowance(self, parties: Parties) -> bool:
        total, payee = self._sums.get(parties, _Sum()), parties[1]
        now = asyncio.get_running_loop().time()
        return self._amount(total, payee, now) > self._allowances[payee]

    def _amount(self, total: _Sum, payee: AccountId, now: float) -> int:
        if total.amount <= 0:
            return total.amount
        elapsed_ms = int((now - total.saved_at) * 1_000)
        expired = self._allowances[payee] * elapsed_ms // (limits.ALLOWANCE_PERIOD_S * 1_000)
        return max(0, total.amount - expired)
