"""Direct TLS connections that carry length-prefixed messages, without gRPC.

The protocol is described in wire.py. `DirectConnection` is either end of an open connection. `dial`
opens connections, and peer_listener.py accepts them.
"""

import asyncio
import socket
import ssl
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NoReturn, cast

from tallystick_ledger.signing.peer_handshake import PREFACE
from tallystick_node.limits import (
    KEEPALIVE_MS,
    KEEPALIVE_TIMEOUT_MS,
    MAX_FRAME_BYTES,
    MAX_UNANSWERED_PROBES,
    NEXT_ADDRESS_S,
)
from tallystick_node.peers.certificates import TlsContexts
from tallystick_node.peers.identity import node_name, transport_identity
from tallystick_node.peers.name_lookup import SocketAddress, resolve
from tallystick_node.peers.tls import start_tls
from tallystick_node.peers.wire import (
    ADDRESS_REQUEST,
    ADDRESSES,
    HELLO,
    NOTE_ANSWER,
    PREFERENCE,
    REFUSAL,
    SIZE_BYTES,
    VITALS_ANSWER,
    Hello,
    PeerRefusalError,
)
from tallystick_proto.transport.framing import LENGTH_BYTES, FrameDecoder

if TYPE_CHECKING:
    from tallystick_proto.transport.tls import SecureTransport

_MS: Final = 1000
_SENT_AT_ONCE: Final = 64 * 1024  # above this, a copy costs more than a second write
_HUNG_UP: Final = "the peer closed the connection"
_REJECTED: Final = "the server did not accept a peer connection"
_MAX_PORT: Final = 65_535


class DirectConnectionRejectedError(ConnectionError):
    """The server closed the connection, or sent something else, instead of starting TLS."""


class DirectConnection(asyncio.Protocol):
    """One end of a TLS connection that carries length-prefixed messages.

    Use only on the event loop.

    Attributes:
        ended: Resolves when the connection closes, with the error or None.
    """

    def __init__(
        self, on_message: Callable[[bytes], None], most_bytes: int = MAX_FRAME_BYTES
    ) -> None:
        """Creates a connection that calls `on_message` for each message in order, and closes if a
        message exceeds `most_bytes`.
        """
        self.ended: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self._on_message = on_message
        self._decoder = FrameDecoder(most_bytes)
        self._transport: SecureTransport | None = None

    @property
    def certificate(self) -> bytes:
        """The remote end's DER certificate, or b"" before the connection is made."""
        return self._transport.certificate if self._transport else b""

    @property
    def waiting_bytes(self) -> int:
        return self._transport.get_write_buffer_size() if self._transport else 0

    @property
    def is_receiving(self) -> bool:
        """Whether a message has been partly received."""
        return self._decoder.is_receiving

    def send(self, message: bytes) -> None:
        """Queues a message for sending. Does nothing if the connection is closed."""
        if self._transport is not None and not self.ended.done():
            size = len(message).to_bytes(LENGTH_BYTES, "little")
            if len(message) < _SENT_AT_ONCE:
                self._transport.write(size + message)
            else:
                self._transport.write(size)
                self._transport.write(message)

    def pause(self) -> None:
        """Pauses reading, which applies backpressure to the sender."""
        if self._transport is not None:
            self._transport.pause_reading()

    def resume(self) -> None:
        if self._transport is not None:
            self._transport.resume_reading()

    def close(self) -> None:
        """Closes the connection after the send buffer has been flushed."""
        if self._transport is not None:
            self._transport.close()

    # Callbacks from the transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("SecureTransport", transport)

    def data_received(self, data: bytes) -> None:
        """Passes each complete message to the callback, and closes on a framing error."""
        for message in self._decoder.feed(data):
            if self._transport is not None and self._transport.is_closing():
                return
            self._on_message(message)
        if self._decoder.is_broken:
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.ended.done():
            self.ended.set_result(exc)


