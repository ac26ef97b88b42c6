"""Judges a model server by the real calls of one worker."""

import time
from math import inf
from typing import Final, NamedTuple

from tallystick_gateway import limits

_SMOOTHING: Final = 0.2


class CallForm(NamedTuple):
    """What a test call copies from a customer's call. `cap` is 0 for a short one."""

    api: str
    is_stream: bool
    cap: int = 0


class UpstreamHealth:
    """The recent failures and the speed of one upstream.

    Attributes:
        latency_s: The moving average of the time to the first token; 0 until one was measured.
        running: The number of calls that it is serving.
        fails_tests: Whether test calls show that it fails everybody, and it has served none since.
        suspicion: The form and time of the first failed call since the last success or test.
        supported: The forms in which it has produced output.
        succeeded_at: When it last completed a call or a test call.
        output_at: When a long call last made progress.
    """

    def __init__(self) -> None:
        self.latency_s = 0.0
        self.running = 0
        self.fails_tests = False
        self.suspicion: tuple[CallForm, float] | None = None
        self.supported: set[CallForm] = set()
        self.succeeded_at = self.output_at = -inf
        self._failed_at: dict[bytes, float] = {}  # by customer, since the last success
        self._refused: set[bytes] = set()  # customers, likewise
        self._stalled: set[bytes] = set()  # customers, since the last success or passed test

    @property
    def is_unhealthy(self) -> bool:
        return self.fails_tests or self.fails_several_customers()

    def fails_several_customers(self, since: float = -inf) -> bool:
        """Whether the calls of several customers have failed recently, and none has succeeded
        since. One customer's requests could be the cause of their own failure.
        """
        customers = [each for each, at in [*self._failed_at.items()] if at > since]
        return sum(map(self.has_failed, customers)) >= limits.UNHEALTHY_CUSTOMERS

    @property
    def stalls_several_customers(self) -> bool:
        return _are_several(self._stalled)

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to report."""
        return not (self.latency_s or self.running or self._failed_at or self.fails_tests)

    def has_failed(self, customer: bytes) -> bool:
        failed_at = self._failed_at.get(customer)
        return failed_at is not None and time.monotonic() < failed_at + limits.UNHEALTHY_S

    def failed(self, customer: bytes) -> None:
        self._failed_at.pop(customer, None)
        self._failed_at[customer] = time.monotonic()
        if len(self._failed_at) > limits.UNHEALTHY_CUSTOMERS:  # more would not change the result
            del self._failed_at[next(iter(self._failed_at))]

    def suspect(self, form: CallForm) -> None:
        """Asks for a test call, which shows whether the server or the request was at fault."""
        self.suspicion = self.suspicion or (form, time.monotonic())

    def refused(self, form: CallForm, customer: bytes, *, is_cap_added: bool) -> None:
        """Asks for a test call with the refused cap, unless a single customer has chosen it."""
        if not _are_several(self._refused):
            self._refused.add(customer)
        self.suspect(form if is_cap_added or _are_several(self._refused) else form._replace(cap=0))

    def stalled(self, form: CallForm, customer: bytes) -> None:
        if not _are_several(self._stalled):
            self._stalled.add(customer)
        self.suspect(form)

    def passed_test(self) -> None:
        self.succeeded_at = time.monotonic()
        self._stalled.clear()

    def note_output(self) -> None:
        self.output_at = time.monotonic()

    def succeeded(self) -> None:
        self.fails_tests, self.suspicion, self.succeeded_at = False, None, time.monotonic()
        self._failed_at.clear()
        self._refused.clear()
        self._stalled.clear()

    def measured(self, latency_s: float) -> None:
        self.latency_s += (latency_s - self.latency_s) * (_SMOOTHING if self.latency_s else 1)


def _are_several(customers: set[bytes]) -> bool:
    return len(customers) >= limits.UNHEALTHY_CUSTOMERS
