"""Calls GetMembers on a server without verifying its TLS certificate.

Membership changes prove themselves, so a client can take them from anybody. gRPC for Python cannot
skip verification, so this module speaks just enough HTTP/2 for this one call. The connection
carries no credentials and no other request, and the response is untrusted.

Sources: RFC 9113, RFC 7541 section 6.2.2, and gRPC's PROTOCOL-HTTP2.md.
"""

import asyncio
import ssl
import struct
from typing import Final

from tallystick.limits import MAX_UNVERIFIED_BYTES
from tallystick.transport.nodes import GET_MEMBERS
from tallystick_proto.v1 import ledger_pb2

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _WINDOW_UPDATE = 0, 1, 3, 4, 8  # frame types
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4  # flags
_INITIAL_WINDOW_SIZE: Final = 4  # a setting
_CONNECTION, _CALL = 0, 1  # stream IDs
_FRAME: Final = struct.Struct(">3sBBI")  # length, type, flags, stream
_MESSAGE: Final = struct.Struct(">?I")  # is compressed, length
_REQUEST_HEADERS: Final = (
    (b":method", b"POST"),
    (b":scheme", b"https"),
    (b":path", GET_MEMBERS.path.encode()),
    (b":authority", b"tallystick"),
    (b"content-type", b"application/grpc"),
    (b"te", b"trailers"),
)


async def get_members_unverified(address: str, behind: int) -> ledger_pb2.GetMembersResponse:
    """Fetches the page after the first `behind` membership changes. It has no timeout.

    Raises:
        OSError, EOFError: The connection or the call failed.
        ValueError: The host name is invalid.
        DecodeError: The response is malformed.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host.strip("[]"), int(port), ssl=context)
    try:
        writer.write(
            _encode_request(ledger_pb2.GetMembersRequest(behind=behind).SerializeToString())
        )
        return GET_MEMBERS.decode(await _read_response(reader, writer))
    finally:
        writer.transport.abort()


def _encode_request(message: bytes) -> bytes:
    headers = b"".join(
        bytes((0, len(name), *name, len(value), *value)) for name, value in _REQUEST_HEADERS
    )
    window = MAX_UNVERIFIED_BYTES.to_bytes(4)
    return (
        _PREFACE
        + _encode_frame(_SETTINGS, 0, _CONNECTION, _INITIAL_WINDOW_SIZE.to_bytes(2) + window)
        + _encode_frame(_WINDOW_UPDATE, 0, _CONNECTION, window)
        + _encode_frame(_HEADERS, _END_HEADERS, _CALL, headers)
        + _encode_frame(_DATA, _END_STREAM, _CALL, _MESSAGE.pack(False, len(message)) + message)
    )


def _encode_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return _FRAME.pack(len(payload).to_bytes(3), kind, flags, stream) + payload


async def _read_response(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
    """Reads frames until the call ends, and returns its message."""
    body, left_bytes = bytearray(), MAX_UNVERIFIED_BYTES
    while True:
        length, kind, flags, stream = _FRAME.unpack(await reader.readexactly(_FRAME.size))
        left_bytes -= _FRAME.size + int.from_bytes(length)
        if left_bytes < 0:
            raise ConnectionError("the GetMembers response is too large")
        payload = await reader.readexactly(int.from_bytes(length))
        if kind == _SETTINGS and not flags & _ACK:
            writer.write(_encode_frame(_SETTINGS, _ACK, _CONNECTION))
            await writer.drain()
        elif kind == _DATA:
            body += payload
        if stream == _CALL and (kind == _RST_STREAM or flags & _END_STREAM):
            break
    message = bytes(body[_MESSAGE.size :])
    if body[: _MESSAGE.size] != _MESSAGE.pack(False, len(message)):
        raise ConnectionError("the GetMembers call ended without a response")
    return message
