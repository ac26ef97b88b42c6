"""Bounds what a customer can save on prompts that the model server has not confirmed.

Only a stream delivers output before the server's counts. So the streams of a customer that has
saved too much are buffered, and arrive in one piece after those counts. It is not charged more.

Each provider's account has its own sums and allowance. So a provider can neither raise what its
competitors lose, nor end streaming at theirs.
"""

import asyncio
from collections import defaultdict

from cachetools import LRUCache

from tallystick import AccountId, PrincipalId
from tallystick_gateway import limits

Parties = tuple[PrincipalId, AccountId]  # a customer, and the account that it pays


class Savings:
    """One worker's sums of what each customer may have saved, less a share of what it has paid.

    A provider's most expensive model so far sets its allowance. A positive sum falls by one
    allowance in each `ALLOWANCE_PERIOD_S`. Amounts are in minor units.
    """

    def __init__(self) -> None:
        self._sums = LRUCache[Parties, tuple[int, float]](limits.MAX_SAVINGS)  # with loop times
        self._allowances = defaultdict[AccountId, int](int)

    def raise_allowance(self, payee: AccountId, allowance: int) -> None:
        self._allowances[payee] = max(self._allowances[payee], allowance)

    def add(self, parties: Parties, *, saved: int, paid: int) -> None:
        now = asyncio.get_running_loop().time()
        total = self._sum(parties, now) + saved - paid * limits.ALLOWANCE_PERCENT // 100
        self._sums[parties] = total, now

    def exceed_allowance(self, parties: Parties) -> bool:
        return self._sum(parties, asyncio.get_running_loop().time()) > self._allowances[parties[1]]

    def _sum(self, parties: Parties, now: float) -> int:
        total, since = self._sums.get(parties, (0, now))
        if total <= 0:
            return total
        elapsed_ms, period_ms = int((now - since) * 1_000), limits.ALLOWANCE_PERIOD_S * 1_000
        return max(0, total - self._allowances[parties[1]] * elapsed_ms // period_ms)
