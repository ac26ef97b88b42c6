"""Opens gRPC channels to peers, for log repairs and node recoveries."""

import grpc
from grpc import aio

from tallystick_node.peers.certificates import current_credentials
from tallystick_node.peers.identity import NodeIdentity, node_name
from tallystick_node.peers.wire import DIAL_OPTIONS


def open_peer_channel(identity: NodeIdentity, raft_id: int, address: str) -> aio.Channel:
    """Returns a mutual-TLS gRPC channel that verifies the peer is node `raft_id`."""
    own = current_credentials(identity)
    credentials = grpc.ssl_channel_credentials(own.ca_pem, own.key_pem, own.certificate_pem)
    # Require this node's certificate, regardless of the address.
    options = (*DIAL_OPTIONS, ("grpc.ssl_target_name_override", node_name(raft_id)))
    return aio.secure_channel(address, credentials, options=options)
