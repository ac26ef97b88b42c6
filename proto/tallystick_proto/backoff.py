"""Exponential backoff. It reads no clock and draws no random number: the caller does both."""

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(slots=True)
class Backoff:
    """The delays between attempts, which double from `first_s` up to `max_s`.

    Attributes:
        jitter: Returns a random number from 0 to 1. With it, each delay lies in the upper half of
            its bound, so that clients that failed together do not retry together.
        bound_s: The latest delay without its jitter, or 0 before the first.
    """

    first_s: float
    max_s: float
    jitter: Callable[[], float] | None = None
    bound_s: float = 0.0

    def reset(self) -> None:
        self.bound_s = 0.0

    def next_delay_s(self, at_least_s: float = 0.0) -> float:
        self.bound_s = min(self.bound_s * 2 or self.first_s, self.max_s)
        if self.jitter is None:
            return max(self.bound_s, at_least_s)
        share = 0.5 + self.jitter() / 2
        return max(self.bound_s * share, at_least_s * (1 + self.jitter() / 4))
