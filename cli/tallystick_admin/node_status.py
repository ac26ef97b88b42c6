"""Requests each node's status over gRPC, without needing a key."""

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import Final

import grpc

from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2

# Polling interval when waiting for a node.
POLL_S: Final = 0.05
STATUS_METHOD: Final = f"/{wire.SERVICE}/GetStatus"
STATUS_TIMEOUT_S: Final = 2.0
# A request on a new connection takes up to five round trips, and a node may be 600 ms away.
_FARTHEST_TIMEOUT_S: Final = 5.0
# Connect directly, ignoring any proxy in the environment.
DIRECT: Final = (("grpc.enable_http_proxy", 0),)


def all_statuses(ca_pem: bytes, endpoints: Sequence[str]) -> list[ledger_pb2.GetStatusResponse]:
    """Returns the status of each reachable node, most up-to-date first.

    Each status includes the membership table.
    """
    request = ledger_pb2.GetStatusRequest(with_nodes=True).SerializeToString()
    started_s, within_s = time.monotonic(), _FARTHEST_TIMEOUT_S
    finished: SimpleQueue[grpc.Future[ledger_pb2.GetStatusResponse]] = SimpleQueue()
    with ExitStack() as channels:
        methods = [channels.enter_context(_status_method(ca_pem, each)) for each in endpoints]
        calls = [ask.future(request, timeout=within_s) for ask in methods]
        for call in calls:
            call.add_done_callback(finished.put)
        with suppress(Empty):
            for _ in calls:
                left_s = max(0.0, started_s + within_s - time.monotonic())
                if finished.get(timeout=left_s).exception() is None:
                    # The other nodes are at most one supported distance farther than the nearest.
                    within_s = min(within_s, time.monotonic() - started_s + STATUS_TIMEOUT_S)
        found = [call.result() for call in calls if call.done() and call.exception() is None]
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
    with _status_method(ca_pem, address) as ask:
        try:
            return ask(request, timeout=timeout_s, metadata=metadata)
        except grpc.RpcError:
            return None


@contextmanager
def _status_method(
    ca_pem: bytes, address: str
) -> "Iterator[grpc.UnaryUnaryMultiCallable[bytes, ledger_pb2.GetStatusResponse]]":
    """Opens a channel. Leaving the block cancels the calls that are still running."""
    credentials = grpc.ssl_channel_credentials(ca_pem)
    with grpc.secure_channel(address, credentials, options=DIRECT) as channel:
        yield channel.unary_unary(
            STATUS_METHOD, response_deserializer=ledger_pb2.GetStatusResponse.FromString
        )
