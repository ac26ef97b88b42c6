"""The state rows of spending limits, key chains and time zones."""

import struct
from dataclasses import dataclass
from typing import Final, NewType, Self

from tallystick_ledger import limits
from tallystick_ledger.encoding.binary_layout import (
    Layout,
    bytes_at,
    id_at,
    text_at,
    u16_at,
    u32_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import NO_KEY, Amount, PublicKey, TimestampNs, UnitId, ZoneId
from tallystick_ledger.records.base import u128, u128_bytes
from tallystick_ledger.records.kinds import LimitTarget, LimitWindow
from tallystick_ledger.records.time_zone import (
    TRANSITION,
    decode_transitions,
    decode_zone_name,
    encode_transitions,
    encode_zone_name,
)
from tallystick_ledger.state_rows.base import Row, Table
from tallystick_ledger.time_zones import ZoneTable

LimitKey = NewType("LimitKey", bytes)  # 56-byte primary key of a limit

# target, window, reserved; subject; unit
_LIMIT_KEY: Final = struct.Struct("<HH4x32s16s")
_NO_OFFSET: Final = limits.MAX_OFFSET_S  # offsets are stored plus one day


def limit_key(target: LimitTarget, window: LimitWindow, subject: bytes, unit: UnitId) -> LimitKey:
    """Returns the 56-byte primary key of a spending limit."""
    return LimitKey(_LIMIT_KEY.pack(target, window, subject, unit))


@dataclass(frozen=True, slots=True)
class LimitRow(Row):
    """A spending limit with its usage in the current window.

    Attributes:
        target: The type of subject that is limited.
        window: The period over which spending is counted.
        subject: 32 bytes: the first key of a rotation chain, one id, or two account ids.
        unit: The unit in which spending is counted.
        zone: The time zone that defines days and months; zero for UTC.
        amount: The maximum per window.
        used: The amount counted since `since_ns`.
        since_ns: The timestamp of the record that started the window.
        ends_at_ns: The end of the window; 0 if it never ends.
    """

    TABLE = Table.LIMIT
    LAYOUT = Layout(
        120,
        target=u16_at(0, LimitTarget),
        window=u16_at(2, LimitWindow),
        subject=bytes_at(8, 32),
        unit=id_at(40),
        zone=id_at(56),
        amount=u128_at(72),
        used=u128_at(88),
        since_ns=u64_at(104),
        ends_at_ns=u64_at(112),
    )
    KEY_FIELDS = 4

    target: LimitTarget
    window: LimitWindow
    subject: bytes
    unit: UnitId
    zone: ZoneId
    amount: Amount
    used: Amount
    since_ns: TimestampNs
    ends_at_ns: TimestampNs

    @property
    def limit_key(self) -> LimitKey:
        """The limit's 56-byte primary key."""
        return limit_key(self.target, self.window, self.subject, self.unit)

    def is_over_at(self, timestamp_ns: int) -> bool:
        """Returns whether the limit's stored window has ended at `timestamp_ns`."""
        return 0 < self.ends_at_ns <= timestamp_ns

    def used_at(self, timestamp_ns: int) -> Amount:
        """Returns the limit's usage at `timestamp_ns`, which is 0 once the window has ended."""
        return Amount(0) if self.is_over_at(timestamp_ns) else self.used


@dataclass(frozen=True, slots=True)
class LineRow(Row):
    """Links a key to the original key that it descends from by rotation. The original key's row
    also stores the delegation parent.

    A rotation chain is a key together with its successors. There is a row for each key that
    replaced another (in rules version 1, only SPEND keys), and for the first key of a chain that
    has a parent. Any other key is a chain of its own, without a parent.

    Attributes:
        key: The public key.
        line: The first key of its rotation chain.
        parent: The first key of the parent chain; zero for none, and for successor keys.
    """

    TABLE = Table.LINE
    LAYOUT = Layout(
        96,
        key=bytes_at(0, 32),
        line=bytes_at(32, 32),
        parent=bytes_at(64, 32),
    )

    key: PublicKey
    line: PublicKey
    parent: PublicKey = NO_KEY


@dataclass(frozen=True, slots=True)
class MarkRow(Row):
    """The amount that one hold or channel has counted against one spending limit.

    The mark allows the unspent part to be returned to the limit.

    Attributes:
        pin: The id of the hold or channel.
        limit: The limit's primary key: target, window, subject and unit.
        since_ns: The start of the limit's window in which the amount was counted.
        amount: The amount counted in that window.

    Fields of the limit's key:
        target: The limit's target type.
        window: The limit's window type.
        subject: The limit's subject.
        unit: The limit's unit.
    """

    TABLE = Table.MARK
    KEY_FIELDS = 5
    LAYOUT = Layout(
        96,
        pin=id_at(0),
        target=u16_at(16, LimitTarget),
        window=u16_at(18, LimitWindow),
        subject=bytes_at(24, 32),
        unit=id_at(56),
        since_ns=u64_at(72),
        amount=u128_at(80),
    )

    pin: bytes
    limit: LimitKey
    since_ns: TimestampNs
    amount: Amount

    @property
    def window(self) -> LimitWindow:
        """The type of time window of the spending limit that this row refers to."""
        return LimitWindow(_LIMIT_KEY.unpack(self.limit)[1])

    def encode(self) -> bytes:
        limit = _LIMIT_KEY.unpack(self.limit)
        return self.LAYOUT.pack(self.pin, *limit, self.since_ns, u128_bytes(self.amount))

    @classmethod
    def _read(cls, data: bytes) -> Self:
        pin, target, window, subject, unit, since, amount = cls.LAYOUT.unpack(data)
        limit = limit_key(LimitTarget(target), LimitWindow(window), subject, UnitId(unit))
        return cls(pin, limit, TimestampNs(since), Amount(u128(amount)))


@dataclass(frozen=True, slots=True)
class ZoneRow(Row):
    """The current table of UTC offsets for a time zone.

    Attributes:
        zone: The time zone's id.
        name: The time zone's name.
        version: The number of times that its table has been published.
        table: The table of UTC offsets.

    Fields of the table:
        from_ns: The start of the period that the table covers.
        horizon_ns: The end of the period that the table covers.
        first_offset: The UTC offset in seconds from `from_ns` on, plus 86,400.
        transition_count: The number of transitions.
        transitions: Up to 64 pairs of a u64 time and the u32 offset from then on.
    """

    TABLE = Table.ZONE
    LAYOUT = Layout(
        848,
        zone=id_at(0),
        name=text_at(16, limits.ZONE_NAME_BYTES, encode_zone_name, decode_zone_name),
        from_ns=u64_at(48),
        horizon_ns=u64_at(56),
        version=u32_at(64),
        first_offset=u32_at(68),
        transition_count=u16_at(72),
        transitions=bytes_at(80, limits.MAX_TRANSITIONS * TRANSITION.size),
    )

    zone: ZoneId
    name: str
    version: int
    table: ZoneTable

    def encode(self) -> bytes:
        table = self.table
        return self.LAYOUT.pack(
            self.zone,
            encode_zone_name(self.name),
            table.from_ns,
            table.horizon_ns,
            self.version,
            table.first_offset_s + _NO_OFFSET,
            len(table.transitions),
            encode_transitions(table),
        )

    @classmethod
    def _read(cls, data: bytes) -> Self:
        zone, name, start, horizon, version, offset, count, transitions = cls.LAYOUT.unpack(data)
        table = ZoneTable(
            TimestampNs(start),
            TimestampNs(horizon),
            offset - _NO_OFFSET,
            decode_transitions(transitions, count),
        )
        return cls(ZoneId(zone), decode_zone_name(name), version, table)
