"""A link to a node: small messages over plain TLS, beside gRPC.

Theory of operation
-------------------
A stream of messages (persistent_stream.py) tells where the node takes links. They cost both ends
much less than gRPC, so each small message goes this way as soon as a link is open. Where none can
be opened, as through a proxy or a firewall, nothing changes.

Both ends send four bytes of length, and then a message: envelopes one way, and a `SubmitResponse`
for each the other way, in their order. The node shows the same certificate as on its other port.

A link that breaks leaves the outcome of its messages unknown, as a call does, and fails with the
same errors.
"""

import asyncio
import math
import ssl
from collections import deque
from dataclasses import dataclass
from functools import lru_cache
from typing import NoReturn, cast

import grpc
import grpc.aio

from tallystick import limits
from tallystick.transport.deadline_timer import DeadlineTimer
from tallystick_proto.transport import wire
from tallystick_proto.transport.framing import LENGTH_BYTES, FrameDecoder
from tallystick_proto.transport.tls import SecureTransport

Answering = asyncio.Future[wire.SubmitResponse]


@dataclass(slots=True)
class _PendingRequest:
    """A message without an answer. Times are those of the event loop."""

    answer: Answering
    sent_s: float
    due_s: float

    def end(self, outcome: wire.SubmitResponse | grpc.aio.AioRpcError) -> None:
        if self.answer.done():  # it was late, or its caller has gone
            return
        if isinstance(outcome, wire.SubmitResponse):
            self.answer.set_result(outcome)
        else:
            self.answer.set_exception(outcome)


class DirectConnection(asyncio.Protocol):
    """Belongs to the event loop that opened it.

    Attributes:
        ended: Set once it is over.
        is_mute: Whether messages have got no answer, not even the first one.
    """

    def __init__(self) -> None:
        """Opens nothing; see `open_link`."""
        self.ended = asyncio.Event()
        self.is_mute = False
        self._has_answered = False
        self._transport: SecureTransport | None = None
        self._unanswered: deque[_PendingRequest] = deque()
        self._alarm = DeadlineTimer(self._end_late)
        self._cutter = FrameDecoder(limits.MAX_GRPC_MESSAGE_BYTES)
        self._loop = asyncio.get_running_loop()
        self._asked_s = self._heard_s = self._loop.time()

    def takes(self, size_bytes: int) -> bool:
        """Whether a message of this size can go this way."""
        is_open = self._transport is not None and not self._transport.is_closing()
        return is_open and size_bytes <= wire.MAX_LINK_MESSAGE_BYTES

    def send(self, message: bytes, timeout_s: float) -> Answering:
        """Sends a message; returns a future of the answer, which fails if that is late or lost.

        Args:
            message: Envelopes back to back.
            timeout_s: When to give up.

        Raises:
            grpc.aio.AioRpcError: The link has ended.
        """
        if self._transport is None:
            fail(grpc.StatusCode.UNAVAILABLE, "the link has ended")
        self._transport.write(len(message).to_bytes(LENGTH_BYTES, "little") + message)
        self.is_mute = not self._has_answered
        self._asked_s = now_s = self._loop.time()
        asked = _PendingRequest(asyncio.Future(loop=self._loop), now_s, now_s + timeout_s)
        self._unanswered.append(asked)
        self._alarm.watch(asked.due_s)
        return asked.answer

    def end(self) -> None:
        """Ends it; messages without an answer fail."""
        if self._transport is not None:
            self._transport.abort()
            self.connection_lost(None)

    def _end_late(self, now_s: float) -> float:
        for asked in tuple(self._unanswered):
            if asked.due_s <= now_s and not asked.answer.done():
                asked.end(error_of(grpc.StatusCode.DEADLINE_EXCEEDED, "no answer in time"))
                if self._heard_s < asked.sent_s:  # nor to anything else
                    self.end()
        open_ = (each.due_s for each in self._unanswered if not each.answer.done())
        return min(open_, default=math.inf)

    def _end_if_idle(self) -> None:
        idle_s = self._loop.time() - self._asked_s
        if self._transport is None:
            return
        if idle_s >= limits.LINK_IDLE_S and not self._unanswered:
            self.end()
        else:
            self._loop.call_later(max(1.0, limits.LINK_IDLE_S - idle_s), self._end_if_idle)

    # What the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """TLS has begun."""
        self._transport = cast("SecureTransport", transport)
        self._loop.call_later(limits.LINK_IDLE_S, self._end_if_idle)

    def data_received(self, data: bytes) -> None:
        """Hands out the answers that are whole."""
        self._heard_s = self._loop.time()
        for message in self._cutter.cut(data):
            self._answered(message)
        if self._cutter.is_broken:
            self.end()

    def connection_lost(self, _: Exception | None) -> None:
        """Whoever waits for an answer is told that there will be none."""
        self._transport = None
        self._alarm.cancel()
        self.ended.set()
        while self._unanswered:
            self._unanswered.popleft().end(
                error_of(grpc.StatusCode.UNAVAILABLE, "the node hung up")
            )

    def _answered(self, message: bytes) -> None:
        if not self._unanswered:
            self.end()
            return
        asked = self._unanswered.popleft()
        try:
            response = wire.decode_submit_response(message)
        except wire.WireError as error:
            asked.end(error_of(grpc.StatusCode.INTERNAL, f"no answer: {error}"))
        else:
            self._has_answered, self.is_mute = True, False
            asked.end(response)


async def open_link(address: str, port: int, tls: bytes, name: str) -> DirectConnection:
    """Opens a link to a node.

    Args:
        address: `host:port` of its client port.
        port: That for links.
        tls: PEM certificates of the authorities to trust.
        name: What the node's certificate has to name; empty for the host.

    Raises:
        OSError: It cannot be reached, or shows no good certificate.
    """
    host = address.rpartition(":")[0].strip("[]")
    link = DirectConnection()
    secure = SecureTransport(link, _context(tls), name or host, None)
    async with asyncio.timeout(limits.CONNECT_TIMEOUT_S):
        await asyncio.get_running_loop().create_connection(lambda: secure, host, port)
        await secure.shake_hands()
    return link


@lru_cache(maxsize=16)
def _context(tls: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=tls.decode("ascii"))
    return context


def error_of(code: grpc.StatusCode, details: str) -> grpc.aio.AioRpcError:
    """Returns the error of a call that ended like this."""
    nothing = grpc.aio.Metadata()
    return grpc.aio.AioRpcError(code, nothing, nothing, details=details)


def fail(code: grpc.StatusCode, details: str) -> NoReturn:
    """Raises it."""
    raise error_of(code, details)
