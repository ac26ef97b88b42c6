"""Reports what needs a person: as gauges, in the log, and for `gateway status` and the console.

The first worker of each replica runs the checks. Memory and labels do not grow with the API keys.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from tallystick import (
    AccessDenied,
    AsyncClient,
    ConnectionFailed,
    InvalidArgument,
    NoLeader,
    TallystickError,
    Unpriced,
)
from tallystick.renewals.expiries import Expiry
from tallystick.texts.timestamps import format_instant
from tallystick_gateway import background, limits
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.disputes import read_disputes
from tallystick_gateway.billing.ledger_health import LedgerHealth
from tallystick_gateway.billing.payer import Payee, ProviderState
from tallystick_gateway.hub.registry import ProviderRegistry
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.monitoring import expiry_scan
from tallystick_gateway.monitoring.call_checks import CallChecks
from tallystick_gateway.monitoring.card_check import card_problems
from tallystick_gateway.monitoring.claim_check import ClaimCheck
from tallystick_gateway.monitoring.cost_check import CostCheck
from tallystick_gateway.monitoring.discount_check import discount_problems
from tallystick_gateway.monitoring.expiry_scan import ExpiryKind, ExpiryScan, Found
from tallystick_gateway.monitoring.node_check import node_problems
from tallystick_gateway.monitoring.problem_list import announce, clock_jump
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.routing.catalog import Catalog
from tallystick_gateway.store import audit_log, outbox, status, uncharged_calls
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.audit_log import LOST_CHANGE
from tallystick_gateway.store.payments import Payments, backlog
from tallystick_gateway.top_up import chargebacks
from tallystick_gateway.top_up.diagnosis import explain_failure, explain_pending, owner_option
from tallystick_ledger.state_rows import AccountFlags
from tallystick_ledger.time_zones import DAY_NS

_LOG: Final = logging.getLogger("tallystick.gateway")
MAX_LISTED: Final = limits.MAX_LISTED_PROBLEMS
START_AFTER_S: Final = 2.0  # so that the first calls need not wait for the checks
_REST_FACTOR: Final = 3  # a long scan then runs a quarter of the time
_LEADER_ATTEMPTS: Final = 3
_PENDING_S: Final = 300  # as in deploy/prometheus/alerts.yml
# Renewals that the webhook announces, because the whole gateway depends on them.
_OWN_RENEWALS: Final = {
    ProblemKind.GATEWAY_KEY_DUE,
    ProblemKind.FLOAT_KEY_DUE,
    ProblemKind.ZONE_DUE,
}
_SUMMARIES: Final = {ProblemKind.CLAIMS_LEFT_OUT, ProblemKind.PROVIDER_CLAIMS_LEFT_OUT}
_LOSS_NOTICE_NS: Final = 4 * DAY_NS
_RESTORE_NOTICE_NS: Final = 4 * DAY_NS  # a restore decision is valid for three days


class CheckResults:
    """The results of one check, by kind. `due` has each listed problem by its ID."""

    def __init__(self) -> None:
        self.due: dict[ExpiryKind | None, dict[str, Problem]] = {
            kind: {} for kind in (None, *ExpiryKind)
        }
        self.left_out_count = 0
        self.ends_s = dict.fromkeys(ExpiryKind, inf)
        self.ratios = dict.fromkeys(ExpiryKind, inf)

    def add(self, kind: ExpiryKind, expiry: Expiry, problem: Problem, now_ns: int) -> None:
        if expiry.ends_ns:
            self.ends_s[kind] = min(self.ends_s[kind], expiry.ends_ns / 1e9)
        if expiry.total:
            self.ratios[kind] = min(self.ratios[kind], expiry.left / expiry.total)
        if state := expiry.state(now_ns):
            self.note(problem.kind.of(**problem.values, **expiry.figures, state=state), kind)

    def note(self, problem: Problem, kind: ExpiryKind | None = None) -> None:
        if len(self.due[kind]) < MAX_LISTED or problem.kind in _SUMMARIES:
            self.due[kind][problem.id] = problem
        elif problem.id not in self.due[kind]:
            self.left_out_count += 1


_Check = Callable[[CheckResults], Awaitable[None]]


class Watchdog:
    def __init__(
        self,
        client: AsyncClient,
        database: AsyncDatabase,
        providers: ProviderRegistry,
        catalog: Catalog,
        scan: ExpiryScan,
        calls: CallChecks,
        claims: ClaimCheck,
        ledger: LedgerHealth,
        metrics: Metrics,
    ) -> None:
        self._client = client
        self._database = database
        self._providers = providers
        self._metrics = metrics
        self._catalog = catalog
        self._costs = CostCheck(catalog, AmountFormat(client, catalog.settings.unit), client.now_ns)
        self._calls = calls
        self._ledger = ledger
        self._checks: dict[str, _Check] = {
            "the leader": self._check_leader,
            "the nodes": self._check_nodes,
            "disputes": self._check_disputes,
            "claims": partial(self._collect, claims.problems),
            "uncharged calls": self._check_uncharged,
            "top-ups": self._check_top_ups,
            "settings": self._check_settings,
            "the providers' accounts": self._check_accounts,
            "rate cards": self._check_rate_cards,
            "the vendors' prices": self._check_costs,
            "discounts": self._check_discounts,
            "removed providers": self._check_removals,
            "the providers' prices": self._check_offers,
            "the webhook": self._check_webhook,
            "restores": self._check_restores,
            "the rules": self._check_rules,
            "lost changes": self._check_lost_changes,
            "the gateway's expiries": partial(self._scan, scan.gateway_expiries),
            "the customers' expiries": partial(self._scan, scan.customer_expiries),
        }
        # Of each check, the last complete run and the current one.
        self._findings = {name: [CheckResults()] for name in self._checks}
        self._failures: dict[str, Problem] = {}
        self._logged_ns: dict[str, int] = {}
        self._alerted: set[str] = set()
        self._has_news = calls.findings.has_changed
        metrics.checks_failing.set_function(lambda: len(self._failures))
        for kind in ExpiryKind:
            metrics.renewals_due.labels(kind).set_function(partial(self._count_due, kind))
            metrics.seconds_left.labels(kind).set_function(partial(self._seconds_left, kind))
            metrics.amount_left.labels(kind).set_function(partial(self._amount_left_ratio, kind))

    async def run(self) -> None:
        checks = (partial(self._check, name) for name in self._checks)
        await asyncio.gather(
            *(background.repeat(each, expiry_scan.EVERY_S, START_AFTER_S) for each in checks),
            background.repeat(self._report, 0, START_AFTER_S),
        )

    async def _check(self, name: str) -> float:
        """Runs one check, and returns how long to pause at least."""
        started_at, found, rest_s = time.monotonic(), CheckResults(), 0.0
        self._findings[name] = [self._findings[name][0], found]
        try:
            await self._checks[name](found)
        except (ConnectionFailed, NoLeader):
            self._failures[name] = ProblemKind.LEDGER_UNREACHABLE.of()
        except TallystickError as error:
            self._failures[name] = ProblemKind.CHECK_FAILED.of(error=error.details)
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
        now_ns = self._client.now_ns()
        current = *self._failures.values(), *self._calls.problems(), *clock_jump()
        problems = {each.id: each for each in current}
        for kind in (None, *ExpiryKind):
            problems |= self._due_renewals(kind)
        if count := sum(runs[0].left_out_count for runs in self._findings.values()):
            summary = ProblemKind.PROBLEMS_LEFT_OUT.of(count=f"{count:,}")
            problems[summary.id] = summary
        logged = {
            x: at for x, at in self._logged_ns.items() if x in problems and now_ns < at + DAY_NS
        }
        for subject in (each for each in problems if each not in logged):
            _LOG.warning("%s", problems[subject])
        self._logged_ns = dict.fromkeys(problems, now_ns) | logged
        publish = partial(status.write_problems, self._database.blocking, [*problems.values()])
        with suppress(TallystickError):  # the poll reports an outage
            await self._database.run(publish)
            self._alerted &= problems.keys()
            for problem in problems.values():
                await self._alert(problem, now_ns)
                self._alerted.add(problem.id)

    async def _alert(self, problem: Problem, now_ns: int) -> None:
        """Notes a problem in the audit log, which the webhook and a shop's backup follow."""
        notify, values = partial(audit_log.notify, self._database.blocking), problem.values
        is_serious = problem.kind.stops_calls or problem.kind in _OWN_RENEWALS
        is_urgent = is_serious and self._catalog.settings.webhook
        if problem.kind is ProblemKind.INFLATED_COUNTS:
            model, ratio = values["model"], float(values["ratio"])
            alert = "alert.inflated_counts", values["provider"], f"{model} {now_ns // DAY_NS}"
            await self._database.run(partial(notify, *alert, model=model, ratio=ratio))
        elif problem.id not in self._alerted and (
            is_urgent or problem.kind is ProblemKind.UNCHECKED_OUTPUT
        ):
            await self._database.run(partial(announce, self._database.blocking, problem, now_ns))

    def _all_findings(self) -> Iterator[CheckResults]:
        return (each for runs in self._findings.values() for each in runs)

    def _due_renewals(self, kind: ExpiryKind | None) -> dict[str, Problem]:
        # Copied, because scrapes come from another thread.
        return {x: due for each in self._all_findings() for x, due in each.due[kind].copy().items()}

    def _count_due(self, kind: ExpiryKind) -> int:
        return min(MAX_LISTED, len(self._due_renewals(kind)))

    def _seconds_left(self, kind: ExpiryKind) -> float:
        return max(
            0, min(each.ends_s[kind] for each in self._all_findings()) - self._client.now_ns() / 1e9
        )

    def _amount_left_ratio(self, kind: ExpiryKind) -> float:
        return max(0, min(each.ratios[kind] for each in self._all_findings()))

    async def _scan(self, scan: Callable[[], Found], found: CheckResults) -> None:
        async for kind, expiry, problem in scan():
            found.add(kind, expiry, problem, self._client.now_ns())

    async def _check_leader(self, found: CheckResults) -> None:
        """Adds a problem to `found` if the ledger has no leader with a quorum.

        The other checks would not notice, because followers answer their reads. This check makes
        several attempts, because a single failure may be only an election.
        """
        for _ in range(_LEADER_ATTEMPTS):
            if await self._ledger.has_quorum():
                return
            await asyncio.sleep(limits.PROBE_EVERY_S)
        found.note(ProblemKind.LEDGER_UNREACHABLE.of())

    async def _check_nodes(self, found: CheckResults) -> None:
        async for problem in node_problems(self._client, self._database, self._catalog.settings):
            found.note(problem)

    async def _check_disputes(self, found: CheckResults) -> None:
        deadlines_ns = [
            row.deadline_ns
            for provider in [*self._providers]
            for row in await read_disputes(self._client, provider.payee) or ()
            if row.is_open_at(self._client.now_ns())
        ]
        if deadlines_ns:
            count, when = f"{len(deadlines_ns):,}", format_instant(min(deadlines_ns))
            found.note(ProblemKind.DISPUTES_OPEN.of(count=count, time=when))

    async def _collect(
        self, problems: Callable[[], AsyncIterator[Problem]], found: CheckResults
    ) -> None:
        async for problem in problems():
            found.note(problem)

    async def _check_uncharged(self, found: CheckResults) -> None:
        read = partial(uncharged_calls.latest, self._database.blocking, 1)
        for call in await self._database.run(read):
            if self._client.now_ns() < (time_ns := call.time * 10**9) + _LOSS_NOTICE_NS:
                found.note(ProblemKind.CALLS_UNCHARGED.of(time=format_instant(time_ns)))

    async def _check_top_ups(self, found: CheckResults) -> None:
        database, settings = self._database.blocking, self._catalog.settings
        waiting = await self._database.run(partial(backlog, database))
        self._metrics.top_ups_pending.set(waiting.pending_count)
        self._metrics.top_up_wait.set(waiting.oldest_pending_s)
        self._metrics.top_ups_failed.set(waiting.failed_count + waiting.held_count)
        causes = await explain_pending(self._client, database, settings)
        for cause in causes:
            found.note(cause)
        if waiting.oldest_pending_s > _PENDING_S and not causes:
            found.note(ProblemKind.PAYMENTS_STUCK.of(count=f"{waiting.pending_count:,}"))
        amounts = AmountFormat(self._client, settings.unit)
        for credit in await self._database.run(Payments(database).open):
            if credit.failure:
                found.note(explain_failure(credit, amounts))
        if settings.top_up and settings.top_up.stripe:
            for problem in await self._database.run(partial(chargebacks.problems, database)):
                found.note(problem)

    async def _check_rules(self, found: CheckResults) -> None:
        if (state := await self._client.rules()).is_upgrade_due:
            found.note(ProblemKind.OLD_RULES.of(version=state.version))

    async def _check_settings(self, found: CheckResults) -> None:
        catalog = self._catalog
        if catalog.settings_error:
            found.note(ProblemKind.SETTINGS_NOT_APPLIED.of(error=catalog.settings_error))
        if catalog.needs_restart:
            found.note(ProblemKind.RESTART_NEEDED.of(settings=", ".join(catalog.needs_restart)))
        for model in catalog.routes.errors:
            is_sold = model in catalog.routes.running
            kind = ProblemKind.ROUTE_NOT_APPLIED if is_sold else ProblemKind.ROUTE_DISABLED
            found.note(kind.of(model=model, error=catalog.routes.describe_error(model)))
        for model, route in catalog.routes.running.items():
            if not route.prices_confirmed:
                found.note(ProblemKind.DEFAULT_PRICES.of(model=model))

    async def _check_accounts(self, found: CheckResults) -> None:
        settings = self._catalog.settings
        for each in [*self._providers]:
            payee = each.payee
            if payee.state & (ProviderState.PAUSED | ProviderState.REMOVED):
                continue
            if kind := await self._why_unpayable(payee):
                owner = owner_option(settings, payee.signer.principal)
                account = {"account": payee.account.hex(), "unit": settings.unit, "owner": owner}
                found.note(kind.of(provider=each.name, **account))
            elif each.is_suspended:
                found.note(ProblemKind.PROVIDER_SUSPENDED.of(provider=each.name))

    async def _why_unpayable(self, payee: Payee) -> ProblemKind | None:
        """Returns why the ledger would refuse payments to a payee, or None if no cause is known."""
        try:
            row = await self._client.accounts.get(payee.account, signer=payee.signer)
            if row is None or row.is_frozen:  # accounts are never deleted, so None is unexpected
                return ProblemKind.ACCOUNT_FROZEN
            if row.flags & AccountFlags.CLOSED:
                return ProblemKind.ACCOUNT_CLOSED
            netting = await self._client.netting.get(row.unit, signer=payee.signer)
            # Only a deferred unit has netting, and in such a unit only members can be paid.
            if netting and all(each.account != row.account for each in netting.members):
                return ProblemKind.NOT_A_NETTING_MEMBER
        except AccessDenied:
            # A provider leaves a hub by revoking the hub's key, which is not a fault of the hub.
            if payee.is_own:
                raise
        return None

    async def _check_rate_cards(self, found: CheckResults) -> None:
        async for problem in card_problems(self._catalog):
            found.note(problem)

    async def _check_discounts(self, found: CheckResults) -> None:
        seller = self._providers.own.payee
        async for problem in discount_problems(self._database, self._catalog, seller):
            found.note(problem)

    async def _check_costs(self, found: CheckResults) -> None:
        for problem in await self._costs.problems():
            found.note(problem)

    async def _check_removals(self, found: CheckResults) -> None:
        removals = await self._database.run(partial(status.read_removals, self._database.blocking))
        selling = {x.name for x in self._providers if x.is_selling}
        for name in removals.keys() - selling:
            reason, time_s = removals[name]
            when = format_instant(time_s * 10**9)
            found.note(ProblemKind.PROVIDER_REMOVED.of(provider=name, time=when, reason=reason))
        self._metrics.providers_removed.set(len(found.due[None]))

    async def _check_offers(self, found: CheckResults) -> None:
        unaccepted = Counter({each.name: 0 for each in self._providers})
        offers = {(x.provider, x.model): x for x in self._catalog.upstreams if x.accepted}
        for (provider, model), each in offers.items():
            if len(found.due[None]) >= MAX_LISTED:
                break
            if not provider.is_selling:
                continue
            offer, problem = {"provider": provider.name, "model": model}, ""
            if each.accepted and each.prices is None:
                with suppress(Unpriced, InvalidArgument):
                    problem = each.accepted.problem(await provider.cards.pricing(each.sold_as))
            if problem:
                unaccepted[provider.name] += 1
                found.note(ProblemKind.PRICES_NOT_ACCEPTED.of(**offer, reason=problem))
        for name, count in unaccepted.items():
            self._metrics.unaccepted.labels(name).set(count)

    async def _check_webhook(self, found: CheckResults) -> None:
        if self._catalog.settings.webhook:
            wait_s = await self._database.run(partial(outbox.wait_s, self._database.blocking))
            self._metrics.webhook_wait.set(wait_s)
            if wait_s > _PENDING_S:
                found.note(ProblemKind.WEBHOOK_BEHIND.of(count=f"{wait_s // 60:,}"))

    async def _check_restores(self, found: CheckResults) -> None:
        if restore := await self._client.history.restore_since(0):
            self._metrics.restored_at.set(restore.epoch / 1e9)
            if self._client.now_ns() < restore.epoch + _RESTORE_NOTICE_NS:
                kind = ProblemKind.LEDGER_RESTORED
                if not self._catalog.settings.console:
                    kind = ProblemKind.LEDGER_RESTORED_WITHOUT_CONSOLE
                found.note(kind.of(time=format_instant(restore.epoch)))

    async def _check_lost_changes(self, found: CheckResults) -> None:
        read = partial(audit_log.latest, self._database.blocking, LOST_CHANGE, MAX_LISTED)
        since_ns = 0  # only a console can mark a loss as done
        if not self._catalog.settings.console:
            since_ns = self._client.now_ns() - _LOSS_NOTICE_NS
        for each in await self._database.run(read):
            if each.time * 10**9 >= since_ns:
                values = {"customer": each.subject, "entry": each.number}
                found.note(ProblemKind.CHANGE_LOST.of(**values, advice=each.text("problem")))
