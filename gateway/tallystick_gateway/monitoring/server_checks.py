"""Finds the model servers that fail valid calls.

A customer's failed call proves nothing, because a request can provoke any error. So it only leads
to a test call that the gateway writes itself, and that call decides. An upstream that serves its
calls and lists its models gets no test calls.
"""

import asyncio
import json
import time
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from tallystick_gateway import background, limits
from tallystick_gateway.errors import ApiError, UpstreamError, drop_frames
from tallystick_gateway.monitoring.findings import Findings
from tallystick_gateway.problems import Problem, ProblemKind
from tallystick_gateway.routing.catalog import Catalog, Upstream
from tallystick_gateway.routing.health import CallForm
from tallystick_gateway.server_faults import ServerFault
from tallystick_gateway.upstreams import discovery
from tallystick_gateway.upstreams.client import Upstreams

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
_OF_ALL_FORMS: Final = {ServerFault.UNREACHABLE, ServerFault.TLS, ServerFault.TIMEOUT}
_MAY_BE_OF_FORM: Final = {ServerFault.NO_MODEL, ServerFault.REFUSED}
_REFUSALS: Final = {ServerFault.CREDIT, ServerFault.ACCESS, ServerFault.BUSY, ServerFault.REFUSED}
# A server with one of these problems may be able to serve other customers.
_INCONCLUSIVE: Final = {ProblemKind.SERVER_STALLS, ProblemKind.SERVER_REFUSES_CAP}
_GENERATING_APIS: Final = ("chat/completions", "responses", "messages", "completions")


@dataclass(slots=True)
class _TestState:
    """The tests of one upstream in this worker.

    Attributes:
        key: The key of its finding.
        task: The latest test.
        paused_until: When the next test may start.
        failed_at: When a test last failed.
        passed_at: When the latest test passed, if it did.
        listed_at: Since when this worker knows of the finding, if there is one.
        was_busy: Whether this worker had calls running when the latest test started.
    """

    key: str
    task: asyncio.Task[None] | None = None
    paused_until: float = -inf
    failed_at: float = -inf
    passed_at: float = inf
    listed_at: float = inf
    was_busy: bool = False


