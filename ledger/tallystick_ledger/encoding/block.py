"""Encodes and parses blocks, the batches of envelopes stored as Raft log entries.

Record r of a block, counted across its envelopes, has sequence number `first_sequence + r` and
timestamp `timestamp_ns + r`. Source: format.md section 8.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Self

from tallystick_ledger import limits, rules
from tallystick_ledger.encoding.envelope import Envelope, split_envelopes
from tallystick_ledger.errors import MalformedError
from tallystick_ledger.ids import SequenceNumber, TimestampNs, require_uint

MAGIC: Final = b"TSB1"
FORMAT_VERSION: Final = 1
RULES_VERSION: Final = rules.FIRST

# magic, format, rules; timestamp; first sequence; envelopes, records, bytes; reserved
_HEADER: Final = struct.Struct("<4sHHQQIII28s")
_RESERVED: Final = bytes(28)


@dataclass(frozen=True, slots=True)
class BlockHeader:
    """The 64-byte header of a block.

    `timestamp_ns` and `first_sequence` (at least 1) are the first record's. The body is one or more
    envelopes, at most 1 MiB in total. `record_count` includes CONT records.
    """

    timestamp_ns: TimestampNs
    first_sequence: SequenceNumber
    envelope_count: int
    record_count: int
    body_bytes: int
    rules_version: int = RULES_VERSION

    def __post_init__(self) -> None:
        require_uint("record count", self.record_count, limits.MAX_U32, 1)
        require_uint("timestamp_ns", self.timestamp_ns, limits.MAX_U64 - self.record_count)
        require_uint("first_sequence", self.first_sequence, limits.MAX_U64 - self.record_count, 1)
        require_uint("envelope count", self.envelope_count, limits.MAX_U32, 1)
        require_uint("body bytes", self.body_bytes, limits.MAX_BLOCK_BODY_BYTES)
        require_uint("rules version", self.rules_version, rules.NEWEST, rules.FIRST)

    @property
    def next_sequence(self) -> SequenceNumber:
        return SequenceNumber(self.first_sequence + self.record_count)

    @property
    def min_next_timestamp_ns(self) -> TimestampNs:
        return TimestampNs(self.timestamp_ns + self.record_count)

    def encode(self) -> bytes:
        return _HEADER.pack(
            MAGIC,
            FORMAT_VERSION,
            self.rules_version,
            self.timestamp_ns,
            self.first_sequence,
            self.envelope_count,
            self.record_count,
            self.body_bytes,
            _RESERVED,
        )

    @classmethod
    def decode(cls, data: bytes | memoryview) -> Self:
        if len(data) != limits.BLOCK_HEADER_BYTES:
            raise MalformedError(f"invalid block header length: expected 64 bytes, got {len(data)}")
        magic, version, rules, timestamp, first, envelopes, records, body, reserved = (
            _HEADER.unpack(data)
        )
        if magic != MAGIC or version != FORMAT_VERSION:
            raise MalformedError("invalid block header: wrong magic number or format version")
        if reserved != _RESERVED:
            raise MalformedError("reserved bytes of the block header are not zero")
        try:
            return cls(
                TimestampNs(timestamp), SequenceNumber(first), envelopes, records, body, rules
            )
        except ValueError as error:
            raise MalformedError(f"invalid block header: {error}") from error


def unknown_rules_of(block: bytes) -> str:
    """Returns why this release cannot read a block of newer rules, or "" for any other data."""
    if len(block) < _HEADER.size:
        return ""
    magic, _, version, *_ = _HEADER.unpack_from(block)
    return rules.describe_unknown(version) if magic == MAGIC and version > rules.NEWEST else ""


@dataclass(frozen=True, slots=True)
class Block:
    header: BlockHeader
    envelopes: tuple[Envelope, ...]
    data: memoryview

    @classmethod
    def parse(cls, data: bytes | memoryview) -> Self:
        """Parses a block without copying it or verifying its signatures.

        Raises:
            MalformedError: `data` is not exactly one well-formed block.
        """
        parts = _parsed(data) if isinstance(data, bytes) else _parse(data)
        return cls(*parts)


def _parse(data: bytes | memoryview) -> tuple[BlockHeader, tuple[Envelope, ...], memoryview]:
    view = memoryview(data)
    header = BlockHeader.decode(view[: limits.BLOCK_HEADER_BYTES])
    body = view[limits.BLOCK_HEADER_BYTES :]
    if len(body) != header.body_bytes:
        raise MalformedError(
            f"invalid block body length: expected {header.body_bytes} bytes, got {len(body)}"
        )
    envelopes = tuple(split_envelopes(body))
    records = sum(envelope.header.record_count for envelope in envelopes)
    if (len(envelopes), records) != (header.envelope_count, header.record_count):
        raise MalformedError(
            f"the block has {len(envelopes)} envelopes and {records} records, which does not "
            "match its header"
        )
    return header, envelopes, view


# Cached because a replay parses each block several times: for citations, results and postings.
_parsed = lru_cache(maxsize=1)(_parse)


def build(
    envelopes: Sequence[bytes],
    timestamp_ns: TimestampNs,
    first_sequence: SequenceNumber,
    rules_version: int = RULES_VERSION,
) -> bytes:
    """Encodes a block from one or more signed envelopes, at most 1 MiB in total.

    `timestamp_ns` and `first_sequence` belong to the first record.

    Raises:
        MalformedError: An envelope is malformed.
        FieldError: A value is out of range for its field.
    """
    body = b"".join(envelopes)
    parsed = split_envelopes(body)
    header = BlockHeader(
        timestamp_ns,
        first_sequence,
        len(parsed),
        sum(envelope.header.record_count for envelope in parsed),
        len(body),
        rules_version,
    )
    return header.encode() + body
