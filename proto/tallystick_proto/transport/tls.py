"""TLS on a connection of the event loop, for links between nodes and links of the SDK.

asyncio's own would do too much on the event loop. It runs handshakes there, and one takes
milliseconds where the system's OpenSSL prefers large curves. And it decrypts all that has come at
once: a few megabytes of tiny records, or of changes of keys, would stop the loop for seconds.

Here OpenSSL works on buffers in memory. The handshake may run on a thread, while nothing is read
from the connection. Afterwards OpenSSL gets one record at a time on the event loop, where a small
one takes some microseconds.

Python cannot change the keys of a connection that is open. So one ends after `MAX_KEY_BYTES`, once
everything has left.

`SecureTransport` is a protocol to the connection, and a transport to the protocol above it.
"""

import asyncio
import ssl
from concurrent.futures import Executor
from contextlib import suppress
from typing import Final, cast

# Encrypted with the keys of one connection; then it ends, and another is opened. RFC 8446
# section 5.5 allows 2^24.5 records of 16 KiB, which are 360 GiB.
MAX_KEY_BYTES: Final = 256 << 30
# How long an end of a link waits for the other to close it, too.
LINK_CLOSE_S: Final = 1.0
# Then other connections get a turn. One read of a socket brings up to 17 full records.
RECORDS_AT_ONCE: Final = 32
# Of one connection, such as tickets and changes of keys. Nodes and the SDK send none.
MAX_RECORDS_WITHOUT_DATA: Final = 8

_HUNG_UP: Final = "the peer hung up"
_WORN: Final = "its keys have encrypted enough"
_NO_DATA: Final = "the peer sends records of TLS without data"
_RECORD_BYTES: Final = 16 * 1024
_HEADER_BYTES: Final = 5  # of a record; the last two are the length of the rest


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
        handshakes: Executor | None,
    ) -> None:
        """Make it; once it has a connection, call `shake_hands`.

        Args:
            above: the protocol that uses it.
            context: of a listening or a dialling end.
            server_hostname: whom the dialling end expects; None for the other.
            handshakes: where they are made; None for the event loop.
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
        self._unread = bytearray()  # records that have come since the handshake
        self._records_without_data = 0
        self._arrived = asyncio.Event()
        self._is_open = False
        self._is_closing = False
        self._is_paused = False
        self._is_read_due = False
        self._abort_timer: asyncio.TimerHandle | None = None
        self._error: Exception | None = None
        self._encrypted_bytes = 0

    async def shake_hands(self) -> None:
        """Agree on keys and check the other end's certificate; then begin to read.

        Raises:
            ssl.SSLError, OSError: it failed, and the connection has ended.
        """
        try:
            await self._agree()
            self.certificate = self._tls.getpeercert(binary_form=True) or b""
            self._unread += self._incoming.read()
            self._above.connection_made(cast("asyncio.BaseTransport", self))
            self._read_on()
        except BaseException:
            self.abort()
            raise

    async def _agree(self) -> None:
        loop = asyncio.get_running_loop()
        while not self._is_open:
            if self._is_closing or self._connection.is_closing():
                raise ConnectionResetError(_HUNG_UP)
            self._stop_listening()  # nobody else may touch the buffers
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
                if not self._is_closing:  # it may have ended meanwhile
                    await self._arrived.wait()
            except ssl.SSLError:
                self._flush()  # says why
                raise
        self._flush()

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
        self._stop_listening()

    def resume_reading(self) -> None:
        """Hand out what has come and what comes."""
        if self._is_paused:
            self._is_paused = False
            self._read_soon()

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
            self._listen()
            self._abort_timer = asyncio.get_running_loop().call_later(LINK_CLOSE_S, self.abort)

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
        if self._is_open:
            self._unread += data
            self._read()
        else:
            self._incoming.write(data)
            self._stop_listening()  # uvloop would bring megabytes for one step of the handshake
            self._arrived.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Says that it is over, to the protocol above or to who shakes hands."""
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
                else:  # the other end closes
                    self.close()
        self._read_soon()

    def _had_no_data(self) -> None:
        self._flush()  # TLS answers by itself where it has to
        self._records_without_data += 1
        if self._records_without_data > MAX_RECORDS_WITHOUT_DATA:
            self._error = ConnectionResetError(_NO_DATA)
            self.abort()

    def _read_soon(self) -> None:
        """Goes on in the next turn. Until all whole records are read, no more are taken."""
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
