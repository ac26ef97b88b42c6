"""Keeps one worker's tally and state of a model server, and gives both the time."""

import time
from collections.abc import Callable
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.problems.server_faults import ServerFault, VendorLimit
from tallystick_gateway.routing.server_state import (
    Event,
    Failed,
    Phase,
    Served,
    ServerState,
    advance,
    is_demoted,
)
from tallystick_gateway.routing.tally import Failure, Tally

_SMOOTHING: Final = 0.2


class UpstreamHealth:
    """The recent calls, the state and the speed of one upstream.

    A *trial* is a real call that goes to a demoted upstream first, and that can fall back.

    Attributes:
        tally: Its recent real calls.
        state: What those and the test calls have shown.
        latency_s: The moving average of the time to the first token; 0 until one was measured.
        running: The number of calls that it is serving.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.tally = Tally()
        self.state = ServerState()
        self.latency_s = 0.0
        self.running = 0
        self._clock = clock
        self._next_trial_at = 0.0

    @property
    def is_unhealthy(self) -> bool:
        return is_demoted(self.state, self._clock(), self.tally)

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to report."""
        return not (self.latency_s or self.running or self.tally.streak or self.state.finding)

    def has_failed(self, customer: bytes) -> bool:
        return customer in self.tally.unserved(Failure.ERROR, self._clock() - limits.UNHEALTHY_S)

    @property
    def worked_at(self) -> float | None:
        """When a real call or a test last had output."""
        return max(filter(None, (self.tally.output_at, self.state.passed_at)), default=None)

    def handle(self, event: Event) -> None:
        before = self.state
        self.state = advance(before, event, self._clock(), self.tally)
        if before.listed and not self.state.listed:
            self.tally.forget_calls()

    def served(self, customer: bytes, call: Served) -> None:
        self.tally.add_served(customer, call.cap, self._clock())
        self.handle(call)

    def failed(self, customer: bytes, call: Failed, own_tokens: int = 0) -> None:
        fault = ServerFault.CAP if self._is_of_added_cap(call, own_tokens) else call.fault
        self.tally.add_failed(customer, call.how, fault, self._clock())
        self.handle(call)
        if self.state.phase is not Phase.FAILING:  # or one customer could keep trials away
            self.postpone_trial()

    def _is_of_added_cap(self, call: Failed, own_tokens: int) -> bool:
        """`own_tokens` is what the request asks of the vendor apart from that cap."""
        if not (call.may_be_of_cap and call.cap.is_added):
            return False
        may_be_burst = call.fault is ServerFault.BUSY and call.limit is VendorLimit.UNKNOWN
        if may_be_burst and self.tally.has_served_cap(call.cap.tokens, self._clock()):
            return False
        return own_tokens < call.cap.tokens

    def note_output(self) -> None:
        self.tally.output_at = self._clock()

    def measured(self, latency_s: float) -> None:
        self.latency_s += (latency_s - self.latency_s) * (_SMOOTHING if self.latency_s else 1)

    def is_due_for_trial(self, *, is_stream: bool) -> bool:
        state = self.state
        if state.listed is None or self.running or not self.is_unhealthy:
            return False
        if is_stream and state.fault is ServerFault.BAD_RESPONSE:
            return False  # a stream that breaks off cannot fall back
        return self._clock() >= max(self._next_trial_at, state.pacing.retry_at)

    def postpone_trial(self) -> None:
        self._next_trial_at = self._clock() + limits.TRIAL_PAUSE_S