class ServerChecks:
    """`retests` is set in one worker of each replica, which notices a cure without any calls."""

    def __init__(
        self, catalog: Catalog, upstreams: Upstreams, findings: Findings, *, retests: bool
    ) -> None:
        self._catalog = catalog
        self._upstreams = upstreams
        self._findings = findings
        self._retests = retests
        self._states: dict[tuple[str, str], _TestState] = {}
        self._unlisted_since: dict[str, float] = {}  # by address

    async def close(self) -> None:
        tasks = [each.task for each in self._states.values() if each.task]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def check(self) -> None:
        """Applies the findings to this worker's routing, and starts the tests that are due."""
        for upstream in self._catalog.upstreams:
            health, state = upstream.health, self._state(upstream)
            if health.succeeded_at > state.listed_at:
                self._findings.put(state.key, None)
            self._apply_finding(upstream)
            suspicion = health.suspicion
            is_suspect = suspicion and time.monotonic() >= suspicion[1] + limits.TEST_AFTER_S
            is_tester = self._retests or state.task is not None
            if (is_tester and state.listed_at < inf) or (is_suspect and not health.fails_tests):
                self._start_test(upstream)

    async def probe(self) -> dict[str, bool]:
        """Returns whether each server is up, by address: it lists its models, or serves calls."""
        servers: dict[str, list[Upstream]] = {}
        for each in self._catalog.upstreams:
            servers.setdefault(each.route.upstream, []).append(each)
        listed = await self._upstreams.check(each[-1].route for each in servers.values())
        now, before = time.monotonic(), self._unlisted_since
        unlisted = {url: before.get(url, now) for url in servers if not listed[url].is_up}
        self._unlisted_since = unlisted
        serving = await asyncio.gather(*(self._serves(servers[x], unlisted[x]) for x in unlisted))
        return dict.fromkeys(servers, True) | dict(zip(unlisted, serving, strict=True))

    async def _serves(self, upstreams: list[Upstream], unlisted_since: float) -> bool:
        """Whether a server's latest evidence is a success. Outdated evidence leads to a test."""
        upstream = max(upstreams, key=lambda each: each.health.succeeded_at)
        health, state = upstream.health, self._state(upstream)
        oldest = max(unlisted_since, time.monotonic() - limits.UNLISTED_TEST_S)
        if health.succeeded_at < oldest and (test := self._start_test(upstream)):
            await asyncio.wait([test], timeout=limits.UPSTREAM_CHECK_S / 2)
        serves_low_caps = self._listed_kind(state) is ProblemKind.SERVER_REFUSES_CAP
        return serves_low_caps or health.succeeded_at > state.failed_at

    def _listed_kind(self, state: _TestState) -> ProblemKind | None:
        finding = self._findings.get(state.key)
        return finding.kind if finding else None

    def _state(self, upstream: Upstream) -> _TestState:
        if (name := (upstream.model, upstream.id)) not in self._states:
            self._states[name] = _TestState(self._findings.server_key(upstream))
        return self._states[name]

    def _apply_finding(self, upstream: Upstream) -> None:
        health, state = upstream.health, self._state(upstream)
        kind = self._listed_kind(state)
        is_listed = kind is not None
        if kind is ProblemKind.SERVER_STALLS:
            health.fails_tests = health.stalls_several_customers
        else:
            health.fails_tests = is_listed and kind not in _INCONCLUSIVE
        if state.listed_at < inf and not is_listed:  # some worker has seen a success
            state.failed_at = -inf
        state.listed_at = min(state.listed_at, time.monotonic()) if is_listed else inf

    def _start_test(self, upstream: Upstream) -> asyncio.Task[None] | None:
        state = self._state(upstream)
        is_running = state.task is not None and not state.task.done()
        if is_running or time.monotonic() < state.paused_until or not upstream.provider.is_selling:
            return None
        state.task = asyncio.create_task(background.supervise(partial(self._test, upstream)))
        return state.task

    async def _test(self, upstream: Upstream) -> None:
        health, state, started_at = upstream.health, self._state(upstream), time.monotonic()
        finding = self._findings.get(state.key)
        form = _form_of(finding) if finding else health.suspicion and health.suspicion[0]
        health.suspicion = None
        # A finding has the form that failed, because another worker may have made it.
        is_supported = form and (finding or form._replace(cap=0) in health.supported)
        forms = [form] if form and is_supported else _possible_forms(upstream, form)
        was_busy, state.was_busy = state.was_busy, health.running > 0
        fault, last_form = await self._call_until_served(upstream, forms)
        now = time.monotonic()
        state.paused_until = now + limits.TEST_PAUSE_S
        is_queued = fault is ServerFault.TIMEOUT and health.output_at > started_at
        if health.succeeded_at > started_at or is_queued:
            return
        if fault is ServerFault.CAP:
            form, is_supported = last_form, True
        elif fault is ServerFault.TIMEOUT:
            fault = self._judge_timeout(state, had_calls_before=was_busy)
        if fault is None and health.fails_several_customers(since=state.passed_at):
            fault = ServerFault.FAILED  # it fails only longer calls, as when it lacks memory
            state.passed_at = now
        elif fault is None:
            health.passed_test()
            state.passed_at = now
        else:
            is_first = state.failed_at <= health.succeeded_at and not finding
            state.failed_at, state.passed_at = now, inf
            if is_first and fault not in {ServerFault.TIMEOUT, ServerFault.STALL}:
                health.suspect(form or forms[0])
                state.paused_until = now + limits.TEST_AFTER_S
                return
        problem = fault and _problem(upstream, fault, form if is_supported else None)
        self._findings.put(state.key, problem)
        self._apply_finding(upstream)

    def _judge_timeout(self, state: _TestState, *, had_calls_before: bool) -> ServerFault:
        """A test that may have queued behind a customer's call does not prove a hang."""
        kind = self._listed_kind(state)
        if kind is not None and kind not in _INCONCLUSIVE:
            return ServerFault.TIMEOUT
        is_of_other_worker = kind is ProblemKind.SERVER_STALLS and not had_calls_before
        return ServerFault.STALL if state.was_busy or is_of_other_worker else ServerFault.TIMEOUT

    async def _call_until_served(
        self, upstream: Upstream, forms: list[CallForm]
    ) -> tuple[ServerFault | None, CallForm]:
        """Returns the most specific fault, or None once a call succeeds, and the last form."""
        faults = []
        for form in forms:
            fault = await self._call_with_caps(upstream, form)
            if fault is None or fault is ServerFault.CAP:
                return fault, form
            faults.append(fault)
            if fault in _OF_ALL_FORMS:
                break
        return next((each for each in faults if each not in _MAY_BE_OF_FORM), faults[0]), form

    async def _call_with_caps(self, upstream: Upstream, form: CallForm) -> ServerFault | None:
        """Tries the form's cap, if it has one. After a failure, a short call shows the cause."""
        with_cap = None
        if form.cap and (with_cap := await self._call(upstream, form)) is None:
            return None
        fault = await self._call(upstream, form._replace(cap=0))
        if fault is ServerFault.REFUSED and upstream.route.max_output:
            fault = await self._call(upstream, form._replace(cap=limits.TEST_REASONING_TOKENS))
        return ServerFault.CAP if fault is None and with_cap in _REFUSALS else fault

    async def _call(self, upstream: Upstream, form: CallForm) -> ServerFault | None:
        route = upstream.route.model_copy(update={"stream_upstream": form.is_stream})
        try:
            async with asyncio.timeout(min(limits.TEST_TIMEOUT_S, route.answer_timeout_s)):
                await discovery.check_call(
                    self._upstreams, route, upstream.model, form.api, form.cap
                )
        except TimeoutError:
            return ServerFault.TIMEOUT
        except ApiError as error:
            drop_frames(error)
            return error.fault if isinstance(error, UpstreamError) else ServerFault.REFUSED
        return None


def _possible_forms(upstream: Upstream, failed: CallForm | None) -> list[CallForm]:
    """Returns the forms to try if the failed call's form may be one that the server never had."""
    if not upstream.route.max_output:
        forms = [CallForm(api, is_stream=False) for api in ("embeddings", "rerank")]
    else:
        first = bool(failed and failed.is_stream)
        forms = [CallForm(api, x) for api in _GENERATING_APIS for x in (first, not first)]
    forms.sort(key=lambda each: each not in upstream.health.supported)
    return [each._replace(cap=failed.cap if failed else 0) for each in forms]


def _problem(upstream: Upstream, fault: ServerFault, form: CallForm | None) -> Problem:
    values = {"url": upstream.route.upstream, "provider": upstream.provider.name}
    values["form"] = json.dumps(form)
    kind = _PROBLEMS[fault]
    if upstream.joined_provider and kind not in {ProblemKind.SERVER_DOWN, *_INCONCLUSIVE}:
        return ProblemKind.PROVIDER_FAILS.of(**values, state=kind.value.cause)
    return kind.of(**values)


def _form_of(finding: Problem) -> CallForm | None:
    fields = json.loads(finding.values["form"])
    return CallForm(*fields) if fields else None
