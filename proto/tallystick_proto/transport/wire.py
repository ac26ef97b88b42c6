"""Hand-written protobuf codecs for the Submit request and response.

`Submit` and `SubmitStream` carry up to 1 MiB of envelopes in one bytes field. Python's protobuf
copies such a field when it is set and again on serialization (about 1.5 ms per MiB); these
functions copy it once. They are wire-compatible with `ledger.proto` in both directions, following
the protobuf encoding specification (protobuf.dev/programming-guides/encoding):

- A field is `varint(number << 3 | wire type)`, followed by its value.
- Wire type 0 is a varint, 2 is `varint(length)` plus that many bytes, and 1 and 5 are 8 and 4
  bytes.
- Unknown fields are skipped, the last occurrence of a scalar wins, and defaults are omitted.

A message may have at most `MAX_FIELDS` fields. Otherwise, a megabyte of two-byte fields would take
half a second to decode.

Pass the functions to grpc as `request_serializer`, `response_deserializer` and so on. Decoders
accept any input, never read out of bounds and raise `WireError` (a `ValueError`) if malformed.
"""

from dataclasses import dataclass
from typing import Final

SERVICE: Final = "tallystick.v1.Ledger"
SUBMIT_METHOD: Final = f"/{SERVICE}/Submit"
SUBMIT_STREAM_METHOD: Final = f"/{SERVICE}/SubmitStream"

# The key in a Submit response's metadata that announces the node's port for direct TLS connections.
LINKS_KEY: Final = "tallystick-links"
# The key for the node's Raft ID beside it. Through a port mapping, the port may be another node's.
LINKS_NODE_KEY: Final = "tallystick-links-node"
# Larger messages use gRPC, which is as fast for them. This bounds the memory per connection.
MAX_LINK_MESSAGE_BYTES: Final = 64 * 1024

# The maximum overhead of a request around its envelopes: one tag and a four-byte length.
SUBMIT_REQUEST_OVERHEAD: Final = 5

_VARINT: Final = 0
_FIXED64: Final = 1
_BYTES: Final = 2
_FIXED32: Final = 5
_U64: Final = 2**64
_U32_MASK: Final = 2**32 - 1
# Six fields are known, each may be repeated, and later versions may add more.
MAX_FIELDS: Final = 64
# A varint carries 7 bits per byte, and at most 64 bits.
_VARINT_MAX_BYTES: Final = 10
# A tag is a u32 and a length has 31 bits, so a longer encoding of either is invalid.
_SHORT_MAX_BYTES: Final = 5


class WireError(ValueError):
    """The bytes are not a valid protobuf message of the expected type."""


@dataclass(frozen=True, slots=True)
class LeaderHint:
    """The presumed leader's Raft id and client `host:port`, or 0 and empty if unknown."""

    raft_id: int
    address: str


@dataclass(slots=True, unsafe_hash=True)
class SubmitResponse:
    """The response to a Submit call, as defined in ledger.proto.

    Attributes:
        outcomes: 32 bytes for each envelope of the request.
        results: 16 bytes for each ordered record. Empty if all results are zero (success).
        retry_after_ms: How long to wait before retrying, or 0 if unspecified.
        leader: The leader's id and address, if known.
        log_time_ns: The time to use for new ids if log time is ahead of the clocks, otherwise 0.
        storage_full: Whether OVERLOADED was caused by a full disk.
        clock_jump_left_ms: How long the node will ignore the clock that a rejected id fits, or 0.
        needs_archive: Whether OVERLOADED means that the nodes have yet to read an old payment.
    """

    outcomes: bytes
    results: bytes = b""
    retry_after_ms: int = 0
    leader: LeaderHint | None = None
    log_time_ns: int = 0
    storage_full: bool = False
    clock_jump_left_ms: int = 0
    needs_archive: bool = False


def encode_submit_request(envelopes: bytes) -> bytes:
    return _encode_bytes(1, envelopes)


def decode_submit_request(message: bytes) -> bytes:
    """Returns the envelopes in a SubmitRequest, or raises WireError if malformed."""
    envelopes = b""
    for number, value in _parse_fields(message):
        if number == 1:
            envelopes = _as_bytes(value)
    return envelopes


def encode_submit_response(response: SubmitResponse) -> bytes:
    encoded = _encode_bytes(1, response.outcomes)
    if response.results:
        encoded += _encode_bytes(2, response.results)
    if response.retry_after_ms:
        encoded += b"\x18" + _encode_varint(response.retry_after_ms & _U32_MASK)
    if response.leader is not None:
        encoded += _encode_bytes(4, _encode_hint(response.leader), keep_empty=True)
    if response.log_time_ns:
        encoded += b"\x28" + _encode_varint(response.log_time_ns)
    if response.storage_full:
        encoded += b"\x30\x01"
    if response.clock_jump_left_ms:
        encoded += b"\x38" + _encode_varint(response.clock_jump_left_ms & _U32_MASK)
    if response.needs_archive:
        encoded += b"\x40\x01"
    return encoded


