"""Judges a model server: `advance` maps a state, an event and the time to the next state. No I/O.

A customer's failed call proves nothing, because a request can provoke any error. So it only leads
to a test that the gateway writes itself. A served call outweighs any test.

| phase | entered when | listed | rank |
|---|---|---|---|
| HEALTHY | a call is served, or a test passes | no | kept |
| SUSPECT | a call fails or stalls, or the list of models is missing | no | kept |
| CONFIRMING | a test fails | no | kept |
| LIMITED | tests fail only with a high cap, or wait behind running calls | yes | kept |
| FAILING | a second test fails, or one times out or gets a long `Retry-After` | yes | last |

Whatever the phase, `is_demoted` also ranks a server last while it fails several customers.
"""

from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final, NamedTuple, TypeAlias

from tallystick_gateway import limits
from tallystick_gateway.problems.server_faults import ServerFault, VendorLimit
from tallystick_gateway.routing.diagnosis import CallForm, Cap, Diagnosis, Finding, Step, all_forms
from tallystick_gateway.routing.pacing import Cause, Evidence, Pacing
from tallystick_gateway.routing.tally import Failure, Tally

# A server with one of these faults may be able to serve other customers.
PARTIAL_FAULTS: Final = {ServerFault.STALL, ServerFault.CAP}


class Phase(Enum):
    HEALTHY = auto()
    SUSPECT = auto()
    CONFIRMING = auto()
    LIMITED = auto()
    FAILING = auto()


class Served(NamedTuple):
    """A real call with this output cap has completed."""

    form: CallForm
    cap: int


class Failed(NamedTuple):
    """A real call has failed. If it `had_output`, the server has its form."""

    how: Failure
    fault: ServerFault
    form: CallForm
    cap: Cap
    retry_after_s: float = 0.0
    had_output: bool = False
    limit: VendorLimit = VendorLimit.UNKNOWN

    @property
    def may_be_of_cap(self) -> bool:
        return self.how is Failure.REFUSED_CAP and self.limit is not VendorLimit.INPUT


class ListMissing(NamedTuple):
    """The server neither lists its models, nor has it served anything lately."""

    fault: ServerFault


class Tick(NamedTuple):
    """No test call is running, so a test may start. `generates` is false for embeddings."""

    generates: bool


class Answered(NamedTuple):
    """A test call has ended. `is_busy` if this worker has real calls running on the server."""

    fault: ServerFault | None
    is_billed: bool
    retry_after_s: float = 0.0
    is_busy: bool = False


class Shared(NamedTuple):
    """Another worker, or this one before a restart, has listed or ended a finding."""

    finding: Finding | None
    should_retest: bool


class RouteChanged(NamedTuple):
    """The route's settings or the server's key are new, and any test call was cancelled."""

    is_same_model: bool


Event: TypeAlias = Served | Failed | ListMissing | Tick | Answered | Shared | RouteChanged


class _Planned(NamedTuple):
    """The next test. It waits for `not_before`, and for the pause of its cause."""

    cause: Cause
    planned_at: float
    not_before: float
    form: CallForm | None = None
    cap: Cap | None = None


@dataclass(frozen=True, slots=True)
class ServerState:
    """What one worker believes about an upstream.

    Attributes:
        phase: See the module's table.
        finding: The result of the latest test, from CONFIRMING on.
        is_shared: Whether another worker has made that finding.
        planned: The next test, if one is wanted.
        test: The running test, whose current call the caller of `advance` must make.
        pacing: When tests may start.
        forms: Those that the server has served, in the order of their first success.
        first_step: REASONING if the model has needed it.
        passed_at: When a test last passed, unless a later test was answered with an error.
    """

    phase: Phase = Phase.HEALTHY
    finding: Finding | None = None
    is_shared: bool = False
    planned: _Planned | None = None
    test: Diagnosis | None = None
    pacing: Pacing = field(default_factory=Pacing)
    forms: tuple[CallForm, ...] = ()
    first_step: Step = Step.SHORT
    passed_at: float | None = None

    @property
    def listed(self) -> Finding | None:
        return None if self.phase is Phase.CONFIRMING else self.finding

    @property
    def fault(self) -> ServerFault | None:
        return self.finding.fault if self.finding else None

    @property
    def refused_cap(self) -> int:
        """The output cap that the server refuses although it serves short calls, or 0."""
        cap = self.finding.cap if self.finding else None
        return cap.tokens if cap and self.fault is ServerFault.CAP else 0


def advance(state: ServerState, event: Event, now: float, tally: Tally) -> ServerState:
    """Returns the state after an event. `tally` already has the event's call, and is only read."""
    match event:
        case Served():
            state = _after_served(_with_form(state, event.form), event)
        case Failed():
            state = _after_failed(state, event, now, tally)
        case ListMissing():
            if not (state.finding or state.test):
                state = _plan(state, _Planned(Cause(event.fault, Evidence.MODEL_LIST), now, now))
        case Tick():
            state = _after_tick(state, event, now, tally)
        case Answered():
            state = _after_answer(state, event, now, tally)
        case Shared():
            state = _adopt(state, event, now)
        case RouteChanged():
            state = _after_route_change(state, event, now)
    return state


