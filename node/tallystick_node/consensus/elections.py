"""Election rules on top of Raft: when a node may campaign or vote.

A node avoids an election by dropping frames. The Raft core treats that as message loss and retries.
"""

from dataclasses import dataclass
from typing import Final

from tallystick_core import FrameInfo, RaftCore, RaftMessageType, RaftRole

from tallystick_node.consensus.actions import Role
from tallystick_node.consensus.block_continuity import ChainTracker
from tallystick_node.consensus.pending_writes import PendingWrites
from tallystick_node.consensus.stale_replica import LogEnd, StaleReplicaGuard

MESSAGE_TYPE_OFFSET: Final = 4
# Messages that only a leader sends. They are ignored from a distrusted leader.
LEADER_MESSAGES: Final = frozenset(
    {RaftMessageType.APPEND, RaftMessageType.HEARTBEAT, RaftMessageType.TIMEOUT_NOW}
)
LEADER_MESSAGE_BYTES: Final = frozenset(int(kind) for kind in LEADER_MESSAGES)
# A pre-vote request changes no persistent state, so it is safe to drop.
PRE_VOTE: Final = frozenset({int(RaftMessageType.REQUEST_PRE_VOTE)})
_VOTE: Final = frozenset({int(RaftMessageType.REQUEST_VOTE)})
_NOTHING: Final = frozenset[int]()
ROLES: Final = {
    RaftRole.LEADER: Role.LEADER,
    RaftRole.FOLLOWER: Role.FOLLOWER,
    RaftRole.CANDIDATE: Role.CANDIDATE,
    RaftRole.PRE_CANDIDATE: Role.PRE_CANDIDATE,
}


@dataclass(frozen=True, slots=True)
class Timeouts:
    """Limits on clock skew and on how long to wait for a leader or a peer.

    Attributes:
        max_clock_ahead_ns: A block dated further ahead of this node's clock is dropped.
        stalled_ticks: A leader that makes no progress for this long goes silent.
        silent_ticks: How long a node that has stepped down neither leads nor campaigns.
        successor_ticks: A stalled leader's pause ends after this long without another leader.
        min_bytes_per_tick: The least supported bandwidth.
        reluctant_ticks: How long a reluctant node, with no leader, lets others campaign first.
    """

    max_clock_ahead_ns: int
    stalled_ticks: int
    silent_ticks: int
    successor_ticks: int
    min_bytes_per_tick: int
    reluctant_ticks: int = 100


class CampaignGuard:
    """Restricts election campaigns during membership changes (guards 1 and 4 in membership.py)."""

    def __init__(self, core: RaftCore, chain: ChainTracker, writes: PendingWrites) -> None:
        self._core = core
        self._chain = chain
        self._writes = writes
        self._handled_change = 0
        self._start_term = core.status().term

    def is_allowed(self, stale_guard: StaleReplicaGuard | None, log_end: LogEnd) -> bool:
        """Returns whether this node may campaign: False while a committed membership change is not
        yet applied (guard 1).

        A sole voter needs no messages to win, so `suppressed_while_stale` cannot stop it. The
        recovered founder of a one-node ledger is a sole voter until its log has the later nodes.
        """
        if (
            stale_guard
            and not stale_guard.has_caught_up(log_end)
            and len(self._core.status().voters) == 1
        ):
            return False
        return not 0 < self._chain.next_change <= self._writes.commit_index

    def has_nobody_to_wait_for(self, term: int) -> bool:
        """Returns whether this node has just started as the only voter, and has seen no election.

        A membership change in its log may have added a voter, which may be leading by now.
        """
        if term != self._start_term or self._chain.next_change:
            return False
        status = self._core.status()
        return status.role == RaftRole.FOLLOWER and [*status.voters] == [status.id]

    def on_committed(self, role: RaftRole) -> None:
        """Stops campaigning when a membership change is committed."""
        change = self._chain.next_change
        if self._handled_change < change <= self._writes.commit_index:
            self._handled_change = change
            self._core.allow_campaigns(False)
            if role in (RaftRole.CANDIDATE, RaftRole.PRE_CANDIDATE):
                self.end()

    def end(self) -> None:
        """Ends a campaign, so that no votes are counted under the old membership (guard 4)."""
        self._core.step_down()


def may_process(stale_guard: StaleReplicaGuard, frame: FrameInfo, log_end: LogEnd) -> bool:
    """Returns whether a possibly stale replica may safely process a Raft message.

    `log_end` is the term and index of this node's last entry.
    """
    asked = (frame.log_term, frame.index)
    if frame.msg_type == RaftMessageType.REQUEST_PRE_VOTE:  # a pre-vote is not binding
        return stale_guard.has_caught_up(asked)
    if frame.msg_type == RaftMessageType.REQUEST_VOTE:
        return stale_guard.may_vote(frame.term, asked)
    if frame.msg_type == RaftMessageType.TIMEOUT_NOW:
        return stale_guard.may_vote(frame.term + 1, log_end)
    # An honest leader sends such a commit index if this node has lost entries that it had
    # acknowledged.
    if frame.msg_type == RaftMessageType.HEARTBEAT and frame.commit > log_end[1]:
        return False
    return frame.msg_type not in LEADER_MESSAGES or stale_guard.may_follow(frame.term)


def suppressed_while_stale(
    stale_guard: StaleReplicaGuard, term: int, log_end: LogEnd
) -> frozenset[int]:
    """Returns the vote request types that a possibly stale replica must not send.

    `term` and `log_end` are this node's current term and last log position.
    """
    if not stale_guard.has_caught_up(log_end):
        return PRE_VOTE | _VOTE
    return _NOTHING if stale_guard.may_vote(term, log_end) else _VOTE
