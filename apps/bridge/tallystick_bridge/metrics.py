"""The relayer's Prometheus metrics.

They contain only counts and times, never IDs or amounts. docs/reference/metrics.md lists them.
"""

from collections.abc import Callable
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram

from tallystick import ReturnReason

_PREFIX: Final = "tallystick_bridge_"
GAUGES: Final = {
    "open": "1 if the route is making offers, else 0",
    "ledger_away": "1 if one of the route's ledgers is unreachable, else 0",
    "room": "Number of maximum-size payments that the funds and limits allow",
    "under_way": "Number of open holds",
    "waiting": "Number of open holds whose payment is blocked",
    "oldest_seconds": "Age of the oldest open hold",
    "refunds_waiting": "Number of refunds not yet forwarded to payers",
}
ALARMS: Final = ("paid_not_captured", "expired", "too_many_returns")
OUTCOMES: Final = ("paid", "refunded", *(reason.name.lower() for reason in ReturnReason))


class Metrics:
    def __init__(self) -> None:
        registry = self.registry = CollectorRegistry()
        self.gauges = {
            name: Gauge(_PREFIX + name, text, ["route"], registry=registry)
            for name, text in GAUGES.items()
        }
        self.payments = Counter(
            f"{_PREFIX}payments",
            "Finished payments: `paid`, `refunded`, or the reason for returning them",
            ["route", "outcome"],
            registry=registry,
        )
        self.alarms = Counter(
            f"{_PREFIX}alarms",
            f"Events that need an operator's attention: {', '.join(ALARMS)}",
            ["route", "kind"],
            registry=registry,
        )
        self.arrival = Histogram(
            f"{_PREFIX}arrival_seconds",
            "Time from detecting a hold to paying the payee",
            ["route"],
            registry=registry,
        )


class RouteMetrics:
    def __init__(self, metrics: Metrics, route: str) -> None:
        """Initializes the counters to zero, so that the first event shows as an increase."""
        self._all, self._route = metrics, route
        for kind in ALARMS:
            metrics.alarms.labels(route, kind)
        for outcome in OUTCOMES:
            metrics.payments.labels(route, outcome)
        metrics.arrival.labels(route)

    def register_gauge(self, name: str, read: Callable[[], float]) -> None:
        """Makes a gauge report the result of `read` on each scrape."""
        self._all.gauges[name].labels(self._route).set_function(read)

    def set(self, **values: float) -> None:
        for name, value in values.items():
            self._all.gauges[name].labels(self._route).set(value)

    def count_outcome(self, outcome: str) -> None:
        self._all.payments.labels(self._route, outcome.lower()).inc()

    def alarm(self, kind: str) -> None:
        self._all.alarms.labels(self._route, kind).inc()

    def observe_latency(self, after_s: float) -> None:
        """Records the seconds from detecting a hold to paying its payee."""
        self._all.arrival.labels(self._route).observe(after_s)
