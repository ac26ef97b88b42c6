"""The record that publishes a time zone table. Source: format.md section 6."""

import re
import struct
from dataclasses import dataclass
from itertools import pairwise
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import BytesLike, bytes_at, u16_at, u32_at, u64_at
from tallystick_ledger.errors import FieldError
from tallystick_ledger.ids import TimestampNs, require_uint
from tallystick_ledger.records.base import (
    Head,
    Record,
    check_kind_and_flags,
    check_zero,
    require,
    require_u64,
)
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by
from tallystick_ledger.time_zones import ZoneTable

# time, UTC offset
TRANSITION: Final = struct.Struct("<QI")
_NAME: Final = re.compile(r"[A-Za-z0-9/_+-]{1,32}")


@dataclass(frozen=True, slots=True)
class Zone(Record):
    """Publishes or replaces a time zone's table of UTC offsets. Signed by OPERATE.

    Attributes:
        name: 1 to 32 characters from `A-Z a-z 0-9 / _ + -`, such as Asia/Shanghai.
        version: 1 for a new zone, otherwise the current version plus 1.
        table: The table, with at most 64 transitions.

    Fields of the table:
        transition_count: The number of transitions.
        from_ns: The start of the period that the table covers.
        horizon_ns: The end of the period that the table covers.
        first_offset: The UTC offset in seconds from `from_ns` on, plus 86,400.
    """

    KIND = Kind.ZONE
    LAYOUT = Head(
        transition_count=u16_at(6),
        name=bytes_at(8, limits.ZONE_NAME_BYTES),
        from_ns=u64_at(40),
        horizon_ns=u64_at(48),
        version=u32_at(56),
        first_offset=u32_at(60),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "published time zone"}
    SIGNERS = signed_by(Scope.OPERATE)

    name: str
    version: int
    table: ZoneTable

    def __post_init__(self) -> None:
        if not isinstance(self.name, str):
            raise FieldError(f"name must be str, not {type(self.name).__name__}")
        require(
            _NAME.fullmatch(self.name) is not None,
            Code.BAD_FIELD,
            "invalid time zone name: expected 1 to 32 characters from A-Z a-z 0-9 / _ + -",
        )
        require_uint("version", self.version, limits.MAX_U32)
        require(
            self.version > 0, Code.BAD_FIELD, "the time zone table's version must be at least 1"
        )
        _check_table(self.table)

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1 + _cont_count(len(self.table.transitions))

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(self, encode_transitions(self.table), nonce)

    def _values(self) -> list[object]:
        table = self.table
        return [
            len(table.transitions),
            encode_zone_name(self.name),
            table.from_ns,
            table.horizon_ns,
            self.version,
            table.first_offset_s + limits.MAX_OFFSET_S,
        ]

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, content = continuation_records.head_and_content(data)
        _, cont_count = check_kind_and_flags(cls, head)
        count, name, start, horizon, version, offset = cls.LAYOUT.unpack(head)
        require(
            count <= limits.MAX_TRANSITIONS,
            Code.BAD_FIELD,
            f"too many time zone transitions: {count}; the maximum is 64",
        )
        require(
            cont_count == _cont_count(count),
            Code.CONT_NOT_ALLOWED,
            f"wrong number of CONT records for the time zone table: {cont_count}",
        )
        check_zero(head, cls.LAYOUT.reserved_with_conts if cont_count else cls.LAYOUT.reserved)
        check_zero(content, ((TRANSITION.size * count, len(content)),))
        table = ZoneTable(
            TimestampNs(start),
            TimestampNs(horizon),
            offset - limits.MAX_OFFSET_S,
            decode_transitions(content, count),
        )
        return cls(decode_zone_name(name), version, table)


def encode_zone_name(name: str) -> bytes:
    """Encodes a time zone name as a zero-padded field."""
    return name.encode().ljust(limits.ZONE_NAME_BYTES, b"\0")


def decode_zone_name(data: bytes) -> str:
    """Decodes a time zone name without validating it."""
    return data.rstrip(b"\0").decode("latin-1")


def encode_transitions(table: ZoneTable) -> bytes:
    """Encodes each UTC offset change in 12 bytes. One day is added to the offset so that it can be
    stored unsigned.
    """
    return b"".join(
        TRANSITION.pack(instant, offset + limits.MAX_OFFSET_S)
        for instant, offset in table.transitions
    )


def decode_transitions(data: bytes, count: int) -> tuple[tuple[TimestampNs, int], ...]:
    """Decodes `count` transitions as (time, UTC offset in seconds) pairs."""
    pairs = TRANSITION.iter_unpack(data[: TRANSITION.size * count])
    return tuple((TimestampNs(at), offset - limits.MAX_OFFSET_S) for at, offset in pairs)


def _cont_count(count: int) -> int:
    return continuation_records.cont_count(TRANSITION.size * count)


def _check_table(table: ZoneTable) -> None:
    """Checks a zone table's size, the order of its times and the range of its offsets."""
    count = len(table.transitions)
    require(
        count <= limits.MAX_TRANSITIONS,
        Code.BAD_FIELD,
        f"too many time zone transitions: {count}; the maximum is 64",
    )
    instants = [table.from_ns, *(at for at, _ in table.transitions), table.horizon_ns]
    for instant in instants:
        require_u64("a time in the zone table", instant)
    ascend = all(first < second for first, second in pairwise(instants))
    require(ascend, Code.BAD_FIELD, "the times in a time zone table must be strictly ascending")
    for offset in (table.first_offset_s, *(offset for _, offset in table.transitions)):
        fits = -limits.MAX_OFFSET_S <= offset <= limits.MAX_OFFSET_S
        require(
            fits,
            Code.BAD_FIELD,
            f"invalid UTC offset {offset} s: expected at most 24 hours in either direction",
        )
