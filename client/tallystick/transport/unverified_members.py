"""Calls GetMembers on a server without verifying its TLS certificate.

Membership changes prove themselves, so a client can take them from anybody. gRPC for Python cannot
skip verification, so this module speaks just enough HTTP/2 for this one call. The connection
carries no credentials and no other request, and the response is untrusted.
"""

import asyncio
import ssl

from tallystick.limits import MAX_UNVERIFIED_BYTES
from tallystick.transport import http2
from tallystick.transport.nodes import GET_MEMBERS
from tallystick_proto.v1 import ledger_pb2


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
    headers, _ = http2.encode_headers(GET_MEMBERS.path)
    return (
        http2.encode_preface(MAX_UNVERIFIED_BYTES)
        + http2.encode_frame(http2.HEADERS, http2.END_HEADERS, http2.FIRST_CALL, headers)
        + http2.encode_message(http2.END_STREAM, http2.FIRST_CALL, message)
    )


async def _read_response(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
    """Reads frames until the call ends, and returns its message."""
    body, left_bytes = bytearray(), MAX_UNVERIFIED_BYTES
    while True:
        length, kind, flags, stream = http2.FRAME.unpack(await reader.readexactly(http2.FRAME.size))
        left_bytes -= http2.FRAME.size + int.from_bytes(length)
        if left_bytes < 0:
            raise ConnectionError("the GetMembers response is too large")
        payload = await reader.readexactly(int.from_bytes(length))
        if kind == http2.SETTINGS and not flags & http2.ACK:
            writer.write(http2.encode_frame(http2.SETTINGS, http2.ACK, http2.CONNECTION))
            await writer.drain()
        elif kind == http2.DATA:
            body += payload
        if stream == http2.FIRST_CALL and (kind == http2.RST_STREAM or flags & http2.END_STREAM):
            break
    message = bytes(body[http2.MESSAGE.size :])
    if body[: http2.MESSAGE.size] != http2.MESSAGE.pack(False, len(message)):
        raise ConnectionError("the GetMembers call ended without a response")
    return message
