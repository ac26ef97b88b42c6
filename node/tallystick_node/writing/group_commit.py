"""How long small messages wait for company, so that a block carries many of them.

Theory of operation. A block costs the leader the same work whether it holds one transfer or
hundreds: frames to and from each peer, a sync, a turn of the kernel. A lone message must not wait
for anybody; but of many, each that travels alone takes time from all others. So nothing waits as
long as groups are small. After one of more than ``GROUP_WAIT_ABOVE`` messages the next is complete

- when it is as large as the last: callers that were answered together come back together;
- or once ``GROUP_WAIT_COMMITS`` times what a commit takes has passed since the last one. Commits
  take longer on a busy machine: a time that suits a fast one halves the throughput of a slow one.

Until then messages need not be verified either: together they cost a tenth of one by one.
"""

from collections.abc import Callable
from typing import Final, Protocol

from tallystick_node.limits import (
    GROUP_WAIT_ABOVE,
    GROUP_WAIT_COMMITS,
    GROUP_WAIT_LONGEST_S,
    GROUP_WAIT_S,
    UNCOMMITTED_WAIT_S,
)

# Each commit counts an eighth in the mean of what they take.
SMOOTHING: Final = 8


class Timer(Protocol):
    """What `asyncio.loop.call_later` returns."""

    def cancel(self) -> None:
        """It will not ring."""


class GroupCommit:
    """Says when the next group is complete."""

    def __init__(
        self,
        call_later: Callable[[float, Callable[[], None]], Timer],
        on_complete: Callable[[], None],
    ) -> None:
        """Starts with nobody to wait for.

        Args:
            call_later: Calls back after so many seconds.
            on_complete: Called when a wait is over.
        """
        self._call_later = call_later
        self._on_complete = on_complete
        self._timer: Timer | None = None
        self._last_group = 0
        self._may_leave = False
        self._commit_s = 0.0

    @property
    def is_awaited(self) -> bool:
        """Whether small messages should wait."""
        return self._timer is not None

    @property
    def expects_company(self) -> bool:
        """Whether the last group had several messages, or Raft took none."""
        return self._last_group > 1 or self.is_awaited

    def proposed(self, messages: int) -> None:
        """A group left; what comes now cannot leave before its commit."""
        self._last_group = messages
        self._may_leave = False
        if messages > GROUP_WAIT_ABOVE:
            self._wait(UNCOMMITTED_WAIT_S)

    def committed(self, took_s: float) -> None:
        """Nothing is uncommitted any more; the latest block took so long."""
        self._may_leave = True
        self._commit_s += (took_s - self._commit_s) / SMOOTHING
        if self._last_group > GROUP_WAIT_ABOVE:
            wait_s = GROUP_WAIT_COMMITS * self._commit_s
            self._wait(min(max(wait_s, GROUP_WAIT_S), GROUP_WAIT_LONGEST_S))

    def arrived(self, messages: int) -> None:
        """One more came; with it there are so many."""
        if self.is_awaited and self._may_leave and messages >= self._last_group:
            self._complete()

    def refused(self) -> None:
        """Raft took no group just now: it is tried again a little later."""
        self._may_leave = False
        self._wait(GROUP_WAIT_S)

    def forget(self) -> None:
        """Leadership is lost, and every message with it."""
        self._end_wait()
        self._last_group = 0

    def _wait(self, longest_s: float) -> None:
        self._end_wait()
        self._timer = self._call_later(longest_s, self._complete)

    def _complete(self) -> None:
        self._end_wait()
        self._on_complete()

    def _end_wait(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
