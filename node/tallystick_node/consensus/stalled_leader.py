"""Decides when a leader has stalled, and how long a node that stepped down sits out elections.

A leader makes progress when it commits, or when a voter that lacks the next entry to commit
acknowledges more of the log. A follower acknowledges only whole appends, so the timeout covers the
time of the large appends in transit on the slowest supported link. Sending an append again extends
nothing, and a match index can advance only up to the next entry to commit. Once enough followers
have that entry, the leader waits only for its own disk, and no follower extends the timeout.

Only liveness depends on these rules. Raft's checks of term and quorum apply regardless.
"""

from typing import NamedTuple

from tallystick_core import RaftCore

from tallystick_node.consensus.elections import Timeouts
from tallystick_node.limits import LARGE_APPEND_BYTES


class _InTransit(NamedTuple):
    """The size of the largest append to a follower, until it has acknowledged `last_index`."""

    size_bytes: int
    last_index: int


class StallDetector:
    """Counts the ticks for which a leader's pending entries have made no progress."""

    def __init__(self, core: RaftCore, raft_id: int, timeouts: Timeouts) -> None:
        self._core = core
        self._raft_id = raft_id
        self._commit_index = 0
        self._timeouts = timeouts
        self._idle_ticks = 0
        self._matched: dict[int, int] = {}
        self._in_transit: dict[int, _InTransit] = {}

    def on_role_changed(self) -> None:
        self._idle_ticks = 0
        self._matched.clear()
        self._in_transit.clear()

    def on_committed(self, index: int) -> None:
        """Records that the log up to `index` is committed, and durable on this node."""
        self._commit_index = index
        self._idle_ticks = 0

    def on_sent(self, peer: int, size_bytes: int) -> None:
        if size_bytes >= LARGE_APPEND_BYTES:
            earlier = self._in_transit.get(peer)
            largest_bytes = max(size_bytes, earlier.size_bytes if earlier else 0)
            self._in_transit[peer] = _InTransit(largest_bytes, self._core.status().last_index)

    def on_unreachable(self, peer: int) -> None:
        self._in_transit.pop(peer, None)

    def tick(self) -> bool:
        """Counts a tick of a leader with pending entries, and returns whether it has stalled."""
        self._idle_ticks += 1
        status = self._core.status()
        # Entries of earlier terms commit only together with an entry of the leader's term.
        needed_index = max(self._commit_index + 1, self._core.term_runs()[-1][0])
        # These are the last tick's match indexes, so the response that completes a quorum counts.
        holder_count = sum(
            voter == self._raft_id or self._matched.get(voter, 0) >= needed_index
            for voter in status.voters
        )
        if holder_count > len(status.voters) // 2:
            return self._idle_ticks >= self._timeouts.stalled_ticks
        for peer in status.peers:
            before = self._matched.get(peer.id, peer.matched)
            self._matched[peer.id] = peer.matched
            if peer.id in status.voters and before < min(peer.matched, needed_index):
                self._idle_ticks = 0
            if (sent := self._in_transit.get(peer.id)) and peer.matched >= sent.last_index:
                del self._in_transit[peer.id]
        # The followers may share the leader's uplink.
        in_transit_bytes = sum(each.size_bytes for each in self._in_transit.values())
        transfer_ticks = in_transit_bytes // self._timeouts.min_bytes_per_tick
        # The margin is for TCP's overhead, and for the follower's checks and fsync.
        margin_ticks = self._timeouts.stalled_ticks // 2
        return self._idle_ticks >= max(self._timeouts.stalled_ticks, transfer_ticks + margin_ticks)


class ElectionPause:
    """The time for which a node neither leads nor campaigns.

    A stalled leader may have the only electable log, so its pause ends early if no other node
    leads. A pause for any other reason always lasts its full time.
    """

    def __init__(self, timeouts: Timeouts) -> None:
        self._timeouts = timeouts
        self._ticks_left = 0
        self._ticks_left_after_stall = 0
        self._leaderless_ticks = 0

    @property
    def is_active(self) -> bool:
        return self._ticks_left > 0 or self._ticks_left_after_stall > 0

    def start(self, *, has_stalled: bool) -> None:
        if has_stalled:
            self._ticks_left_after_stall = self._timeouts.silent_ticks
            self._leaderless_ticks = 0
        else:
            self._ticks_left = self._timeouts.silent_ticks

    def tick(self, *, has_leader: bool) -> bool:
        """Counts a tick, and returns whether the pause has just ended."""
        was_active = self.is_active
        self._ticks_left = max(0, self._ticks_left - 1)
        self._ticks_left_after_stall = max(0, self._ticks_left_after_stall - 1)
        self._leaderless_ticks = 0 if has_leader else self._leaderless_ticks + 1
        if self._leaderless_ticks >= self._timeouts.successor_ticks:
            self._ticks_left_after_stall = 0
        return was_active and not self.is_active
