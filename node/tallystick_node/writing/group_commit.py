"""Group commit: decides how long the leader waits to batch more messages.

A block has the same fixed cost whether it holds one transfer or hundreds: frames to and from each
peer, an fsync and a kernel call. A single message must not wait, but under load, every message that
travels alone delays all others. So there is no wait while groups are small. After a group of more
than ``GROUP_WAIT_ABOVE`` messages, the next one waits until either:

- It is as large as the previous group. Clients that got their responses together return together.
- ``GROUP_WAIT_COMMITS`` times the commit latency has passed since the last commit. The wait adapts
  because a fixed one that suits a fast machine halves the throughput of a slow one.

If even the fastest commits are slow, the nodes are far apart, and waiting for a commit would add a
round trip to each payment. The next group then waits only for its share of the commit latency
(`tallystick_proto.transport.pacing`), and several blocks are uncommitted at once.

Verification is deferred too, because a batch costs a tenth as much as separate checks.
"""

from collections.abc import Callable
from typing import Final, Protocol

from tallystick_node.limits import (
    GROUP_WAIT_ABOVE,
    GROUP_WAIT_COMMITS,
    GROUP_WAIT_LONGEST_S,
    GROUP_WAIT_S,
    LEADER_WINDOW_SHARE,
    MAX_UNCOMMITTED_BLOCK_BYTES,
    UNCOMMITTED_WAIT_S,
)
from tallystick_proto.transport.pacing import Pacer

# Each commit has a weight of 1/8 in the moving average of the commit latency.
SMOOTHING: Final = 8


class Timer(Protocol):
    def cancel(self) -> None:
        """Cancels the timer."""


class GroupCommit:
    """Delays the next block under load, so that more messages share one commit.

    Attributes:
        pacer: Takes the latency of each commit, and says how much may be uncommitted.
    """

    def __init__(
        self,
        call_later: Callable[[float, Callable[[], None]], Timer],
        on_complete: Callable[[], None],
    ) -> None:
        """Calls `on_complete` when a wait ends. `call_later` schedules the timers."""
        self._call_later = call_later
        self._on_complete = on_complete
        self._timer: Timer | None = None
        self._last_group = 0
        self._may_leave = False
        self._commit_s = 0.0
        self.pacer = Pacer(MAX_UNCOMMITTED_BLOCK_BYTES, LEADER_WINDOW_SHARE)

    @property
    def is_collecting(self) -> bool:
        """Whether the next group is waiting for more messages."""
        return self._timer is not None

    @property
    def expects_more_messages(self) -> bool:
        """Whether the last group had several messages, or a wait is in progress."""
        return self._last_group > 1 or self.is_collecting

    def on_proposed(self, messages: int) -> None:
        self._last_group = messages
        self._may_leave = False
        if self.pacer.depth > 1:
            self._wait(self.pacer.interval_s)
        elif self._last_group > GROUP_WAIT_ABOVE:
            self._wait(UNCOMMITTED_WAIT_S)

    def on_committed(self, took_s: float) -> None:
        """Records that all proposals have committed, the last after `took_s` seconds."""
        self._may_leave = True
        self._commit_s += (took_s - self._commit_s) / SMOOTHING
        if self._last_group > GROUP_WAIT_ABOVE and self.pacer.depth == 1:
            wait_s = GROUP_WAIT_COMMITS * self._commit_s
            self._wait(min(max(wait_s, GROUP_WAIT_S), GROUP_WAIT_LONGEST_S))

    def on_arrival(self, messages: int) -> None:
        """Ends the wait early if as many messages are queued as expected."""
        if self.is_collecting and self._may_leave and messages >= self._last_group:
            self._complete()

    def on_proposal_dropped(self) -> None:
        """Starts a short backoff after Raft dropped a proposal."""
        self._may_leave = False
        self._wait(GROUP_WAIT_S)

    def reset(self) -> None:
        """Cancels the wait and resets the load estimate, after a loss of leadership."""
        self._end_wait()
        self._last_group = 0
        self.pacer.reset_window()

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
