"""Direct TLS connections between nodes: framing, authentication and reconnection."""

import asyncio
import contextlib
import os
import random
import socket
import ssl
import threading
import time
from dataclasses import replace

import pytest
from structlog.testing import capture_logs
from tests.cluster.credentials import read_node_credentials
from tests.node.peers.callers import a_caller, cluster

from tallystick_admin import pki
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.records import NodeKeys, NodeRole
from tallystick_ledger.signing.peer_handshake import PREFACE
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.config import PeerAddress
from tallystick_node.limits import (
    MAX_FRAME_BYTES,
    MAX_PEER_DIALS,
    MAX_SILENT_PEERS,
    MAX_UNPROVEN_PEER_CONNECTIONS,
    STREAM_OPEN_TIMEOUT_S,
)
from tallystick_node.listener import listen
from tallystick_node.peers import direct_connections as peer_links
from tallystick_node.peers import handshake, transport
from tallystick_node.peers.direct_connections import (
    DirectConnection,
    OutboundConnection,
)
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.wire import Hello, PeerRefusalError
from tallystick_proto.transport import tls as secure_transport

__all__ = ["cluster"]  # fixtures

pytestmark = pytest.mark.extended


class Wire:
    """A fake transport that records what is written."""

    def __init__(self):
        self.written = b""
        self.closed = False

    def write(self, data):
        self.written += data

    def is_closing(self):
        return self.closed

    def close(self):
        self.closed = True


def link_with(taken):
    link, wire = DirectConnection(taken.append), Wire()
    link.connection_made(wire)
    return link, wire


async def test_fragmented_messages_are_reassembled():
    rng = random.Random(7)
    sent = [rng.randbytes(rng.choice((0, 1, 80, 5_000, 70_000))) for _ in range(60)]
    sender, wire = link_with([])
    for message in sent:
        sender.send(message)
    for longest in (1, 3, 100, 300_000):
        taken, data = [], wire.written if longest > 3 else wire.written[:20_000]
        receiver, _ = link_with(taken)
        while data:
            size = rng.randint(1, longest)
            receiver.data_received(data[:size])
            data = data[size:]
        assert taken == sent[: len(taken)]
        assert len(taken) == len(sent) or longest <= 3


async def test_oversized_length_prefix_closes_connection():
    taken = []
    link, wire = link_with(taken)
    link.data_received((MAX_FRAME_BYTES + 1).to_bytes(4, "little") + b"x")
    assert wire.closed
    link.data_received((3).to_bytes(4, "little") + b"abc")
    assert taken == []


async def test_no_message_is_delivered_after_close():
    link, wire = link_with([])
    link._on_message = lambda _: wire.close()
    link.data_received(2 * (b"\3\0\0\0" + b"abc"))
    taken = []
    link._on_message = taken.append
    link.data_received(b"")
    assert taken == []


async def test_peer_signs_checkpoint_on_request(cluster):
    await cluster.start()
    asking, asked = cluster.up[:2]
    await cluster.until(lambda: asking.running.connections.is_connected(asked.raft_id))
    ask = asking.running.connections.request_checkpoint
    answers = await asyncio.gather(*(ask(asked.raft_id, size) for size in (7, 7)))
    assert answers == [b"of 7", b"of 7"]
    assert await ask(asked.raft_id, 2**64 - 1) == b"of %d" % (2**64 - 1)
    assert await ask(99, 7) is None


@pytest.mark.parametrize(
    "address", ["nowhere", "", "127.0.0.1:", "127.0.0.1:99999", f"{'a' * 64}.example:1"]
)
async def test_invalid_peer_address_raises_os_error(address):
    """An invited provider can put any text in the ledger as its address, and all nodes dial it."""
    with pytest.raises(OSError, match="invalid address"):
        await peer_links._connect(address)


