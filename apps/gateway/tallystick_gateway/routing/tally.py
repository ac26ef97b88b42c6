"""The recent real calls of one upstream in one worker. It reads no clock, and does no I/O."""

from collections import Counter, defaultdict, deque
from decimal import Decimal
from enum import Enum, auto
from typing import Final, NamedTuple

from cachetools import FIFOCache

from tallystick_gateway import limits
from tallystick_gateway.apis.vendor_cost import VendorCost
from tallystick_gateway.problems.server_faults import ServerFault
from tallystick_gateway.settings import Route

# An invalid request, a missing API or a slow model has these results on a healthy server too.
_NOT_COUNTED: Final = {ServerFault.REFUSED, ServerFault.NO_MODEL, ServerFault.TIMEOUT}


class Failure(Enum):
    """How a call has failed, whatever the cause."""

    ERROR = auto()  # a server error, a broken connection or the route's timeout
    REFUSAL = auto()
    REFUSED_CAP = auto()  # a refusal that may be about the output cap
    SILENCE = auto()  # the call has had no output, and may still be running


class FailingCalls(NamedTuple):
    """`fault` is CAP for the refusals of calls to which the gateway has added the cap."""

    fault: ServerFault
    call_count: int


class Tally:
    """Served calls, failures by cause, revenue and the vendor's cost. Times are monotonic.

    Attributes:
        output_at: When a call was last served, or a long call last made progress; None if never.
        streak: The number of failures since the last served call.
        sales: The revenue in minor units and the cost of the latest calls with a reported cost.
        sale_count: The number of such calls so far.
        uncapped_count: The number of served calls that got the route's default cap.
    """

    def __init__(self) -> None:
        self.output_at: float | None = None
        self.streak = 0
        self._served_cap, self._served_cap_at = 0, 0.0  # the highest of the recent calls
        self.sales = deque[tuple[int, VendorCost]](maxlen=limits.TALLY_SALES)
        self.sale_count = self.uncapped_count = 0
        self._cut_off_by = deque[Route | None](maxlen=limits.TALLY_CALLS)
        # Each customer's latest calls, so that a busy customer does not hide another's failures.
        self._calls = FIFOCache[bytes, deque[tuple[float, ServerFault | None]]](
            limits.TALLY_CUSTOMERS
        )
        # When the latest few customers have failed, since the last served call.
        self._unserved: dict[Failure, dict[bytes, float]] = {}

    def add_served(self, customer: bytes, cap: int, now: float) -> None:
        if not self.has_served_cap(cap + 1, now):
            self._served_cap, self._served_cap_at = cap, now
        self.output_at, self.streak = now, 0
        self._unserved.clear()
        self._add_call(customer, None, now)

    def add_failed(self, customer: bytes, how: Failure, fault: ServerFault, now: float) -> None:
        self.streak += 1
        latest = self._unserved.setdefault(how, {})
        latest.pop(customer, None)
        latest[customer] = now
        if len(latest) > limits.UNHEALTHY_CUSTOMERS:  # more would change no result
            del latest[next(iter(latest))]
        if how is not Failure.SILENCE and fault not in _NOT_COUNTED:
            self._add_call(customer, fault, now)

    def add_sale(self, revenue: int, cost: VendorCost) -> None:
        self.sales.append((revenue, cost))
        self.sale_count += 1

    def add_uncapped(self, cut_off_by: Route | None) -> None:
        """Counts a call that named no cap, with its route if that cap left it without an answer."""
        self._cut_off_by.append(cut_off_by)
        self.uncapped_count += 1

    def has_unanswered(self, route: Route) -> bool:
        """Whether this route's default cap has left one of the latest calls without an answer."""
        return route in self._cut_off_by

    def forget_calls(self) -> None:
        """Starts `failing_calls` again, after the likely cure of the failures so far."""
        self._calls.clear()

    def has_served_cap(self, cap: int, now: float) -> bool:
        """Whether a recent call was served with at least this output cap."""
        return self._served_cap >= cap and now < self._served_cap_at + limits.TALLY_S

    def unserved(self, how: Failure, since: float | None = None) -> list[bytes]:
        """Returns the last few customers with such a failure, if no call was served after it."""
        latest = [*self._unserved.get(how, {}).items()]  # metrics are read on another thread
        return [customer for customer, at in latest if since is None or at > since]

    def has_several(self, how: Failure, since: float | None = None) -> bool:
        """Whether several customers are `unserved`. One alone could have caused its failures."""
        return len(self.unserved(how, since)) >= limits.UNHEALTHY_CUSTOMERS

    def failing_calls(self, now: float) -> FailingCalls | None:
        """Returns the most frequent cause for which many calls fail, if any.

        The first failure must be old enough for test calls to have found an outage instead.
        """
        totals = Counter[bytes]()
        failures = defaultdict[ServerFault, Counter[bytes]](Counter)
        lasting = set()
        for customer, calls in self._calls.items():
            for at, fault in calls:
                if at < now - limits.TALLY_S:
                    continue
                totals[customer] += 1
                if fault is not None:
                    failures[fault][customer] += 1
                    if at <= now - 3 * limits.TEST_AFTER_S:
                        lasting.add(fault)
        found = [
            FailingCalls(fault, counts.total())
            for fault, counts in failures.items()
            if fault in lasting and _are_many(fault, counts, totals)
        ]
        return max(found, key=lambda each: each.call_count, default=None)

    def earned_share(self, unit: str, decimals: int, servers_unit: str) -> Decimal | None:
        """Returns revenue over cost, or None if too few calls have a cost in the seller's `unit`.

        `servers_unit` is the currency of a cost that names none, or empty if that is unknown.
        """
        sales = [(x, cost.amount) for x, cost in self.sales if (cost.unit or servers_unit) == unit]
        total_cost = sum(cost for _, cost in sales)
        if len(sales) < limits.MIN_COMPARED_SALES or not total_cost:
            return None
        return Decimal(sum(revenue for revenue, _ in sales)).scaleb(-decimals) / total_cost

    def _add_call(self, customer: bytes, fault: ServerFault | None, now: float) -> None:
        calls = self._calls.pop(customer, None) or deque(maxlen=limits.TALLY_CALLS)
        calls.append((now, fault))
        self._calls[customer] = calls


def _are_many(fault: ServerFault, failed: Counter[bytes], totals: Counter[bytes]) -> bool:
    """Whether failures are a large share of all calls, or of the calls of certain customers."""
    share = limits.MANY_FAILURES_SHARE
    counts = [*failed.values()]
    if failed.total() < share * totals.total():
        counts = [x for customer, x in failed.items() if x > 1 and x >= share * totals[customer]]
    if sum(counts) < limits.MANY_FAILURES:
        return False
    # One customer's bad requests must not turn another's single failure into an alarm.
    return fault is ServerFault.CAP or sum(counts) - max(counts) > 1
