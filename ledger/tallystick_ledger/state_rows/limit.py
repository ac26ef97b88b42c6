"""Rows of limits: the limits themselves, what counts against them, lines of keys, and zones."""

import struct
from dataclasses import dataclass
from typing import Final, NewType, Self

from tallystick_ledger import limits
from tallystick_ledger.encoding.layout import (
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
from tallystick_ledger.records.zone import (
    TRANSITION,
    decode_transitions,
    decode_zone_name,
    encode_transitions,
    encode_zone_name,
)
from tallystick_ledger.state_rows.base import Row, Table
from tallystick_ledger.zones import ZoneTable

LimitKey = NewType("LimitKey", bytes)  # 56 bytes: which limit it is

# target, window, reserved; subject; unit
_LIMIT_KEY: Final = struct.Struct("<HH4x32s16s")
_NO_OFFSET: Final = limits.MAX_OFFSET_S  # an offset stands in the row plus a day


def limit_key(target: LimitTarget, window: LimitWindow, subject: bytes, unit: UnitId) -> LimitKey:
    """Returns the key of a limit's row: there is one limit of each kind."""
    return LimitKey(_LIMIT_KEY.pack(target, window, subject, unit))


@dataclass(frozen=True, slots=True)
class LimitRow(Row):
    """A limit, with what it has counted in its window.

    Attributes:
        target: What it limits.
        window: The time over which it counts.
        subject: 32 bytes: a key (the first of its line), one id, or the ids of both accounts.
        unit: The unit that it counts.
        zone: The zone of its days and months; zero for UTC.
        amount: The most in one window.
        used: What it has counted since `since_ns`.
        since_ns: Timestamp of the record that began the window.
        ends_at_ns: When the window ends; 0 for one that does not.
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
        """The row's key."""
        return limit_key(self.target, self.window, self.subject, self.unit)

    def is_over_at(self, timestamp_ns: int) -> bool:
        """Whether the window has ended, so that nothing counts any more."""
        return 0 < self.ends_at_ns <= timestamp_ns

    def used_at(self, timestamp_ns: int) -> Amount:
        """What counts at this time: nothing once the window has ended."""
        return Amount(0) if self.is_over_at(timestamp_ns) else self.used


@dataclass(frozen=True, slots=True)
class LineRow(Row):
    """The line of a key: a key and those that replaced it by rotation.

    There is a row for each key that replaced another (in version 1 of the rules only for SPEND
    keys), and for the first of a line that has a parent. Any other key is a line by itself, without
    a parent.

    Attributes:
        key: The key.
        line: The first key of its line.
        parent: The first key of the line above; zero for none, and for keys that are not first.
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
    """What a hold or channel counts against a limit, so that it can be given back.

    Attributes:
        pin: The hold or channel.
        limit: The limit's key: target, window, subject and unit.
        since_ns: The limit's when this was counted: it names the window.
        amount: What of the hold or channel counts in that window.

    Fields of the limit's key:
        target: That of the limit.
        window: That of the limit.
        subject: That of the limit.
        unit: That of the limit.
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
        """That of the limit."""
        return LimitWindow(_LIMIT_KEY.unpack(self.limit)[1])

    def encode(self) -> bytes:
        """See `Row.encode`."""
        limit = _LIMIT_KEY.unpack(self.limit)
        return self.LAYOUT.pack(self.pin, *limit, self.since_ns, u128_bytes(self.amount))

    @classmethod
    def _read(cls, data: bytes) -> Self:
        pin, target, window, subject, unit, since, amount = cls.LAYOUT.unpack(data)
        limit = limit_key(LimitTarget(target), LimitWindow(window), subject, UnitId(unit))
        return cls(pin, limit, TimestampNs(since), Amount(u128(amount)))


@dataclass(frozen=True, slots=True)
class ZoneRow(Row):
    """The table of a zone that is in force.

    Attributes:
        zone: Its id.
        name: Its name.
        version: How often it was published.
        table: What is known of its offset.

    Fields of the table:
        from_ns: Beginning of the table.
        horizon_ns: End of the table.
        first_offset: Seconds to add to UTC from `from_ns` on, plus 86,400.
        transition_count: How many changes of the offset follow.
        transitions: At most 64, each a u64 instant and the u32 offset from then on.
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
        """See `Row.encode`."""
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