async def test_peer_announcement_cannot_override_known_node(cluster, monkeypatch):
    """Nodes that a peer reported are also dropped when operators remove that peer."""
    await cluster.start()
    node, liar, other = cluster.up
    links, folder = (
        node.running.connections,
        cluster.directory / f"node-{other.raft_id}" / "identity",
    )
    stranger = pki.issue_node_certificate(cluster.ca, 99, now_ns=time.time_ns())
    membership = Membership.from_genesis(cluster.genesis)
    own = membership.members[other.raft_id]
    named = [
        replace(NodeRow.new(each, NodeRole.VOTER, keys, "127.0.0.1:1 127.0.0.1:1"), number=1000)
        for each, keys in (
            (97, NodeKeys(b"t" * 32, bytes(32), own.cosigner_key)),  # an invalid key
            (98, NodeKeys(own.transport_identity, own.ledger_key, own.cosigner_key)),
            (99, NodeKeys(stranger.transport_identity, own.cosigner_key, own.cosigner_key)),
        )
    ]
    lie = HealthProbe(0, 0, 0, nodes=membership.table + b"".join(each.encode() for each in named))

    async def told(*_):
        return lie.encode()

    monkeypatch.setattr(transport.Transport, "probe_health", told)
    await links.probe_health(liar.raft_id)
    identify = links._inbound_streams.identify
    assert identify(read_node_credentials(folder).certificate_pem) == other.raft_id
    assert identify(stranger.certificate_pem) == 99  # it may have joined and be leader
    left = {each: membership.members[each] for each in (node.raft_id, other.raft_id)}
    gone = {liar.raft_id: membership.members[liar.raft_id]}
    links.change_members(replace(membership, members=left, gone=gone, number=1))
    with pytest.raises(PeerRefusalError, match="does not belong to a known node"):
        identify(stranger.certificate_pem)


def caller(cluster, raft_id, credentials=None):
    """Returns a caller with a node's certificate, or with the given one."""
    folder = cluster.directory / f"node-{raft_id}" / "identity"
    own = credentials or read_node_credentials(folder)
    return a_caller(cluster, own, raft_id)


def heartbeat(sender, to, term):
    """A well-formed frame (core/src/raft/frame.rs)."""
    words = (sender, to, term, 0, 0, 0, 0, 0)
    return b"TSR1" + bytes((8,)) + bytes(11) + b"".join(w.to_bytes(8, "little") for w in words)


async def test_unauthenticated_peer_or_invalid_frame_is_rejected(cluster):
    for raft_id in (1, 2):
        await cluster.nodes[raft_id].start()
    leader = await cluster.leader()
    target = next(node for node in cluster.up if node is not leader)
    address, term = cluster.addresses[target.raft_id].peer, target.running.term
    identity = NodeIdentity.load(cluster.directory / "node-3", 3)
    hello = Hello(identity.ledger_id, 3, identity.incarnation)

    async def told(who, lane=b"B", said=hello, frames=()):
        return await who.refusal(target.raft_id, address, lane, said, list(frames))

    three, now_ns = caller(cluster, 3), time.time_ns()
    assert await told(three, frames=[heartbeat(leader.raft_id, target.raft_id, term + 5)]) == (
        "bad_frame"
    )
    for size in (1, 79, 80, 1_000_000):
        assert await told(three, frames=[os.urandom(size)]) == "bad_frame"
    assert await told(three, frames=[bytes(MAX_FRAME_BYTES + 1)]) == "ConnectionResetError"
    assert await told(three, lane=b"X") == "bad_frame"
    assert await told(three, said=None) == "wrong_node"
    assert await told(three, said=replace(hello, raft_id=leader.raft_id)) == "wrong_node"
    assert await told(three, said=replace(hello, ledger_id=bytes(32))) == "wrong_ledger"
    assert await told(three, said=replace(hello, incarnation=bytes(16))) == "incarnation"
    stranger = pki.issue_node_certificate(cluster.ca, 3, now_ns=now_ns)
    assert await told(caller(cluster, 3, stranger)) == "unknown_peer"
    foreign = pki.issue_node_certificate(pki.make_ca(now_ns=now_ns), 3, now_ns=now_ns)
    for nobody in (
        caller(cluster, 3, foreign),
        a_caller(cluster, None),
    ):
        assert await told(nobody) == "SSLError"
    assert target.running.term == term
    await cluster.commit(1)


@pytest.mark.parametrize("is_deferred", [True, False], ids=["system waits", "node waits"])
async def test_connection_flood_does_not_lock_out_peers(cluster, monkeypatch, is_deferred):
    """Floods from the nodes' own address with silent, TLS and fake direct connections."""
    if not is_deferred:  # as on non-Linux systems, or with a full accept queue
        monkeypatch.delattr(socket, "TCP_DEFER_ACCEPT")
    for raft_id in (1, 2):
        await cluster.nodes[raft_id].start()
    blocks = await cluster.commit(1)
    host, _, port = cluster.addresses[1].peer.rpartition(":")
    proof = a_caller(cluster, None).proofs.create_proof(2)  # for another node
    sayings = (
        (MAX_SILENT_PEERS + 20) * [b""]
        + MAX_UNPROVEN_PEER_CONNECTIONS * [b"\x16\x03"]
        + 20 * [proof]
    )
    crowd = []
    for saying in sayings:
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(saying)
        crowd.append((reader, writer))
    await cluster.nodes[3].start()
    await cluster.until_all_have(blocks)
    lanes = cluster.nodes[3].running.connections._streams
    await cluster.until(
        lambda: all(isinstance(each._connection, OutboundConnection) for each in lanes.values())
    )
    closed = {False: crowd[0][0], True: crowd[-1][0]}[is_deferred]
    with contextlib.suppress(ConnectionResetError):
        assert await asyncio.wait_for(closed.read(), 5) == b""
    for _, writer in crowd:
        writer.close()


