"""How long to wait between attempts, and until when to make them."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from tallystick import limits
from tallystick.environment import Environment

Surroundings = Environment  # its name in earlier versions


@dataclass(slots=True)
class Backoff:
    """The delays of one operation's attempts.

    Each delay is random, in the upper half of a bound that doubles with each attempt. So clients
    that failed together do not retry together.
    """

    jitter: Callable[[], float]
    first_s: float = limits.BACKOFF_FIRST_S
    max_s: float = limits.BACKOFF_MAX_S
    _bound_s: float = field(init=False, default=0.0)

    def reset(self) -> None:
        """Starts again with the shortest delay, after a success."""
        self._bound_s = 0.0

    def next_delay_s(self, at_least_s: float = 0.0) -> float:
        """Returns the next delay, at least the one that a node asked for (`at_least_s`)."""
        self._bound_s = min(self._bound_s * 2 or self.first_s, self.max_s)
        share = 0.5 + self.jitter() / 2
        return max(self._bound_s * share, at_least_s * (1 + self.jitter() / 4))


class TimeLeft:
    """The rest of the deadline of a call that may send several envelopes."""

    def __init__(self, deadline_s: float | None) -> None:
        self._ends_s = None if deadline_s is None else _now_s() + deadline_s

    @property
    def left_s(self) -> float | None:
        """Seconds from now; None for a call without a deadline."""
        return None if self._ends_s is None else self._ends_s - _now_s()

    @property
    def is_over(self) -> bool:
        """Whether it has passed."""
        return self._ends_s is not None and _now_s() >= self._ends_s


def _now_s() -> float:
    return asyncio.get_running_loop().time()