def is_demoted(state: ServerState, now: float, tally: Tally) -> bool:
    """Whether the server is ranked last for all customers."""
    if state.phase is Phase.FAILING or tally.has_several(Failure.ERROR, now - limits.UNHEALTHY_S):
        return True
    test = state.test
    is_overdue = test and now > test.started_at + limits.OVERDUE_TEST_S and not _works(test, tally)
    if is_overdue or state.fault is ServerFault.STALL:
        return tally.has_several(Failure.SILENCE, state.passed_at)
    return False


def _after_served(state: ServerState, call: Served) -> ServerState:
    if state.phase is Phase.HEALTHY or call.cap < state.refused_cap:
        return state
    return _healthy(state)


def _after_failed(state: ServerState, call: Failed, now: float, tally: Tally) -> ServerState:
    if call.had_output:
        state = _with_form(state, call.form)
    if state.fault is call.fault:
        return state
    # A cap that a single customer has chosen is that customer's own problem.
    is_common = call.cap.is_added or tally.has_several(call.how)
    is_high = call.cap.tokens > limits.TEST_CALL_TOKENS
    cap = call.cap if call.may_be_of_cap and is_common and is_high else None
    # The request may have provoked the header, which must not stop the tests for long.
    wait_s = max(limits.TEST_AFTER_S, min(call.retry_after_s, limits.MAX_FREE_TEST_PAUSE_S))
    cause = Cause(call.fault, _evidence(state, call, now, tally), call.how, call.limit)
    return _plan(state, _Planned(cause, now, now + wait_s, call.form, cap))


def _evidence(state: ServerState, call: Failed, now: float, tally: Tally) -> Evidence:
    if state.refused_cap and call.may_be_of_cap:
        if call.cap.tokens >= state.refused_cap:
            return Evidence.LISTED_CAP
        if tally.has_served_cap(call.cap.tokens, now):
            return Evidence.SERVED_CAP
    is_streak = tally.streak >= limits.MANY_FAILURES
    if tally.has_several(call.how):
        return Evidence.STREAK_OF_SEVERAL if is_streak else Evidence.SEVERAL_CUSTOMERS
    return Evidence.STREAK if is_streak else Evidence.ONE_CALL


def _plan(state: ServerState, new: _Planned) -> ServerState:
    """Keeps whichever test may start first."""
    now = new.planned_at
    if state.planned and _due_at(state, state.planned, now) <= _due_at(state, new, now):
        return state
    phase = Phase.SUSPECT if state.phase is Phase.HEALTHY else state.phase
    return replace(state, phase=phase, planned=new)


def _due_at(state: ServerState, planned: _Planned, now: float) -> float:
    return max(planned.not_before, state.pacing.allows_at(planned.cause, now))


def _after_tick(state: ServerState, tick: Tick, now: float, tally: Tally) -> ServerState:
    planned = state.planned
    if planned is None or state.test:
        return state
    if now >= _due_at(state, planned, now):
        return _start_test(state, planned, now, generates=tick.generates)
    awaits_retry_after = planned.planned_at + 2 * limits.TEST_AFTER_S <= now < planned.not_before
    if state.phase is Phase.SUSPECT and awaits_retry_after:
        # No test may run yet, so the real calls of several customers decide.
        failures = Failure.ERROR, Failure.REFUSED_CAP
        if any(
            tally.has_several(each, planned.planned_at - limits.TEST_AFTER_S) for each in failures
        ):
            return _list(state, Finding(planned.cause.fault, planned.form, planned.cap))
    return state


def _start_test(
    state: ServerState, planned: _Planned, now: float, *, generates: bool
) -> ServerState:
    form, cap = planned.form, planned.cap
    if state.finding:  # only the call that has failed can show the cure
        form, cap = state.finding.form, state.finding.cap
    if state.forms:
        forms = [form if form and form in state.forms else state.forms[0]]
    else:
        forms = [*all_forms(generates=generates, streams_first=bool(form and form.is_stream))]
        if state.finding:
            forms.sort(key=lambda each: each != form)
    pacing = state.pacing
    if planned.cause.evidence is not Evidence.TEST:  # that pause starts when the test has failed
        # Only a test can tell a low account from an empty one, so it runs as often as is allowed.
        longest_s = limits.BILLED_TEST_EVERY_S if state.refused_cap else limits.MAX_TEST_PAUSE_S
        pacing = pacing.doubled(planned.cause, now, longest_s)
    test = Diagnosis(now, tuple(forms), cap, state.fault, state.first_step)
    return replace(state, planned=None, test=test, pacing=pacing)


