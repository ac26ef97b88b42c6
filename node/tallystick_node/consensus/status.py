"""A replica's Raft status, as reported by GetStatus and the metrics."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from tallystick_core import PeerState

from tallystick_node.consensus.actions import Role
from tallystick_node.consensus.raft_driver import Consensus
from tallystick_node.limits import VITALS_INTERVAL_S
from tallystick_node.metrics import ReplicaMetrics

_PEER_STATES: Final = {
    PeerState.PROBE: "probe",
    PeerState.REPLICATE: "replicate",
    PeerState.SNAPSHOT: "snapshot",
}


@dataclass(frozen=True, slots=True)
class PeerProgress:
    """A peer's connection state and replication progress.

    `match_index` and `state` are meaningful only on the leader.
    """

    raft_id: int
    connected: bool
    match_index: int
    state: str


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    raft_id: int
    role: Role
    term: int
    leader_id: int
    last_index: int
    commit_index: int
    applied_index: int
    peers: tuple[PeerProgress, ...]
    voter_count: int
    learner_count: int


def get_status(
    consensus: Consensus, peers: Iterable[int], is_connected: Callable[[int], bool]
) -> ReplicaStatus:
    status = consensus.status()
    progress = {peer.id: peer for peer in status.peers}
    return ReplicaStatus(
        raft_id=status.id,
        role=consensus.role,
        term=consensus.term,
        leader_id=consensus.leader_id,
        last_index=consensus.last_index,
        commit_index=consensus.commit_index,
        applied_index=consensus.applied_index,
        peers=tuple(
            PeerProgress(
                raft_id=raft_id,
                connected=is_connected(raft_id),
                match_index=progress[raft_id].matched if raft_id in progress else 0,
                state=_PEER_STATES[progress[raft_id].state] if raft_id in progress else "",
            )
            for raft_id in sorted(peers)
        ),
        voter_count=len(status.voters),
        learner_count=len(status.learners),
    )


async def export_forever(read: Callable[[], ReplicaStatus], metrics: ReplicaMetrics) -> None:
    """Copies the status into the metrics, because the scraping thread must not use the core."""
    term = term_start_index = 0
    while True:
        status = read()
        if status.role is Role.LEADER and status.term != term:
            term, term_start_index = status.term, status.last_index
        metrics.peers_connected.set(sum(peer.connected for peer in status.peers))
        metrics.voters.set(status.voter_count)
        metrics.learners.set(status.learner_count)
        followers = status.peers if status.role is Role.LEADER else ()
        lag = {
            str(peer.raft_id): status.last_index - _assumed_index(peer, term_start_index)
            for peer in followers
        }
        metrics.lag.read = lag.copy
        await asyncio.sleep(VITALS_INTERVAL_S)


def _assumed_index(peer: PeerProgress, term_start_index: int) -> int:
    """Returns the last index that a peer may have.

    An election resets `match_index` to 0, which says nothing about a peer that is unreachable.
    """
    return peer.match_index if peer.match_index or peer.connected else term_start_index
