"""Rows of the registry: principals, keys, names and units, and the ledger's own row."""

import hashlib
from dataclasses import dataclass
from enum import IntEnum
from typing import Self

from tallystick_ledger import limits
from tallystick_ledger.encoding.layout import (
    Layout,
    bytes_at,
    id_at,
    text_at,
    u8_at,
    u16_at,
    u64_at,
)
from tallystick_ledger.ids import (
    NameId,
    PrincipalId,
    PublicKey,
    SequenceNumber,
    TimestampNs,
    UnitId,
)
from tallystick_ledger.records.kinds import NameKind, PrincipalType, Scope
from tallystick_ledger.records.unit import decode_symbol, encode_symbol
from tallystick_ledger.state_rows.base import Row, Table


class KeyStatus(IntEnum):
    """Whether a key may sign; its `until_ns` counts as well."""

    ACTIVE = 1
    REVOKED = 2


@dataclass(frozen=True, slots=True)
class LedgerRow(Row):
    """The position of the ledger.

    Attributes:
        next_sequence: Sequence number of the next record.
        min_next_timestamp_ns: Smallest timestamp of the next block; 0 before the first.
    """

    TABLE = Table.LEDGER
    KEY_FIELDS = 0
    LAYOUT = Layout(
        16,
        next_sequence=u64_at(0),
        min_next_timestamp_ns=u64_at(8),
    )

    next_sequence: SequenceNumber
    min_next_timestamp_ns: TimestampNs


@dataclass(frozen=True, slots=True)
class PrincipalRow(Row):
    """An owner of keys and accounts.

    Attributes:
        principal: Its id.
        principal_type: Its type.
        registered_at: Sequence number of its registration; 0 for the genesis.
    """

    TABLE = Table.PRINCIPAL
    LAYOUT = Layout(
        32,
        principal=id_at(0),
        principal_type=u16_at(16, PrincipalType),
        registered_at=u64_at(24),
    )

    principal: PrincipalId
    principal_type: PrincipalType
    registered_at: SequenceNumber


@dataclass(frozen=True, slots=True)
class KeyRow(Row):
    """A key, which belongs to one principal for ever.

    Attributes:
        key: The public key.
        principal: Its principal.
        scope: Its scope.
        status: Its status.
        registered_at: Sequence number of its registration; 0 for the genesis.
        until_ns: When it expires; 0 for never.
        revoked_at: Sequence number of its revocation; 0 if it is not revoked.
    """

    TABLE = Table.KEY
    LAYOUT = Layout(
        80,
        key=bytes_at(0, 32),
        principal=id_at(32),
        scope=u16_at(48, Scope),
        status=u16_at(50, KeyStatus),
        registered_at=u64_at(56),
        until_ns=u64_at(64),
        revoked_at=u64_at(72),
    )

    key: PublicKey
    principal: PrincipalId
    scope: Scope
    status: KeyStatus
    registered_at: SequenceNumber
    until_ns: TimestampNs
    revoked_at: SequenceNumber


@dataclass(frozen=True, slots=True)
class ForgottenKeyRow(Row):
    """A key that made room for others. It can never be registered again.

    Attributes:
        half: The second half of the key.
    """

    TABLE = Table.FORGOTTEN_KEY
    LAYOUT = Layout(16, half=id_at(0))

    half: bytes

    @classmethod
    def of(cls, key: PublicKey) -> Self:
        """Makes the row of a key."""
        return cls(key[limits.ID_BYTES :])


@dataclass(frozen=True, slots=True)
class NameRow(Row):
    """A registered name; its text stands in the log.

    Attributes:
        name: Its id.
        owner: The principal that registered it.
        name_kind: The kind of thing that it names.
        length: Bytes of the text.
        text_hash: SHA-256 of the text.
    """

    TABLE = Table.NAME
    LAYOUT = Layout(
        72,
        name=id_at(0),
        owner=id_at(16),
        name_kind=u16_at(32, NameKind),
        length=u16_at(34),
        text_hash=bytes_at(40, 32),
    )

    name: NameId
    owner: PrincipalId
    name_kind: NameKind
    length: int
    text_hash: bytes

    @classmethod
    def of_text(cls, name: NameId, owner: PrincipalId, name_kind: NameKind, text: str) -> Self:
        """Makes the row of a name."""
        raw = text.encode()
        return cls(name, owner, name_kind, len(raw), hashlib.sha256(raw).digest())


@dataclass(frozen=True, slots=True)
class UnitRow(Row):
    """What amounts are counted in.

    Attributes:
        unit: Its id, which is also that of its issuance account.
        issuer: The principal that may issue it.
        symbol: 1 to 16 characters.
        exponent: Decimal places.
    """

    TABLE = Table.UNIT
    LAYOUT = Layout(
        56,
        unit=id_at(0),
        issuer=id_at(16),
        symbol=text_at(32, limits.MAX_SYMBOL_BYTES, encode_symbol, decode_symbol),
        exponent=u8_at(48),
    )

    unit: UnitId
    issuer: PrincipalId
    symbol: str
    exponent: int
