"""Turns what one worker's calls show about token counts and disks into findings."""

from collections.abc import Iterator
from typing import Final

from tallystick import AsyncClient
from tallystick.texts.timestamps import format_instant
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.monitoring.findings import Findings
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.routing.catalog import Catalog, Upstream

_OF_OFFERS: Final = (ProblemKind.INFLATED_COUNTS, ProblemKind.UNCHECKED_OUTPUT)
_OF_WORKERS: Final = (ProblemKind.JOURNAL_FULL, ProblemKind.LEDGER_FULL)


class CallChecks:
    def __init__(
        self,
        client: AsyncClient,
        catalog: Catalog,
        holds: Holds,
        findings: Findings,
        worker_index: int,
        worker_count: int,
    ) -> None:
        self.findings = findings
        self._client = client
        self._catalog = catalog
        self._holds = holds
        self._index = worker_index
        self._worker_count = worker_count

    async def check(self) -> None:
        findings, journal = self.findings, self._holds.journal
        directory = self._catalog.settings.directory.resolve()
        for problem, applies in (
            (
                ProblemKind.JOURNAL_FULL.of(directory=directory),
                journal.is_full and not journal.is_writable(),
            ),
            (ProblemKind.LEDGER_FULL.of(), self._holds.health.is_full),
        ):
            key = findings.worker_key(problem.kind, self._index)
            findings.put(key, problem if applies else None)
        for upstream in self._catalog.upstreams:
            if upstream.joined_provider:
                self._check_counts(upstream)
        await findings.sync()

    def problems(self) -> Iterator[Problem]:
        """Yields all workers' findings about what is on sale. A server's models are combined."""
        findings, workers = self.findings, range(self._worker_count)
        selling = [each for each in self._catalog.upstreams if each.provider.is_selling]
        keys = [findings.worker_key(kind, index) for kind in _OF_WORKERS for index in workers]
        keys += [findings.offer_key(kind, each) for kind in _OF_OFFERS for each in selling]
        keys += [findings.failures_key(each, index) for each in selling for index in workers]
        keys += map(findings.cost_key, selling)
        keys += map(findings.cap_key, selling)
        yield from filter(None, map(findings.get, keys))
        failing: dict[str, tuple[Problem, list[str]]] = {}
        for each in selling:
            if problem := findings.get(findings.server_key(each)):
                failing.setdefault(problem.id, (problem, []))[1].append(each.model)
        for problem, models in failing.values():
            is_whole = problem.kind in {ProblemKind.SERVER_DOWN, ProblemKind.SERVER_TLS}
            served = (x.model for x in selling if x.route.upstream == problem.values["url"])
            yield problem.kind.of(
                **problem.values, models=", ".join(served if is_whole else models)
            )

    def _check_counts(self, upstream: Upstream) -> None:
        ratio, offer = upstream.ratio, {"provider": upstream.provider.name, "model": upstream.model}
        inflated_key, unchecked_key = (self.findings.offer_key(x, upstream) for x in _OF_OFFERS)
        inflated = unchecked = None
        if ratio.is_inflated(upstream.route.recount_tolerance):
            inflated = ProblemKind.INFLATED_COUNTS.of(**offer, ratio=f"{ratio.shown:.2f}")
        if ratio.is_mostly_obscured:
            now = format_instant(self._client.now_ns())
            unchecked = self.findings.get(unchecked_key) or ProblemKind.UNCHECKED_OUTPUT.of(
                **offer, time=now
            )
        self.findings.judge(inflated_key, inflated, ratio.checked_calls)
        self.findings.judge(unchecked_key, unchecked, ratio.calls)
