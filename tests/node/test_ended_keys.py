"""Keys that the ledger has ended are worth nothing, whoever dials, and however long ago."""

import time
from dataclasses import replace

import pytest
import pytest_asyncio
from structlog.testing import capture_logs
from tests.node.replica_tools import Cluster
from tests.node.test_peer_links import a_caller

from tallystick_cluster import pki
from tallystick_ledger.keys import SigningKey
from tallystick_ledger.records import NodeKeys, NodeRole
from tallystick_ledger.roster import Roster
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.peers import connections
from tallystick_node.peers.clocks import Vitals
from tallystick_node.peers.link_proofs import LinkProofs
from tallystick_node.peers.wire import Hello


@pytest_asyncio.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(connections, "OLD_KEYS_S", 0.2)
    made = Cluster(tmp_path)
    yield made
    await made.stop()


@pytest.fixture(params=["links", "streams"])
def _either_way(request, monkeypatch):
    """Whoever answers or dials chooses which of them it is."""
    if request.param == "streams":
        monkeypatch.setattr(LinkProofs, "dialler", lambda *_: 0)


async def start(cluster):
    """Returns a follower, once all lanes are open."""
    await cluster.start()
    await cluster.commit(1)
    await cluster.until(
        lambda: all(peer.connected for node in cluster.up for peer in node.running.status().peers)
    )
    return cluster.followers()[0]


def change_keys(cluster, thief, **keys):
    """The others hear of keys that the thief's node does not have."""
    for node in cluster.up:
        if node is not thief:
            roster = node.config.roster(cluster.genesis)
            members = {
                **roster.members,
                thief.raft_id: replace(roster.members[thief.raft_id], **keys),
            }
            node.running.links.change_members(replace(roster, members=members, number=1))


@pytest.mark.usefixtures("_either_way")
async def test_open_lanes_end_with_their_keys(cluster):
    thief = await start(cluster)
    others = [node for node in cluster.up if node is not thief]
    change_keys(cluster, thief, transport_identity=b"n" * 32)
    assert all(node.running.links.is_connected(thief.raft_id) for node in others), "it has to sign"
    with capture_logs() as said:
        await cluster.until(lambda: thief.running.fitness.is_unknown, "both refuse it")
        await cluster.until(
            lambda: sum("does not show the key" in each.get("why", "") for each in said) >= 4,
            "both have dialled both lanes again",
        )
    had = thief.running.status().last_index
    await cluster.commit(2)
    assert thief.running.status().last_index == had
    for node in others:
        assert await node.running.links.ask_vitals(thief.raft_id) is None
        assert await thief.running.links.ask_vitals(node.raft_id) is None


async def test_lanes_stay_while_new_keys_are_only_announced(cluster):
    node = await start(cluster)
    change_keys(cluster, node, next_identity=b"n" * 32)
    change_keys(cluster, node, next_identity=b"")  # the order was taken back
    since_s = time.monotonic()
    with capture_logs() as said:
        await cluster.until(lambda: time.monotonic() > since_s + 0.5)
    assert not [each for each in said if each["event"] == "connection lost"]


@pytest.mark.usefixtures("_either_way")
async def test_a_refusal_with_ended_keys_ends_no_node(cluster, monkeypatch):
    """A peer's word that it knows another incarnation does."""
    thief = await start(cluster)

    async def accepts(*_):
        return False

    change_keys(cluster, thief, transport_identity=b"n" * 32)
    monkeypatch.setattr(thief.running.links._open_lanes._pins, "accepts", accepts)
    with capture_logs() as said:
        await cluster.until(
            lambda: (
                sum("does not show the key" in each.get("why", "") for each in said) >= 4
                or any(node.ended for node in cluster.up)
            )
        )
    assert not any(node.ended for node in cluster.up)


async def test_accomplices_go_with_the_keys_that_named_them(cluster, monkeypatch):
    thief = await start(cluster)
    node = await cluster.leader()
    accomplice = pki.issue_node_certificate(cluster.ca, 99, now_ns=time.time_ns())
    key = SigningKey(b"a" * 32).public_key
    keys = NodeKeys(accomplice.transport_identity, key, key)
    row = replace(NodeRow.new(99, NodeRole.VOTER, keys, "127.0.0.1:1 127.0.0.1:1"), number=1000)
    lie = Vitals(0, 0, 0, nodes=Roster.from_genesis(cluster.genesis).table + row.encode())
    monkeypatch.setattr(thief.running.links._server, "_vitals_of", lambda: lie)
    await node.running.links.ask_vitals(thief.raft_id)
    hello = Hello(node.identity.ledger_id, 99, b"i" * 16)
    caller, address = a_caller(cluster, accomplice, thief.raft_id), node.config.listen_peer
    link = await caller.open(node.raft_id, address)
    assert await link.greet(b"C", hello)

    change_keys(cluster, thief, transport_identity=b"n" * 32)
    await cluster.until(link._link.ended.done, "its open link ends")
    assert await caller.refusal(node.raft_id, address, b"C", hello, []) == "unknown_peer"
