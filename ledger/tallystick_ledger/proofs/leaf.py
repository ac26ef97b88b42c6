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

    Attributes:
        rules_version: The rules version of the envelope's block.
        record_count: Number of records, including CONT records.
        first_sequence: Sequence number of the first record.
        timestamp_ns: Timestamp of the first record.
        header: The 192-byte envelope header.
        signature: The envelope's signature as stored in the log.
        results_root: Merkle root of the 16-byte results.
        effects_root: Merkle root of the 128-byte effects.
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
        """Returns the leaf's Merkle hash."""
        return merkle.leaf_hash(self.encode())

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decodes a leaf, raising `RowError` if its length or version is wrong."""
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
