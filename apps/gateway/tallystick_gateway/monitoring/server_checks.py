"""Makes the test calls that `routing/server_state.py` asks for, and shares their findings with the
other workers. It judges nothing itself.
"""

import asyncio
import json
import time
from dataclasses import dataclass
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.monitoring.findings import Findings
from tallystick_gateway.problems.errors import ApiError, UpstreamError, drop_frames, log_bug
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.problems.server_faults import SILENT_FAULTS, ServerFault
from tallystick_gateway.routing.catalog import Catalog, Upstream
from tallystick_gateway.routing.diagnosis import CallForm, Cap, Diagnosis, Finding
from tallystick_gateway.routing.health import UpstreamHealth
from tallystick_gateway.routing.server_state import (
    PARTIAL_FAULTS,
    Answered,
    ListMissing,
    RouteChanged,
    Shared,
    Tick,
)
from tallystick_gateway.upstreams import discovery
from tallystick_gateway.upstreams.client import Attempt, Upstreams

_PROBLEMS: Final = {
    ServerFault.UNREACHABLE: ProblemKind.SERVER_DOWN,
    ServerFault.TLS: ProblemKind.SERVER_TLS,
    ServerFault.TIMEOUT: ProblemKind.SERVER_HANGS,
    ServerFault.STALL: ProblemKind.SERVER_STALLS,
    ServerFault.CAP: ProblemKind.SERVER_REFUSES_CAP,
    ServerFault.KEY: ProblemKind.SERVER_REJECTS_KEY,
    ServerFault.CREDIT: ProblemKind.SERVER_OUT_OF_CREDIT,
    ServerFault.ACCESS: ProblemKind.SERVER_DENIES_ACCESS,
    ServerFault.BUSY: ProblemKind.SERVER_BUSY,
    ServerFault.NO_MODEL: ProblemKind.SERVER_LACKS_MODEL,
    ServerFault.REFUSED: ProblemKind.SERVER_REFUSES,
    ServerFault.FAILED: ProblemKind.SERVER_FAILS,
    ServerFault.BAD_RESPONSE: ProblemKind.SERVER_BAD_RESPONSES,
}
_FAULTS_BY_CAUSE: Final = {kind.value.cause: fault for fault, kind in _PROBLEMS.items()}


@dataclass(slots=True)
class _Watch:
    """One upstream as this worker last saw it.

    Attributes:
        upstream: With the route of that time.
        key: The key of its problem among the findings.
        problem: What was stored under that key.
        finding: What its state listed.
        task: The latest test.
        follows_silence: Whether that test was planned because a call had no output.
        timeout: That of its running call.
    """

    upstream: Upstream
    key: str
    problem: Problem | None = None
    finding: Finding | None = None
    task: asyncio.Task[None] | None = None
    follows_silence: bool = False
    timeout: asyncio.Timeout | None = None

    def end_queued_test(self) -> None:
        """Ends a test for silence once a real call has had output, which proves the same.

        The test has only queued behind that call. If it ran, it would push the call's prompt out
        of the cache of a server with one slot.
        """
        if self.follows_silence and self.timeout and not self.timeout.expired():
            health = self.upstream.health
            test, output_at = health.state.test, health.tally.output_at
            if test is None or (output_at is not None and output_at > test.started_at):
                self.timeout.reschedule(0)

    def cancel_test(self) -> None:
        if self.task:
            self.task.cancel()


