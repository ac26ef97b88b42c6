"""Finds out whether a gRPC channel failed because of the node's certificate, and why.

A channel's state does not say why it failed. A call on it fails locally, though, with the last
connection error as text. Source: gRPC's ssl_transport_security.cc and ssl_utils.cc.
"""

from enum import Enum
from typing import Final

import grpc
import grpc.aio

from tallystick import limits
from tallystick_proto.transport import wire


class TlsFailure(Enum):
    """A reason why a handshake with a node failed, with advice."""

    EXPIRED = (
        "has a TLS certificate that has expired, or that was signed by an expired CA",
        "Check this machine's clock, or ask the node's operator to renew the certificate.",
    )
    NOT_YET_VALID = (
        "has a TLS certificate that is not valid yet",
        "Check this machine's clock.",
    )
    WRONG_NAME = (
        "has a TLS certificate for another host name",
        "Use a name from the certificate, or have this one added: `tallystick node renew --host`.",
    )
    UNKNOWN_CA = (
        "has a TLS certificate from an unknown CA",
        "Check that the address belongs to this ledger, and get its current ca.pem.",
    )
    OTHER_PORT = (
        "accepts connections, but does not respond like a node's client port",
        "Check that the node is running, and that this is not its peer or metrics port.",
    )

    def __init__(self, problem: str, advice: str) -> None:
        self.problem = problem
        self.advice = advice


# The first match wins.
_PATTERNS: Final = (
    ("certificate has expired", TlsFailure.EXPIRED),
    ("certificate is not yet valid", TlsFailure.NOT_YET_VALID),
    ("is not in peer certificate", TlsFailure.WRONG_NAME),
    ("hostname verification", TlsFailure.WRONG_NAME),
    ("certificate_verify_failed", TlsFailure.UNKNOWN_CA),
    ("wrong_version_number", TlsFailure.OTHER_PORT),  # it does not speak TLS
    ("socket closed", TlsFailure.OTHER_PORT),  # the peer port wants a client certificate
)


async def tls_failure(channel: grpc.aio.Channel) -> TlsFailure | None:
    """Returns why the channel's handshake failed, or None if it did not get that far."""
    if channel.get_state() is not grpc.ChannelConnectivity.TRANSIENT_FAILURE:
        return None
    call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]
    call = channel.unary_unary(f"/{wire.SERVICE}/GetStatus")
    try:
        await call(b"", timeout=limits.QUICK_CONNECT_S)
    except grpc.aio.AioRpcError as error:
        text = (error.details() or "").lower()
        return next((kind for each, kind in _PATTERNS if each in text), None)
    return None
