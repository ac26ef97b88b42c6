"""A gateway's Prometheus metrics, served on their own port. See docs/reference/metrics.md."""

import logging
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from http import HTTPStatus
from math import isnan, nan
from typing import Final, Protocol

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    Metric,
    start_http_server,
)

from tallystick.prices.meters import Group
from tallystick_gateway import limits
from tallystick_gateway.billing.hold_journal import RecordedUsage
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.problems.server_faults import ServerFault

_LOG: Final = logging.getLogger("tallystick.gateway")
PREFIX: Final = "tallystick_gateway_"
_DIRECTIONS: Final = {Group.INPUT_TOKENS: "input", Group.OUTPUT_TOKENS: "output"}
# A model server's client errors are passed on. Nonstandard ones are counted as 400.
_CLIENT_ERRORS: Final = (status.value for status in HTTPStatus if 400 <= status < 500)
_STATUSES: Final = (200, *_CLIENT_ERRORS, 500, 502, 503, 504, 529)
# The gauges that are read from other parts of the gateway, with their descriptions.
GAUGES: Final = {
    "calls": "Calls that are running",
    "waiting": "Calls that are waiting for funds",
    "buffered_bytes": "The memory that requests and responses take of `max_buffered_bytes`",
    "overloaded": "1 while the gateway is overloaded",
    "ending": "Holds whose capture or release is still pending on the ledger",
    "uncharged": "Calls that were not charged. `tallystick gateway uncharged` lists them",
    "ledger_away": "1 while the ledger is unreachable",
    "database_away": "1 while the database is unreachable or read-only",
    "journal_full": "1 while the journal cannot be written",
}


class _Recounts(Protocol):
    """What the metrics read of a `CountRatio`."""

    revenue: int
    checked_revenue: int

    @property
    def shown(self) -> float | None: ...


