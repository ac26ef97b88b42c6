"""A node's retired keys are rejected on inbound and outbound connections, however old."""

import shutil
import time
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import pytest_asyncio
from structlog.testing import capture_logs
from tests.node.peers.callers import a_caller
from tests.node.replica_tools import Cluster

from tallystick_admin import pki
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.records import NodeKeys, NodeRole
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.peers import connections, transport
from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.identity import IDENTITY_DIRECTORY, NODES_FILE, create_seeds
from tallystick_node.peers.wire import Hello, Refusal

pytestmark = pytest.mark.thorough


@pytest_asyncio.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(connections, "OLD_KEYS_S", 0.2)
    made = Cluster(tmp_path)
    yield made
    await made.stop()


async def start(cluster):
    """Starts the cluster and returns a follower once all peer streams are open."""
    await cluster.start()
    await cluster.commit(1)
    await cluster.until(
        lambda: all(peer.connected for node in cluster.up for peer in node.running.status().peers)
    )
    return cluster.followers()[0]


def change_keys(cluster, thief, **keys):
    """Tells the other nodes about new keys that the thief's node does not have."""
    for node in cluster.up:
        if node is not thief:
            membership = node.config.membership(cluster.genesis)
            members = {
                **membership.members,
                thief.raft_id: replace(membership.members[thief.raft_id], **keys),
            }
            node.running.connections.change_members(replace(membership, members=members, number=1))


async def test_peer_streams_close_when_keys_are_retired(cluster):
    thief = await start(cluster)
    others = [node for node in cluster.up if node is not thief]
    change_keys(cluster, thief, transport_identity=b"n" * 32)
    assert all(node.running.connections.is_connected(thief.raft_id) for node in others), (
        "it has to sign"
    )
    with capture_logs() as said:
        await cluster.until(
            lambda: thief.running.eligibility.is_unknown_to_majority, "both refuse it"
        )
        await cluster.until(
            lambda: sum("presented a different key" in each.get("why", "") for each in said) >= 4,
            "both have dialled both lanes again",
        )
    had = thief.running.status().last_index
    await cluster.until(lambda: not thief.running.leader_id, "it has lost its leader")
    # The default waits until all nodes know the leader.
    cluster.leader_or_none = lambda: next((e for e in others if e.running.may_propose), None)
    await cluster.commit(2)
    assert thief.running.status().last_index == had
    for node in others:
        assert await node.running.connections.probe_health(thief.raft_id) is None
        assert await thief.running.connections.probe_health(node.raft_id) is None


@pytest.mark.extended
async def test_peer_streams_stay_open_while_new_keys_are_pending(cluster):
    node = await start(cluster)
    change_keys(cluster, node, next_identity=b"n" * 32)
    change_keys(cluster, node, next_identity=b"")  # the proposal was withdrawn
    since_s = time.monotonic()
    with capture_logs() as said:
        await cluster.until(lambda: time.monotonic() > since_s + 0.5)
    assert not [each for each in said if each["event"] == "connection lost"]


def new_keys(cluster, node):
    """Installs new keys on a stopped node."""
    shutil.rmtree(node.directory / IDENTITY_DIRECTORY)
    credentials = pki.issue_node_certificate(cluster.ca, node.raft_id, now_ns=time.time_ns())
    pki.write_node_credentials(node.directory / IDENTITY_DIRECTORY, credentials)
    return NodeKeys(credentials.transport_identity, *create_seeds(node.directory))


def table(keys, next_keys):
    rows = (NodeRow.new(each, NodeRole.VOTER, keys[each]) for each in sorted(keys))
    return b"".join(
        replace(row, next_keys=next_keys[row.raft_id], number=1).encode() for row in rows
    )