def decode_submit_response(message: bytes) -> SubmitResponse:
    """Parses a SubmitResponse, or raises WireError if it is malformed."""
    if 1 < len(message) <= 2 + 0x7F and message[:2] == bytes((1 << 3 | _BYTES, len(message) - 2)):
        return SubmitResponse(bytes(message[2:]))  # fast path: a few outcomes and no other field
    outcomes = results = b""
    leader: LeaderHint | None = None
    integers = dict.fromkeys((3, 5, 6, 7, 8), 0)
    for number, value in _parse_fields(message):
        if number == 1:
            outcomes = _as_bytes(value)
        elif number == 2:
            results = _as_bytes(value)
        elif number == 4:
            leader = _decode_hint(_as_bytes(value), leader)
        elif number in integers:
            integers[number] = _as_int(value)
    return SubmitResponse(
        outcomes,
        results,
        retry_after_ms=integers[3] & _U32_MASK,
        leader=leader,
        log_time_ns=integers[5],
        storage_full=bool(integers[6]),
        clock_jump_left_ms=integers[7] & _U32_MASK,
        needs_archive=bool(integers[8]),
    )


def _encode_hint(hint: LeaderHint) -> bytes:
    encoded = b"\x08" + _encode_varint(hint.raft_id) if hint.raft_id else b""
    return encoded + _encode_bytes(2, hint.address.encode())


def _decode_hint(message: bytes, earlier: LeaderHint | None) -> LeaderHint:
    """Parses a LeaderHint and merges it into `earlier`, as protobuf requires."""
    raft_id, address = (earlier.raft_id, earlier.address) if earlier else (0, "")
    for number, value in _parse_fields(message):
        if number == 1:
            raft_id = _as_int(value)
        elif number == 2:
            try:
                address = _as_bytes(value).decode()
            except UnicodeDecodeError as error:
                raise WireError("the leader's address is not valid UTF-8") from error
    return LeaderHint(raft_id, address)


def _encode_bytes(number: int, value: bytes, *, keep_empty: bool = False) -> bytes:
    if not value and not keep_empty:
        return b""
    if len(value) <= 0x7F:
        return bytes(((number << 3) | _BYTES, len(value))) + value
    # join copies `value` once; `+` would do so for each operand on its left.
    return b"".join((bytes(((number << 3) | _BYTES,)), _encode_varint(len(value)), value))


def _encode_varint(value: int) -> bytes:
    if not 0 <= value < _U64:
        raise ValueError(f"{value} is out of range for u64")
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _parse_fields(message: bytes) -> list[tuple[int, int | bytes]]:
    """Returns the (number, value) of each varint and length-delimited field."""
    fields: list[tuple[int, int | bytes]] = []
    offset, end = 0, len(message)
    count = 0
    while offset < end:
        count += 1
        if count > MAX_FIELDS:
            raise WireError(f"the message has more than {MAX_FIELDS} fields")
        number, wire_type, offset = _read_tag(message, offset)
        if wire_type == _VARINT:
            value, offset = _read_varint(message, offset)
            fields.append((number, value))
            continue
        if wire_type == _BYTES:
            size, offset = _read_varint(message, offset, _SHORT_MAX_BYTES)
        elif wire_type == _FIXED64:
            size = 8
        elif wire_type == _FIXED32:
            size = 4
        else:
            raise WireError(f"unsupported wire type {wire_type}")
        if size > end - offset:
            raise WireError("a field extends past the end of the message")
        if wire_type == _BYTES:
            fields.append((number, message[offset : offset + size]))
        offset += size
    return fields


def _read_tag(message: bytes, offset: int) -> tuple[int, int, int]:
    """Returns a tag's field number and wire type, and the offset after it."""
    tag, offset = _read_varint(message, offset, _SHORT_MAX_BYTES)
    number, wire_type = tag >> 3, tag & 7
    if number == 0 or tag > _U32_MASK:
        raise WireError(f"invalid field number {number}")
    return number, wire_type, offset


def _read_varint(
    message: bytes, offset: int, max_bytes: int = _VARINT_MAX_BYTES
) -> tuple[int, int]:
    value = shift = 0
    for position in range(offset, min(offset + max_bytes, len(message))):
        byte = message[position]
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & (_U64 - 1), position + 1
        shift += 7
    raise WireError("invalid protobuf message: truncated or overlong varint")


def _as_bytes(value: int | bytes) -> bytes:
    if isinstance(value, int):
        raise WireError("invalid protobuf message: expected a bytes field, got a varint")
    return value


def _as_int(value: int | bytes) -> int:
    if isinstance(value, bytes):
        raise WireError("invalid protobuf message: expected a varint field, got bytes")
    return value
