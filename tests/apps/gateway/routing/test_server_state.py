"""Simulated hours of a model server: what is listed, how soon, and with how many test calls."""

import random
from itertools import pairwise

import pytest

from tallystick_gateway import Route
from tallystick_gateway.apis.upstream_errors import upstream_error
from tallystick_gateway.problems.server_faults import ServerFault as Fault
from tallystick_gateway.routing.diagnosis import CallForm, Cap, Finding
from tallystick_gateway.routing.health import UpstreamHealth
from tallystick_gateway.routing.server_state import (
    Answered,
    Failed,
    ListMissing,
    Phase,
    RouteChanged,
    Served,
    Shared,
    Tick,
)
from tallystick_gateway.routing.tally import Failure

pytestmark = pytest.mark.thorough

CHAT, RESPONSES = CallForm("chat/completions", False), CallForm("responses", True)
OWN_CAP, ADDED_CAP = Cap(100), Cap(32_768, is_added=True)
PASS, DAY_S = Answered(None, is_billed=True), 86_400
ERRORS = [each for each in Fault if each not in {Fault.TIMEOUT, Fault.STALL, Fault.CAP}]


def refusal(fault, retry_after_s=0):
    return Answered(fault, fault in {Fault.BAD_RESPONSE, Fault.TIMEOUT}, retry_after_s)


def refuses_high_caps(test):
    return refusal(Fault.BUSY) if test.cap.tokens > 30_000 else PASS