@pytest.mark.parametrize("heard", ["only the order", "from a peer, then from its log"])
async def test_lagging_node_connects_to_peer_with_rotated_keys(cluster, heard):
    """Neither node has its genesis keys."""
    lagging, changed, _ = cluster.nodes.values()
    before = {node.raft_id: new_keys(cluster, node) for node in cluster.nodes.values()}
    after = before | {changed.raft_id: new_keys(cluster, changed)}
    old, ordered, new = table(before, before), table(before, after), table(after, after)
    known = [ordered] if heard == "only the order" else [new, old, new]
    for node, tables in ((lagging, known), (changed, [new])):
        (node.directory / NODES_FILE).write_bytes(tables[0])
        await node.start()
        for rows in tables:
            node.running.connections.change_members(node.config.membership(cluster.genesis, rows))
    await cluster.until(
        lambda: lagging.running.connections.is_connected(changed.raft_id), "one way"
    )
    await cluster.until(
        lambda: changed.running.connections.is_connected(lagging.raft_id), "and back"
    )


async def test_late_response_from_retired_key_is_ignored(cluster, monkeypatch):
    """A late response could add accomplice nodes after the earlier ones were dropped."""
    thief = await start(cluster)
    links = (await cluster.leader()).running.connections

    async def ends_meanwhile():
        links.change_peers(())
        return HealthProbe(0, 0, 0).encode()

    monkeypatch.setattr(links._streams[thief.raft_id, False], "probe_health", ends_meanwhile)
    assert await links.probe_health(thief.raft_id) is None


@pytest.mark.extended
async def test_rejection_from_retired_key_does_not_stop_node(cluster, monkeypatch):
    """With valid keys, a peer's report of another incarnation would stop the node."""
    thief = await start(cluster)

    async def accepts(*_):
        return False

    change_keys(cluster, thief, transport_identity=b"n" * 32)
    monkeypatch.setattr(thief.running.connections._inbound_streams._pins, "accepts", accepts)
    with capture_logs() as said:
        await cluster.until(
            lambda: (
                sum("presented a different key" in each.get("why", "") for each in said) >= 4
                or any(node.ended for node in cluster.up)
            )
        )
    assert not any(node.ended for node in cluster.up)


@pytest.mark.extended
async def test_peers_announced_by_retired_key_are_dropped(cluster, monkeypatch):
    thief = await start(cluster)
    node = await cluster.leader()
    accomplice = pki.issue_node_certificate(cluster.ca, 99, now_ns=time.time_ns())
    key = SigningKey(b"a" * 32).public_key
    keys = NodeKeys(accomplice.transport_identity, key, key)
    row = replace(NodeRow.new(99, NodeRole.VOTER, keys, "127.0.0.1:1 127.0.0.1:1"), number=1000)
    lie = HealthProbe(0, 0, 0, nodes=Membership.from_genesis(cluster.genesis).table + row.encode())
    monkeypatch.setattr(thief.running.connections._server, "_vitals_of", lambda: lie)
    await node.running.connections.probe_health(thief.raft_id)
    hello = Hello(node.identity.ledger_id, 99, b"i" * 16)
    caller, address = a_caller(cluster, accomplice, thief.raft_id), node.config.listen_peer
    link = await caller.open(node.raft_id, address)
    assert await link.exchange_hello(b"C", hello)

    change_keys(cluster, thief, transport_identity=b"n" * 32)
    await cluster.until(link._link.ended.done, "its open link ends")
    assert await caller.refusal(node.raft_id, address, b"C", hello, []) == "unknown_peer"


@pytest.mark.parametrize(("address", "is_believed"), [("recorded:1", True), ("abandoned:1", False)])
async def test_rejection_from_retired_key_counts_only_at_recorded_address(address, is_believed):
    stream = Mock(addresses=("recorded:1", "abandoned:1"), address=address)
    stream._has_expected_key.return_value = False
    greeting = AsyncMock(side_effect=transport.PeerRefusalError(Refusal.UNKNOWN_PEER, "who?"))
    with pytest.raises(transport.PeerRefusalError if is_believed else transport._PeerMismatchError):
        await transport.PeerStream._exchange_hello(stream, Mock(exchange_hello=greeting))
