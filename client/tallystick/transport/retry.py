"""Retry backoff and deadlines."""

import asyncio
from collections.abc import Callable
from typing import Final

from tallystick import limits
from tallystick_proto.backoff import Backoff


def request_backoff(jitter: Callable[[], float]) -> Backoff:
    return Backoff(limits.BACKOFF_FIRST_S, limits.BACKOFF_MAX_S, jitter)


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
