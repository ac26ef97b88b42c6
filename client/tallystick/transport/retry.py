"""Retry backoff and deadlines."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from tallystick import limits
from tallystick.environment import Environment

Surroundings = Environment  # legacy alias


@dataclass(slots=True)
class Backoff:
    """Exponential backoff with jitter.

    Each delay is random within the upper half of a bound that doubles with each attempt, so clients
    that failed together do not retry together.
    """

    jitter: Callable[[], float]
    first_s: float = limits.BACKOFF_FIRST_S
    max_s: float = limits.BACKOFF_MAX_S
    _bound_s: float = field(init=False, default=0.0)

    def reset(self) -> None:
        self._bound_s = 0.0

    def next_delay_s(self, at_least_s: float = 0.0) -> float:
        self._bound_s = min(self._bound_s * 2 or self.first_s, self.max_s)
        share = 0.5 + self.jitter() / 2
        return max(self._bound_s * share, at_least_s * (1 + self.jitter() / 4))


class TimeLeft:
    def __init__(self, deadline_s: float | None) -> None:
        self.ends_s = None if deadline_s is None else _now_s() + deadline_s

    @property
    def left_s(self) -> float | None:
        return None if self.ends_s is None else self.ends_s - _now_s()

    @property
    def is_over(self) -> bool:
        return self.ends_s is not None and _now_s() >= self.ends_s


NO_DEADLINE: Final = TimeLeft(None)


def _now_s() -> float:
    return asyncio.get_running_loop().time()
