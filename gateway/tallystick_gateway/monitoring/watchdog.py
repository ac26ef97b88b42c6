"""Reports what needs a person: as gauges, in the log, and for `gateway status` and the console.

The first worker of each replica runs the checks. Memory and labels do not grow with the API keys.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from tallystick import AsyncClient, InvalidArgument, TallystickError, Unpriced
from tallystick.statements._expiries import DAY_NS, Expiry
from tallystick.statements._restores import restore_since
from tallystick.texts.timestamps import format_instant
from tallystick_gateway import background
from tallystick_gateway.customers.after_restore import LOST_CHANGE
from tallystick_gateway.hub.registry import ProviderRegistry
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.monitoring import expiry_scan
from tallystick_gateway.monitoring.expiry_scan import ExpiryKind, ExpiryScan, Found
from tallystick_gateway.routing.catalog import Catalog
from tallystick_gateway.store import audit_log, outbox, status
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.payments import backlog

_LOG: Final = logging.getLogger("tallystick.gateway")
MAX_LISTED: Final = 100  # of each kind; more would help nobody who reads them
START_AFTER_S: Final = 2.0  # so that the first calls need not wait for the checks
_REST_FACTOR: Final = 3  # a long scan then runs a quarter of the time
_PENDING_S: Final = 300  # as in deploy/prometheus/alerts.yml


class CheckResults:
    """The results of one check, by kind. `due` has each sentence by its subject."""

    def __init__(self) -> None:
        self.due: dict[ExpiryKind | None, dict[str, str]] = {
            kind: {} for kind in (None, *ExpiryKind)
        }
        self.ends_s = dict.fromkeys(ExpiryKind, inf)
        self.ratios = dict.fromkeys(ExpiryKind, inf)

    def add(self, kind: ExpiryKind, expiry: Expiry, now_ns: int) -> None:
        if expiry.ends_ns:
            self.ends_s[kind] = min(self.ends_s[kind], expiry.ends_ns / 1e9)
        if expiry.total:
            self.ratios[kind] = min(self.ratios[kind], expiry.left / expiry.total)
        if len(self.due[kind]) < MAX_LISTED and (problem := expiry.problem(now_ns)):
            self.due[kind][expiry.subject] = problem

    def note(self, subject: str, rest: str) -> None:
        self.due[None][subject] = f"{subject} {rest}"


_Check = Callable[[CheckResults], Awaitable[None]]


class Watchdog:
    def __init__(
        self,
        client: AsyncClient,
        database: AsyncDatabase,
        providers: ProviderRegistry,
        catalog: Catalog,
        scan: ExpiryScan,
        metrics: Metrics,
    ) -> None:
        self._client = client
        self._database = database
        self._providers = providers
        self._metrics = metrics
        self._catalog = catalog
        self._lost_calls_command = "console lost-calls" if catalog.settings.console else "reconcile"
        self._checks: dict[str, _Check] = {
            "top-ups": self._check_top_ups,
            "removed providers": self._check_removals,
            "the providers' prices and counts": self._check_offers,
            "the webhook": self._check_webhook,
            "restores": self._check_restores,
            "the gateway's expiries": partial(self._scan, scan.gateway_expiries),
            "the customers' expiries": partial(self._scan, scan.customer_expiries),
        }
        # Of each check, the last complete run and the current one.
        self._findings = {name: [CheckResults()] for name in self._checks}
        self._failures: dict[str, str] = {}
        self._logged_ns: dict[str, int] = {}
        self._has_news = asyncio.Event()
        metrics.checks_failing.set_function(lambda: len(self._failures))
        for kind in ExpiryKind:
            metrics.renewals_due.labels(kind).set_function(partial(self._count_due, kind))
            metrics.seconds_left.labels(kind).set_function(partial(self._seconds_left, kind))
            metrics.amount_left.labels(kind).set_function(partial(self._amount_left_ratio, kind))

    async def run(self) -> None:
        checks = (partial(self._check, name) for name in self._checks)
        await asyncio.gather(
            *(background.repeat(each, expiry_scan.EVERY_S, START_AFTER_S) for each in checks),
            background.repeat(self._report, 0),
        )

    async def _check(self, name: str) -> float:
        """Runs one check, and returns how long to pause at least."""
        started_at, found, rest_s = time.monotonic(), CheckResults(), 0.0
        self._findings[name] = [self._findings[name][0], found]
        try:
            await self._checks[name](found)
        except TallystickError as error:
            self._failures[name] = f"Cannot check {name}: {error.details}"
        else:
            self._findings[name] = [found]
            self._failures.pop(name, None)
            rest_s = _REST_FACTOR * (time.monotonic() - started_at)
        self._has_news.set()
        return rest_s

    async def _report(self) -> None:
        """Waits for a check, publishes the problems, and logs each of them once a day."""
        await self._has_news.wait()
        self._has_news.clear()
        now_ns, problems = self._client.now_ns(), dict(self._failures)
        for kind in (None, *ExpiryKind):
            problems |= self._due_renewals(kind)
        logged = {
            x: at for x, at in self._logged_ns.items() if x in problems and now_ns < at + DAY_NS
        }
        for subject in (each for each in problems if each not in logged):
            _LOG.warning("%s", problems[subject])
        self._logged_ns = dict.fromkeys(problems, now_ns) | logged
        publish = partial(status.write_problems, self._database.blocking, [*problems.values()])
        with suppress(TallystickError):  # the poll reports an outage
            await self._database.run(publish)

    def _all_findings(self) -> Iterator[CheckResults]:
        return (each for runs in self._findings.values() for each in runs)

    def _due_renewals(self, kind: ExpiryKind | None) -> dict[str, str]:
        # Copied, because scrapes come from another thread.
        return {
            x: text for each in self._all_findings() for x, text in each.due[kind].copy().items()
        }

    def _count_due(self, kind: ExpiryKind) -> int:
        return min(MAX_LISTED, len(self._due_renewals(kind)))

    def _seconds_left(self, kind: ExpiryKind) -> float:
        return max(
            0, min(each.ends_s[kind] for each in self._all_findings()) - self._client.now_ns() / 1e9
        )

    def _amount_left_ratio(self, kind: ExpiryKind) -> float:
        return max(0, min(each.ratios[kind] for each in self._all_findings()))

    async def _scan(self, scan: Callable[[], Found], found: CheckResults) -> None:
        async for kind, expiry in scan():
            found.add(kind, expiry, self._client.now_ns())

    async def _check_top_ups(self, found: CheckResults) -> None:
        metrics, advice = self._metrics, "`tallystick top-up list` shows why."
        waiting = await self._database.run(partial(backlog, self._database.blocking))
        failed = waiting.failed_count + waiting.held_count
        metrics.top_ups_pending.set(waiting.pending_count)
        metrics.top_up_wait.set(waiting.oldest_pending_s)
        metrics.top_ups_failed.set(failed)
        if waiting.oldest_pending_s > _PENDING_S:
            found.note("Pending top-ups:", f"{waiting.pending_count:,}. {advice}")
        if failed:
            found.note("Top-ups that failed or are held for review:", f"{failed:,}. {advice}")

    async def _check_removals(self, found: CheckResults) -> None:
        removals = await self._database.run(partial(status.read_removals, self._database.blocking))
        selling = {x.name for x in self._providers if x.is_selling}
        for name in removals.keys() - selling:
            found.note(f"The provider {name}", f"was removed: it {removals[name]}.")
        self._metrics.providers_removed.set(len(found.due[None]))

    async def _check_offers(self, found: CheckResults) -> None:
        unaccepted = Counter({each.name: 0 for each in self._providers})
        offers = {(x.provider, x.model): x for x in self._catalog.upstreams if x.accepted}
        for (provider, model), each in offers.items():
            if len(found.due[None]) >= MAX_LISTED:
                break
            subject, problem = f"The provider {provider.name}", ""
            if each.accepted and each.prices is None:
                with suppress(Unpriced, InvalidArgument):
                    problem = each.accepted.problem(await provider.cards.pricing(each.sold_as))
            if problem:
                unaccepted[provider.name] += 1
                advice = f"See `tallystick gateway accept-provider {provider.name} --dry-run`."
                found.note(f"{subject} gets no calls for {model}:", f"{problem}. {advice}")
            if (ratio := each.ratio.shown or 1) > 1 + each.route.recount_tolerance / 100:
                rest = f"{ratio:.2f} times the tokens that the hub counts."
                found.note(f"{subject} reports for {model}", rest)
                once = f"{model} {self._client.now_ns() // DAY_NS}"
                alert = self._database.blocking, "alert.inflated_counts", provider.name, once
                await self._database.run(
                    partial(audit_log.notify, *alert, model=model, ratio=ratio)
                )
        for name, count in unaccepted.items():
            self._metrics.unaccepted.labels(name).set(count)

    async def _check_webhook(self, found: CheckResults) -> None:
        if self._catalog.settings.webhook:
            wait_s = await self._database.run(partial(outbox.wait_s, self._database.blocking))
            self._metrics.webhook_wait.set(wait_s)
            if wait_s > _PENDING_S:
                found.note("The webhook", f"is {wait_s // 60:,} minutes behind. The log says why.")

    async def _check_restores(self, found: CheckResults) -> None:
        if restore := await restore_since(self._client, 0):
            self._metrics.restored_at.set(restore.epoch / 1e9)
            if (
                self._client.now_ns() < restore.epoch + 4 * DAY_NS
            ):  # a decision is valid for three days
                command = self._lost_calls_command
                subject = (
                    f"The ledger was restored as decided on {format_instant(restore.epoch)} UTC."
                )
                found.note(subject, f"`tallystick {command}` lists the calls that it lost.")
                await self._check_lost_changes(found, since_s=restore.epoch // 10**9)

    async def _check_lost_changes(self, found: CheckResults, since_s: int) -> None:
        read = partial(audit_log.latest, self._database.blocking, LOST_CHANGE, MAX_LISTED)
        for each in await self._database.run(read):
            if each.time >= since_s:
                subject = f"The restore affects {each.subject} (audit log entry {each.number})."
                found.note(subject, each.text("problem"))
