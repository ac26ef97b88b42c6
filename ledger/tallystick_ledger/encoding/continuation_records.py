"""CONT (continuation) records, which carry data that does not fit in one record.

The head record states how many CONT records follow and contains their hash, so the head alone
commits to the full content. Source: format.md section 6.
"""

import hashlib
import struct
from collections.abc import Container
from typing import Final

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import BytesLike
from tallystick_ledger.errors import FieldError, MalformedError
from tallystick_ledger.records.base import (
    CONT_HASH_RANGE,
    Record,
    check_kind_and_flags,
    check_zero,
    require,
    require_nonce,
)
from tallystick_ledger.records.kinds import Kind

CONT_DOMAIN: Final = b"tallystick/cont/v1\0"
# prefix; payload; nonce
_CONT: Final = struct.Struct("<8s104s16s")
# kind, flags, cont_count, zero
_CONT_PREFIX: Final = struct.pack("<HHHH", Kind.CONT, 0, 0, 0)


def cont_count(content_bytes: int) -> int:
    return -(-content_bytes // limits.CONT_PAYLOAD_BYTES)


def encode(content: bytes, nonces: bytes) -> bytes:
    """Encodes data as up to 64 CONT records of 104 payload bytes each, zero-padding the last.

    `nonces` has 16 random bytes per CONT record.

    Raises:
        FieldError: The content is too long, or the nonces are zero or have the wrong length.
    """
    count = cont_count(len(content))
    if count > limits.MAX_CONT_COUNT:
        raise FieldError(
            f"content too long: {len(content)} bytes need {count} CONT records, but at most 64 "
            "are allowed"
        )
    require_nonce(nonces, limits.NONCE_BYTES * count)
    records = []
    for index in range(count):
        # `pack` truncates each value to the size of its field.
        payload = content[index * limits.CONT_PAYLOAD_BYTES :]
        records.append(_CONT.pack(_CONT_PREFIX, payload, nonces[index * limits.NONCE_BYTES :]))
    return b"".join(records)


def join(record: Record, content: bytes, nonces: bytes) -> bytes:
    """Encodes a record's first 128 bytes (its head) followed by the CONT records that carry
    `content`.

    `nonces` holds 16 random bytes for the head and for each CONT record. Empty content produces
    only the head.

    Raises:
        FieldError: See `encode`.
    """
    require_nonce(nonces, record.nonce_bytes)
    if not content:
        return record.head(nonces)
    conts = encode(content, nonces[limits.NONCE_BYTES :])
    count = len(conts) // limits.RECORD_BYTES
    head, (start, end) = record.head(nonces[: limits.NONCE_BYTES], count), CONT_HASH_RANGE
    return head[:start] + cont_hash(conts) + head[end:] + conts


def content(conts: BytesLike) -> bytes:
    """Returns the concatenated payloads of CONT records, including padding.

    Raises:
        MalformedError: The bytes are not valid CONT records.
    """
    if len(conts) % limits.RECORD_BYTES:
        raise MalformedError(
            f"invalid length of CONT records: {len(conts)} bytes is not a multiple of 128"
        )
    payloads = []
    for start in range(0, len(conts), limits.RECORD_BYTES):
        record = conts[start : start + limits.RECORD_BYTES]
        check(record)
        payloads.append(bytes(record[8:112]))
    return b"".join(payloads)


def check(record: BytesLike) -> None:
    """Raises `MalformedError` unless a CONT record has a valid prefix and nonce."""
    if record[:8] != _CONT_PREFIX:
        raise MalformedError(
            "invalid continuation (CONT) record: its first eight bytes are not the CONT header"
        )
    if not any(record[112:128]):
        raise MalformedError("invalid continuation (CONT) record: the nonce is all zero")


def cont_hash(conts: BytesLike) -> bytes:
    """Returns the hash of a record's CONT records, which is stored in the record's first 128
    bytes.
    """
    digest = hashlib.sha256(CONT_DOMAIN)
    digest.update(conts)
    return digest.digest()


def split(data: BytesLike) -> tuple[BytesLike, BytesLike]:
    """Splits an encoded record into its head (the first 128 bytes) and its CONT records.

    Raises:
        FieldError: The length does not match the head's CONT count.
    """
    if len(data) < limits.RECORD_BYTES or len(data) % limits.RECORD_BYTES:
        raise FieldError(
            f"invalid record length: {len(data)} bytes is not a positive multiple of 128"
        )
    head, conts = data[: limits.RECORD_BYTES], data[limits.RECORD_BYTES :]
    if int.from_bytes(head[4:6], "little") * limits.RECORD_BYTES != len(conts):
        raise FieldError(
            f"the record's CONT count does not match the {len(conts)} bytes that follow it"
        )
    return head, conts


def read(
    record: type[Record], data: BytesLike, counts: Container[int]
) -> tuple[BytesLike, int, bytes]:
    """Validates a record's structure and returns its head (first 128 bytes), flags and CONT
    payload.

    `data` is the head followed by its CONT records, whose number must be in `counts`.

    Raises:
        RecordError: UNKNOWN_FLAGS, CONT_NOT_ALLOWED or RESERVED_NONZERO, checked in this order.
        FieldError: The length or record kind is wrong.
    """
    head, payloads = head_and_content(data)
    flags, count = check_kind_and_flags(record, head)
    require(
        count in counts,
        Code.CONT_NOT_ALLOWED,
        f"{record.KIND.name} cannot have {count} CONT records",
    )
    check_zero(head, record.LAYOUT.reserved_with_conts if count else record.LAYOUT.reserved)
    return head, flags, payloads


def head_and_content(data: BytesLike) -> tuple[BytesLike, bytes]:
    """Returns an encoded record's head (first 128 bytes) and the payload of its CONT records."""
    head, conts = split(data)
    return head, content(conts)
