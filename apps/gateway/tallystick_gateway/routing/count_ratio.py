"""Tracks what a provider's calls to one model really cost, and how much of that was checked.

The ratio that people see sums over all customers. Routing uses only a customer's own calls, so that
no customer can steer another's. Callers who pay by x402 can be anybody, and have no calls of their
own. These are statistics, not money, so they are floats.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from tallystick import Meter, Unpriced, Usage
from tallystick_gateway import limits

BY_X402: Final = b""  # in place of a customer


class CallCost(NamedTuple):
    """What one call costs by the provider's counts, in minor units.

    Attributes:
        reported: The whole cost.
        checked: The part of `reported` that the hub has checked.
        excess: The part of `checked` that is for too many tokens.
        obscured: The part of `reported` that is unchecked because of the provider's own output.
    """

    reported: int
    checked: int = 0
    excess: int = 0
    obscured: int = 0


@dataclass(slots=True)
class _Sums:
    """Costs of recent calls. Each new call lowers the weight of the earlier calls."""

    calls: int = 0
    reported: float = 0.0
    fair: float = 0.0

    def add(self, reported: int, excess: int) -> None:
        self.calls += 1
        self.reported = self.reported * limits.RATIO_DECAY + reported
        self.fair = self.fair * limits.RATIO_DECAY + max(1, reported - excess)


@dataclass(slots=True)
class _History:
    """One customer's recent calls. `tokens` has their fair counts, weighted like the sums."""

    whole: _Sums = field(default_factory=_Sums)
    checked: _Sums = field(default_factory=_Sums)
    tokens: dict[Meter, float] = field(default_factory=dict)
    expires_at: float = 0.0

    def add(self, cost: CallCost, usage: Usage) -> None:
        self.whole.add(cost.reported, cost.excess)
        if cost.checked:
            self.checked.add(cost.checked, cost.excess)
        self.tokens = {meter: count * limits.RATIO_DECAY for meter, count in self.tokens.items()}
        for meter, count in usage:
            self.tokens[meter] = self.tokens.get(meter, 0) + count
        self.expires_at = time.monotonic() + limits.RATIO_LIFE_S

    def spread(self, plain: Usage) -> Usage:
        """Returns plain input and output, divided among the meters as in the recent calls."""
        counts = dict(plain)
        for plain_meter, tokens in plain:
            weights = {x: each for x, each in self.tokens.items() if x.group is plain_meter.group}
            total = sum(weights.values()) or 1
            for meter in weights.keys() - {plain_meter}:
                counts[meter] = int(tokens * (weights[meter] / total))
                counts[plain_meter] -= counts[meter]
        return Usage(counts)


class CountRatio:
    """One worker's measurements.

    Attributes:
        revenue: What the calls since the worker's start have cost, in minor units.
        checked_revenue: The part of `revenue` that the hub has checked.
        calls: The number of those calls.
        checked_calls: How many of them were checked, at least in part.
    """

    def __init__(self) -> None:
        self.revenue = self.checked_revenue = self.calls = self.checked_calls = 0
        self._recent_cost = self._recent_obscured = 0.0
        self._customers: dict[bytes, _History] = {}  # the latest caller is last

    def add(self, customer: bytes, cost: CallCost, fair: Usage) -> None:
        """Records a call. `fair` is its usage without the excess, which is not paid."""
        if not cost.reported:
            return
        self.revenue += cost.reported - cost.excess
        self.checked_revenue += max(0, cost.checked - cost.excess)
        self.calls += 1
        self.checked_calls += bool(cost.checked)
        self._recent_cost = self._recent_cost * limits.RATIO_DECAY + cost.reported
        self._recent_obscured = self._recent_obscured * limits.RATIO_DECAY + cost.obscured

        history = self._history_of(customer) or _History()
        history.add(cost, fair)
        self._customers.pop(customer, None)
        self._customers[customer] = history
        if len(self._customers) > limits.RATIO_CUSTOMERS:
            del self._customers[next(iter(self._customers))]

    def expected_cost(self, customer: bytes, plain: Usage, price: Callable[[Usage], int]) -> float:
        """Returns what the provider would ask of a customer for plain input and output.

        The result is at least the listed price: a rival that has not been tried may give the same
        cache discounts.
        """
        listed, history = price(plain), self._history_of(customer)
        if customer == BY_X402 or history is None or history.whole.calls < limits.RATIO_CALLS:
            return listed
        inflation = round(history.whole.reported / history.whole.fair, 2)
        if (spread := history.spread(plain)) != plain:
            with suppress(Unpriced):  # a newer rate card has a gap for one of the meters
                return max(listed, price(spread)) * inflation
        return listed * inflation

    @property
    def shown(self) -> float | None:
        """The reported over the fair cost of what was checked, or None after too few checks."""
        now, histories = time.monotonic(), [*self._customers.values()]  # scrapes use another thread
        sums = [each.checked for each in histories if now < each.expires_at]
        if sum(each.calls for each in sums) < limits.RATIO_CALLS:
            return None
        return round(sum(each.reported for each in sums) / sum(each.fair for each in sums), 2)

    def is_inflated(self, tolerance_percent: float) -> bool:
        return (self.shown or 1) > 1 + tolerance_percent / 100

    @property
    def is_mostly_obscured(self) -> bool:
        """Whether the provider's own output has left most of its recent revenue unchecked."""
        return self.calls >= limits.FINDING_CALLS and 2 * self._recent_obscured > self._recent_cost

    def _history_of(self, customer: bytes) -> _History | None:
        history = self._customers.get(customer)
        return history if history and time.monotonic() < history.expires_at else None
