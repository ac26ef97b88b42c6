"""A minimal gRPC client that sends one small request at a time.

The gRPC library for Python costs a client about as much as the whole call costs the leader, and the
load tool shares the nodes' processors. This client sends ordinary gRPC over TLS for a fraction of
that. It does not track the server's flow-control windows, which one small message cannot fill.
"""

import asyncio
import ssl
from base64 import b64encode
from collections.abc import Callable
from typing import Any, Final, Self, TypeVar

from tallystick.transport import http2
from tallystick_ledger.signing.read_token import METADATA_KEY
from tallystick_proto.transport import wire
from tallystick_proto.transport.tls import SecureTransport

# Enough for 25 million payments or 40,000 pages on each connection, so it is never refilled.
_WINDOW_BYTES: Final = 1 << 30
# The start of a header that is not indexed, and whose value has 127 to 254 bytes (RFC 7541).
_TOKEN_HEADER: Final = bytes((0, len(METADATA_KEY), *METADATA_KEY.encode(), 127))

_Response = TypeVar("_Response")


class GrpcConnection(asyncio.Protocol):
    """Sends each request in a unary call, or all of them in one streaming call."""

    is_closed = False

    def __init__(self, ca_pem: bytes, host: str, *, is_unary: bool, method: str = "") -> None:
        """`method` defaults to Submit or SubmitStream."""
        context = ssl.create_default_context(cadata=ca_pem.decode("ascii"))
        context.set_alpn_protocols(["h2"])
        self._transport = SecureTransport(self, context, host, None)
        self._is_unary = is_unary
        method = method or (wire.SUBMIT_METHOD if is_unary else wire.SUBMIT_STREAM_METHOD)
        self._headers, self._later_headers = http2.encode_headers(method)
        self._stream = http2.FIRST_CALL
        self._unread = self._body = b""
        self._loop = asyncio.get_running_loop()
        self._response: asyncio.Future[Any] | None = None
        self._decode: Callable[[bytes], object] = bytes

    @classmethod
    async def open(cls, address: str, ca_pem: bytes, *, is_unary: bool, method: str = "") -> Self:
        """Connects to a node's gRPC port, or raises `OSError`."""
        host, _, port = address.rpartition(":")
        self = cls(ca_pem, host, is_unary=is_unary, method=method)
        await self._loop.create_connection(lambda: self._transport, host, int(port))
        await self._transport.handshake()
        return self

    def send(self, message: bytes) -> asyncio.Future[wire.SubmitResponse]:
        """Submits envelopes, like `call`."""
        return self.call(wire.encode_submit_request(message), wire.decode_submit_response)

    def call(
        self, request: bytes, decode: Callable[[bytes], _Response], token: bytes = b""
    ) -> asyncio.Future[_Response]:
        """Returns a future for the next response, which fails with `ConnectionError`."""
        self._response, self._decode = self._loop.create_future(), decode
        flags = http2.END_STREAM if self._is_unary else 0
        frames = http2.encode_message(flags, self._stream, request)
        if headers := self._headers:
            if value := b64encode(token):
                headers += _TOKEN_HEADER + bytes((len(value) - 127,)) + value
            start = http2.encode_frame(http2.HEADERS, http2.END_HEADERS, self._stream, headers)
            frames = start + frames
            self._headers = self._later_headers if self._is_unary else b""
        self._transport.write(frames)
        return self._response

    def end(self) -> None:
        self._transport.abort()

    def connection_made(self, _: asyncio.BaseTransport) -> None:
        self._transport.write(http2.encode_preface(_WINDOW_BYTES))

    def connection_lost(self, _: Exception | None) -> None:
        self.is_closed = True
        if self._response is not None and not self._response.done():
            self._response.set_exception(ConnectionError("the call ended without a response"))

    def data_received(self, data: bytes) -> None:
        data = self._unread + data
        while len(data) >= http2.FRAME.size:
            length, kind, flags, stream = http2.FRAME.unpack_from(data)
            end = http2.FRAME.size + int.from_bytes(length)
            if len(data) < end:
                break
            if stream in (self._stream, http2.CONNECTION):
                self._on_frame(kind, flags, data[http2.FRAME.size : end])
            data = data[end:]
        self._unread = data

    def _on_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == http2.DATA:
            self._body += payload
            if not self._is_unary:
                self._deliver_response()
        elif kind == http2.HEADERS and flags & http2.END_STREAM:
            self._stream += 2  # a client's streams have odd IDs
            if not self._deliver_response():
                self.end()
        elif kind in (http2.SETTINGS, http2.PING) and not flags & http2.ACK:
            echo = payload if kind == http2.PING else b""
            self._transport.write(http2.encode_frame(kind, http2.ACK, http2.CONNECTION, echo))
        elif kind in (http2.RST_STREAM, http2.GOAWAY):
            self.end()

    def _deliver_response(self) -> bool:
        """Completes the future if the whole response has arrived, and returns whether it has."""
        message = self._body[http2.MESSAGE.size :]
        if not self._body.startswith(http2.MESSAGE.pack(False, len(message))):
            return False
        self._body = b""
        if self._response is not None and not self._response.done():
            self._response.set_result(self._decode(message))
        return True
