"""Judges a model server by the real calls of one worker."""

import time
from typing import Final

from tallystick_gateway import limits

_SMOOTHING: Final = 0.2


class UpstreamHealth:
    """The recent failures and the speed of one upstream.

    `latency_s` is the moving average of the time to the first token; 0 until one was measured.
    `running` counts the calls that it is serving.
    """

    def __init__(self) -> None:
        self.latency_s = 0.0
        self.running = 0
        self._failed_at: dict[bytes, float] = {}  # by customer, since the last success

    @property
    def is_unhealthy(self) -> bool:
        """Whether the calls of several customers have failed recently, and none has succeeded
        since. One customer's requests could be the cause of their own failure.
        """
        return sum(map(self.has_failed, [*self._failed_at])) >= limits.UNHEALTHY_CUSTOMERS

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to report."""
        return not (self.latency_s or self.running or self._failed_at)

    def has_failed(self, customer: bytes) -> bool:
        failed_at = self._failed_at.get(customer)
        return failed_at is not None and time.monotonic() < failed_at + limits.UNHEALTHY_S

    def failed(self, customer: bytes) -> None:
        self._failed_at.pop(customer, None)
        self._failed_at[customer] = time.monotonic()
        if len(self._failed_at) > limits.UNHEALTHY_CUSTOMERS:  # more would not change the result
            del self._failed_at[next(iter(self._failed_at))]

    def succeeded(self) -> None:
        self._failed_at.clear()

    def measured(self, latency_s: float) -> None:
        self.latency_s += (latency_s - self.latency_s) * (_SMOOTHING if self.latency_s else 1)