class Server:
    """Responds to each test call with `answer(test)`, after `delay_s`."""

    def __init__(self, answer=lambda _: PASS, delay_s=0, form=CHAT):
        self.answer, self.delay_s, self.now = answer, delay_s, 0
        self.health = UpstreamHealth(lambda: self.now)
        self.times, self.tests, self.billed, self.listed_at = [], [], 0, {}
        self._running = None
        if form:
            self.serve(form=form)

    def serve(self, customer=b"ann", form=CHAT, cap=100):
        self.health.served(customer, Served(form, cap))

    def fail(self, fault, how=Failure.REFUSAL, customer=b"ann", cap=OWN_CAP, retry_after_s=0):
        self.health.failed(customer, Failed(how, fault, CHAT, cap, retry_after_s))

    def refuse(self, status, message, cap=ADDED_CAP):
        route = Route(upstream="http://127.0.0.1/v1", max_output=9)
        error = upstream_error(route, "m", {"error": {"message": message}}, status)
        call = Failed(Failure.REFUSED_CAP, error.fault, CHAT, cap, limit=error.limit)
        self.health.failed(b"ann", call)

    def wait(self, seconds, step_s=1):
        for _ in range(seconds // step_s):
            self.now += step_s
            if self._running is None:
                self.health.handle(Tick(generates=True))
                self._send()
            while self._running and self.now >= self.times[-1] + self.delay_s:
                answer = self.answer(self._running)
                self.billed += answer.is_billed
                self.health.handle(answer)
                self._send()
            if listed := self.health.state.listed:
                self.listed_at.setdefault(listed.fault, self.now)

    def _send(self):
        self._running = self.health.state.test
        if self._running:
            self.times.append(self.now)
            self.tests.append(self._running)


@pytest.mark.parametrize("form", [CHAT, None])
@pytest.mark.parametrize("fault", ERRORS)
def test_each_outage_is_listed_after_ten_seconds_until_it_is_cured(fault, form):
    server = Server(form=form)
    for _ in range(3):
        server.answer, server.listed_at, start = lambda _: refusal(fault), {}, server.now
        server.fail(fault)
        server.wait(20)
        assert (server.listed_at, server.health.is_unhealthy) == ({fault: start + 10}, True)
        server.answer = lambda _: PASS
        server.wait(3_600, 20)
        assert server.health.state.phase is Phase.HEALTHY


def test_a_brief_error_is_not_listed_and_a_served_call_needs_no_test():
    server = Server(lambda _: refusal(Fault.FAILED) if server.now < 9 else PASS)
    server.fail(Fault.FAILED)
    server.wait(60)
    server.fail(Fault.KEY)
    server.serve()
    server.wait(60)
    assert (server.listed_at, server.times) == ({}, [5, 10])


@pytest.mark.parametrize("delay_s", [40, 55, 290])
def test_a_slow_server_raises_no_alarm_even_if_calls_fall_back(delay_s):
    server = Server(delay_s=delay_s)
    for _ in range(40):
        for customer in (b"ann", b"bob"):
            server.fail(Fault.TIMEOUT, Failure.ERROR, customer)
        server.wait(20)
    assert (server.listed_at, server.health.tally.failing_calls(server.now)) == ({}, None)


def test_a_hang_loses_its_rank_before_it_is_listed():
    server = Server(lambda _: refusal(Fault.TIMEOUT), delay_s=300)
    server.fail(Fault.TIMEOUT, Failure.SILENCE)
    server.wait(70)
    assert not server.health.is_unhealthy
    server.fail(Fault.TIMEOUT, Failure.SILENCE, b"bob")
    assert server.health.is_unhealthy
    server.wait(240)
    assert server.listed_at == {Fault.TIMEOUT: 305}


def test_a_test_that_queues_behind_a_working_stream_proves_nothing():
    server = Server(lambda _: refusal(Fault.TIMEOUT), delay_s=300)
    server.fail(Fault.TIMEOUT, Failure.SILENCE)
    server.wait(100)
    server.health.note_output()
    server.wait(300)
    assert server.listed_at == {}


def test_a_server_that_passes_only_tests_is_listed():
    server = Server()
    for _ in range(7):
        for customer in (b"ann", b"bob"):
            server.fail(Fault.FAILED, Failure.ERROR, customer)
        server.wait(4)
    assert [*server.listed_at] == [Fault.FAILED]


def test_a_refused_cap_keeps_its_rank_and_backs_off_until_the_route_changes():
    server = Server(refuses_high_caps)
    server.fail(Fault.BUSY, Failure.REFUSED_CAP, cap=ADDED_CAP)
    server.wait(400)
    assert sorted({*server.times}) == [5, 10, 30, 70, 150, 310]
    server.serve()
    server.wait(DAY_S, 60)
    assert (server.health.state.phase, server.billed) == (Phase.LIMITED, 32)
    server.answer = lambda _: PASS
    server.health.handle(RouteChanged(is_same_model=True))
    server.wait(1)
    assert server.health.state.phase is Phase.HEALTHY


@pytest.mark.parametrize("how", Failure)
def test_one_customers_bad_requests_neither_cause_nor_delay_an_alarm(how):
    server, draw = Server(refuses_high_caps), random.Random(1)
    for _ in range(600):
        fault = draw.choice([Fault.REFUSED, Fault.FAILED, Fault.BUSY, Fault.ACCESS])
        server.fail(fault, how, cap=Cap(99_000))
        server.wait(30, 10)
        assert not server.health.is_unhealthy
        assert not server.health.tally.failing_calls(server.now)
    server.answer = lambda _: refusal(Fault.KEY)
    server.fail(Fault.KEY)
    server.wait(10)
    assert server.listed_at == {Fault.KEY: server.now}


@pytest.mark.parametrize("seed", range(4))
def test_no_day_has_more_than_100_billed_test_calls(seed):
    draw = random.Random(seed)
    answers = [refusal(Fault.BAD_RESPONSE), refusal(Fault.NO_MODEL), *[PASS] * seed]
    server = Server(lambda _: draw.choice(answers), form=None)
    while server.now < DAY_S:
        server.fail(draw.choice(ERRORS), draw.choice([*Failure]), draw.randbytes(1), ADDED_CAP)
        server.health.handle(ListMissing(Fault.FAILED))
        server.wait(120, 30)
        if seed % 2:
            server.serve(cap=99_000)
    assert 50 < server.billed <= 100


def test_tests_and_trials_obey_retry_after():
    server = Server(lambda _: refusal(Fault.BUSY, 400), form=None)
    server.fail(Fault.BUSY, Failure.REFUSED_CAP, cap=ADDED_CAP, retry_after_s=30)
    server.wait(100)
    assert not server.health.is_due_for_trial(is_stream=False)
    server.fail(Fault.KEY)
    server.wait(800)
    assert (server.times, server.listed_at) == ([30, 430, 830], {Fault.BUSY: 30})


def test_retry_after_does_not_delay_the_alarm_for_several_customers():
    server = Server()
    for customer in (b"ann", b"bob"):
        server.fail(Fault.BUSY, Failure.REFUSED_CAP, customer, retry_after_s=3_600)
    server.wait(200)
    assert (server.times, server.listed_at) == ([], {Fault.BUSY: 10})


def test_other_forms_and_caps_are_tried_only_until_one_is_served():
    def answer(test):
        if test.form != RESPONSES:
            return refusal(Fault.NO_MODEL)
        return PASS if test.cap.tokens > 16 else refusal(Fault.REFUSED)

    server = Server(answer, form=None)
    for _ in range(3):
        server.fail(Fault.NO_MODEL)
        server.wait(60)
    assert (server.times, server.listed_at) == ([5] * 5 + [65, 125], {})


@pytest.mark.parametrize("should_retest", [True, False])
def test_only_one_worker_repeats_the_test_of_a_shared_finding(should_retest):
    server = Server(lambda _: refusal(Fault.KEY), form=None)
    server.health.handle(Shared(Finding(Fault.KEY, RESPONSES), should_retest))
    server.fail(Fault.KEY)
    server.wait(1_000)
    assert server.health.is_unhealthy
    assert all(each.form == RESPONSES for each in server.tests)
    pauses = [later - earlier for earlier, later in pairwise(server.times)]
    assert pauses == [20, 40, 80, 160, 300, 300] * should_retest
    server.health.handle(Shared(None, should_retest))
    assert not server.health.is_unhealthy


def test_slow_calls_do_not_use_up_the_test_for_a_hang():
    server = Server()
    for _ in range(100):
        for customer in (b"ann", b"bob") * 3:
            server.fail(Fault.TIMEOUT, Failure.SILENCE, customer)
        server.wait(20, 10)
        server.serve()
    server.answer = lambda _: refusal(Fault.TIMEOUT)
    server.fail(Fault.TIMEOUT, Failure.ERROR)
    server.wait(5)
    assert [*server.listed_at] == [Fault.TIMEOUT]


@pytest.mark.parametrize(("fault", "cap"), [(Fault.BUSY, OWN_CAP), (Fault.CREDIT, ADDED_CAP)])
def test_a_refused_cap_does_not_hide_an_outage(fault, cap):
    server = Server(refuses_high_caps)
    server.fail(Fault.BUSY, Failure.REFUSED_CAP, cap=ADDED_CAP)
    server.wait(3_000, 10)
    server.answer = lambda _: refusal(fault)
    server.fail(fault, Failure.REFUSED_CAP, b"bob", cap)
    server.wait(5)
    assert [*server.listed_at] == [Fault.CAP, fault]


LOW_CREDIT = "This request requires more credits, or fewer max_tokens."


@pytest.mark.parametrize("low_s", [3_000, 20_040, DAY_S])
@pytest.mark.parametrize(
    ("is_repeated", "message", "cap", "delay_s"),
    [
        pytest.param(False, LOW_CREDIT, ADDED_CAP, 5, id="after a quiet time"),
        pytest.param(True, "Insufficient credits.", ADDED_CAP, 5, id="another error"),
        pytest.param(True, LOW_CREDIT, OWN_CAP, 5, id="a cap that was served"),
        pytest.param(True, LOW_CREDIT, ADDED_CAP, 1_440, id="no sign of a change"),
    ],
)
def test_a_low_account_that_runs_empty_is_listed(low_s, is_repeated, message, cap, delay_s):
    server = Server(lambda test: refusal(Fault.CREDIT) if test.cap == ADDED_CAP else PASS)
    server.refuse(402, LOW_CREDIT)
    while server.now < low_s:
        server.wait(120, 60)
        server.serve()
        if is_repeated:
            server.refuse(402, LOW_CREDIT)
    assert ([*server.listed_at], server.health.is_unhealthy) == ([Fault.CAP], False)
    assert server.billed < 75
    server.answer = lambda _: refusal(Fault.CREDIT)
    server.refuse(402, message, cap)
    server.wait(delay_s, 5)
    assert ([*server.listed_at], server.health.is_unhealthy) == ([Fault.CAP, Fault.CREDIT], True)


ADVICE = " Please reduce the prompt length or the maximum tokens requested, or try again later."
ANTHROPIC = "This request would exceed the rate limit for your organization of {} per minute."
OPENAI = "Rate limit reached for gpt-4o on {}: Limit 500, Used 500. Please try again in 120ms."


@pytest.mark.parametrize(
    ("message", "is_blamed_at_first", "is_blamed_once_served"),
    [
        (ANTHROPIC.format("50 requests") + ADVICE, False, False),
        (ANTHROPIC.format("30,000 input tokens") + ADVICE, False, False),
        (ANTHROPIC.format("8,000 output tokens") + ADVICE, True, True),
        ("Number of concurrent connections has exceeded your rate limit." + ADVICE, False, False),
        (OPENAI.format("requests per min (RPM)"), False, False),
        (OPENAI.format("tokens per min (TPM)"), True, True),
        ("Quota exceeded for metric: generate_content_paid_tier_input_token_count", False, False),
        ("Requests have exceeded call rate limit of your current pricing tier.", False, False),
        ("Requests have exceeded token rate limit of your current pricing tier.", True, True),
        ("Too many requests.", True, False),
    ],
)
def test_a_burst_is_blamed_on_the_added_cap_only_if_the_limit_may_count_it(
    message, is_blamed_at_first, is_blamed_once_served
):
    for served_cap, is_blamed in (
        (OWN_CAP, is_blamed_at_first),
        (ADDED_CAP, is_blamed_once_served),
    ):
        server = Server()
        server.serve(cap=served_cap.tokens)
        for _ in range(9):
            server.refuse(429, message)
        server.wait(20)
        assert bool(server.health.tally.failing_calls(server.now)) == is_blamed
        assert any(each.high_cap for each in server.tests) == is_blamed_at_first
