"""Requests each node's status over gRPC, without needing a key."""

from collections.abc import Sequence
from typing import Final

import grpc

from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2

# Polling interval when waiting for a node.
POLL_S: Final = 0.05
STATUS_METHOD: Final = f"/{wire.SERVICE}/GetStatus"
STATUS_TIMEOUT_S: Final = 2.0
# Connect directly, ignoring any proxy in the environment.
DIRECT: Final = (("grpc.enable_http_proxy", 0),)


def all_statuses(ca_pem: bytes, endpoints: Sequence[str]) -> list[ledger_pb2.GetStatusResponse]:
    """Returns the status of each reachable node, most up-to-date first.

    Each status includes the membership table.
    """
    request = ledger_pb2.GetStatusRequest(with_nodes=True).SerializeToString()
    answers = [request_status(ca_pem, each, request, STATUS_TIMEOUT_S) for each in endpoints]
    found = [each for each in answers if each is not None]
    return sorted(found, key=lambda each: each.applied_index, reverse=True)


def request_status(
    ca_pem: bytes,
    address: str,
    request: bytes,
    timeout_s: float,
    metadata: tuple[tuple[str, bytes]] | None = None,
) -> ledger_pb2.GetStatusResponse | None:
    """Sends an encoded GetStatus request to a node's client address (`host:port`). Returns None if
    the call fails.

    `metadata` is a read token, for requests that need authorization.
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
