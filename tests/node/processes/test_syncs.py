"""Nothing is acknowledged before a majority has synced it, as the sync counts show.

Under light traffic, at most one block is uncommitted. So two nodes sync after each block is created
and before the next, and no sync counts for two blocks: there are at least twice as many syncs as
blocks. tests/faults shows that the counted syncs are real, by making them fail.
"""

import asyncio
import random

import pytest
from tests.campaign.acknowledgements import AcknowledgementLog
from tests.cluster.nodes import Nodes
from tests.cluster.random_transfers import setup_traffic

from tallystick_ledger.codes import Code

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

MAJORITY = 2
LONE_REQUESTS = 200


def _counts(nodes: Nodes) -> tuple[int, dict[int, int]]:
    """Returns an idle cluster's number of committed entries, and each node's number of syncs."""
    nodes.settled()
    statuses = {raft_id: nodes.must_say(raft_id) for raft_id in nodes.raft_ids}
    commit = max(status.commit_index for status in statuses.values())
    return commit, {raft_id: status.log_syncs for raft_id, status in statuses.items()}


def test_each_sequential_request_is_synced_on_a_majority(nodes: Nodes) -> None:
    traffic, generator = setup_traffic(nodes.layout), random.Random(5)
    leader = nodes.leader()
    committed, before = _counts(nodes)
    for number in range(LONE_REQUESTS):
        answer = nodes.submit(leader, traffic.envelope(generator))
        assert int.from_bytes(answer.outcomes[:2], "little") == Code.OK, number
    committed_after, after = _counts(nodes)
    assert committed_after - committed == LONE_REQUESTS
    syncs = {raft_id: after[raft_id] - before[raft_id] for raft_id in nodes.raft_ids}
    print(f"{LONE_REQUESTS} lone requests, syncs by node: {syncs}")
    assert sum(syncs.values()) >= MAJORITY * LONE_REQUESTS


@pytest.mark.extended
def test_each_group_commit_is_synced_on_a_majority(nodes: Nodes) -> None:
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    committed, before = _counts(nodes)
    asyncio.run(nodes.acknowledge(traffic, witness, 3_000, workers=48))
    committed_after, after = _counts(nodes)
    groups = committed_after - committed
    syncs = {raft_id: after[raft_id] - before[raft_id] for raft_id in nodes.raft_ids}
    print(f"{witness.count} acknowledged in {groups} groups, syncs by node: {syncs}")
    assert witness.count > groups  # some batching took place
    assert sum(syncs.values()) >= MAJORITY * groups
    assert nodes.faults(witness) == []
