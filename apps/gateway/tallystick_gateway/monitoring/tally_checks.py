"""Lists what one worker's tallies of real calls show. It changes no routing and no price."""

import time
from collections.abc import Callable
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.facts.lookup import FactLookup
from tallystick_gateway.monitoring.findings import Findings
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind, translatable
from tallystick_gateway.problems.server_faults import ServerFault
from tallystick_gateway.routing.catalog import Catalog, Upstream
from tallystick_gateway.upstreams.server_check import read_lists

_NO_CONNECTION: Final = translatable("the connection fails")
_DENIED: Final = translatable("the server denies access")
_SERVER_ERROR: Final = translatable("the server fails, or sends an invalid response")
_REASONS: Final = {
    ServerFault.UNREACHABLE: _NO_CONNECTION,
    ServerFault.TLS: _NO_CONNECTION,
    ServerFault.KEY: _DENIED,
    ServerFault.ACCESS: _DENIED,
    ServerFault.CREDIT: translatable("the account has too little credit or quota"),
    ServerFault.BUSY: translatable("the server is overloaded, or a rate limit is reached"),
}


class TallyChecks:
    def __init__(
        self,
        catalog: Catalog,
        amounts: AmountFormat,
        findings: Findings,
        worker_index: int,
        now_ns: Callable[[], int],
    ) -> None:
        self._catalog = catalog
        self._amounts = amounts
        self._findings = findings
        self._index = worker_index
        self._facts = FactLookup(now_ns)

    async def check(self) -> None:
        findings = self._findings
        for upstream in self._catalog.upstreams:
            findings.put(findings.failures_key(upstream, self._index), _many_failures(upstream))
            if call_count := upstream.health.tally.uncapped_count:
                findings.judge(findings.cap_key(upstream), _low_cap(upstream), call_count)
        # A server's list of models has the currency of the costs that it reports.
        resold = [each.route for each in self._catalog.upstreams if each.health.tally.sales]
        await read_lists(self._facts, resold, limits.DISCOVERY_S)
        for upstream in self._catalog.upstreams:
            if sale_count := upstream.health.tally.sale_count:
                findings.judge(findings.cost_key(upstream), self._loss(upstream), sale_count)

    def _loss(self, upstream: Upstream) -> Problem | None:
        url, (_, decimals) = upstream.route.upstream, self._amounts.decimals
        tally, unit = upstream.health.tally, self._amounts.symbol
        share = tally.earned_share(unit, decimals, self._facts.currency_of(url))
        if share is None or 100 * share >= limits.BELOW_COST_PERCENT:
            return None
        return ProblemKind.CALLS_BELOW_COST.of(
            model=upstream.model,
            url=url,
            percent=round(100 * share),
            prices=upstream.route.prices,  # so that marking it as done accepts only these prices
        )


def _low_cap(upstream: Upstream) -> Problem | None:
    if not upstream.health.tally.has_unanswered(upstream.route):
        return None
    return ProblemKind.CAP_BEFORE_ANSWER.of(model=upstream.model, tokens=upstream.route.base_cap)


def _many_failures(upstream: Upstream) -> Problem | None:
    health = upstream.health
    found = health.tally.failing_calls(time.monotonic())
    if found is None or health.state.listed:  # that problem is more exact
        return None
    values = {"model": upstream.model, "url": upstream.route.upstream, "count": found.call_count}
    if found.fault is ServerFault.CAP:
        return ProblemKind.MANY_UNCAPPED_CALLS_FAIL.of(**values, tokens=upstream.route.default_cap)
    return ProblemKind.MANY_CALLS_FAIL.of(**values, reason=_REASONS.get(found.fault, _SERVER_ERROR))
