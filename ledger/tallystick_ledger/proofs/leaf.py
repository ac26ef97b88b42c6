"""The leaf that each envelope adds to the log's Merkle tree.

Source: format.md section 9.
"""

import struct
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.errors import RowError
from tallystick_ledger.ids import SequenceNumber, Signature, TimestampNs
from tallystick_ledger.proofs import merkle

LEAF_VERSION: Final = 1

# version, rules version, record count; sequence number, timestamp; header; signature; the roots
_LEAF: Final = struct.Struct("<HHIQQ192s64s32s32s")


@dataclass(frozen=True, slots=True)
class Leaf:
    """A 344-byte log leaf that commits to an envelope, its position and its outcome.

    `record_count` includes CONT records, and `timestamp_ns` is the first record's. `header` is the
    envelope's 192-byte header, and `signature` is as stored in the log. The Merkle roots cover the
    16-byte results and the 128-byte effects.
    """

    rules_version: int
    record_count: int
    first_sequence: SequenceNumber
    timestamp_ns: TimestampNs
    header: bytes
    signature: Signature
    results_root: bytes
    effects_root: bytes

    def encode(self) -> bytes:
        return _LEAF.pack(
            LEAF_VERSION,
            self.rules_version,
            self.record_count,
            self.first_sequence,
            self.timestamp_ns,
            self.header,
            self.signature,
            self.results_root,
            self.effects_root,
        )

    def leaf_hash(self) -> bytes:
        return merkle.leaf_hash(self.encode())

    @classmethod
    def decode(cls, data: bytes) -> Self:
        if len(data) != limits.LEAF_BYTES:
            raise RowError(
                f"invalid log leaf length: expected {limits.LEAF_BYTES} bytes, got {len(data)}"
            )
        version, rules_version, count, sequence, timestamp, header, signature, results, effects = (
            _LEAF.unpack(data)
        )
        if version != LEAF_VERSION:
            raise RowError(f"unsupported log leaf version {version}")
        return cls(
            rules_version,
            count,
            SequenceNumber(sequence),
            TimestampNs(timestamp),
            header,
            Signature(signature),
            results,
            effects,
        )
