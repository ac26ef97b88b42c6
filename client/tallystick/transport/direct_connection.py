"""Direct TLS connections to nodes: a fast path for submissions that bypasses gRPC.

The responses to unary Submit calls announce the node's port for direct connections. These cost both
sides much less than gRPC, so small messages use one as soon as it is open. If none can be opened,
for example behind a proxy or a firewall, gRPC is used as before.

Each frame is a four-byte length and a message: envelopes in one direction, and one `SubmitResponse`
per message, in order, in the other. The node presents the same certificate as on its gRPC port.

A broken connection leaves its messages' outcomes unknown, and raises the same errors as a gRPC
call.
"""

import asyncio
import concurrent.futures.thread  # noqa: F401 - asyncio would import these two on the event loop
import encodings.idna  # noqa: F401
import math
import re
import ssl
from collections import deque
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NoReturn, cast

import grpc
import grpc.aio

from tallystick import limits
from tallystick.transport.deadline_timer import DeadlineTimer
from tallystick_proto.transport import wire
from tallystick_proto.transport.framing import LENGTH_BYTES, FrameDecoder
from tallystick_proto.transport.tls import SecureTransport

Answering = asyncio.Future[wire.SubmitResponse]

_PORT: Final = re.compile("[0-9]{1,5}")
_MAX_PORT: Final = 65_535
_RAFT_ID: Final = re.compile("[0-9]{1,20}")


@dataclass(slots=True)
class _PendingRequest:
    """A message that is waiting for its response. Times are in event loop time."""

    answer: Answering
    sent_s: float
    timeout_s: float

    def end(self, outcome: wire.SubmitResponse | grpc.aio.AioRpcError) -> None:
        if self.answer.done():  # timed out, or the caller was cancelled
            return
        if isinstance(outcome, wire.SubmitResponse):
            self.answer.set_result(outcome)
        else:
            self.answer.set_exception(outcome)