class Metrics:
    """The metrics of one gateway. Labelled counters start at zero, so that their first event shows
    as an increase.
    """

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self._responses = self._counter("answers", "Responses by status", "status")
        self._tokens = self._counter("tokens", "Tokens of charged calls", "model", "direction")
        self.stream_errors = self._counter(
            "stream_errors", "Streams that ended with an error event", "model"
        )
        self.abandoned = self._counter(
            "abandoned", "Calls whose client disconnected before any output", "model"
        )
        self._estimates = self._counter("estimates", "Charges that are estimates", "model")
        self._loss = self._counter(
            "loss", "Cost that exceeded its hold and was not charged, in minor units", "model"
        )
        self._unknown = self._counter(
            "unknown_usage_fields", "Calls whose usage had an unknown field", "model"
        )
        self._register_provider_metrics()
        self.renewals_due = self._gauge(
            "renewals_due", "Things that are due for renewal, up to 100 of each kind", "kind"
        )
        self.seconds_left = self._gauge(
            "expiry_seconds_left", "Time until the first expiry, or +Inf", "kind"
        )
        self.amount_left = self._gauge(
            "amount_left_ratio", "The smallest share that is left of an amount, or +Inf", "kind"
        )
        self.checks_failing = self._gauge("checks_failing", "Periodic checks whose last run failed")
        self.top_ups_pending = self._gauge("top_ups_pending", "Payments that await their credit")
        self.top_up_wait = self._gauge("top_up_wait_seconds", "Age of the oldest pending payment")
        self.top_ups_failed = self._gauge(
            "top_ups_failed", "Payments that have failed or are held for review"
        )
        self.webhook_wait = self._gauge(
            "webhook_wait_seconds", "Age of the oldest entry that the webhook has not sent"
        )
        self.providers_removed = self._gauge(
            "providers_removed", "Providers that the hub has removed by itself in the last day"
        )
        self.restored_at = self._gauge(
            "restore_timestamp_seconds",
            "Unix time of the last decision to restore the ledger, or 0",
        )
        self.hold = Histogram(
            "tallystick_gateway_hold_seconds",
            "Time from a request to its hold, including any wait for funds",
            registry=self.registry,
        )
        self._logged_fields: set[tuple[str, str]] = set()
        self._quiet_until: dict[str, float] = {}
        for status in _STATUSES:
            self._responses.labels(status)

    def _register_provider_metrics(self) -> None:
        self.attempts = self._counter(
            "attempts",
            "Calls sent to providers: `served`, `refused` or `failed`",
            "provider",
            "outcome",
        )
        self._test_calls = self._counter(
            "test_calls",
            "Test calls to suspect servers: `served`, or the cause of the failure",
            "provider",
            "model",
            "outcome",
        )
        self._lowered = self._counter(
            "lowered_counts", "Calls with more reported tokens than they can have had", "provider"
        )
        self.count_ratio = self._offer_gauge(
            "count_ratio", "Reported over fair cost of checked tokens; absent without checks"
        )
        self.checked_share = self._offer_gauge(
            "checked_revenue_ratio", "Share of a provider's revenue that the recount has checked"
        )
        self.unaccepted = self._gauge(
            "unaccepted_prices", "Models that get no calls because of their prices", "provider"
        )
        self.arrears = self._gauge("arrears", "Uncollected commission, in minor units", "provider")
        self._suspended = self._gauge("suspended", "1 while arrears stop routing", "provider")
        self._unhealthy = self._gauge("unhealthy", "1 while an upstream is unhealthy", "provider")

    def add_models(self, models: Iterable[str]) -> None:
        by_model = (self.stream_errors, self.abandoned, self._estimates, self._loss, self._unknown)
        for model in models:
            for counter in by_model:
                counter.labels(model)
            for direction in _DIRECTIONS.values():
                self._tokens.labels(model, direction)

    def add_provider(
        self, name: str, is_suspended: Callable[[], float], is_unhealthy: Callable[[], float]
    ) -> None:
        for outcome in ("served", "refused", "failed"):
            self.attempts.labels(name, outcome)
        for each in (self.arrears, self._lowered, self.unaccepted):
            each.labels(name)
        self._suspended.labels(name).set_function(is_suspended)
        self._unhealthy.labels(name).set_function(is_unhealthy)

    def gauge(self, name: str, read: Callable[[], float]) -> None:
        """Exposes one of `GAUGES`, whose value is read at each scrape."""
        self._gauge(name, GAUGES[name]).set_function(read)

    def responded(self, status: int) -> None:
        _series(self._responses, status if status in _STATUSES else status // 100 * 100).inc()

    def attempted(self, provider: str, outcome: str) -> None:
        _series(self.attempts, provider, outcome).inc()

    def tested(self, provider: str, model: str, fault: ServerFault | None) -> None:
        self._test_calls.labels(provider, model, fault.name.lower() if fault else "served").inc()

    def charged(self, model: str, used: RecordedUsage, loss: int) -> None:
        for meter, count in used.usage:
            if meter.group in _DIRECTIONS:
                _series(self._tokens, model, _DIRECTIONS[meter.group]).inc(count)
        if used.is_estimate:
            self._estimates.labels(model).inc()
        if loss:
            self._loss.labels(model).inc(loss)

    def add_recount(self, provider: str, model: str, ratio: _Recounts) -> None:
        self.count_ratio.labels(provider, model).set_function(lambda: ratio.shown or nan)
        self.checked_share.labels(provider, model).set_function(
            lambda: ratio.checked_revenue / ratio.revenue if ratio.revenue else nan
        )

    def lowered(self, provider: str, model: str, hold: str) -> None:
        """Counts a call whose tokens exceeded the bounds, and logs that now and then."""
        _series(self._lowered, provider).inc()
        if time.monotonic() >= self._quiet_until.get(provider, 0):
            self._quiet_until[provider] = time.monotonic() + limits.LOWERED_LOG_EVERY_S
            _LOG.warning(
                "The provider %s reported more tokens for %s than the call %s can have had, or "
                "hidden reasoning that the hub does not allow. Those are not paid.",
                provider,
                model,
                hold,
            )

    def unknown_fields(self, model: str, names: Iterable[str]) -> None:
        """Counts a call with unknown usage fields, and logs each field once."""
        self._unknown.labels(model).inc()
        for name in names:
            key = model, name[:64]
            if (
                key not in self._logged_fields
                and len(self._logged_fields) < limits.MAX_LOGGED_FIELDS
            ):
                self._logged_fields.add(key)
                _LOG.warning("The usage of %s has the unknown field %r, which is ignored.", *key)

    def _counter(self, name: str, description: str, *labels: str) -> Counter:
        return Counter(f"{PREFIX}{name}", description, labels, registry=self.registry)

    def _gauge(self, name: str, description: str, *labels: str) -> Gauge:
        return Gauge(f"{PREFIX}{name}", description, labels, registry=self.registry)

    def _offer_gauge(self, name: str, description: str) -> Gauge:
        labels = "provider", "model"
        return _SparseGauge(f"{PREFIX}{name}", description, labels, registry=self.registry)


class _SparseGauge(Gauge):
    """A gauge that leaves out each series whose value is NaN."""

    def collect(self) -> Iterable[Metric]:
        for family in super().collect():
            family.samples = [each for each in family.samples if not isnan(each.value)]
            yield family


@lru_cache(limits.MAX_CACHE_ENTRIES)
def _series(counter: Counter, *labels: object) -> Counter:
    return counter.labels(*labels)


@contextmanager
def serve_metrics(address: str, registry: CollectorRegistry) -> Iterator[int]:
    """Serves metrics from a thread during the `with` statement, and yields the port.

    Raises:
        ConfigurationError: The address is in use, or not this machine's.
    """
    host, _, port = address.rpartition(":")
    try:
        server, thread = start_http_server(int(port), host.strip("[]"), registry=registry)
    except OSError as error:
        raise ConfigurationError(
            f"The gateway cannot serve its metrics at {address}: {error.strerror}."
        ) from error
    try:
        yield server.server_port
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