class ServerChecks:
    """`retests` is set in one worker of each replica, which notices a cure without any calls."""

    def __init__(
        self,
        catalog: Catalog,
        upstreams: Upstreams,
        findings: Findings,
        metrics: Metrics,
        *,
        retests: bool,
    ) -> None:
        self._catalog = catalog
        self._upstreams = upstreams
        self._findings = findings
        self._metrics = metrics
        self._retests = retests
        self._watches = dict[UpstreamHealth, _Watch]()
        self._unlisted_since: dict[str, float] = {}  # by address

    async def close(self) -> None:
        for watch in self._watches.values():
            watch.cancel_test()
        tasks = [each.task for each in self._watches.values() if each.task]
        await asyncio.gather(*tasks, return_exceptions=True)

    async def check(self) -> None:
        """Exchanges findings with the other workers, and starts the tests that are due."""
        self._follow_catalog()
        for watch in self._watches.values():
            self._share(watch)
            watch.end_queued_test()
            self._start_due_test(watch)

    async def probe(self) -> dict[str, bool]:
        """Returns whether each server is up, by address: it lists its models, or serves calls.

        A server that scales to zero is not asked, and counts as up.
        """
        servers: dict[str, list[Upstream]] = {}
        assumed = {each.route.upstream: True for each in self._catalog.upstreams}
        for each in self._catalog.upstreams:
            if not each.route.scales_to_zero:
                servers.setdefault(each.route.upstream, []).append(each)
        listed = await self._upstreams.check(each[-1].route for each in servers.values())
        now, before = time.monotonic(), self._unlisted_since
        unlisted = {url: before.get(url, now) for url in servers if not listed[url].is_up}
        self._unlisted_since = unlisted
        serving = await asyncio.gather(
            *(self._serves(servers[x], unlisted[x], listed[x].status) for x in unlisted)
        )
        return assumed | dict(zip(unlisted, serving, strict=True))

    async def _serves(self, upstreams: list[Upstream], unlisted_since: float, status: int) -> bool:
        """Whether a server's latest evidence is a success. Outdated evidence leads to a test."""
        health = max((each.health for each in upstreams), key=lambda x: x.worked_at or 0)
        oldest = max(unlisted_since, time.monotonic() - limits.UNLISTED_TEST_S)
        if health.worked_at is None or health.worked_at < oldest:
            self._follow_catalog()
            health.handle(ListMissing(ServerFault.FAILED if status else ServerFault.UNREACHABLE))
            watch = self._watches.get(health)
            if watch and (test := self._start_due_test(watch)):
                await asyncio.wait([test], timeout=limits.UPSTREAM_CHECK_S / 2)
        if fault := health.state.fault:
            return fault is ServerFault.CAP
        return health.worked_at is not None

    def _follow_catalog(self) -> None:
        current = {each.health: each for each in self._catalog.upstreams}
        for removed in self._watches.keys() - current.keys():
            self._watches.pop(removed).cancel_test()
        for health, upstream in current.items():
            if health not in self._watches:
                self._watches[health] = _Watch(upstream, self._findings.server_key(upstream))
            watch = self._watches[health]
            old, new, watch.upstream = watch.upstream.route, upstream.route, upstream
            if old is not new and old != new:
                watch.cancel_test()
                health.tally.forget_calls()
                is_same_kind = bool(old.max_output) == bool(new.max_output)
                health.handle(RouteChanged(is_same_kind and old.model == new.model))

    def _share(self, watch: _Watch) -> None:
        """Stores this worker's new finding, or else adopts that of another worker."""
        health, stored = watch.upstream.health, self._findings.get(watch.key)
        if (own := health.state.listed) != watch.finding:
            stored = _problem(watch.upstream, own) if own else None
            self._findings.put(watch.key, stored)
        elif stored != watch.problem:
            health.handle(Shared(_finding(stored) if stored else None, self._retests))
        watch.problem, watch.finding = stored, health.state.listed

    def _start_due_test(self, watch: _Watch) -> asyncio.Task[None] | None:
        upstream = watch.upstream
        is_running = watch.task and not watch.task.done()
        if is_running or upstream.route.scales_to_zero or not upstream.provider.is_selling:
            return None
        planned = upstream.health.state.planned
        watch.follows_silence = planned is not None and planned.cause.fault in SILENT_FAULTS
        upstream.health.handle(Tick(generates=upstream.route.max_output > 0))
        if upstream.health.state.test is None:
            return None
        watch.task = asyncio.create_task(self._run_test(watch))
        return watch.task

    async def _run_test(self, watch: _Watch) -> None:
        upstream = watch.upstream
        while test := upstream.health.state.test:
            answer = await self._call(watch, upstream, test)
            self._metrics.tested(upstream.provider.name, upstream.model, answer.fault)
            upstream.health.handle(answer)
        self._share(watch)

    async def _call(self, watch: _Watch, upstream: Upstream, test: Diagnosis) -> Answered:
        route = upstream.route.model_copy(update={"stream_upstream": test.form.is_stream})
        cap = min(test.cap.tokens, route.default_cap) if test.cap.is_added else test.cap.tokens
        attempt, fault, retry_after_s = Attempt(), None, 0.0
        try:
            timeout_s = min(limits.TEST_TIMEOUT_S, route.answer_timeout_s)
            async with asyncio.timeout(timeout_s) as watch.timeout:
                await discovery.check_call(
                    self._upstreams, route, upstream.model, test.form.api, cap, attempt
                )
        except TimeoutError:
            fault = ServerFault.TIMEOUT
        except UpstreamError as error:
            drop_frames(error)
            fault, retry_after_s = error.fault, error.retry_after_s
        except ApiError:
            fault = ServerFault.REFUSED
        except Exception as error:  # noqa: BLE001 - without an answer, the test would not back off
            log_bug(error)
            fault = ServerFault.BAD_RESPONSE
        finally:
            watch.timeout = None
        return Answered(fault, attempt.was_sent, retry_after_s, upstream.health.running > 0)


def _problem(upstream: Upstream, finding: Finding) -> Problem:
    """A form that the server has served is stored too, so that any worker can repeat the test."""
    form = None
    if finding.form and finding.form in upstream.health.state.forms:
        form = [*finding.form, *(finding.cap or [0])]
    values = {"url": upstream.route.upstream, "provider": upstream.provider.name}
    values["form"] = json.dumps(form)
    kind = _PROBLEMS[finding.fault]
    if upstream.joined_provider and finding.fault not in {ServerFault.UNREACHABLE, *PARTIAL_FAULTS}:
        return ProblemKind.PROVIDER_FAILS.of(**values, state=kind.value.cause)
    return kind.of(**values)


def _finding(problem: Problem) -> Finding:
    cause = problem.values.get("state", problem.wording.cause)
    fault = _FAULTS_BY_CAUSE.get(cause, ServerFault.FAILED)
    if not (stored := json.loads(problem.values["form"])):
        return Finding(fault)
    api, is_stream, tokens, *is_added = stored  # 0.7.0 did not store the last field
    return Finding(fault, CallForm(api, is_stream), Cap(tokens, all(is_added)) if tokens else None)
