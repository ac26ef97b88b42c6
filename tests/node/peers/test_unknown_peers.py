"""A node whose proof a peer cannot verify still learns what the peer thinks of its certificate."""

import asyncio
import time
from contextlib import suppress
from dataclasses import replace

import pytest
from tests.node.peers.callers import a_caller, cluster

from tallystick_admin import pki
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.signing.peer_handshake import PREFACE, create_proof
from tallystick_node.limits import MAX_UNPROVEN_PEER_CONNECTIONS
from tallystick_node.peers import connections
from tallystick_node.peers.direct_connections import OutboundConnection
from tallystick_node.peers.wire import Hello

__all__ = ["cluster"]  # fixtures

OTHER_KEY = SigningKey(b"o" * 32).public_key


def unknown_proof(*_):
    return create_proof(b"secret", OTHER_KEY, bytes(16))


async def test_a_node_with_unknown_keys_is_told_so(cluster):
    await cluster.nodes[1].start()
    caller = a_caller(cluster, pki.issue_node_certificate(cluster.ca, 3, now_ns=time.time_ns()))
    caller.proofs.create_proof = unknown_proof
    hello = Hello(cluster.genesis.ledger_id, 3, bytes(16))
    assert await caller.refusal(1, cluster.addresses[1].peer, b"C", hello, []) == "unknown_peer"


async def test_a_host_gets_few_handshakes_without_a_valid_proof(cluster):
    await cluster.nodes[1].start()
    host, _, port = cluster.addresses[1].peer.rpartition(":")

    async def is_accepted(proof):
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(proof)
        with suppress(ConnectionResetError):
            answer = await reader.read(len(PREFACE))
            writer.close()
            return answer == PREFACE
        return False

    share = MAX_UNPROVEN_PEER_CONNECTIONS // 2
    accepted = await asyncio.gather(*(is_accepted(unknown_proof()) for _ in range(share + 3)))
    assert sum(accepted) == share
    assert await is_accepted(a_caller(cluster, None).proofs.create_proof(1))


@pytest.mark.thorough
async def test_a_leader_whose_keys_a_follower_does_not_know_steps_aside(cluster, monkeypatch):
    """Only another leader can replicate a key change to the follower that has missed it."""
    monkeypatch.setattr(connections, "OLD_KEYS_S", 0.0)
    await cluster.start()
    await cluster.until_all_have(await cluster.commit(1))
    leader, (lagging, other) = await cluster.leader(), cluster.followers()
    known = lagging.config.membership(cluster.genesis)
    former = replace(
        known.members[leader.raft_id], transport_identity=b"o" * 32, ledger_key=OTHER_KEY
    )
    members = {**known.members, leader.raft_id: former}
    lagging.running.connections.change_members(replace(known, members=members, number=1))
    await cluster.until(lambda: leader.running.eligibility.is_rejected_by_peer, "it is refused")
    await cluster.until(lambda: other.running.may_propose, "the other node leads")
    assert not leader.running.eligibility.is_unknown_to_majority


async def test_a_preference_that_arrives_before_its_probe_is_appended():
    """Nodes of 0.12.0 send two messages during a rolling upgrade."""
    link = OutboundConnection()
    probe = asyncio.create_task(link.probe_health())
    await asyncio.sleep(0)
    link._on_message(b"Ppreference")
    link._on_message(b"Vvitals ")
    assert await probe == b"vitals preference"
