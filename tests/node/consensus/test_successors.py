"""Which node takes over from a leader, and when a full disk makes it hand over."""

from types import SimpleNamespace

import pytest
from tallystick_core import RaftRole

from tallystick_node.consensus.successors import FullDiskTransfers, pick_successor


def leader_status(*, inactive=0):
    """Node 1 leads, node 3 is a little behind node 2, and node 4 is a learner."""
    peers = [
        SimpleNamespace(id=peer, matched=matched, recent_active=peer != inactive)
        for peer, matched in {1: 50, 2: 50, 3: 48, 4: 50}.items()
    ]
    return SimpleNamespace(id=1, role=RaftRole.LEADER, voters=(1, 2, 3), peers=peers)


@pytest.mark.parametrize(("fit", "successor"), [((), 2), ((3,), 3), ((2, 3), 2), ((4,), 2)])
def test_a_fit_voter_comes_before_one_with_a_longer_log(fit, successor):
    assert pick_successor(leader_status(), fit) == successor


def test_a_distant_fit_peer_is_chosen_just_after_the_activity_flags_are_reset():
    assert pick_successor(leader_status(inactive=3), {3}) == 3
    assert pick_successor(leader_status(inactive=2), {2, 3}) == 3
    assert pick_successor(leader_status(inactive=2), ()) == 3


def test_a_fit_peer_can_be_avoided():
    assert pick_successor(leader_status(), {3}, avoid=3) == 2


def test_a_full_node_that_is_elected_again_waits_only_if_no_peer_is_fit():
    transfers = FullDiskTransfers()
    transfers.record_attempt(2, 7, 100.0)
    assert transfers.is_due(9, 100.5, has_fit_successor=True)
    assert not transfers.is_due(9, 100.5, has_fit_successor=False)
    assert not transfers.failed_target(9)
