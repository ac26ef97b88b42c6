"""When the leader adds learners, promotes voters and removes nodes, and when they exit."""

from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest

from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_ledger.genesis import GenesisNode
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import SequenceNumber
from tallystick_ledger.records import Members, NodeKeys, NodeRole
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.peers.inbound_streams import InboundStreams
from tallystick_node.peers.wire import PeerRefusalError, Refusal
from tallystick_node.writing.membership_changes import MembershipChanger

INVITED, LEARNER, VOTER, GONE = NodeRole


@dataclass
class Others:
    """The leader's view of the other nodes."""

    keeping_up: set[int] = field(default_factory=set)
    answering: set[int] = field(default_factory=set)
    last_answer_ns: dict[int, int] = field(default_factory=dict)
    now_ns: int = 10

    def now(self):
        return SimpleNamespace(monotonic_ns=self.now_ns)

    def last_response_ns(self, peer: int) -> int:
        return self.last_answer_ns.get(peer, self.now_ns)

    def is_caught_up(self, peer: int) -> bool:
        return peer in self.keeping_up

    def is_responsive(self, peer: int) -> bool:
        return peer in self.answering


def membership(**nodes: tuple[NodeRole, NodeRole]) -> Membership:
    """Builds a membership from each node's current and requested role, such as `n1`."""
    operator, key = (SigningKey(bytes([number]) * 32).public_key for number in (1, 2))
    genesis = GenesisParameters().genesis(
        bytes(32), [GenesisNode(1, bytes(32), key, key)], operator
    )
    rows = [
        NodeRow(int(name[1:]), SequenceNumber(0), 0, role, wish, keys, keys, "n:1 n:2").encode()
        for name, (role, wish) in nodes.items()
        for keys in (NodeKeys(*_keys(int(name[1:]))),)
    ]
    return Membership.from_rows(genesis, b"".join(rows))


def _keys(raft_id: int) -> tuple[bytes, bytes, bytes]:
    return bytes([raft_id, 1] * 16), bytes([raft_id, 2] * 16), bytes([raft_id, 3] * 16)


def step(members: Membership, others: Others) -> tuple[int, NodeRole] | None:
    """Returns the membership change that node 1 writes as leader."""
    writer = MembershipChanger(
        raft_id=1,
        membership=lambda: members,
        proposer=SimpleNamespace(may_change_members=True),
        witness=others,
        submit=_never,
    )
    writer.next_change()  # sees the approval
    others.now_ns += 1
    found = writer.next_change()
    return None if found is None else (found.raft_id, found.role)


async def _never(_: Members) -> None:
    raise AssertionError("nothing is sent here")


def test_learner_is_promoted_once_caught_up() -> None:
    members, others = membership(n1=(VOTER, VOTER), n4=(INVITED, VOTER)), Others()
    assert step(members, others) == (4, LEARNER)
    members = membership(n1=(VOTER, VOTER), n4=(LEARNER, VOTER))
    assert step(members, others) is None
    others.keeping_up.add(4)
    assert step(members, others) == (4, VOTER)
    assert step(membership(n1=(VOTER, VOTER), n4=(LEARNER, LEARNER)), others) is None


def test_voter_is_removed_only_if_remaining_quorum_is_reachable() -> None:
    members = membership(n1=(VOTER, VOTER), n2=(VOTER, GONE), n3=(VOTER, VOTER))
    others = Others(answering={2})
    assert step(members, others) is None, "1 could decide nothing alone"
    others.answering.add(3)
    assert step(members, others) == (2, GONE)
    leader_leaves = membership(n1=(VOTER, GONE), n2=(VOTER, VOTER), n3=(VOTER, VOTER))
    assert step(leader_leaves, others) == (1, GONE)
    assert step(leader_leaves, Others(answering={2})) is None


def test_a_response_from_before_the_approval_does_not_allow_a_removal() -> None:
    members = membership(n1=(VOTER, VOTER), n2=(VOTER, GONE), n3=(VOTER, VOTER))
    assert step(members, Others(answering={2, 3}, last_answer_ns={3: 9})) is None
    assert step(members, Others(answering={2, 3}, last_answer_ns={2: 9})) == (2, GONE)


def test_promotion_precedes_removal() -> None:
    members = membership(
        n1=(VOTER, VOTER), n2=(VOTER, GONE), n3=(VOTER, VOTER), n4=(LEARNER, VOTER)
    )
    assert step(members, Others({4}, {2, 3, 4})) == (4, VOTER)


def test_removed_peer_is_rejected_with_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tallystick_node.peers.inbound_streams.transport_identity", lambda key: key)
    members = membership(n1=(VOTER, VOTER), n2=(GONE, GONE), n3=(INVITED, VOTER))
    lanes = InboundStreams((), SimpleNamespace(hello=None), None)  # type: ignore[arg-type]
    lanes.change_members(members.peers(1).values(), members.gone)
    assert lanes.identify(_keys(3)[0]) == 3
    for raft_id, refusal in ((2, Refusal.GONE), (5, Refusal.UNKNOWN_PEER)):
        with pytest.raises(PeerRefusalError) as refused:
            lanes.identify(_keys(raft_id)[0])
        assert refused.value.refusal == refusal
