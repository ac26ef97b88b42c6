"""gRPC streams from peers of early releases."""

import asyncio

import grpc
import pytest
from tests.node.peers.callers import cluster  # noqa: F401 - a fixture

from tallystick_node.peers.grpc_streams import open_peer_channel
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.wire import BULK, SERVICE, Hello

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


async def test_a_stream_that_is_replaced_during_its_handshake_is_aborted(cluster, monkeypatch):
    """Without a status, the sender would keep writing to a stream that nobody reads."""
    await cluster.start()
    receiver, sender, _ = cluster.up
    await sender.stop()
    streams = receiver.running.connections._inbound_streams
    register = streams.open

    def register_and_replace(peer, lane, certificate, end):
        register(peer, lane, certificate, end)
        if peer == sender.raft_id:
            loop = asyncio.get_running_loop()
            loop.call_soon(register, peer, lane, certificate, lambda: None)

    monkeypatch.setattr(streams, "open", register_and_replace)
    identity = NodeIdentity.load(cluster.directory / f"node-{sender.raft_id}", sender.raft_id)
    hello = Hello(identity.ledger_id, sender.raft_id, identity.incarnation)
    address = cluster.addresses[receiver.raft_id].peer
    async with open_peer_channel(identity, receiver.raft_id, address) as channel:
        method = channel.stream_unary(f"/{SERVICE}/{BULK}")
        for _ in range(10):
            call = method(metadata=hello.metadata(), timeout=10)
            assert await call.code() == grpc.StatusCode.ABORTED
