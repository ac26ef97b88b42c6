"""A minimal HTTP/2 (RFC 9113) client for simulating misbehaving peers.

gRPC's own clients cannot send slowly or stop reading. This one sends exactly the given bytes at the
given time.
"""

import socket
import ssl
import struct
import time
from contextlib import suppress
from types import TracebackType
from typing import Final, Self

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
HEADER_TABLE_SIZE, INITIAL_WINDOW_SIZE = 1, 4
FRAME_BYTES: Final = 16_384
_HEAD: Final = struct.Struct(">BHBBI")
# The shortest codes of RFC 7541, appendix B.
_HUFFMAN: Final = {
    **{each: f"{code:05b}" for code, each in enumerate("012aceiost")},
    **{each: f"{code:06b}" for code, each in enumerate(" %-./3456789=A_bdfghlmnpru", 20)},
}


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Encodes one HTTP/2 frame."""
    size = len(payload)
    return _HEAD.pack(size >> 16, size & 0xFFFF, kind, flags, stream) + payload


def literal(name: str, value: str) -> bytes:
    """A header field as a literal without indexing (RFC 7541, section 6.2.2)."""
    return b"\x00" + bytes([len(name)]) + name.encode() + bytes([len(value)]) + value.encode()


def huffman(text: str) -> bytes:
    """Compresses a header's name or value. The last byte is padded."""
    bits = "".join(_HUFFMAN[each] for each in text)
    bits += "1" * (-len(bits) % 8)
    return int(bits, 2).to_bytes(len(bits) // 8)


def grpc_message(content: bytes) -> bytes:
    """Adds gRPC's message framing: the uncompressed flag and the length."""
    return b"\x00" + struct.pack(">I", len(content)) + content


class RawConnection:
    """A raw connection to a client port.

    It respects the node's flow-control windows, since violating them only closes the connection. It
    grants the node `window_bytes` per stream, so with 0 it can never receive a response.

    Attributes:
        seen: (kind, flags, stream, payload) of each received frame.
    """

    def __init__(
        self,
        address: str,
        ca_pem: bytes | None,
        *,
        window_bytes: int = 65_535,
        timeout_s: float = 10.0,
        source: str = "",
    ) -> None:
        """Connects to the port.

        Args:
            address: host:port.
            ca_pem: The CA certificate, or None for a port without TLS.
            window_bytes: The number of bytes that the node may send on each stream.
            timeout_s: The timeout for connecting and for each send.
            source: The local address. If empty, the OS chooses.
        """
        host, _, port = address.rpartition(":")
        self.socket: socket.socket = socket.create_connection(
            (host, int(port)), timeout_s, (source, 0)
        )
        if ca_pem is not None:
            context = ssl.create_default_context(cadata=ca_pem.decode())
            context.set_alpn_protocols(["h2"])
            self.socket = context.wrap_socket(self.socket, server_hostname=host)
        self.socket.settimeout(timeout_s)
        self.seen: list[tuple[int, int, int, bytes]] = []
        self._unread = b""
        self._stream_window = 65_535
        self._sent: dict[int, int] = {}
        self._granted: dict[int, int] = {0: 65_535}
        # Without a table of headers, `status` can read each block by itself.
        settings = struct.pack(">HIHI", INITIAL_WINDOW_SIZE, window_bytes, HEADER_TABLE_SIZE, 0)
        self.send(PREFACE + frame(SETTINGS, 0, 0, settings))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.socket.close()

    def send(self, content: bytes) -> None:
        """Sends raw bytes."""
        self.socket.sendall(content)

    def call(self, stream: int, path: str, *extra: tuple[str, str]) -> None:
        """Opens a call by sending its headers, without a request body. `extra` adds to them."""
        fields = (
            (":method", "POST"),
            (":scheme", "https"),
            (":path", path),
            (":authority", "node"),
            ("te", "trailers"),
            ("content-type", "application/grpc"),
        )
        block = b"".join(literal(*field) for field in dict(fields + extra).items())
        self.send(frame(HEADERS, END_HEADERS, stream, block))

    def data(self, stream: int, content: bytes, *, patience_s: float) -> int:
        """Sends what the node's windows allow within the timeout, and returns the byte count."""
        at = 0
        until_s = time.monotonic() + patience_s
        while at < len(content) and time.monotonic() < until_s and not self.has_ended(stream):
            room = min(self._room(0), self._room(stream), FRAME_BYTES, len(content) - at)
            if room <= 0:
                self.pump(0.01)
                continue
            self.send(frame(DATA, 0, stream, content[at : at + room]))
            for window in (0, stream):
                self._sent[window] = self._sent.get(window, 0) + room
            at += room
            until_s = time.monotonic() + patience_s
        return at

    def open_window(self, stream: int, size: int) -> None:
        """Increases a stream's flow-control window."""
        self.send(frame(WINDOW_UPDATE, 0, stream, struct.pack(">I", size)))

    def _room(self, stream: int) -> int:
        granted = self._granted.get(stream, 0) + (self._stream_window if stream else 0)
        return granted - self._sent.get(stream, 0)

    def has_ended(self, stream: int) -> bool:
        """Whether the node has ended this call with trailers, RST_STREAM or GOAWAY."""
        return any(
            kind == GOAWAY
            or (on == stream and (kind == RST_STREAM or (kind == HEADERS and flags & END_STREAM)))
            for kind, flags, on, _ in self.seen
        )

    def status(self, stream: int) -> int | None:
        """Returns the gRPC status code that the node has sent for a call."""
        blocks = b"".join(each[3] for each in self.seen if (each[0], each[2]) == (HEADERS, stream))
        _, _, rest = blocks.partition(huffman("grpc-status"))
        value = rest[1 : 1 + (rest[0] & 0x7F)] if rest else None
        return next((x for x in range(17) if value in (huffman(str(x)), b"%d" % x)), None)

    def pump(self, wait_s: float) -> bool:
        """Reads incoming frames until the timeout. Returns False once the node has closed."""
        self.socket.settimeout(wait_s)
        is_open = False
        try:
            while part := self.socket.recv(1 << 16):
                self._unread += part
        except (TimeoutError, ssl.SSLWantReadError):
            is_open = True
        except OSError:
            pass
        self.socket.settimeout(10)
        self._parse()
        return is_open

    def wait_for(self, kind: int, count: int = 1) -> None:
        """Reads until `count` frames of a kind have come, the node closes, or 30 s have passed."""
        until_s = time.monotonic() + 30
        while self.pump(0.2) and time.monotonic() < until_s:
            if sum(each[0] == kind for each in self.seen) >= count:
                return

    def _parse(self) -> None:
        at = 0
        while at + _HEAD.size <= len(self._unread):
            high, low, kind, flags, stream = _HEAD.unpack_from(self._unread, at)
            end = at + _HEAD.size + (high << 16 | low)
            if end > len(self._unread):
                break
            self._take(kind, flags, stream, self._unread[at + _HEAD.size : end])
            at = end
        self._unread = self._unread[at:]

    def _take(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.seen.append((kind, flags, stream, payload))
        if kind == WINDOW_UPDATE:
            (size,) = struct.unpack(">I", payload)
            self._granted[stream] = self._granted.get(stream, 0) + size
        elif kind == SETTINGS and not flags & ACK:
            for name, value in struct.iter_unpack(">HI", payload):
                if name == INITIAL_WINDOW_SIZE:
                    self._stream_window = value
            # The node applies its settings only after this. It may have closed in the meantime.
            with suppress(OSError):
                self.send(frame(SETTINGS, ACK, 0))
