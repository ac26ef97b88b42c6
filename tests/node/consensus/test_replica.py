"""Replicas over real TLS and real disks: elect, replicate, lose, restart, catch up, read."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import pytest_asyncio
from tests.node.replica_tools import NODES, WAIT_S, Cluster

from tallystick_node.consensus import read_index
from tallystick_node.consensus.replica import Role
from tallystick_node.errors import NoQuorumError, NotLeaderError, ProposalRefusedError
from tallystick_node.storage import disk_space
from tallystick_node.storage.disk_space import UsageLevel

pytestmark = pytest.mark.thorough


@pytest_asyncio.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    made = Cluster(tmp_path)
    yield made
    await made.stop()


@pytest.mark.extended
async def test_all_nodes_agree_on_one_elected_leader(cluster: Cluster) -> None:
    await cluster.start()
    leader = await cluster.leader()
    assert [node.running.role for node in cluster.up].count(Role.LEADER) == 1
    assert {node.running.leader_id for node in cluster.up} == {leader.raft_id}
    assert "may propose" in leader.events
    await cluster.until(
        lambda: all(peer.connected for node in cluster.up for peer in node.running.status().peers)
    )


async def test_blocks_reach_all_nodes_and_their_disks(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(20)
    await cluster.until_all_have(blocks)
    leader = await cluster.leader()
    assert sum(node.running.signatures_verified for node in cluster.up) >= 2 * 20
    # Each block was on two disks before the next was proposed. The third may sync several at once.
    syncs = [node.store.sync_count for node in cluster.up if node.store is not None]
    assert len(syncs) == 3
    assert sum(syncs) >= 2 * 20
    assert min(syncs) >= 1
    tip = leader.running.tip
    assert tip.next_sequence == 21
    assert all(node.running.tip == tip for node in cluster.up)
    await cluster.stop()
    await cluster.start()
    assert all(node.blocks == blocks[: len(node.blocks)] for node in cluster.up)
    await cluster.until_all_have(blocks)


@pytest.mark.extended
async def test_a_follower_refuses_to_propose(cluster: Cluster) -> None:
    await cluster.start()
    leader = await cluster.leader()
    follower = cluster.followers()[0]
    with pytest.raises(NotLeaderError) as caught:
        follower.running.propose(*cluster.block(follower.running.tip))
    assert caught.value.leader_id == leader.raft_id


@pytest.mark.extended
async def test_leader_rejects_proposals_over_uncommitted_limit(cluster: Cluster) -> None:
    await cluster.start()
    leader = await cluster.leader()
    accepted = 0

    def propose_for_ever() -> None:
        nonlocal accepted
        while True:  # never awaits, so nothing commits between two proposals
            leader.running.propose(*cluster.block(leader.running.tip, records=8000))
            accepted += 1

    with pytest.raises(ProposalRefusedError):
        propose_for_ever()
    assert 8 <= accepted <= 9
    assert leader.running.uncommitted_entries == accepted
    assert leader.running.uncommitted_bytes > 8_000_000
    await cluster.until(lambda: all(len(node.blocks) == accepted for node in cluster.up))
    assert leader.running.uncommitted_bytes == 0


@pytest.mark.extended
async def test_new_leader_continues_log_after_failover(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(5)
    lost = await cluster.leader()
    term = lost.running.term
    await lost.stop()
    leader = await cluster.leader()
    assert leader.raft_id != lost.raft_id
    assert leader.running.term > term
    blocks += await cluster.commit(5)
    await lost.start()
    await cluster.until(lambda: lost.blocks == blocks)
    assert (await cluster.leader()) is not lost


@pytest.mark.extended
async def test_returning_follower_catches_up_from_disk(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(3)
    late = cluster.followers()[0]
    await late.stop()
    blocks += await cluster.commit(30, records=50)
    # After a restart, the leader has none of them in memory.
    await cluster.stop()
    present = [node for node in cluster.nodes.values() if node is not late]
    for node in present:
        await node.start()
    blocks += await cluster.commit(1)
    leader = await cluster.leader()
    assert leader.running._consensus.status().cache_first > 30
    await late.start()
    await cluster.until(lambda: late.blocks == blocks, "the late follower")


@pytest.mark.extended
async def test_commits_and_reads_fail_without_quorum(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(2)
    leader = await cluster.leader()
    followers = cluster.followers()
    stopping = [asyncio.create_task(node.stop()) for node in followers]
    await asyncio.sleep(0)  # both are silent now, and the leader has not noticed
    leader.running.propose(*cluster.block(leader.running.tip))
    await asyncio.gather(*stopping)
    with pytest.raises(NoQuorumError):
        await leader.running.read_index()
    assert leader.blocks == blocks
    await cluster.until(lambda: leader.running.role is not Role.LEADER, "check-quorum")
    assert leader.events[-1] == "does not lead"
    for node in followers:
        await node.start()
    await cluster.leader()
    await cluster.commit(1)


@pytest.mark.extended
async def test_reads_see_all_that_was_committed_before(cluster: Cluster) -> None:
    await cluster.start()
    await cluster.commit(3)
    leader = await cluster.leader()
    committed = leader.running.status().commit_index
    for node in cluster.up:
        indexes = await asyncio.gather(*(node.running.read_index() for _ in range(50)))
        assert len(indexes) == 50
        assert min(indexes) >= committed


@pytest.mark.extended
async def test_a_read_survives_the_loss_of_the_leader(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    # covers any number of elections
    monkeypatch.setattr(read_index, "READ_INDEX_TIMEOUT_S", WAIT_S)
    await cluster.start()
    await cluster.commit(3)
    lost = await cluster.leader()
    committed = lost.running.status().commit_index
    reader = cluster.followers()[0]
    stopping = asyncio.create_task(lost.stop())
    index = await reader.running.read_index()
    assert index >= committed
    await stopping


@pytest.mark.extended
async def test_stopping_leader_transfers_leadership(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(3)
    first = await cluster.leader()
    await cluster.until_all_have(blocks)
    term = first.running.term
    await first.running.transfer_leadership()
    assert first.running.role is not Role.LEADER
    second = await cluster.leader()
    assert second.running.term > term
    await second.stop(graceful=True)
    third = await cluster.leader()
    assert third.raft_id != second.raft_id
    blocks += await cluster.commit(2)


@pytest.mark.extended
async def test_leadership_transfer_works_right_after_quorum_check(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At that moment the leader knows of no active follower."""
    await cluster.start()
    await cluster.until_all_have(await cluster.commit(1))
    leader = await cluster.leader()
    consensus = leader.running._consensus
    hand_over, asked = consensus.transfer_leadership, []

    def nobody_at_first() -> int:
        asked.append(1)
        return hand_over() if len(asked) > 1 else 0

    monkeypatch.setattr(consensus, "transfer_leadership", nobody_at_first)
    await leader.running.transfer_leadership()
    assert leader.running.role is not Role.LEADER
    assert len(asked) > 1


