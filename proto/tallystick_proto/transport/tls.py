"""A TLS transport for direct connections, between nodes and from the SDK.

asyncio's own TLS does too much on the event loop. It runs handshakes there, which take milliseconds
if the system's OpenSSL prefers large curves. It also decrypts all received data at once, so a few
megabytes of tiny records or key updates would block the loop for seconds.

Here, OpenSSL works on memory buffers. The handshake can run on a thread, with reading paused. After
that, OpenSSL gets one record at a time on the event loop, a few microseconds for a small one.

Python cannot update the keys of an open connection, so the connection is closed gracefully after
`MAX_KEY_BYTES`.

`SecureTransport` acts as a protocol for the TCP transport, and as a transport for the application.
"""

import asyncio
import ssl
from concurrent.futures import Executor
from contextlib import suppress
from typing import Final, cast

# Bytes to encrypt with one connection's keys before reconnecting. RFC 8446 section 5.5 allows
# 2^24.5 records of 16 KiB, or 360 GiB.
MAX_KEY_BYTES: Final = 256 << 30
# How long a closing connection waits for the peer to close its side.
LINK_CLOSE_S: Final = 1.0
# Records to decrypt before yielding to other connections. One read has up to 17 full records.
RECORDS_AT_ONCE: Final = 32
# Per connection, such as session tickets and key updates. Nodes and the SDK send none.
MAX_RECORDS_WITHOUT_DATA: Final = 8

_HUNG_UP: Final = "the peer closed the connection"
_WORN: Final = "the connection reached the data limit for its TLS keys"
_NO_DATA: Final = "the peer sent too many TLS records without application data"
_RECORD_BYTES: Final = 16 * 1024
_HEADER_BYTES: Final = 5  # a TLS record header, whose last two bytes are the payload length


