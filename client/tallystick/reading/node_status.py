"""The status that a node reports."""

from dataclasses import dataclass, field, fields
from typing import Any

from tallystick_ledger import rules
from tallystick_ledger.ids import LedgerId, SequenceNumber, TimestampNs
from tallystick_proto.v1 import ledger_pb2


@dataclass(frozen=True, slots=True)
class PeerInfo:
    """A node's view of one of its Raft peers.

    Attributes:
        raft_id: The peer's Raft ID.
        connected: Whether the reporting node is connected to the peer.
        match_index: The peer's last known log entry. Reported only by the leader.
        state: `probe`, `replicate` or `snapshot`. Reported only by the leader.
    """

    raft_id: int
    connected: bool
    match_index: int
    state: str


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A node's Raft state, log position and counters.

    Attributes:
        address: The `host:port` that was queried.
        raft_id: The node's Raft ID.
        role: `leader`, `follower`, `candidate`, `pre_candidate` or `learner`.
        term: The current Raft term.
        leader_raft_id: The leader's Raft ID, or 0 if unknown.
        last_index: The index of the last log entry.
        commit_index: The index of the last committed entry.
        applied_index: The index of the last applied entry.
        next_sequence: The sequence number of the next record.
        log_time_ns: The minimum timestamp of the next block.
        tree_size: The number of envelopes in the log.
        tree_root: The 32-byte Merkle root of those envelopes.
        state_digest: A 32-byte hash of the state. Empty unless requested.
        ledger_id: The 32-byte ledger ID.
        account_count: The number of accounts, including closed ones.
        open_hold_count: The number of open holds.
        live_id_count: The number of envelope IDs kept in memory.
        signatures_verified: Signatures verified since the process started.
        log_syncs: Group commits since the process started.
        uptime_ms: The time since the process started.
        version: The node's Tallystick version.
        peers: The other nodes.
        rules_version: The rules version in effect.
        newest_rules_version: The newest rules version that the node supports.
        reference_window_ns: How long idempotency keys are remembered, or 0 if not reported.
        nodes: The encoded rows of the node table (`NodeRow`), if the request named an endpoint.
        first_local_ns: The time before which the node's log is only in its archive, or 0.
    """

    address: str
    raft_id: int
    role: str
    term: int
    leader_raft_id: int
    last_index: int
    commit_index: int
    applied_index: int
    next_sequence: SequenceNumber
    log_time_ns: TimestampNs
    tree_size: int
    tree_root: bytes
    state_digest: bytes
    ledger_id: LedgerId
    account_count: int
    open_hold_count: int
    live_id_count: int
    signatures_verified: int
    log_syncs: int
    uptime_ms: int
    version: str
    peers: tuple[PeerInfo, ...]
    rules_version: int = rules.FIRST
    newest_rules_version: int = rules.FIRST
    reference_window_ns: int = 0
    nodes: bytes = field(default=b"", repr=False)
    first_local_ns: int = 0


def decode_status(answer: ledger_pb2.GetStatusResponse, address: str) -> NodeStatus:
    same = {each.name for each in fields(NodeStatus)} & set(answer.DESCRIPTOR.fields_by_name)
    found: dict[str, Any] = {name: getattr(answer, name) for name in same}
    found["peers"] = tuple(
        PeerInfo(peer.raft_id, peer.connected, peer.match_index, peer.state)
        for peer in answer.peers
    )
    return NodeStatus(address=address, leader_raft_id=answer.leader.raft_id, **found)
