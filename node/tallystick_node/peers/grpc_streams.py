"""Lanes to nodes of release 0.1: client-streaming calls of gRPC.

They take the place of a link (direct_connections.py) while nodes are upgraded one after the other.
Repairs use their channels, too.
"""

import asyncio
from collections import deque
from typing import Final

import grpc
from grpc import aio

from tallystick_node.peers.certificates import current_certificate, trusted_authorities
from tallystick_node.peers.identity import NodeIdentity, node_name
from tallystick_node.peers.wire import (
    DIAL_OPTIONS,
    REFUSAL_KEY,
    SERVICE,
    VITALS,
    Hello,
    PeerRefusalError,
)

BROKEN: Final = (aio.AioRpcError, aio.UsageError, asyncio.InvalidStateError)
"""What a write to a dead stream raises; gRPC does not always say AioRpcError."""

Call = aio.StreamUnaryCall[bytes, bytes]


def channel_to(identity: NodeIdentity, raft_id: int, address: str) -> aio.Channel:
    """A channel to the peer port of a node, host:port, with the own certificate as it is now."""
    credentials = grpc.ssl_channel_credentials(
        trusted_authorities(identity), identity.key_pem, current_certificate(identity)
    )
    # The certificate must be that very node's, whatever the address says.
    options = (*DIAL_OPTIONS, ("grpc.ssl_target_name_override", node_name(raft_id)))
    return aio.secure_channel(address, credentials, options=options)


class GrpcStream:
    """The dialling end of a stream; as `OutboundConnection`."""

    identity: Final = b""  # gRPC does not tell a client whose key answers

    def __init__(self, channel: aio.Channel, lane: str, hello: Hello) -> None:
        """Open it.

        Args:
            channel: its own; a megabyte on a shared one would hold a heartbeat up.
            lane: the method.
            hello: who this is.
        """
        self._channel = channel
        self._hello = hello
        self._call: Call = channel.stream_unary(f"/{SERVICE}/{lane}")(metadata=hello.metadata())
        self._queue: deque[bytes] = deque()
        self._wake = asyncio.Event()
        self.waiting_bytes = 0

    async def greet(self) -> Hello | None:
        """Hear who answers; None if it does not say so.

        Raises:
            PeerRefusalError: this node is not taken.
            aio.AioRpcError: the stream broke.
        """
        try:
            hello = Hello.read(await self._call.initial_metadata())
            if hello is None:
                await self._call  # the answer was a refusal, and says why when it is awaited
        except aio.AioRpcError as error:
            _raise_refusal(error)
        return hello

    def send(self, frame: bytes) -> None:
        """Queue a frame."""
        self._queue.append(frame)
        self.waiting_bytes += len(frame)
        self._wake.set()

    async def ask_vitals(self) -> bytes | None:
        """What the peer says of its clock and disk; None if it does not."""
        call: aio.UnaryUnaryMultiCallable[bytes, bytes]
        call = self._channel.unary_unary(f"/{SERVICE}/{VITALS}")
        try:
            return await call(b"", metadata=self._hello.metadata())
        except BROKEN:
            return None
        except asyncio.CancelledError:
            if is_cancelling():
                raise
            return None  # the channel was closed under the call

    async def until_ended(self) -> None:
        """Write what is queued until the stream is over; then raise what ended it.

        Raises:
            PeerRefusalError: the peer refused this node or a frame of it.
            aio.AioRpcError, aio.UsageError, asyncio.InvalidStateError: it broke.
        """
        self._call.add_done_callback(lambda _: self._wake.set())
        try:
            while not self._call.done():
                while self._queue:
                    frame = self._queue.popleft()
                    self.waiting_bytes -= len(frame)
                    await self._call.write(frame)
                self._wake.clear()
                if not self._call.done():
                    await self._wake.wait()
            await self._call
        except aio.AioRpcError as error:
            _raise_refusal(error)
        except asyncio.CancelledError:
            # gRPC raises it, too, when a call ends under a write.
            if is_cancelling():
                raise

    async def close(self) -> None:
        """End it, and its channel."""
        self._call.cancel()
        await self._channel.close()


def is_cancelling() -> bool:
    """Whether it is this task that is cancelled, and not a call that it awaits."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


def _raise_refusal(error: aio.AioRpcError) -> None:
    """Raises what ended a stream: the refusal, if the peer says that it is one."""
    refusal = dict(error.trailing_metadata() or ()).get(REFUSAL_KEY)
    if refusal is not None:
        raise PeerRefusalError(str(refusal), error.details() or str(refusal)) from error
    raise error
