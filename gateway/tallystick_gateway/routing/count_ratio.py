"""Tracks by how much a provider's token counts for one model exceed the hub's, weighted by price.

A customer can choose prompts for which an honest count looks too high. So the customer with the
highest ratio is left out of the one that applies to the others. Anybody can pay by x402,
also a customer with an API key, so those calls are shown but do not affect routing.
"""

import time
from dataclasses import dataclass
from typing import Final

from tallystick_gateway import limits

BY_X402: Final = b""  # in place of a customer


@dataclass(slots=True)
class _Sums:
    reported: float = 0.0
    recounted: float = 0.0
    calls: int = 0  # at most RATIO_CALLS
    expires_at: float = 0.0

    @property
    def ratio(self) -> float:
        return self.reported / self.recounted


class CountRatio:
    """One worker's measurements. All ratios are at least 1, and have two decimals."""

    def __init__(self) -> None:
        self._customers: dict[bytes, _Sums] = {}
        self._shared, self._valid_until = 1.0, 0.0

    def add(self, customer: bytes, reported: int, recounted: int) -> None:
        """Records a call's cost by the provider's counts and by the hub's."""
        if not reported:
            return
        sums, now = self._customers.pop(customer, None), time.monotonic()
        sums = sums if sums and now < sums.expires_at else _Sums()
        sums.reported = sums.reported * limits.RATIO_DECAY + reported
        sums.recounted = sums.recounted * limits.RATIO_DECAY + max(1, min(reported, recounted))
        sums.calls = min(sums.calls + 1, limits.RATIO_CALLS)
        sums.expires_at = now + limits.RATIO_LIFE_S
        self._customers[customer], self._valid_until = sums, 0.0
        if len(self._customers) > limits.RATIO_CUSTOMERS:
            del self._customers[next(iter(self._customers))]

    def for_customer(self, customer: bytes) -> float:
        """Returns the factor on the price in a customer's routing."""
        if not self._customers:
            return 1.0
        if (now := time.monotonic()) > self._valid_until:
            keyed = [x for x in self._current() if x is not self._customers.get(BY_X402)]
            self._shared, self._valid_until = _mean(keyed[:-1]) or 1.0, now + 60
        own = None if customer == BY_X402 else self._customers.get(customer)
        return max(self._shared, _mean([own] if own and now < own.expires_at else []) or 1.0)

    @property
    def shown(self) -> float | None:
        """The ratio for people, or None after too few calls. It belongs to a single customer only
        if no other has made enough calls.
        """
        current = self._current() if self._customers else []
        return _mean(current[:-1]) or _mean(current)

    def _current(self) -> list[_Sums]:
        now, known = time.monotonic(), [*self._customers.values()]  # scrapes use another thread
        return sorted((x for x in known if now < x.expires_at), key=lambda x: x.ratio)


def _mean(customers: list[_Sums]) -> float | None:
    calls = sum(each.calls for each in customers)
    if calls < limits.RATIO_CALLS:
        return None
    return round(sum(each.ratio * each.calls for each in customers) / calls, 2)
