"""The status of a node, decoded from its answer."""

from dataclasses import dataclass, fields
from typing import Any

from tallystick_ledger import rules
from tallystick_ledger.ids import LedgerId, SequenceNumber, TimestampNs
from tallystick_proto.v1 import ledger_pb2


@dataclass(frozen=True, slots=True)
class PeerInfo:
    """Another node, according to the one that answered.

    Attributes:
        raft_id: Its Raft id.
        connected: Whether the answering node is connected to it.
        match_index: Its last known log entry; only the leader reports it.
        state: `probe`, `replicate` or `snapshot`; only the leader reports it.
    """

    raft_id: int
    connected: bool
    match_index: int
    state: str


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A node's view of itself and its ledger.

    Attributes:
        address: `host:port` that was asked.
        raft_id: Its Raft id.
        role: `leader`, `follower`, `candidate`, `pre_candidate` or `learner`.
        term: Raft's term.
        leader_raft_id: The leader's Raft id; 0 if unknown.
        last_index: Newest entry in its log.
        commit_index: Newest entry that a majority has.
        applied_index: Newest entry in its state.
        next_sequence: Sequence number of the next record.
        log_time_ns: Smallest timestamp that the next block may have.
        tree_size: Envelopes in the log.
        tree_root: Root of the tree over them, 32 bytes.
        state_digest: 32 bytes; empty unless requested.
        ledger_id: 32 bytes.
        account_count: Accounts, closed ones included.
        open_hold_count: Holds that have not ended.
        live_id_count: Envelope ids remembered in memory.
        signatures_verified: Since its process started.
        log_syncs: Synced groups since its process started.
        uptime_ms: Since its process started.
        version: Its version of Tallystick.
        peers: The other nodes.
        rules_version: Version of the rules that it follows.
        newest_rules_version: Newest version that it knows.
        reference_window_ns: How long a repeated UNIQUE reference is refused; 0 if not reported.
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


def decode_status(answer: ledger_pb2.GetStatusResponse, address: str) -> NodeStatus:
    """Decodes the answer of the node at `address`."""
    same = {each.name for each in fields(NodeStatus)} & set(answer.DESCRIPTOR.fields_by_name)
    found: dict[str, Any] = {name: getattr(answer, name) for name in same}
    found["peers"] = tuple(
        PeerInfo(peer.raft_id, peer.connected, peer.match_index, peer.state)
        for peer in answer.peers
    )
    for name in ("rules_version", "newest_rules_version"):  # version 0.1.0 reports neither
        found[name] = found[name] or rules.FIRST
    return NodeStatus(address=address, leader_raft_id=answer.leader.raft_id, **found)
