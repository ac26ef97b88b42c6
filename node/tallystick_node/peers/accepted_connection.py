"""The server side of a peer's direct TLS connection, which carries an identifying hello and then
Raft frames (wire.py).
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Coroutine

from tallystick_node.peers.direct_connections import DirectConnection
from tallystick_node.peers.inbound_streams import DeliveryResult, InboundCallbacks, InboundStreams
from tallystick_node.peers.wire import (
    ADDRESS_REQUEST,
    ADDRESSES,
    CONTROL,
    HELLO,
    LANES,
    NOTE_ANSWER,
    REFUSAL,
    SIZE_BYTES,
    VITALS_ANSWER,
    Hello,
    PeerRefusalError,
    Refusal,
)


class AcceptedConnection:
    """Authenticates an inbound peer connection and dispatches its messages.

    Use only on the event loop.

    Attributes:
        link: The underlying connection.
        admitted: Set once the peer has been authenticated and admitted.
    """

    def __init__(
        self,
        inbound_streams: InboundStreams,
        callbacks: InboundCallbacks,
        health_probe: Callable[[], bytes],
        signed: Callable[[int], Awaitable[bytes]],
    ) -> None:
        """Creates the handler for a connection that is about to open.

        `health_probe` returns the encoded response to a health probe. `signed` returns a signed
        checkpoint for a tree size.
        """
        self.link = DirectConnection(self._on_message)
        self.admitted = asyncio.Event()
        self._inbound_streams = inbound_streams
        self._callbacks = callbacks
        self._health_probe = health_probe
        self._signed = signed
        self._signing: asyncio.Task[None] | None = None
        self._peer = 0
        self._awaits_addresses = False
        self._task: asyncio.Task[None] | None = None

    def _on_message(self, message: bytes) -> None:
        if not self._peer:
            if self._task is None:
                self._start(self._handle_hello(message))
            else:
                self._refuse(
                    Refusal.BAD_FRAME, "received a frame before the handshake was complete"
                )
        elif not message:
            self.link.send(VITALS_ANSWER + self._health_probe())
        elif len(message) == SIZE_BYTES:
            # a correct peer sends one request at a time
            if self._signing is None or self._signing.done():
                self._signing = asyncio.get_running_loop().create_task(self._sign(message))
        elif self._awaits_addresses and message.startswith(ADDRESSES):
            self._awaits_addresses = False
            self._inbound_streams.announced(self._peer, message.removeprefix(ADDRESSES))
        else:
            taken = self._callbacks.take(self._peer, message)
            if taken is DeliveryResult.REFUSED:
                self._refuse(Refusal.BAD_FRAME, "invalid Raft frame")
            elif taken is DeliveryResult.FULL:
                self.link.pause()
                self._start(self._wait_for_room())

    async def _handle_hello(self, message: bytes) -> None:
        lane, hello = LANES.get(message[:1]), Hello.decode(message[1:])
        certificate = ssl.DER_cert_to_PEM_cert(self.link.certificate).encode("ascii")
        try:
            peer = await self._inbound_streams.admit(certificate, hello)
            if lane is None:
                raise PeerRefusalError(
                    Refusal.BAD_FRAME, "the peer asked for an unknown stream type"
                )
        except PeerRefusalError as error:
            self._refuse(error.refusal, error.detail)
            return
        self.admitted.set()
        self._inbound_streams.open(peer, lane, certificate, self.link.close)
        self.link.send(HELLO + self._inbound_streams.hello.encode())
        self._peer = peer
        if lane == CONTROL:
            self._awaits_addresses = True
            self.link.send(ADDRESS_REQUEST)

    async def _sign(self, size: bytes) -> None:
        note = await self._signed(int.from_bytes(size, "little"))
        self.link.send(NOTE_ANSWER + size + note)

    async def _wait_for_room(self) -> None:
        await self._callbacks.room(self._peer)
        self.link.resume()

    def _start(self, work: Coroutine[None, None, None]) -> None:
        self._task = asyncio.get_running_loop().create_task(work)

    def _refuse(self, refusal: str, detail: str) -> None:
        self.link.send(REFUSAL + f"{refusal}\n{detail}".encode())
        self.link.close()
