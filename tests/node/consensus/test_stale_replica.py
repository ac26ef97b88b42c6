"""Elections with a stale replica, which may have lost entries that it acknowledged."""

import pytest
from tests.node.consensus.frames import peer_frame
from tests.node.consensus_tools import NODES, Net

from tallystick_node.consensus.actions import Role
from tallystick_node.consensus.stale_replica import StaleReplicaGuard


@pytest.fixture
def net() -> Net:
    return Net()


def test_stale_replica_does_not_vote_for_possibly_incomplete_log(net: Net) -> None:
    """Node 1 has what node 2 acknowledged. Node 2 was restored, and node 3 was unreachable."""
    doubt = StaleReplicaGuard({1, 3})
    net[2].shell.set_stale_guard(doubt)
    net.cut_off = {1}
    doubt.record_response(3, 0, (0, 0))
    net.tick(100)
    assert Role.LEADER not in net.roles()
    doubt.record_response(1, 0, (0, 0))
    assert net.elect(among=(2, 3)) in net.shells.values()


@pytest.mark.parametrize(("peers", "leads"), [({2, 3}, False), (set(), True)])
def test_a_recovered_sole_founder_does_not_elect_itself(net: Net, peers, leads) -> None:
    """Its empty log has the membership of the genesis, from before its peers joined."""
    founder, doubt = net[1].shell, StaleReplicaGuard(peers)
    for voters in ({1, 2}, {1}):
        founder.change_members(voters, set())
    founder.set_stale_guard(doubt)
    net.cut_off = {1}
    net.tick(50)
    for peer in peers:
        doubt.record_response(peer, 5, (5, 100))
    net.tick(50)
    assert (founder.role is Role.LEADER) == leads


def test_cluster_restored_entirely_from_copies_elects_leader(net: Net) -> None:
    """All nodes are copies, and the one with the longest log is not at the latest term."""
    first = net.elect()
    rest = net.others(first)
    net.cut_off = {rest[0].raft_id}
    first.propose()
    net.settle()
    net.cut_off = {first.raft_id, rest[1].raft_id}
    frame = peer_frame(rest[1], rest[0], first.shell.term + 3, (0, 0), [])
    rest[0].shell.receive(rest[1].raft_id, frame, net.now_ns)
    net.settle()
    ends = {each: (shell.shell.term, shell.shell.log_end) for each, shell in net.shells.items()}
    assert ends[rest[0].raft_id][0] > ends[first.raft_id][0]
    for each, shell in net.shells.items():
        doubt = StaleReplicaGuard(set(NODES) - {each})
        for peer in set(NODES) - {each}:
            doubt.record_response(peer, *ends[peer])
        shell.shell.set_stale_guard(doubt)
        shell.shell.on_unreachable(first.raft_id)
    net.tick(40)  # the former leader has stepped down
    net.cut_off = set()
    assert net.elect().raft_id != rest[0].raft_id


def test_a_follower_that_must_not_lead_votes_for_the_next_leader(net):
    """It never campaigns, but its lease on the lost leader expires normally."""
    leader = net.elect()
    quiet, other = net.others(leader)
    net.cut_off = {leader.raft_id}
    for _ in range(100):
        quiet.shell.step_down()
        net.tick(1)
    assert other.shell.role is Role.LEADER


def test_a_stale_replica_does_not_wait_for_a_node_that_all_others_have_removed() -> None:
    guard = StaleReplicaGuard({2, 3, 5})
    guard.record_response(2, 4, (4, 10))
    guard.record_response(3, 4, (4, 10), removed={5})
    assert guard.unreported_peers == (5,), "one peer's word is not enough while another disagrees"
    guard.record_response(2, 6, (6, 30), removed={5})
    assert guard.unreported_peers == ()
    assert not guard.may_follow(5)
    assert not guard.may_vote(7, (4, 10)), "the candidate may lack what only node 5 had reported"
    guard.record_response(2, 9, (9, 90), removed={5})
    assert guard.may_vote(7, (6, 30))


def test_a_stale_replica_waits_for_the_node_that_replaced_a_removed_one() -> None:
    """This node and node 4 may have committed entries that node 2 lacks."""
    guard = StaleReplicaGuard({2, 3})
    guard.record_response(2, 4, (4, 10), members={2, 4}, removed={3})
    guard.set_peers({2, 3})
    assert guard.unreported_peers == (4,)
    assert guard.peers >= {2, 4}, "node 2 may yet report that node 4 was removed"
    guard.record_response(4, 4, (4, 11), members={2, 4}, removed={3})
    assert not guard.may_vote(5, (4, 10))
    assert guard.may_vote(5, (4, 11))


def test_a_stale_replica_waits_for_nodes_that_joined_after_the_copy() -> None:
    """Nodes 4 and 5 were a majority of five together with this node."""
    guard = StaleReplicaGuard({2, 3})
    for peer in (2, 3):
        guard.record_response(peer, 4, (4, 10), members={2, 3, 4, 5})
    assert guard.unreported_peers == (4, 5)


def test_a_lagging_replacement_can_report_the_removal_later() -> None:
    guard = StaleReplicaGuard({2, 3})
    guard.record_response(2, 4, (4, 10), members={2, 4}, removed={3})
    guard.record_response(4, 4, (4, 9), members={2, 3, 4})
    assert (guard.unreported_peers, 4 in guard.peers) == ((3,), True)
    guard.record_response(4, 4, (4, 10), members={2, 4}, removed={3})
    assert guard.unreported_peers == ()


@pytest.mark.parametrize("order", [(2, 3), (3, 2)])
def test_the_highest_term_and_the_furthest_log_of_all_peers_count(order) -> None:
    guard, reports = StaleReplicaGuard({2, 3}), {2: (5, (4, 10)), 3: (6, (3, 20))}
    guard.record_response(9, 99, (99, 99))  # not a peer
    for peer in order:
        assert not any([guard.may_follow(9), guard.may_vote(9, (9, 9)), guard.is_complete((9, 9))])
        guard.record_response(peer, *reports[peer])
    assert (guard.may_follow(5), guard.may_follow(6)) == (False, True)
    assert not guard.may_vote(6, (4, 10))
    for end, is_enough in ((3, 20), False), ((4, 9), False), ((4, 10), True):
        assert guard.may_vote(7, end) == guard.has_caught_up(end) == is_enough
    assert (guard.is_complete((5, 11)), guard.is_complete((6, 11))) == (False, True)


def test_a_peers_reports_of_removals_accumulate() -> None:
    guard = StaleReplicaGuard({2, 3, 4})
    for removed in 3, 4:
        guard.record_response(2, 1, (1, 1), removed={removed})
    assert guard.unreported_peers == ()
