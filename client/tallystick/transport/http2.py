"""Encodes the few HTTP/2 frames that a gRPC call needs, for clients that avoid the gRPC library.

Sources: RFC 9113, RFC 7541 sections 6.1 and 6.2.1, and gRPC's PROTOCOL-HTTP2.md.
"""

import struct
from typing import Final

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8  # frames
END_STREAM, ACK, END_HEADERS = 1, 1, 4  # flags
CONNECTION, FIRST_CALL = 0, 1  # stream IDs
FRAME: Final = struct.Struct(">3sBBI")  # length, type, flags, stream
MESSAGE: Final = struct.Struct(">?I")  # is compressed, length

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_INITIAL_WINDOW_SIZE: Final = 4  # a setting
_ADD_TO_TABLE, _FROM_TABLE = 0x40, 0x80  # representations of a header
_NEWEST_IN_TABLE: Final = 62


def encode_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return FRAME.pack(len(payload).to_bytes(3), kind, flags, stream) + payload


def encode_preface(window_bytes: int) -> bytes:
    """Returns a connection's first bytes, which allow the server to send `window_bytes`."""
    window = window_bytes.to_bytes(4)
    return (
        _PREFACE
        + encode_frame(SETTINGS, 0, CONNECTION, _INITIAL_WINDOW_SIZE.to_bytes(2) + window)
        + encode_frame(WINDOW_UPDATE, 0, CONNECTION, window)
    )


def encode_headers(method: str) -> tuple[bytes, bytes]:
    """Returns the headers of a connection's first call, and their short form for later calls."""
    headers = (
        (b":method", b"POST"),
        (b":scheme", b"https"),
        (b":path", method.encode()),
        (b":authority", b"tallystick"),
        (b"content-type", b"application/grpc"),
        (b"te", b"trailers"),
    )
    first = b"".join(
        bytes((_ADD_TO_TABLE, len(name), *name, len(value), *value)) for name, value in headers
    )
    ages = reversed(range(len(headers)))
    return first, bytes(_FROM_TABLE | (_NEWEST_IN_TABLE + age) for age in ages)


def encode_message(flags: int, stream: int, message: bytes) -> bytes:
    """Returns the frame for a gRPC message of less than 16 KiB."""
    return encode_frame(DATA, flags, stream, MESSAGE.pack(False, len(message)) + message)
