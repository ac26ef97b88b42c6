"""TLS on a connection of the event loop, with the handshake on a thread.

asyncio runs handshakes on the event loop, and one takes milliseconds where the system's OpenSSL
prefers large curves. Here OpenSSL works on buffers in memory: on a thread during the handshake,
while nothing is read from the connection, and afterwards on the event loop, where a small message
takes some microseconds.

Python cannot change the keys of a connection that is open. So one ends after `MAX_KEY_BYTES`, once
everything has left.

`SecureTransport` is a protocol to the connection, and a transport to the protocol above it.
"""

import asyncio
import socket
import ssl
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from typing import Final, cast

from tallystick_node.limits import LINK_CLOSE_S, MAX_KEY_BYTES

_HUNG_UP: Final = "the peer hung up"
_WORN: Final = "its keys have encrypted enough"
_RECORD_BYTES: Final = 16 * 1024
_OF_PEERS: Final = ThreadPoolExecutor(max_workers=1, thread_name_prefix="handshakes")


class SecureTransport(asyncio.Protocol):
    """Belongs to the event loop.

    Attributes:
        certificate: The other end's, DER; also when TLS has failed since.
    """

    def __init__(
        self,
        above: asyncio.Protocol,
        context: ssl.SSLContext,
        server_hostname: str | None,
        handshakes: Executor,
    ) -> None:
        """Make it; `secure` uses it.

        Args:
            above: the protocol that uses it.
            context: of a listening or a dialling end.
            server_hostname: whom the dialling end expects; None for the other.
            handshakes: where they are made.
        """
        self.certificate = b""
        self._above = above
        self._handshakes = handshakes
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming,
            self._outgoing,
            server_side=server_hostname is None,
            server_hostname=server_hostname,
        )
        self._arrived = asyncio.Event()
        self._is_open = False
        self._is_closing = False
        self._is_paused = False
        self._error: Exception | None = None
        self._encrypted_bytes = 0

    async def shake_hands(self) -> None:
        """Agree on keys and check the other end's certificate; then begin to read.

        Raises:
            ssl.SSLError, OSError: it failed.
        """
        loop = asyncio.get_running_loop()
        while not self._is_open:
            if self._is_closing or self._connection.is_closing():
                raise ConnectionResetError(_HUNG_UP)
            self._connection.pause_reading()  # nobody else may touch the buffers
            try:
                await loop.run_in_executor(self._handshakes, self._tls.do_handshake)
                self._is_open = True
            except ssl.SSLWantReadError:
                self._arrived.clear()
                self._flush()
                self.resume_reading()
                if not self._is_closing:  # it may have ended meanwhile
                    await self._arrived.wait()
            except ssl.SSLError:
                self._flush()  # says why
                raise
        self._flush()
        self.certificate = self._tls.getpeercert(binary_form=True) or b""
        self._above.connection_made(cast("asyncio.BaseTransport", self))
        self.resume_reading()
        self._read()

    # What the protocol above calls.

    def write(self, data: bytes) -> None:
        """Send; nothing if the connection is closing. Where TLS cannot, the connection ends."""
        if self._is_closing:
            return
        try:
            if len(data) <= _RECORD_BYTES:
                self._tls.write(data)
            else:
                rest = memoryview(data)
                while rest:
                    rest = rest[self._tls.write(rest) :]
        except ssl.SSLError as error:  # as when the other end leaves a handshake unfinished
            self._error = error
            self.abort()
            return
        self._flush()

    def get_write_buffer_size(self) -> int:
        """How many bytes have not left."""
        return self._connection.get_write_buffer_size()

    def pause_reading(self) -> None:
        """Hand out nothing more, so that the other end has to wait."""
        self._is_paused = True
        if not self._connection.is_closing():
            self._connection.pause_reading()

    def resume_reading(self) -> None:
        """Hand out what has come and what comes."""
        if self._is_paused:
            self._is_paused = False
            asyncio.get_running_loop().call_soon(self._read)
        if not self._connection.is_closing():
            self._connection.resume_reading()

    def is_closing(self) -> bool:
        """Whether nothing is sent or handed out any more."""
        return self._is_closing

    def close(self) -> None:
        """End the connection once everything has left, or after `LINK_CLOSE_S`.

        What still comes is read until the other end has closed, too: else TCP would throw away what
        it has not read yet, such as the reason for this end.
        """
        if self._is_closing:
            return
        self._is_closing = True
        if not self._connection.is_closing():
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()
            with suppress(OSError):  # the other end may have gone
                self._connection.write_eof()
            self.resume_reading()
            asyncio.get_running_loop().call_later(LINK_CLOSE_S, self._connection.abort)

    def abort(self) -> None:
        """End the connection at once."""
        self._is_closing = True
        self._connection.abort()

    # What the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keeps the connection."""
        self._connection = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Decrypts what has come, and hands it on."""
        if self._is_closing:
            return
        self._incoming.write(data)
        if self._is_open:
            self._read()
        else:
            self._arrived.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Says that it is over, to the protocol above or to who shakes hands."""
        self._is_closing = True
        self._arrived.set()
        if self._is_open:
            self._above.connection_lost(self._error or exc)

    def _read(self) -> None:
        try:
            while self._incoming.pending or self._tls.pending():
                if self._is_closing or self._is_paused:
                    break
                data = self._tls.read(_RECORD_BYTES)
                if not data:  # the other end closes
                    self.close()
                    return
                self._above.data_received(data)
        except ssl.SSLWantReadError:
            pass  # the rest of a record is still to come
        except ssl.SSLError as error:
            self._error = error
            self.close()
            return
        if self._outgoing.pending:  # TLS answers by itself where it has to
            self._flush()

    def _flush(self) -> None:
        if self._outgoing.pending and not self._connection.is_closing():
            data = self._outgoing.read()
            self._connection.write(data)
            self._encrypted_bytes += len(data)
            if self._encrypted_bytes > MAX_KEY_BYTES and not self._is_closing:
                self._error = ConnectionResetError(_WORN)
                self.close()


async def secure(
    connection: socket.socket,
    above: asyncio.Protocol,
    context: ssl.SSLContext,
    server_hostname: str | None = None,
    handshakes: Executor = _OF_PEERS,
) -> SecureTransport:
    """Begin TLS on a connection, which belongs to the event loop from now on.

    Args:
        connection: a connected socket that does not block.
        above: gets the transport once both ends have shown their certificates.
        context: of a listening or a dialling end.
        server_hostname: whom the dialling end expects; None for the other.
        handshakes: where they are made; those of peers wait for nobody else's.

    Raises:
        ssl.SSLError, OSError: it failed.
    """
    transport = SecureTransport(above, context, server_hostname, handshakes)
    await asyncio.get_running_loop().connect_accepted_socket(lambda: transport, connection)
    try:
        await transport.shake_hands()
    except BaseException:
        transport.abort()
        raise
    return transport
