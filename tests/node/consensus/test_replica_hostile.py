"""Tests replicas against dishonest leaders, lost state, forged senders and wrong clocks."""

import json
import os
import socket
import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from tests.cluster.credentials import read_node_credentials
from tests.node.peers.callers import a_caller
from tests.node.replica_tools import Cluster, Node, force_propose
from tests.tiers import first_in_ci

from tallystick_admin import pki
from tallystick_node.consensus import persist, startup
from tallystick_node.consensus.replica import Role
from tallystick_node.errors import NotInitialisedError, RefusedByPeerError, WrongStoreError
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.peers.identity import NodeIdentity, initialise
from tallystick_node.peers.wire import Hello

pytestmark = pytest.mark.thorough

SIGNATURE_AT = 64 + 192
RECORD_AT = 64 + 256
TIMESTAMP_AT = 8
SEQUENCE_AT = 16


@pytest_asyncio.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    made = Cluster(tmp_path)
    yield made
    await made.stop()


def tampered(block: bytes, at: int) -> bytes:
    changed = bytearray(block)
    changed[at] ^= 1
    return bytes(changed)


# -- a lying leader --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("at", "code"),
    first_in_ci([(SIGNATURE_AT, 4), (RECORD_AT + 120, 3), (SEQUENCE_AT, 1), (0, 1)]),
    ids=["signature", "record", "sequence number", "magic"],
)
async def test_forged_block_is_never_committed(cluster: Cluster, at: int, code: int) -> None:
    await cluster.start()
    blocks = await cluster.commit(2)
    await cluster.until_all_have(blocks)  # both followers are connected
    liar = await cluster.leader()
    forged = tampered(cluster.block(liar.running.tip)[0], at)
    force_propose(liar, forged)
    honest = [node for node in cluster.up if node is not liar]
    await cluster.until(
        lambda: all(node.count("tallystick_alarms_total", "bad_block") >= 1 for node in honest),
        "alarms",
    )
    # Its heartbeats are ignored too, so the others elect a new leader and continue.
    await cluster.other_leader(liar)
    blocks += await cluster.commit(2)
    await cluster.until_all_have(blocks)
    assert forged not in [entry.payload for node in cluster.up for entry in node.committed]
    for node in honest:
        await _check_evidence(cluster, node, liar, forged, code)


async def _check_evidence(
    cluster: Cluster, node: Node, liar: Node, forged: bytes, code: int
) -> None:
    folder = node.directory / "evidence"
    await cluster.until(lambda: any(folder.glob("*.json")), "evidence")
    described = json.loads(min(folder.glob("*.json")).read_text())
    assert described["leader"] == liar.raft_id
    assert described["code"] == code
    assert (folder / described["block"]).read_bytes() == forged


