"""Who stands for election, what is said and heard then, and who is asked to lead next.

Whoever does not want an election leaves frames out: the core does not know it, and tries again.
"""

from dataclasses import dataclass
from typing import Final

from tallystick_core import FrameInfo, RaftCore, RaftMessageType, RaftRole, RaftStatus

from tallystick_node.consensus.chain import Chain
from tallystick_node.consensus.pending_writes import Writes
from tallystick_node.consensus.stale_replica import LogEnd, StaleReplicaGuard

MESSAGE_TYPE_OFFSET: Final = 4
# What only a leader sends; ignored from one that is not trusted.
LEADER_WORDS: Final = frozenset(
    {RaftMessageType.APPEND, RaftMessageType.HEARTBEAT, RaftMessageType.TIMEOUT_NOW}
)
LEADER_WORD_BYTES: Final = frozenset(int(kind) for kind in LEADER_WORDS)
# What an election begins with. It binds nobody, so it can be left unsaid.
PRE_VOTE: Final = frozenset({int(RaftMessageType.REQUEST_PRE_VOTE)})
_VOTE: Final = frozenset({int(RaftMessageType.REQUEST_VOTE)})
_NOTHING: Final = frozenset[int]()


@dataclass(frozen=True, slots=True)
class Timeouts:
    """How long things may take.

    Attributes:
        max_clock_ahead_ns: a block further ahead of this node's clock is dropped.
        stalled_ticks: a leader that commits nothing for that long falls silent.
        silent_ticks: for that long it neither leads nor stands for election.
        reluctant_ticks: for that long without a leader a reluctant node leaves it to the others.
    """

    max_clock_ahead_ns: int
    stalled_ticks: int
    silent_ticks: int
    reluctant_ticks: int = 100


class Candidature:
    """Whether a node may stand while those who vote change: guards 1 and 4 of membership.py."""

    def __init__(self, core: RaftCore, chain: Chain, writes: Writes) -> None:
        """Make it, for the node that these belong to."""
        self._core = core
        self._chain = chain
        self._writes = writes
        self._heeded = 0

    def is_allowed(self) -> bool:
        """Guard 1: not while a committed change waits to be applied."""
        return not 0 < self._chain.next_change <= self._writes.commit_index

    def heed(self, role: RaftRole) -> None:
        """Looks whether such a change has just become known.

        Args:
            role: of this node.
        """
        change = self._chain.next_change
        if self._heeded < change <= self._writes.commit_index:
            self._heeded = change
            self._core.allow_campaigns(False)
            if role in (RaftRole.CANDIDATE, RaftRole.PRE_CANDIDATE):
                self.end()

    def end(self) -> None:
        """Guard 4: a candidate counts no more votes by the old configuration."""
        self._core.step_down()


def successor_of(status: RaftStatus, avoid: int = 0) -> int:
    """The active voter with the longest log but for the leader itself; 0 for none.

    Args:
        status: of the leader; anybody else has no successor.
        avoid: who must not get the lead.
    """
    if status.role != RaftRole.LEADER:
        return 0
    # In a circle, so that nodes which had rather not lead do not pass it back and forth.
    ranked = [
        (peer.matched, peer.id > status.id, -peer.id)
        for peer in status.peers
        if peer.id in status.voters and peer.id not in (status.id, avoid) and peer.recent_active
    ]
    return -max(ranked)[2] if ranked else 0


def may_hear(doubt: StaleReplicaGuard, frame: FrameInfo, log_end: LogEnd) -> bool:
    """Whether the core of a node in doubt may see a frame.

    Args:
        doubt: of this node.
        frame: from anybody.
        log_end: of this node.
    """
    asked = (frame.log_term, frame.index)
    if frame.msg_type == RaftMessageType.REQUEST_PRE_VOTE:  # it binds nobody
        return doubt.has_caught_up(asked)
    if frame.msg_type == RaftMessageType.REQUEST_VOTE:
        return doubt.allows(frame.term, asked)
    if frame.msg_type == RaftMessageType.TIMEOUT_NOW:
        return doubt.allows(frame.term + 1, log_end)
    return frame.msg_type not in LEADER_WORDS or doubt.may_follow(frame.term)


def unsaid_in_doubt(doubt: StaleReplicaGuard, term: int, log_end: LogEnd) -> frozenset[int]:
    """Types of frames that a node in doubt does not send.

    Args:
        doubt: of this node.
        term: its own.
        log_end: likewise.
    """
    if not doubt.has_caught_up(log_end):
        return PRE_VOTE | _VOTE
    return _NOTHING if doubt.allows(term, log_end) else _VOTE
