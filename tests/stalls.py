"""Keeps tests with short timeouts and lifetimes correct on a machine that stalls for seconds."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

import pytest

from tallystick.errors import HoldRefused
from tallystick.transport.submit_retry_loop import Delivery

T = TypeVar("T")
_TICK_S = 0.02
_LONGEST_STEP_S = 0.04
# The ledger refuses a hold that has less than a second left when it arrives.
_SHORT_LIVES_S = (1.5, 6.0)
_SAFE_LIFE_S = 15.0


class LoopClock:
    """An event loop's clock that stands still while the loop is stalled.

    If a client and its server share the loop, a stall then ends no timeout before the server could
    respond. The wall clock and gRPC's deadlines are not affected.
    """

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._ticked_at_s = time.monotonic()
        self._offset_s = 0.0

    def start(self) -> None:
        """Replaces the running loop's clock, unless that loop already has a special clock."""
        loop = asyncio.get_running_loop()
        if getattr(loop.time, "__func__", None) is asyncio.BaseEventLoop.time:
            self._loop, self._ticked_at_s = loop, time.monotonic()
            loop.time = self._now_s
            self._tick()

    def stop(self) -> None:
        if self._loop is not None:
            self._timer.cancel()
            del self._loop.time
            self._loop = None

    def advance_s(self, seconds: float) -> None:
        """Skips a wait. Calls that are in flight may time out."""
        assert self._loop is not None, "the loop uses another clock"
        self._offset_s += seconds

    def _now_s(self) -> float:
        return min(time.monotonic(), self._ticked_at_s + _LONGEST_STEP_S) + self._offset_s

    def _tick(self) -> None:
        real_s = time.monotonic()
        self._offset_s -= max(0.0, real_s - self._ticked_at_s - _LONGEST_STEP_S)
        self._ticked_at_s = real_s
        due_s = real_s + self._offset_s + _TICK_S
        self._timer = self._loop.call_at(due_s, self._tick)


@contextmanager
def short_deadline() -> Iterator[None]:
    """Makes a submission give up quickly, while its envelope stays valid."""
    give_up_at = Delivery.give_up_at
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Delivery, "give_up_at", lambda self, sent, _: give_up_at(self, sent, 0.25))
        yield


async def with_short_life(reserve: Callable[[float], Awaitable[T]]) -> T:
    """Calls `reserve` with a hold's lifetime in seconds, and with more if the hold arrives late.

    This is for shared real nodes, whose clock a test cannot move.
    """
    for life_s in _SHORT_LIVES_S:
        try:
            return await reserve(life_s)
        except HoldRefused as refusal:
            if refusal.code != "EXPIRY_INVALID":
                raise
    return await reserve(_SAFE_LIFE_S)