@pytest.mark.extended
async def test_full_cluster_restart_loses_no_blocks(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(10)
    for _ in range(2):
        await asyncio.gather(*(node.stop() for node in cluster.nodes.values()))
        await cluster.start()
        blocks += await cluster.commit(3)
        await cluster.until_all_have(blocks)
    assert len({node.running.tip for node in cluster.up}) == 1
    assert len(cluster.up) == len(NODES)


@pytest.mark.extended
async def test_follower_with_full_disk_still_votes(cluster):
    """It stores no blocks, and its votes must not queue behind them."""
    await cluster.start()
    await cluster.leader()
    full, other = cluster.followers()
    full.store.disk_space.has_room = lambda _: False
    blocks = await cluster.commit(3)
    await (await cluster.leader()).stop()
    await cluster.until(lambda: other.running.role is Role.LEADER, "its vote")
    assert len(full.blocks) < len(blocks)
    del full.store.disk_space.has_room
    await cluster.until_all_have(blocks)


@pytest.mark.extended
async def test_nodes_with_low_disk_space_still_commit(cluster, monkeypatch):
    """A follower stores all that its leader still accepts, or commits would stall silently."""
    small = SimpleNamespace(f_blocks=300 << 8, f_frsize=4096, f_bavail=31 << 8)
    monkeypatch.setattr(
        disk_space, "os", SimpleNamespace(**vars(os) | {"statvfs": lambda _: small})
    )
    await cluster.start()
    assert {node.store.disk_space.measure() for node in cluster.up} == {UsageLevel.LOW}
    await cluster.until_all_have(await cluster.commit(3))


@pytest.mark.extended
async def test_leader_is_elected_when_all_disks_are_full(cluster):
    """The leader must commit its term's first entry before it can respond to anyone."""
    await cluster.start()
    first = await cluster.leader()
    for node in cluster.up:
        node.store.disk_space.has_room = lambda _: False
    await first.stop()
    assert await cluster.leader() is not first