async def test_dial_flood_from_one_peer_does_not_block_others(cluster):
    """Each handshake takes milliseconds, and they all share one thread."""
    await cluster.nodes[1].start()
    proofs, host_port = caller(cluster, 3).proofs, cluster.addresses[1].peer.rpartition(":")
    crowd, answers = [], []
    for _ in range(MAX_PEER_DIALS + 5):
        reader, writer = await asyncio.open_connection(host_port[0], int(host_port[2]))
        writer.write(proofs.create_proof(1))
        crowd.append(writer)
        try:
            answers.append(await reader.read(len(PREFACE)))
        except ConnectionResetError:
            answers.append(b"")
    assert answers == MAX_PEER_DIALS * [PREFACE] + 5 * [b""]
    await cluster.nodes[2].start()
    await cluster.commit(1)
    lanes = cluster.nodes[2].running.connections._streams
    assert all(isinstance(lanes[1, bulk]._connection, OutboundConnection) for bulk in (True, False))
    for writer in crowd:
        writer.close()


async def test_dial_proof_is_single_use_and_bound_to_target(cluster):
    membership = Membership.from_genesis(cluster.genesis)
    proofs = {each: Handshakes(node.identity, membership) for each, node in cluster.nodes.items()}
    proof = proofs[1].create_proof(2)
    assert not proofs[3].verify_sender(proof)
    assert not proofs[1].verify_sender(proof)
    for place in range(len(proof)):
        forged = bytearray(proof)
        forged[place] ^= 1
        assert not proofs[2].verify_sender(bytes(forged))
    assert not proofs[2].verify_sender(proof[:-1])
    assert proofs[2].verify_sender(proof) == 1
    assert not proofs[2].verify_sender(proof)
    assert proofs[2].verify_sender(proofs[1].create_proof(2)) == 1
    assert not proofs[2].verify_sender(proofs[1].create_proof(9))  # the genesis has no such node


async def test_peer_cannot_evict_another_peers_replay_protection(cluster, monkeypatch):
    """Otherwise an eavesdropper could replay evicted proofs to use up a node's connections."""
    monkeypatch.setattr(handshake, "MAX_SEEN_PROOFS", 3)
    membership = Membership.from_genesis(cluster.genesis)
    proofs = {each: Handshakes(node.identity, membership) for each, node in cluster.nodes.items()}
    overheard = proofs[1].create_proof(2)
    assert proofs[2].verify_sender(overheard) == 1
    assert [proofs[2].verify_sender(proofs[3].create_proof(2)) for _ in range(5)] == 5 * [3]
    assert not proofs[2].verify_sender(overheard)


async def test_handshakes_run_on_a_thread(cluster, monkeypatch):
    """A handshake takes milliseconds in OpenSSL, during which payments must continue."""
    shake_hands, threads = ssl.SSLObject.do_handshake, set()

    def note(tls):
        threads.add(threading.get_ident())
        shake_hands(tls)

    monkeypatch.setattr(ssl.SSLObject, "do_handshake", note)
    for raft_id in (1, 2):
        await cluster.nodes[raft_id].start()
    await cluster.commit(1)
    assert threads
    assert threading.get_ident() not in threads


async def test_connection_to_unresponsive_peer_is_replaced(cluster, monkeypatch):
    """A suspended process keeps its connections open."""
    for raft_id in (1, 2):
        await cluster.nodes[raft_id].start()
    await cluster.commit(1)
    transport = cluster.nodes[1].running.connections
    await cluster.until(lambda: transport.is_connected(2))
    before, bulk = transport._streams[2, False]._connection, transport._streams[2, True]._connection
    monkeypatch.setattr(peer_links, "MAX_UNANSWERED_PROBES", 1)
    monkeypatch.setattr(before._link, "_on_message", lambda _: None)  # drop all responses
    await cluster.until(
        lambda: transport._streams[2, False]._connection is not before, "another link"
    )
    await cluster.until(
        lambda: transport._streams[2, True]._connection is not bulk, "another bulk stream"
    )
    monkeypatch.undo()
    await cluster.commit(1)


