"""The wire protocol between nodes: names, hellos, rejections and gRPC options.

Each node opens two streams to every peer, `Bulk` and `Control`. Frames flow only from the client to
the server. Both sides first authenticate:

1. TLS: both certificates must be issued by the cluster's CA. The server's must name `node-<id>`.
   The client's public key must be a known transport identity, which determines its Raft id.
2. A hello in each direction, with the ledger id, Raft id and incarnation. Each side pins the
   other's incarnation on first contact and rejects a different one later.

Frames are sent only after both steps, so every frame that reaches Raft comes from a known peer that
has also verified this node.

A stream is a direct TLS connection (a *link*), because gRPC's overhead for a small frame
is several times the cost of the payment in it (ADR 0013):

    client                              server
    proof (handshake.py)           ─▶
                                  ◀─    PREFACE
    ──────────── TLS 1.3 begins; both present their certificates ─────────
    stream type, hello             ─▶
                                  ◀─    HELLO, hello
                                  ◀─    ADDRESS_REQUEST, on the control stream
    ADDRESSES, its own addresses   ─▶   (announced_addresses.py)
    frames                         ─▶
    an empty message               ─▶
                                  ◀─    VITALS, the health probe response (health_probes.py)
    a tree size, 8 bytes           ─▶
                                  ◀─    NOTE, that size, a signed checkpoint for it
                                  ◀─    REFUSAL, reason, newline, text; at any time, then close

Messages are length-prefixed. The first byte distinguishes a direct connection from gRPC over TLS on
the same port. A node that repairs its log calls `Entry` over gRPC (repair.py), with the hello as
metadata. A node that has lost its directory calls `Recover` (node_recovery.py).
"""

import struct
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Self

from tallystick_node.limits import (
    KEEPALIVE_MS,
    KEEPALIVE_TIMEOUT_MS,
    MAX_FRAME_BYTES,
    MAX_PEER_STREAMS,
    PEER_HANDSHAKE_TIMEOUT_MS,
)
from tallystick_proto.transport.grpc_options import (
    TUNING_OPTIONS,
    connect_options,
    keepalive_options,
)

SERVICE: Final = "tallystick.v1.Peer"
ENTRY: Final = "Entry"
RECOVER: Final = "Recover"

BULK: Final = "Bulk"
CONTROL: Final = "Control"
HELLO: Final = b"H"
VITALS_ANSWER: Final = b"V"
PREFERENCE: Final = (
    b"P"  # nodes of 0.12.0 send the end of a probe's response first, under this kind
)
NOTE_ANSWER: Final = b"N"
SIZE_BYTES: Final = 8  # shorter than any Raft frame
ADDRESS_REQUEST: Final = b"A"
ADDRESSES: Final = b"addresses "  # no Raft frame starts like this
PREFETCH: Final = b"prefetch"  # nor like this; sent among the frames (writing/prefetch.py)
REFUSAL: Final = b"R"
LANES: Final = {b"B": BULK, b"C": CONTROL}
_HELLO: Final = struct.Struct("<32s16sH")

LEDGER_ID_KEY: Final = "tallystick-ledger-id-bin"
RAFT_ID_KEY: Final = "tallystick-raft-id"
INCARNATION_KEY: Final = "tallystick-incarnation-bin"
REFUSAL_KEY: Final = "tallystick-refusal"

PEER_OPTIONS: Final[tuple[tuple[str, int], ...]] = (
    *TUNING_OPTIONS,
    ("grpc.max_receive_message_length", MAX_FRAME_BYTES),
    ("grpc.max_send_message_length", MAX_FRAME_BYTES),
    *keepalive_options(KEEPALIVE_MS, KEEPALIVE_TIMEOUT_MS),
)

DIAL_OPTIONS: Final[tuple[tuple[str, int], ...]] = (
    *PEER_OPTIONS,
    *connect_options(PEER_HANDSHAKE_TIMEOUT_MS),
    # Nodes connect directly, ignoring any proxy in the environment.
    ("grpc.enable_http_proxy", 0),
)

LISTEN_OPTIONS: Final[tuple[tuple[str, int], ...]] = (
    *PEER_OPTIONS,
    # Otherwise two processes could share the port, each getting half of the frames.
    ("grpc.so_reuseport", 0),
    ("grpc.http2.min_ping_interval_without_data_ms", KEEPALIVE_MS // 2),
    # Close unauthenticated connections after this time. A peer needs one stream per connection.
    ("grpc.server_handshake_timeout_ms", PEER_HANDSHAKE_TIMEOUT_MS),
    ("grpc.max_concurrent_streams", MAX_PEER_STREAMS),
)

Metadata = tuple[tuple[str, str | bytes], ...]


class Refusal(StrEnum):
    """The reasons for rejecting a peer. Over gRPC, they are sent as trailing metadata."""

    UNKNOWN_PEER = "unknown_peer"
    """The certificate's key does not belong to a known node."""
    GONE = "gone"
    """The node was removed from the membership."""
    WRONG_LEDGER = "wrong_ledger"
    WRONG_NODE = "wrong_node"
    """The hello is missing or names a different node than the certificate."""
    INCARNATION = "incarnation"
    """The incarnation differs from the pinned one: the directory was wiped or recreated."""
    RESTORED = "restored"
    """The ledger was restored from a backup, and the peer is from another restore epoch."""
    BAD_FRAME = "bad_frame"
    RECOVERY = "recovery"
    """A node recovery was rejected."""


class PeerRefusalError(Exception):
    """A peer's stream or call was rejected, with a `Refusal` code and details."""

    def __init__(self, refusal: str, detail: str) -> None:
        super().__init__(detail)
        self.refusal = refusal
        self.detail = detail


@dataclass(frozen=True, slots=True)
class Hello:
    """The identity that each side presents when a peer stream opens."""

    ledger_id: bytes
    raft_id: int
    incarnation: bytes

    def encode(self) -> bytes:
        """Encodes the hello for a direct TLS connection."""
        return _HELLO.pack(self.ledger_id, self.incarnation, self.raft_id)

    @classmethod
    def decode(cls, message: bytes) -> Self | None:
        """Parses an encoded hello, or returns None if it has the wrong length."""
        if len(message) != _HELLO.size:
            return None
        ledger_id, incarnation, raft_id = _HELLO.unpack(message)
        return cls(ledger_id, raft_id, incarnation)

    def metadata(self) -> Metadata:
        return (
            (LEDGER_ID_KEY, self.ledger_id),
            (RAFT_ID_KEY, str(self.raft_id)),
            (INCARNATION_KEY, self.incarnation),
        )

    @classmethod
    def read(cls, metadata: object) -> Self | None:
        """Parses a hello from gRPC metadata, or returns None if missing or malformed.

        Never raises.
        """
        values: dict[str, str | bytes] = {}
        if metadata is not None:
            values = {str(key): value for key, value in metadata}  # type: ignore[attr-defined]
        ledger_id, raft_id = values.get(LEDGER_ID_KEY), values.get(RAFT_ID_KEY)
        incarnation = values.get(INCARNATION_KEY)
        if not isinstance(ledger_id, bytes) or not isinstance(incarnation, bytes):
            return None
        if not isinstance(raft_id, str) or not raft_id.isascii() or not raft_id.isdigit():
            return None
        if len(raft_id) > len("65535"):
            return None
        return cls(ledger_id, int(raft_id), incarnation)