def _after_answer(state: ServerState, answer: Answered, now: float, tally: Tally) -> ServerState:
    pacing = state.pacing.after_call(now, answer.retry_after_s, is_billed=answer.is_billed)
    test, state = state.test, replace(state, test=None, pacing=pacing)
    if test is None:  # a real call was served meanwhile
        return state
    if answer.fault is None and test.step is not Step.HIGH_CAP:
        state = replace(_with_form(state, test.form), first_step=test.step)
    result = test.after(answer.fault, must_wait=answer.retry_after_s > 0)
    if isinstance(result, Diagnosis):
        return replace(state, test=result)
    if result is None:
        return _after_pass(state, test, now, tally)
    if result.fault is ServerFault.TIMEOUT:
        if _works(test, tally):  # the test has only queued
            return _healthy(state)
        result = result._replace(fault=_judge_timeout(state, is_busy=answer.is_busy))
    return _after_failed_test(state, result, answer, now)


def _after_pass(state: ServerState, test: Diagnosis, now: float, tally: Tally) -> ServerState:
    previous, state = state.passed_at, replace(state, passed_at=now)
    is_slow = now - test.started_at >= limits.STALLED_CALL_S  # then the errors are timeouts
    if previous is not None and not is_slow:
        since = max(previous, now - limits.UNHEALTHY_S)
        if tally.has_several(Failure.ERROR, since):  # only longer calls fail, as without memory
            finding = Finding(ServerFault.FAILED, test.form)
            return _retest_later(_list(state, finding), finding, now, limits.MAX_TEST_PAUSE_S)
    return _plan(_healthy(state), state.planned) if state.planned else _healthy(state)


def _after_failed_test(
    state: ServerState, finding: Finding, answer: Answered, now: float
) -> ServerState:
    if answer.fault is not ServerFault.TIMEOUT:
        state = replace(state, passed_at=None)
    is_lasting = answer.fault is ServerFault.TIMEOUT or answer.retry_after_s > limits.TEST_AFTER_S
    if state.finding is None and not is_lasting:  # a brief error is no problem
        planned = _retest(finding, now, limits.TEST_AFTER_S)
        return replace(state, phase=Phase.CONFIRMING, finding=finding, planned=planned)
    longest_s = limits.MAX_FREE_TEST_PAUSE_S
    if answer.is_billed or finding.fault is ServerFault.CAP:
        longest_s = limits.MAX_TEST_PAUSE_S
    return _retest_later(_list(state, finding), finding, now, longest_s)


def _judge_timeout(state: ServerState, *, is_busy: bool) -> ServerFault:
    """A test that may have queued behind a customer's call does not prove a hang."""
    if state.phase is Phase.FAILING:
        return ServerFault.TIMEOUT
    is_busy_elsewhere = state.is_shared and state.fault is ServerFault.STALL
    return ServerFault.STALL if is_busy or is_busy_elsewhere else ServerFault.TIMEOUT


def _adopt(state: ServerState, shared: Shared, now: float) -> ServerState:
    finding = shared.finding
    if finding is None:
        return _healthy(state)
    if finding.form:
        state = _with_form(state, finding.form)
    planned = _retest(finding, now) if shared.should_retest else None
    return replace(_list(state, finding), is_shared=True, planned=planned)


def _after_route_change(state: ServerState, change: RouteChanged, now: float) -> ServerState:
    if not change.is_same_model:
        state = replace(state, forms=(), first_step=Step.SHORT)
    planned = state.planned._replace(not_before=now) if state.planned else None
    if state.finding:
        planned = _retest(state.finding, now)
    elif state.test:
        planned = _retest(Finding(ServerFault.TIMEOUT, state.test.form, state.test.high_cap), now)
    return replace(state, planned=planned, test=None, pacing=Pacing())


def _healthy(state: ServerState) -> ServerState:
    pacing = state.pacing.after_cure() if state.listed else state.pacing
    return replace(state, phase=Phase.HEALTHY, finding=None, planned=None, test=None, pacing=pacing)


def _list(state: ServerState, finding: Finding) -> ServerState:
    phase = Phase.LIMITED if finding.fault in PARTIAL_FAULTS else Phase.FAILING
    is_shared = state.is_shared and finding.fault is state.fault
    return replace(state, phase=phase, finding=finding, is_shared=is_shared)


def _retest(finding: Finding, now: float, wait_s: float = 0.0) -> _Planned:
    cause = Cause(finding.fault, Evidence.TEST)
    return _Planned(cause, now, now + wait_s, finding.form, finding.cap)


def _retest_later(
    state: ServerState, finding: Finding, now: float, longest_s: float
) -> ServerState:
    planned = _retest(finding, now)
    pacing = state.pacing.doubled(planned.cause, now, longest_s)
    return replace(state, planned=planned, pacing=pacing)


def _with_form(state: ServerState, form: CallForm) -> ServerState:
    return state if form in state.forms else replace(state, forms=(*state.forms, form))


def _works(test: Diagnosis, tally: Tally) -> bool:
    """Whether real calls have had output since a test started."""
    return tally.output_at is not None and tally.output_at > test.started_at