class SecureTransport(asyncio.Protocol):
    """A TLS layer between a TCP transport and an application protocol.

    Use only on the event loop.

    Attributes:
        certificate: The peer's DER certificate. Remains available after a TLS failure.
    """

    def __init__(
        self,
        above: asyncio.Protocol,
        context: ssl.SSLContext,
        server_hostname: str | None,
        handshakes: Executor | None,
    ) -> None:
        """Creates the transport. Call `handshake` once the TCP connection is made.

        `above` is the application protocol. `server_hostname` is None on the server side. Without
        `handshakes`, the handshake runs on the event loop.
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
        self._unread = bytearray()  # records received after the handshake
        self._records_without_data = 0
        self._arrived = asyncio.Event()
        self._is_open = False
        self._is_closing = False
        self._is_paused = False
        self._is_read_due = False
        self._abort_timer: asyncio.TimerHandle | None = None
        self._error: Exception | None = None
        self._encrypted_bytes = 0

    async def handshake(self) -> None:
        """Performs the TLS handshake and connects the application protocol.

        Raises:
            ssl.SSLError, OSError: The handshake or certificate check failed. The connection is
                closed.
        """
        try:
            await self._run_handshake()
            self.certificate = self._tls.getpeercert(binary_form=True) or b""
            self._unread += self._incoming.read()
            self._above.connection_made(cast("asyncio.BaseTransport", self))
            self._read_on()
        except BaseException:
            self.abort()
            raise

    async def _run_handshake(self) -> None:
        loop = asyncio.get_running_loop()
        while not self._is_open:
            if self._is_closing or self._connection.is_closing():
                raise ConnectionResetError(_HUNG_UP)
            self._stop_listening()  # the handshake needs exclusive use of the buffers
            try:
                if self._handshakes is None:
                    self._tls.do_handshake()
                else:
                    await loop.run_in_executor(self._handshakes, self._tls.do_handshake)
                self._is_open = True
            except ssl.SSLWantReadError:
                self._arrived.clear()
                self._flush()
                self._listen()
                if not self._is_closing:  # it may have closed in the meantime
                    await self._arrived.wait()
            except ssl.SSLError:
                self._flush()  # sends the TLS alert
                raise
        self._flush()

    # The transport interface, called by the application protocol.

    def write(self, data: bytes) -> None:
        """Encrypts and sends `data`, unless closing. A TLS error aborts the connection."""
        if self._is_closing:
            return
        try:
            if len(data) <= _RECORD_BYTES:
                self._tls.write(data)
            else:
                rest = memoryview(data)
                while rest:
                    rest = rest[self._tls.write(rest) :]
        except ssl.SSLError as error:  # for example, the peer left a handshake unfinished
            self._error = error
            self.abort()
            return
        self._flush()

    def get_write_buffer_size(self) -> int:
        """Returns the number of encrypted bytes waiting to be sent."""
        return self._connection.get_write_buffer_size()

    def pause_reading(self) -> None:
        """Stops delivering data, which applies backpressure to the sender."""
        self._is_paused = True
        self._stop_listening()

    def resume_reading(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self._read_soon()

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        """Closes gracefully, aborting if the peer does not close within `LINK_CLOSE_S`.

        Keeps reading until the peer closes too. Otherwise a TCP reset could discard data that the
        peer has not read yet, such as the reason for closing.
        """
        if self._is_closing:
            return
        self._is_closing = True
        if not self._connection.is_closing():
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()
            with suppress(OSError):  # the peer may have disconnected
                self._connection.write_eof()
            self._listen()
            self._abort_timer = asyncio.get_running_loop().call_later(LINK_CLOSE_S, self.abort)

    def abort(self) -> None:
        """Closes the connection immediately, discarding unsent data."""
        self._is_closing = True
        self._connection.abort()

    # The protocol interface, called by the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._connection = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        if self._is_closing:
            return
        if self._is_open:
            self._unread += data
            self._read()
        else:
            self._incoming.write(data)
            self._stop_listening()  # otherwise uvloop could buffer megabytes per handshake step
            self._arrived.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Notifies the application protocol, or wakes a handshake in progress."""
        self._is_closing = True
        self._arrived.set()
        if self._abort_timer is not None:
            self._abort_timer.cancel()
        if self._is_open:
            self._above.connection_lost(self._error or exc)

    def _read(self) -> None:
        unread = self._unread
        for _ in range(RECORDS_AT_ONCE):
            if not unread:
                return
            size = _HEADER_BYTES + int.from_bytes(unread[_HEADER_BYTES - 2 : _HEADER_BYTES])
            if len(unread) < size or self._is_closing or self._is_paused:
                return
            self._incoming.write(unread[:size])
            del unread[:size]
            try:
                data = self._tls.read(size)
            except ssl.SSLWantReadError:
                self._had_no_data()
            except ssl.SSLError as error:
                self._error = error
                self.close()
            else:
                if data:
                    self._above.data_received(data)
                else:  # the peer sent close_notify
                    self.close()
        self._read_soon()

    def _had_no_data(self) -> None:
        self._flush()  # TLS may have generated a reply
        self._records_without_data += 1
        if self._records_without_data > MAX_RECORDS_WITHOUT_DATA:
            self._error = ConnectionResetError(_NO_DATA)
            self.abort()

    def _read_soon(self) -> None:
        """Defers decryption to the next event loop iteration, and pauses the socket until it is
        done.
        """
        if not self._is_read_due:
            self._is_read_due = True
            self._stop_listening()
            asyncio.get_running_loop().call_soon(self._read_on)

    def _read_on(self) -> None:
        self._is_read_due = False
        try:
            self._read()
        except BaseException:  # as the event loop does when `data_received` fails
            self.abort()
            raise
        if not (self._is_read_due or self._is_paused):
            self._listen()

    def _listen(self) -> None:
        if not self._connection.is_closing():
            self._connection.resume_reading()

    def _stop_listening(self) -> None:
        if not self._connection.is_closing():
            self._connection.pause_reading()

    def _flush(self) -> None:
        if self._outgoing.pending and not self._connection.is_closing():
            data = self._outgoing.read()
            self._connection.write(data)
            self._encrypted_bytes += len(data)
            if self._encrypted_bytes > MAX_KEY_BYTES and not self._is_closing:
                self._error = ConnectionResetError(_WORN)
                self.close()
