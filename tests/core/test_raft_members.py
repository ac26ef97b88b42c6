"""Nodes that join and leave a running core: `RaftCore.apply_members`."""

import pytest
from tallystick_core import RaftRole
from tests.core.raft_sim import Cluster, CoreOptions


def ledger() -> Cluster:
    """Three voters and a learner; node 1 leads."""
    cluster = Cluster(4, options=CoreOptions(learners=(4,)))
    cluster.elect(1)
    cluster.tick(1, times=4)
    return cluster


def change(cluster: Cluster, voters: set[int], learners: set[int] = frozenset()) -> None:
    """Applies a membership change on all nodes."""
    for member in cluster.nodes:
        cluster[member].core.apply_members(voters, learners)
        cluster.pump(member)
    cluster.settle()


def test_promoted_learner_counts_toward_commit_quorum() -> None:
    cluster = ledger()
    change(cluster, {1, 2, 3, 4})
    assert cluster[1].status.voters == [1, 2, 3, 4]
    cluster.cut(3)
    cluster.cut(4)
    _, index = cluster.propose(1, b"two of four are no majority")
    assert cluster[1].status.commit < index
    cluster.heal()
    cluster.tick(1, times=4)
    assert cluster[1].status.commit == index


@pytest.mark.parametrize(
    ("voters", "learners"),
    [
        ({1, 2, 3}, {4, 5, 6}),
        ({1, 2}, {3, 4}),
        ({1, 2, 3, 5}, {4}),
        ({1, 2, 3, 4}, {5}),
        ({1, 2, 3}, {3, 4}),
        (set(), {4}),
        ({0, 1, 2, 3}, {4}),
    ],
    ids=["two learn", "demoted", "never learned", "two changes", "both", "nobody", "node 0"],
)
def test_membership_changes_one_node_at_a_time_learner_first(
    voters: set[int], learners: set[int]
) -> None:
    core = ledger()[1].core
    with pytest.raises(ValueError, match=r"node|member IDs"):
        core.apply_members(voters, learners)
    status = core.status()
    assert (status.voters, status.learners) == ([1, 2, 3], [4])


def test_applying_unchanged_membership_is_noop() -> None:
    cluster = ledger()
    cluster[1].core.apply_members({1, 2, 3}, {4})
    assert not cluster[1].core.has_ready()


def test_leader_removed_during_pending_write_becomes_follower() -> None:
    cluster = ledger()
    cluster.slow_disks.add(1)
    cluster[1].core.propose(b"in flight")
    cluster.pump(1)
    cluster[1].core.apply_members({2, 3}, {4})
    cluster.flush(1)
    assert cluster[1].role == RaftRole.FOLLOWER
    cluster.tick(1, times=100)
    assert cluster[1].role == RaftRole.FOLLOWER


def test_removed_node_learns_that_its_removal_committed() -> None:
    cluster = ledger()
    _, index = cluster[1].core.propose(b"node 3 is removed")
    cluster.pump(1)
    cluster.settle()
    assert cluster[3].status.commit < index
    cluster[1].core.apply_members({1, 2}, {4})
    cluster.pump(1)
    cluster.settle()
    assert cluster[3].status.commit == index


def test_node_votes_for_candidate_outside_its_known_membership() -> None:
    cluster = ledger()
    for member in (1, 2, 4):  # node 3 does not know of the change
        cluster[member].core.apply_members({1, 2, 3, 4}, set())
        cluster.pump(member)
    cluster.crash(1)
    cluster.tick(2, 3, times=20, settle=False)
    cluster.packets.clear()
    assert cluster.elect(4).status.term > 1


def test_node_absent_from_its_initial_membership_replicates_log() -> None:
    cluster = Cluster(4, options=CoreOptions(learners=(4,)))
    cluster[4]._options.learners = ()
    cluster.restart(4)
    cluster.elect(1)
    cluster.propose(1, b"to a newcomer")
    assert cluster.payloads(4) == [b"to a newcomer"]
