"""Reads concatenated records, such as the body of an envelope."""

import struct
from collections.abc import Sequence
from typing import Final

from tallystick_ledger.limits import RECORD_BYTES
from tallystick_ledger.records import Flags, Kind, Raw, Record, Reserve, decode, head_fields

_KIND_AND_FLAGS: Final = struct.Struct("<HH124x")
# These kinds state a total or end a hold, so a repeat pays nothing. A CONT belongs to its head.
_IDEMPOTENT: Final = frozenset({Kind.CAPTURE, Kind.RELEASE, Kind.VOUCHER, Kind.CONT})
_UNIQUE: Final = int(Flags.UNIQUE)
_CONT: Final = int(Kind.CONT)


def record_at(records: bytes, index: int) -> Record | Raw:
    """Decodes the record at `index`, with its CONT records."""
    start = index * RECORD_BYTES
    _, _, cont_count = head_fields(records, start)
    return decode(records[start : start + (1 + cont_count) * RECORD_BYTES])


def head_indexes(records: bytes) -> Sequence[int]:
    """Returns the indexes of the records other than CONT records."""
    high_bytes = records[1::RECORD_BYTES]
    if _CONT >> 8 not in high_bytes:
        return range(len(high_bytes))
    rows = enumerate(_KIND_AND_FLAGS.iter_unpack(records))
    return [index for index, (kind, _) in rows if kind != _CONT]


def places_only_holds(records: bytes) -> bool:
    """Whether all records place holds. A hold for another ledger counts as a payment."""
    heads = (record_at(records, index) for index in head_indexes(records))
    return all(isinstance(head, Reserve) and head.destination is None for head in heads)


def can_repeat(records: bytes) -> bool:
    """Whether sending the same records in a new envelope cannot take effect a second time."""
    return all(
        flags & _UNIQUE or kind in _IDEMPOTENT
        for kind, flags in _KIND_AND_FLAGS.iter_unpack(records)
    )
