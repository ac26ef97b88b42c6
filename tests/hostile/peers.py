"""Helpers for connecting to the peer port as a non-peer or an impostor."""

import grpc
from grpc import aio
from tests.cluster.credentials import read_node_credentials
from tests.hostile.arena import Arena

from tallystick_admin import pki
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.peers.wire import Hello


def credentials_of(arena: Arena, raft_id: int) -> pki.NodeCredentials:
    """Loads a node's credentials from its directory, which is enough to impersonate it."""
    return read_node_credentials(arena.nodes.directory(raft_id) / "identity")


def hello_of(arena: Arena, raft_id: int) -> Hello:
    """Returns a node's genuine hello message."""
    identity = NodeIdentity.load(arena.nodes.directory(raft_id), raft_id)
    return Hello(identity.ledger_id, raft_id, identity.incarnation)


def peer_channel(arena: Arena, raft_id: int, *, as_node: pki.NodeCredentials | None) -> aio.Channel:
    """Connects to a node's peer port with the given credentials, or none."""
    address = next(each.peer for each in arena.nodes.layout.nodes if each.raft_id == raft_id)
    return aio.secure_channel(
        address,
        grpc.ssl_channel_credentials(
            arena.ca_pem,
            as_node.key_pem if as_node else None,
            as_node.certificate_pem if as_node else None,
        ),
        options=(
            ("grpc.ssl_target_name_override", f"node-{raft_id}"),
            ("grpc.use_local_subchannel_pool", 1),
        ),
    )
