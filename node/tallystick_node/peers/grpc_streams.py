"""gRPC client streams to peers that run release 0.2.0 or earlier.

They replace direct TLS connections (direct_connections.py) during a rolling upgrade. Log repairs
use the same channels.
"""

import asyncio
from collections import deque
from typing import Final

import grpc
from grpc import aio

from tallystick_node.peers.certificates import current_credentials
from tallystick_node.peers.identity import NodeIdentity, node_name
from tallystick_node.peers.wire import (
    DIAL_OPTIONS,
    PREFERENCE_KEY,
    REFUSAL_KEY,
    SERVICE,
    VITALS,
    Hello,
    PeerRefusalError,
)

BROKEN: Final = (aio.AioRpcError, aio.UsageError, asyncio.InvalidStateError)
"""The exceptions that gRPC raises for a dead stream, not always AioRpcError."""

Call = aio.StreamUnaryCall[bytes, bytes]


def open_peer_channel(identity: NodeIdentity, raft_id: int, address: str) -> aio.Channel:
    """Returns a mutual-TLS gRPC channel that verifies the peer is node `raft_id`."""
    own = current_credentials(identity)
    credentials = grpc.ssl_channel_credentials(own.ca_pem, own.key_pem, own.certificate_pem)
    # Require this node's certificate, regardless of the address.
    options = (*DIAL_OPTIONS, ("grpc.ssl_target_name_override", node_name(raft_id)))
    return aio.secure_channel(address, credentials, options=options)


class GrpcStream:
    """An outbound gRPC stream to a peer, with the interface of `OutboundConnection`."""

    identity: Final = b""  # gRPC does not expose the server's key to a client

    def __init__(self, channel: aio.Channel, lane: str, hello: Hello) -> None:
        """Calls the gRPC method `lane`, with this node's identity (`Hello`) as the metadata.

        `channel` must not be shared, or a large append could delay a heartbeat.
        """
        self._channel = channel
        self._hello = hello
        self._call: Call = channel.stream_unary(f"/{SERVICE}/{lane}")(metadata=hello.metadata())
        self._queue: deque[bytes] = deque()
        self._wake = asyncio.Event()
        self.waiting_bytes = 0

    async def exchange_hello(self) -> Hello | None:
        """Returns the peer's hello, or None if it did not send one.

        Raises:
            PeerRefusalError: The peer rejected this node.
            aio.AioRpcError: The stream failed.
        """
        try:
            hello = Hello.read(await self._call.initial_metadata())
            if hello is None:
                await self._call  # the call was rejected, and awaiting it raises the reason
        except aio.AioRpcError as error:
            _raise_refusal(error)
        return hello

    def send(self, frame: bytes) -> None:
        self._queue.append(frame)
        self.waiting_bytes += len(frame)
        self._wake.set()

    async def probe_health(self) -> bytes | None:
        """Sends a health probe and returns the response, or None if the call fails."""
        call: aio.UnaryUnaryMultiCallable[bytes, bytes]
        call = self._channel.unary_unary(f"/{SERVICE}/{VITALS}")
        try:
            probing = call(b"", metadata=self._hello.metadata())
            response = await probing
            preference = dict(await probing.trailing_metadata() or ()).get(PREFERENCE_KEY)
            return response + preference if isinstance(preference, bytes) else response
        except BROKEN:
            return None
        except asyncio.CancelledError:
            if is_cancelling():
                raise
            return None  # the channel was closed during the call

    async def run_until_closed(self) -> None:
        """Writes queued frames until the stream ends, and raises the reason.

        Raises:
            PeerRefusalError: The peer rejected this node or one of its frames.
            aio.AioRpcError, aio.UsageError, asyncio.InvalidStateError: The stream failed.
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
            # gRPC also raises this when a call ends during a write.
            if is_cancelling():
                raise

    async def close(self) -> None:
        self._call.cancel()
        await self._channel.close()


def is_cancelling() -> bool:
    """Returns whether the current task is being cancelled, rather than a gRPC call."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


def _raise_refusal(error: aio.AioRpcError) -> None:
    """Re-raises a gRPC error, as PeerRefusalError if the peer gave a reason."""
    refusal = dict(error.trailing_metadata() or ()).get(REFUSAL_KEY)
    if refusal is not None:
        raise PeerRefusalError(str(refusal), error.details() or str(refusal)) from error
    raise error
