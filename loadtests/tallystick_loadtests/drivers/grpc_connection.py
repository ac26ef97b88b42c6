"""A minimal gRPC client that submits one small message at a time.

The gRPC library for Python costs a client about as much as the whole call costs the leader, and the
load tool shares the nodes' processors. This client sends ordinary gRPC over TLS for a fraction of
that. It does not track the server's flow-control windows, which one small message cannot fill.
"""

import asyncio
import ssl
from typing import Final, Self

from tallystick.transport import http2
from tallystick_proto.transport import wire
from tallystick_proto.transport.tls import SecureTransport

# Enough for 25 million responses on each connection, so the window is never refilled.
_WINDOW_BYTES: Final = 1 << 30


class GrpcConnection(asyncio.Protocol):
    """Sends each message in a Submit call, or all of them in one SubmitStream call."""

    def __init__(self, ca_pem: bytes, host: str, *, is_unary: bool) -> None:
        context = ssl.create_default_context(cadata=ca_pem.decode("ascii"))
        context.set_alpn_protocols(["h2"])
        self._transport = SecureTransport(self, context, host, None)
        self._is_unary = is_unary
        method = wire.SUBMIT_METHOD if is_unary else wire.SUBMIT_STREAM_METHOD
        self._headers, self._later_headers = http2.encode_headers(method)
        self._stream = http2.FIRST_CALL
        self._unread = self._body = b""
        self._loop = asyncio.get_running_loop()
        self._response: asyncio.Future[wire.SubmitResponse] | None = None

    @classmethod
    async def open(cls, address: str, ca_pem: bytes, *, is_unary: bool) -> Self:
        """Connects to a node's gRPC port, or raises `OSError`."""
        host, _, port = address.rpartition(":")
        self = cls(ca_pem, host, is_unary=is_unary)
        await self._loop.create_connection(lambda: self._transport, host, int(port))
        await self._transport.handshake()
        return self

    def send(self, message: bytes) -> asyncio.Future[wire.SubmitResponse]:
        """Returns a future for the response, which fails with `ConnectionError`."""
        self._response = self._loop.create_future()
        flags = http2.END_STREAM if self._is_unary else 0
        frames = http2.encode_message(flags, self._stream, wire.encode_submit_request(message))
        if self._headers:
            start = http2.encode_frame(
                http2.HEADERS, http2.END_HEADERS, self._stream, self._headers
            )
            frames = start + frames
            self._headers = self._later_headers if self._is_unary else b""
        self._transport.write(frames)
        return self._response

    def end(self) -> None:
        self._transport.abort()

    def connection_made(self, _: asyncio.BaseTransport) -> None:
        self._transport.write(http2.encode_preface(_WINDOW_BYTES))

    def connection_lost(self, _: Exception | None) -> None:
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
            self._response.set_result(wire.decode_submit_response(message))
        return True