class DirectConnection(asyncio.Protocol):
    """A direct TLS connection that pipelines Submit messages to one node.

    Use it only from the event loop that opened it.

    Attributes:
        ended: Set when the connection closes.
        never_responded: Whether messages were sent but no response has ever arrived.
    """

    def __init__(self) -> None:
        self.ended = asyncio.Event()
        self.never_responded = False
        self._has_answered = False
        self._transport: SecureTransport | None = None
        self._unanswered: deque[_PendingRequest] = deque()
        self._deadline_timer = DeadlineTimer(self._expire_overdue)
        self._decoder = FrameDecoder(limits.MAX_GRPC_MESSAGE_BYTES)
        self._loop = asyncio.get_running_loop()
        self._sent_s = self._received_s = self._loop.time()
        self._answered_s = -math.inf

    def can_send(self, size_bytes: int) -> bool:
        """Whether the connection is open and accepts a message of this size."""
        is_open = self._transport is not None and not self._transport.is_closing()
        return is_open and size_bytes <= wire.MAX_LINK_MESSAGE_BYTES

    def send(self, message: bytes, timeout_s: float) -> Answering:
        """Sends concatenated envelopes, and returns a future for the response. The future fails if
        no response to this or an earlier message arrives for `timeout_s`.

        Raises:
            grpc.aio.AioRpcError: The connection is closed.
        """
        if self._transport is None:
            raise_rpc_error(grpc.StatusCode.UNAVAILABLE, "the direct connection is closed")
        self._transport.write(len(message).to_bytes(LENGTH_BYTES, "little") + message)
        self.never_responded = not self._has_answered
        self._sent_s = now_s = self._loop.time()
        asked = _PendingRequest(asyncio.Future(loop=self._loop), now_s, timeout_s)
        self._unanswered.append(asked)
        self._deadline_timer.schedule(now_s + timeout_s)
        return asked.answer

    def end(self) -> None:
        """Aborts the connection and fails all pending requests."""
        if self._transport is not None:
            self._transport.abort()
            self.connection_lost(None)

    def _due_s(self, asked: _PendingRequest) -> float:
        return max(asked.sent_s, self._answered_s) + asked.timeout_s

    def _expire_overdue(self, now_s: float) -> float:
        for asked in tuple(self._unanswered):
            if self._due_s(asked) <= now_s and not asked.answer.done():
                asked.end(
                    make_rpc_error(
                        grpc.StatusCode.DEADLINE_EXCEEDED, "timed out waiting for a response"
                    )
                )
                if self._received_s < asked.sent_s or self._received_s == self._answered_s:
                    self.end()  # nothing at all was received during the timeout
        open_ = (self._due_s(each) for each in self._unanswered if not each.answer.done())
        return min(open_, default=math.inf)

    def _close_if_idle(self) -> None:
        idle_s = self._loop.time() - self._sent_s
        if self._transport is None:
            return
        if idle_s >= limits.LINK_IDLE_S and not self._unanswered:
            self.end()
        else:
            self._loop.call_later(max(1.0, limits.LINK_IDLE_S - idle_s), self._close_if_idle)

    # asyncio.Protocol callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("SecureTransport", transport)
        self._loop.call_later(limits.LINK_IDLE_S, self._close_if_idle)

    def data_received(self, data: bytes) -> None:
        """Decodes responses and matches them to pending requests, in order."""
        self._received_s = self._loop.time()
        for message in self._decoder.feed(data):
            self._on_response(message)
        if self._decoder.is_broken:
            self.end()

    def connection_lost(self, _: Exception | None) -> None:
        """Fails all pending requests with UNAVAILABLE."""
        self._transport = None
        self._deadline_timer.cancel()
        self.ended.set()
        while self._unanswered:
            self._unanswered.popleft().end(
                make_rpc_error(grpc.StatusCode.UNAVAILABLE, "the node closed the connection")
            )

    def _on_response(self, message: bytes) -> None:
        if not self._unanswered:
            self.end()
            return
        asked, self._answered_s = self._unanswered.popleft(), self._received_s
        try:
            response = wire.decode_submit_response(message)
        except wire.WireError as error:
            asked.end(make_rpc_error(grpc.StatusCode.INTERNAL, f"invalid response: {error}"))
        else:
            self._has_answered, self.never_responded = True, False
            asked.end(response)


def announced_port(metadata: grpc.aio.Metadata) -> tuple[int, str] | None:
    """Returns the port in a Submit response's metadata, and the TLS name to expect there."""
    # In older versions of grpcio, `dict` takes the pairs of a `Metadata` for its keys.
    values = dict(iter(metadata or ()))
    port, raft_id = str(values.get(wire.LINKS_KEY)), str(values.get(wire.LINKS_NODE_KEY))
    is_valid = _PORT.fullmatch(port) and int(port) <= _MAX_PORT and _RAFT_ID.fullmatch(raft_id)
    return (int(port), f"node-{raft_id}") if is_valid else None


async def open_direct_connection(
    address: str, port: int, tls: bytes, name: str
) -> DirectConnection:
    """Opens a direct TLS connection to a node, using the host from its client `address` and the
    given `port`.

    `tls` holds the trusted CAs as PEM. The certificate must name `name`, by default the host.

    Raises:
        OSError: The node is unreachable, or its certificate is invalid.
    """
    host = address.rpartition(":")[0].strip("[]")
    link = DirectConnection()
    secure = SecureTransport(link, _tls_context(tls), name or host, None)
    async with asyncio.timeout(limits.CONNECT_TIMEOUT_S):
        await asyncio.get_running_loop().create_connection(lambda: secure, host, port)
        await secure.handshake()
    return link


@lru_cache(maxsize=16)
def _tls_context(tls: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=tls.decode("ascii"))
    return context


def make_rpc_error(code: grpc.StatusCode, details: str) -> grpc.aio.AioRpcError:
    nothing = grpc.aio.Metadata()
    return grpc.aio.AioRpcError(code, nothing, nothing, details=details)


def raise_rpc_error(code: grpc.StatusCode, details: str) -> NoReturn:
    raise make_rpc_error(code, details)
