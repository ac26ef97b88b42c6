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


def test_a_fit_peer_is_not_chosen_if_it_is_silent_or_avoided():
    assert pick_successor(leader_status(inactive=3), {3}) == 2
    assert pick_successor(leader_status(), {3}, avoid=3) == 2


def attempts(fit, seconds, *, can_append=True):
    """Returns the target at each time at which a leader tries, if no peer ever takes over."""
    transfers, targets = FullDiskTransfers(), {}
    for now_s in range(seconds):
        if transfers.is_due(fit, 7, now_s, can_append=can_append):
            targets[now_s] = transfers.target(fit)
            transfers.record_attempt(targets[now_s], 7, now_s)
    return targets


@pytest.mark.parametrize("can_append", [True, False])
def test_a_full_leader_tries_fit_peers_in_turn(can_append):
    assert attempts({2, 3}, 5, can_append=can_append) == {0: 2, 2: 3, 4: 2}


def test_without_a_fit_peer_it_tries_once_a_minute():
    assert list(attempts((), 150)) == [0, 60, 120]
    assert not attempts((), 150, can_append=False)


def test_a_full_node_that_is_elected_again_waits_only_if_no_peer_is_fit():
    transfers = FullDiskTransfers()
    transfers.record_attempt(2, 7, 100.0)
    assert transfers.is_due({3}, 9, 100.5, can_append=True)
    assert not transfers.is_due((), 9, 100.5, can_append=True)
