"""What nodes say of themselves, asked one by one, without a key."""

from collections.abc import Sequence
from typing import Final

import grpc

from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2

# Between two questions, for whoever waits until a node has done something.
POLL_S: Final = 0.05
STATUS_METHOD: Final = f"/{wire.SERVICE}/GetStatus"
STATUS_TIMEOUT_S: Final = 2.0
# Nodes are asked directly, whatever proxy the environment names.
DIRECT: Final = (("grpc.enable_http_proxy", 0),)


def all_statuses(ca_pem: bytes, endpoints: Sequence[str]) -> list[ledger_pb2.GetStatusResponse]:
    """Returns the status of each node that answers, with all nodes; the most advanced one first."""
    request = ledger_pb2.GetStatusRequest(with_nodes=True).SerializeToString()
    answers = [ask_node(ca_pem, each, request, STATUS_TIMEOUT_S) for each in endpoints]
    found = [each for each in answers if each is not None]
    return sorted(found, key=lambda each: each.applied_index, reverse=True)


def ask_node(
    ca_pem: bytes,
    address: str,
    request: bytes,
    timeout_s: float,
    metadata: tuple[tuple[str, bytes]] | None = None,
) -> ledger_pb2.GetStatusResponse | None:
    """Returns the status of the node at an address; None if it does not answer.

    Args:
        ca_pem: The authorities that its certificate may be signed by.
        address: `host:port` for clients.
        request: A GetStatusRequest.
        timeout_s: When to give up.
        metadata: A read token, for what not everybody may ask.
    """
    credentials = grpc.ssl_channel_credentials(ca_pem)
    with grpc.secure_channel(address, credentials, options=DIRECT) as channel:
        ask: grpc.UnaryUnaryMultiCallable[bytes, ledger_pb2.GetStatusResponse]
        ask = channel.unary_unary(
            STATUS_METHOD, response_deserializer=ledger_pb2.GetStatusResponse.FromString
        )
        try:
            return ask(request, timeout=timeout_s, metadata=metadata)
        except grpc.RpcError:
            return None