class OutboundConnection:
    """The client side of a direct TLS connection to a peer."""

    def __init__(self) -> None:
        self._link = DirectConnection(self._on_message)
        self.send = self._link.send
        self._hello: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
        self._announcement = b""
        self._preference = b""
        self._refusal: PeerRefusalError | None = None
        self._asked: deque[asyncio.Future[bytes | None]] = deque()
        self._notes: dict[bytes, asyncio.Future[bytes | None]] = {}

    async def open(self, connection: socket.socket, certificates: TlsContexts, peer: int) -> None:
        """Performs the TLS handshake and verifies that the certificate names `peer`.

        Raises:
            ssl.SSLError, OSError: The handshake failed.
        """
        await start_tls(connection, self._link, certificates.for_outbound_peers(), node_name(peer))
        self._link.ended.add_done_callback(self._on_closed)

    async def exchange_hello(
        self, lane: bytes, hello: Hello, announcement: bytes = b""
    ) -> Hello | None:
        """Sends this node's hello and returns the peer's, or None if it is malformed.

        `announcement` has this node's addresses, and is sent once if the peer requests it.

        Raises:
            PeerRefusalError: The peer rejected this node.
            ssl.SSLError, OSError: The connection failed.
        """
        self._announcement = announcement
        self._link.send(lane + hello.encode())
        answer = await self._hello
        if answer is None:
            await self.run_until_closed()
        return Hello.decode(answer)

    @property
    def identity(self) -> bytes:
        """The SHA-256 of the peer's TLS public key, or b"" if unavailable."""
        certificate = ssl.DER_cert_to_PEM_cert(self._link.certificate).encode("ascii")
        try:
            return transport_identity(certificate)
        except ValueError:
            return b""

    @property
    def waiting_bytes(self) -> int:
        return self._link.waiting_bytes

    @property
    def is_silent(self) -> bool:
        """Whether the peer has stopped responding to health probes."""
        return len(self._asked) >= MAX_UNANSWERED_PROBES

    async def probe_health(self) -> bytes | None:
        """Sends a health probe and returns the response, or None if the connection closes."""
        answer: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
        self._asked.append(answer)
        self._link.send(b"")
        return await answer

    async def request_checkpoint(self, size: int) -> bytes | None:
        """Requests the peer's signed checkpoint for a tree size; None if disconnected."""
        key = size.to_bytes(SIZE_BYTES, "little")
        answer = self._notes.setdefault(key, asyncio.get_running_loop().create_future())
        self._link.send(key)
        return await asyncio.shield(answer)

    async def run_until_closed(self) -> NoReturn:
        """Waits for the connection to close and raises the reason.

        Raises:
            PeerRefusalError: The peer rejected this node or one of its frames.
            ssl.SSLError, OSError: The connection failed, or the peer closed it.
        """
        error = await asyncio.shield(self._link.ended)
        raise self._refusal or error or ConnectionResetError(_HUNG_UP)

    def close(self) -> None:
        self._link.close()

    def _on_message(self, message: bytes) -> None:
        kind, body = message[:1], message[1:]
        if kind == HELLO and not self._hello.done():
            self._hello.set_result(body)
        elif kind == PREFERENCE:  # only from nodes of 0.12.0, during a rolling upgrade
            self._preference = body
        elif kind == VITALS_ANSWER and self._asked:
            asked = self._asked.popleft()
            if not asked.done():
                asked.set_result(body + self._preference)
        elif kind == NOTE_ANSWER:
            note = self._notes.pop(body[:SIZE_BYTES], None)
            if note is not None and not note.done():
                note.set_result(body[SIZE_BYTES:])
        elif kind == ADDRESS_REQUEST and self._announcement:
            self._link.send(ADDRESSES + self._announcement)
            self._announcement = b""
        elif kind == REFUSAL:
            refusal, _, detail = body.decode(errors="replace").partition("\n")
            self._refusal = PeerRefusalError(refusal, detail)
            self._link.close()

    def _on_closed(self, _: "asyncio.Future[Exception | None]") -> None:
        for future in (self._hello, *self._asked, *self._notes.values()):
            if not future.done():
                future.set_result(None)


async def dial(
    certificates: TlsContexts, peer: int, address: str, proof: bytes
) -> OutboundConnection:
    """Opens a direct TLS connection to the peer port of the node with Raft id `peer`.

    `proof` identifies this node before the TLS handshake (handshake.py).

    Raises:
        DirectConnectionRejectedError: The server did not accept a direct connection.
        ssl.SSLError, OSError: The peer is unreachable, or the TLS handshake failed.
    """
    connection = await _connect(address)
    try:
        await _send_identity_proof(connection, proof)
        link = OutboundConnection()
        await link.open(connection, certificates, peer)
    except BaseException:
        connection.close()
        raise
    return link


async def _send_identity_proof(connection: socket.socket, proof: bytes) -> None:
    """Sends proof of this node's identity before the TLS handshake. Raises
    DirectConnectionRejectedError unless the peer accepts it.
    """
    loop = asyncio.get_running_loop()
    try:
        await loop.sock_sendall(connection, proof)
        answer = await loop.sock_recv(connection, len(PREFACE))
    except ConnectionError as error:
        raise DirectConnectionRejectedError(_REJECTED) from error
    if answer != PREFACE:
        raise DirectConnectionRejectedError(_REJECTED)


async def _connect(address: str) -> socket.socket:
    """Opens a TCP connection to whichever of the host's addresses is fastest (RFC 8305).

    Raises:
        OSError: No address could be reached.
    """
    host, _, port = address.rpartition(":")
    loop = asyncio.get_running_loop()
    try:
        if not 0 <= int(port) <= _MAX_PORT:
            raise ValueError("the port in a peer's address is out of range")
        untried = await resolve(host.strip("[]"), int(port))
    except ValueError as bad:  # the ledger accepts any text, which must not crash a node
        raise OSError(f"invalid address: {address!r}") from bad
    trying: set[asyncio.Task[socket.socket]] = set()
    error: BaseException | None = None
    try:
        while untried or trying:
            if untried:
                trying.add(loop.create_task(_connect_to(*untried.pop(0))))
            wait_s = NEXT_ADDRESS_S if untried else None
            done, _ = await asyncio.wait(
                trying, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED
            )
            for task in done:
                trying.remove(task)
                error = task.exception()
                if error is None:
                    return task.result()
    finally:
        for task in trying:
            if not task.cancel() and task.exception() is None:
                task.result().close()  # two attempts succeeded at once
    raise error or OSError(f"no address found for host {host}")


async def _connect_to(family: int, where: SocketAddress) -> socket.socket:
    connection = socket.socket(family, socket.SOCK_STREAM)
    try:
        connection.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connection, where)
    except BaseException:
        connection.close()
        raise
    keep_alive(connection)
    return connection


def keep_alive(connection: socket.socket) -> None:
    """Enables TCP keepalive and timeouts, so that dead connections are detected."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", KEEPALIVE_MS // _MS),
        ("TCP_KEEPINTVL", KEEPALIVE_TIMEOUT_MS // _MS),
        ("TCP_KEEPCNT", 1),
        # Keepalives are not sent while data is unacknowledged.
        ("TCP_USER_TIMEOUT", KEEPALIVE_MS + KEEPALIVE_TIMEOUT_MS),
    ):
        if hasattr(socket, name):  # not available on every platform
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
