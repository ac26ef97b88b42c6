"""The gRPC connections and leader tracking that the load drivers share."""

from dataclasses import dataclass
from typing import Final, TypeAlias

import grpc
from grpc import aio

from tallystick_proto.transport import wire

CHANNEL_OPTIONS: Final = (
    ("grpc.max_receive_message_length", 4 << 20),
    ("grpc.max_send_message_length", 4 << 20),
    ("grpc.http2.max_frame_size", 1 << 20),
    ("grpc.http2.lookahead_bytes", 16 << 20),
    ("grpc.http2.write_buffer_size", 1 << 20),
    ("grpc.http2.bdp_probe", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
)
# Retry delay when no node has named a leader.
PAUSE_S: Final = 0.2

StreamCall: TypeAlias = "aio.StreamStreamCall[bytes, wire.SubmitResponse]"


@dataclass(frozen=True, slots=True)
class TargetCluster:
    """The endpoints, CA certificate and genesis of the cluster under test.

    `endpoints` lists each node's client `host:port`, with the leader first.
    """

    endpoints: tuple[str, ...]
    ca_pem: bytes
    genesis: bytes

    def channel(self, address: str) -> aio.Channel:
        credentials = grpc.ssl_channel_credentials(self.ca_pem)
        return aio.secure_channel(address, credentials, options=CHANNEL_OPTIONS)


class LeaderTracker:
    """Tracks which node a load driver currently believes to be the leader."""

    def __init__(self, target: TargetCluster) -> None:
        self._endpoints = target.endpoints
        self._hint: str | None = None
        self._attempt = 0

    @property
    def address(self) -> str:
        return self._hint or self._endpoints[self._attempt % len(self._endpoints)]

    def on_failure(self, hint: wire.LeaderHint | None = None) -> float:
        """Switches to the hinted or next node and returns the seconds to wait first.

        Call this when the current node is unreachable or is not the leader.
        """
        if hint is not None and hint.address not in ("", self.address):
            self._hint = hint.address
            return 0.0
        self._hint = None
        self._attempt += 1
        return PAUSE_S


def submit_stream(channel: aio.Channel) -> StreamCall:
    call: StreamCall = channel.stream_stream(
        wire.SUBMIT_STREAM_METHOD,
        request_serializer=wire.encode_submit_request,
        response_deserializer=wire.decode_submit_response,
    )()
    return call