@pytest.mark.extended
async def test_valid_blocks_after_forged_block_are_not_committed(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(1)
    await cluster.until_all_have(blocks)
    liar = await cluster.leader()
    tip = liar.running.tip
    block, after = cluster.block(tip)
    force_propose(liar, tampered(block, SIGNATURE_AT))
    good, _ = cluster.block(after)
    force_propose(liar, good)
    honest = [node for node in cluster.up if node is not liar]
    await cluster.until(
        lambda: all(node.count("tallystick_alarms_total", "bad_block") >= 1 for node in honest)
    )
    await cluster.other_leader(liar)
    blocks += await cluster.commit(1)
    await cluster.until_all_have(blocks)
    assert good not in blocks


# -- clocks ----------------------------------------------------------------------------------------


async def test_future_dated_block_is_dropped_and_leader_replaced(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(startup, "STALLED_LEADER_S", 1.0)
    monkeypatch.setattr(startup, "NO_CAMPAIGN_S", 5.0)
    await cluster.start()
    blocks = await cluster.commit(1)
    await cluster.until_all_have(blocks)
    fast = await cluster.leader()
    early, after = cluster.block(fast.running.tip, now_ns=time.time_ns() + 30_000_000_000)
    fast.running.propose(early, after)
    await cluster.until(lambda: fast.count("tallystick_alarms_total", "stalled_leader") == 1)
    assert fast.running.role is Role.FOLLOWER
    await cluster.other_leader(fast)
    others = [node for node in cluster.up if node is not fast]
    assert all(
        node.count("tallystick_alarms_total", "block_from_the_future") >= 1 for node in others
    )
    blocks += await cluster.commit(2)
    await cluster.until_all_have(blocks)
    assert early not in blocks


@pytest.mark.parametrize("call", first_in_ci(["write", "sync"]))
async def test_leader_hands_over_while_its_disk_hangs(cluster, monkeypatch, call) -> None:
    monkeypatch.setattr(startup, "STALLED_LEADER_S", 3_600.0)
    monkeypatch.setattr(persist, "SMALL_WORK_BYTES", -1)  # the nodes share this event loop
    await cluster.start()
    await cluster.until_all_have(await cluster.commit(5))
    stuck, released = await cluster.leader(), threading.Event()
    resume = getattr(stuck.store, call)
    monkeypatch.setattr(stuck.store, call, lambda *args: released.wait() and resume(*args))
    try:
        stuck.running.propose(*cluster.block(stuck.running.tip))
        await cluster.other_leader(stuck)
        await cluster.until(lambda: stuck.count("tallystick_alarms_total", "slow_disk") == 1)
    finally:
        released.set()


async def test_leader_with_fast_clock_steps_down_when_block_is_rejected(
    cluster: Cluster,
) -> None:
    await cluster.start()
    blocks = await cluster.commit(1)
    await cluster.until_all_have(blocks)
    fast = await cluster.leader()
    ahead_ns = 15_000_000_000
    early, after = cluster.block(fast.running.tip, now_ns=time.time_ns() + ahead_ns)
    fast.running.propose(early, after)
    fast.clock_skew_ns = ahead_ns
    await cluster.other_leader(fast)
    assert fast.count("tallystick_alarms_total", "wrong_clock") >= 1
    assert fast.count("tallystick_alarms_total", "stalled_leader") == 0, "that takes ten seconds"
    blocks += await cluster.commit(2)
    await cluster.until_all_have(blocks)


@pytest.mark.extended
async def test_follower_with_slow_clock_receives_committed_blocks(
    cluster: Cluster,
) -> None:
    await cluster.start()
    await cluster.leader()
    slow = cluster.followers()[0]
    slow.clock_skew_ns = -3_600_000_000_000
    blocks = await cluster.commit(3)
    await cluster.until_all_have(blocks)


# -- nodes that lost their state -------------------------------------------------------------------


async def test_an_emptied_store_does_not_start(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(2)
    victim = cluster.followers()[0]
    await victim.stop()
    for path in (victim.directory / "db" / "rocks").iterdir():
        path.unlink()
    with pytest.raises(NotInitialisedError, match="node recover"):
        await victim.start()
    blocks += await cluster.commit(1)
    await cluster.until_all_have(blocks)


@pytest.mark.extended
async def test_reinitialised_node_with_old_id_is_rejected(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(2)
    await cluster.until_all_have(blocks)
    forgetful = cluster.followers()[0]
    await forgetful.stop()
    cluster.wipe(forgetful.raft_id)
    initialise(forgetful.directory, cluster.genesis.encode(), forgetful.raft_id)
    await forgetful.start()
    await cluster.until(lambda: bool(forgetful.ended), "its end")
    part, error, code = forgetful.ended[0]
    assert (part, code) == ("peers", ExitCode.REFUSED)
    assert isinstance(error, RefusedByPeerError)
    assert "lost its votes" in str(error)
    blocks += await cluster.commit(2)
    await cluster.until_all_have(blocks)
    # It learnt nothing, acknowledged nothing and voted for nobody.
    assert forgetful.committed == []
    assert forgetful.running.last_index == 0
    assert forgetful.running.term == 0
    assert forgetful.store is not None
    assert forgetful.store.sync_count == 0


async def test_wiped_node_vote_does_not_count_toward_majority(cluster: Cluster) -> None:
    """With the leader gone, the emptied node's vote would make a majority and must not count."""
    await cluster.start()
    blocks = await cluster.commit(2)
    await cluster.until_all_have(blocks)
    leader = await cluster.leader()
    forgetful, last = cluster.followers()
    await leader.stop()
    await forgetful.stop()
    cluster.wipe(forgetful.raft_id)
    initialise(forgetful.directory, cluster.genesis.encode(), forgetful.raft_id)
    await forgetful.start()
    await cluster.until(lambda: bool(forgetful.ended), "its end")
    await cluster.until(lambda: last.running.role is Role.PRE_CANDIDATE, "a pre-vote in vain")
    assert last.running.role is not Role.LEADER
    assert last.blocks == blocks
    await leader.start()
    blocks += await cluster.commit(1)


async def test_startup_rejects_keys_of_another_node(cluster: Cluster) -> None:
    with pytest.raises(WrongStoreError, match="do not match those of node 2"):
        NodeIdentity.load(cluster.directory / "node-1", 2)


# -- the peer port ---------------------------------------------------------------------------------


async def _refusal(
    target: Node,
    frames: list[bytes],
    *,
    credentials: pki.NodeCredentials | None,
    hello: Hello | None,
    lane: bytes = b"B",
) -> str:
    """Opens a stream with these credentials, sends frames, and returns how it ended."""
    caller, address = a_caller(target.cluster, credentials), target.config.listen_peer
    return await caller.refusal(target.raft_id, address, lane, hello, frames)


def _credentials(cluster: Cluster, raft_id: int) -> pki.NodeCredentials:
    return read_node_credentials(cluster.directory / f"node-{raft_id}" / "identity")


def _hello(cluster: Cluster, raft_id: int) -> Hello:
    identity = NodeIdentity.load(cluster.directory / f"node-{raft_id}", raft_id)
    return Hello(identity.ledger_id, raft_id, identity.incarnation)


def heartbeat(sender: int, to: int, term: int) -> bytes:
    """A well-formed heartbeat frame (layout: core/src/raft/frame.rs)."""
    words = (sender, to, term, 0, 0, 0, 0, 0)
    return b"TSR1" + bytes((8,)) + bytes(11) + b"".join(w.to_bytes(8, "little") for w in words)


async def test_frame_with_forged_sender_is_rejected(cluster: Cluster) -> None:
    for raft_id in (1, 2):
        await cluster.nodes[raft_id].start()
    leader = await cluster.leader()
    target = next(node for node in cluster.up if node is not leader)
    term = target.running.term
    refusal = await _refusal(
        target,
        [heartbeat(leader.raft_id, target.raft_id, term + 5)],
        credentials=_credentials(cluster, 3),
        hello=_hello(cluster, 3),
    )
    assert refusal == "bad_frame"
    assert target.refused("forged") == 1
    assert target.running.term == term
    await cluster.commit(1)


@pytest.mark.extended
async def test_a_node_whose_stream_was_taken_over_dials_again(cluster: Cluster) -> None:
    """An impostor with its key displaces its streams, so its writes would go nowhere."""
    await cluster.start()
    blocks = await cluster.commit(1)
    leader = await cluster.leader()
    for target in cluster.followers():
        for lane in (b"B", b"C"):
            refusal = await _refusal(
                target,
                [b"noise"],
                credentials=_credentials(cluster, leader.raft_id),
                hello=_hello(cluster, leader.raft_id),
                lane=lane,
            )
            assert refusal == "bad_frame"
    blocks += await cluster.commit(2)
    await cluster.until_all_have(blocks)


@pytest.mark.extended
async def test_random_bytes_from_an_authenticated_peer_change_nothing(cluster: Cluster) -> None:
    for raft_id in (1, 2):
        await cluster.nodes[raft_id].start()
    await cluster.commit(1)
    target = cluster.followers()[0]
    for size in (1, 79, 80, 5000, 1_000_000):
        refusal = await _refusal(
            target,
            [os.urandom(size)],
            credentials=_credentials(cluster, 3),
            hello=_hello(cluster, 3),
        )
        assert refusal == "bad_frame"
    await cluster.commit(1)


async def test_a_frame_above_the_limit_is_refused(cluster: Cluster) -> None:
    for raft_id in (1, 2):
        await cluster.nodes[raft_id].start()
    await cluster.commit(1)
    target = cluster.followers()[0]
    refusal = await _refusal(
        target,
        [bytes(5_000_000)],
        credentials=_credentials(cluster, 3),
        hello=_hello(cluster, 3),
    )
    assert refusal in ("ConnectionResetError", "BrokenPipeError")
    await cluster.commit(1)


@pytest.mark.extended
async def test_random_bytes_to_the_port_change_nothing(cluster: Cluster) -> None:
    await cluster.start()
    await cluster.commit(1)
    for node in cluster.up:
        host, _, port = cluster.addresses[node.raft_id].peer.rpartition(":")
        for size in (1, 100, 100_000):
            with socket.create_connection((host, int(port))) as connection:
                connection.sendall(os.urandom(size))
    await cluster.commit(2)


async def test_peer_not_in_genesis_is_rejected(cluster: Cluster) -> None:
    """A stolen CA key can sign a certificate, but cannot change the genesis."""
    node = cluster.nodes[1]
    await node.start()
    stranger = pki.issue_node_certificate(cluster.ca, 3, now_ns=time.time_ns())
    refusal = await _refusal(node, [], credentials=stranger, hello=_hello(cluster, 3))
    assert refusal == "unknown_peer"


async def test_missing_or_untrusted_peer_certificate_is_rejected(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    await node.start()
    other_ca = pki.make_ca(now_ns=time.time_ns())
    foreign = pki.issue_node_certificate(other_ca, 3, now_ns=time.time_ns())
    for credentials in (None, foreign):
        refusal = await _refusal(node, [], credentials=credentials, hello=_hello(cluster, 3))
        assert refusal == "SSLError"


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"ledger_id": b"x" * 32}, "wrong_ledger"),
        ({"raft_id": 2}, "wrong_node"),
        (None, "wrong_node"),
    ],
)
async def test_invalid_peer_handshake_is_rejected(
    cluster: Cluster, change: dict[str, bytes | int] | None, expected: str
) -> None:
    node = cluster.nodes[1]
    await node.start()
    true = _hello(cluster, 3)
    said = None
    if change is not None:
        said = Hello(
            change.get("ledger_id", true.ledger_id),  # type: ignore[arg-type]
            change.get("raft_id", true.raft_id),  # type: ignore[arg-type]
            true.incarnation,
        )
    refusal = await _refusal(node, [], credentials=_credentials(cluster, 3), hello=said)
    assert refusal == expected
