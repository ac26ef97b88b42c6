"""Tests a ledger's membership and quorum size."""

from dataclasses import astuple, replace

import pytest
from tests.ledger.receipt_samples import GENESIS

from tallystick_ledger.errors import FieldError
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.limits import MAX_LIVING_NODES
from tallystick_ledger.records import NodeKeys, NodeRole
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import NodeRow


def genesis_with(raft_ids: list[int]) -> Genesis:
    keys = {raft_id: SigningKey(bytes([raft_id]) * 32).public_key for raft_id in raft_ids}
    nodes = [GenesisNode(raft_id, bytes(32), key, key) for raft_id, key in keys.items()]
    return replace(GENESIS, nodes=nodes)


def test_the_first_membership_is_that_of_the_genesis() -> None:
    genesis = genesis_with([9, 2, 4])
    membership = Membership.from_genesis(genesis)
    assert [astuple(each)[:4] for each in membership.members.values()] == [
        astuple(each) for each in genesis.nodes
    ]
    assert list(membership.members) == [2, 4, 9]
    assert membership.voters == {2, 4, 9}


@pytest.mark.parametrize(("count", "majority"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (9, 5)])
def test_membership_tolerates_losing_only_a_minority(count: int, majority: int) -> None:
    raft_ids = list(range(1, count + 1))
    membership = Membership.from_genesis(genesis_with(raft_ids))
    assert membership.majority == majority
    assert membership.can_lose(raft_ids[majority:])
    assert not membership.can_lose(raft_ids[majority - 1 :])


def test_can_lose_ignores_non_members() -> None:
    assert Membership.from_genesis(genesis_with([1, 2, 3])).can_lose([3, 7, 8])


def test_membership_with_too_many_nodes_is_rejected() -> None:
    """A hostile node could report many new members, which the others would all dial."""
    genesis, key = genesis_with([1]), SigningKey(bytes(32)).public_key
    keys = NodeKeys(bytes(32), key, key)
    rows = [NodeRow.new(each, NodeRole.VOTER, keys).encode() for each in range(1, 34)]
    gone = NodeRow.new(99, NodeRole.GONE, keys).encode()
    most = b"".join(rows[:MAX_LIVING_NODES]) + gone
    assert len(Membership.from_rows(genesis, most).members) == MAX_LIVING_NODES
    with pytest.raises(FieldError, match=r"too many nodes: .* at most 32"):
        Membership.from_rows(genesis, b"".join(rows))