def test_wildcard_address_listens_on_ipv4_and_ipv6():
    (port,) = listen("0.0.0.0:0")
    with port:
        where = port.getsockname()[1]
        for host in ("127.0.0.1", "::1"):
            with socket.create_connection((host, where), timeout=5):
                pass
    (port,) = listen("127.0.0.1:0")
    with port:
        assert port.getsockname()[0] == "127.0.0.1"


def test_listener_skips_unavailable_host_addresses(monkeypatch):
    """For example, /etc/hosts maps localhost to ::1 as well, but IPv6 is disabled."""
    here = (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))
    elsewhere = (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("192.0.2.1", 0))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [elsewhere, here])
    (port,) = listen("localhost:0")
    port.close()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [elsewhere])
    with pytest.raises(OSError, match="assign"):
        listen("localhost:0")


async def test_disconnect_around_handshake_logs_no_error(cluster, caplog):
    """Disconnects before, during and after the TLS handshake."""
    await cluster.nodes[1].start()
    host, _, port = cluster.addresses[1].peer.rpartition(":")
    proofs = caller(cluster, 3).proofs
    hello = client_hello()
    for saying in (PREFACE, PREFACE[:3], b"\x16\x03", hello, *(5 * [None]), *(5 * [b"junk"])):
        with socket.create_connection((host, int(port))) as connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            if saying in (None, b"junk"):
                connection.sendall(proofs.create_proof(1))
                assert await asyncio.to_thread(connection.recv, 8) == PREFACE
            connection.sendall(saying or hello)
        await asyncio.sleep(0.01)
    link = await caller(cluster, 3).open(1, cluster.addresses[1].peer)
    link._link._transport.abort()
    await cluster.nodes[2].start()
    await cluster.commit(1)
    assert [each for each in caplog.records if each.levelname == "ERROR"] == []


def client_hello():
    """Returns a TLS ClientHello."""
    context, said = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), said, server_hostname="node-1").do_handshake()
    return said.read()


async def test_dial_falls_back_to_next_address_when_first_hangs(cluster, monkeypatch):
    """For example, the name also has an IPv6 address, which a firewall drops."""
    host, _, port = cluster.addresses[1].peer.rpartition(":")
    with socket.create_server(("127.0.0.2", int(port)), backlog=0) as deaf:
        queue = []
        for _ in range(4):  # a full accept queue drops new connections
            queue.append(socket.socket())
            queue[-1].setblocking(False)
            queue[-1].connect_ex(deaf.getsockname())
        found = [
            (socket.AF_INET, socket.SOCK_STREAM, 6, "", (each, int(port)))
            for each in ("127.0.0.2", host)
        ]

        look_up = socket.getaddrinfo

        def answer(host, *args, **options):
            return found if host == "peer.test" else look_up(host, *args, **options)

        monkeypatch.setattr(socket, "getaddrinfo", answer)
        await cluster.nodes[1].start()
        async with asyncio.timeout(STREAM_OPEN_TIMEOUT_S):
            link = await caller(cluster, 3).open(1, f"peer.test:{port}")
        link.close()
        for each in queue:
            each.close()


async def test_inbound_connection_triggers_immediate_redial(cluster, monkeypatch):
    monkeypatch.setattr(transport, "RECONNECT_FIRST_S", 600.0)
    first, second = cluster.nodes[1], cluster.nodes[2]
    await first.start()
    await asyncio.sleep(0.5)  # its first dial has failed
    await second.start()
    await cluster.until(lambda: first.running.connections.is_connected(2), "the first calls back")


async def test_unreachable_peer_is_reported_with_cause(cluster, monkeypatch):
    monkeypatch.setattr(transport, "UNREACHABLE_S", 0.0)
    cluster.addresses[3] = PeerAddress(peer="nowhere.invalid:7401", client="127.0.0.1:0")
    with capture_logs() as logs:
        await cluster.nodes[1].start()

        def told():
            return {
                each["peer"]: each["why"] for each in logs if "cannot be reached" in each["event"]
            }

        await cluster.until(lambda: len(told()) == 2)
    assert "refused" in told()[2]
    assert told()[3].startswith("nowhere.invalid:7401: ")


async def test_connection_closes_at_tls_key_data_limit(cluster, monkeypatch):
    monkeypatch.setattr(secure_transport, "MAX_KEY_BYTES", 100_000)
    with capture_logs() as logs:
        await cluster.start()
        await cluster.until_all_have(await cluster.commit(5, records=1_000))
    assert "the connection reached the data limit for its TLS keys" in {
        each.get("why") for each in logs
    }
