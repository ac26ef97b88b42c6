"""The state rows of the ledger's position, principals, keys, names and units."""

import hashlib
from dataclasses import dataclass
from enum import IntEnum
from typing import Self

from tallystick_ledger import limits
from tallystick_ledger.encoding.binary_layout import (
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
    """The status of a key. Expiry is tracked separately, by `until_ns`."""

    ACTIVE = 1
    REVOKED = 2


@dataclass(frozen=True, slots=True)
class LedgerRow(Row):
    """The sequence number and earliest timestamp of the next block.

    Attributes:
        next_sequence: The sequence number of the next record.
        min_next_timestamp_ns: The earliest timestamp of the next block; 0 before the first.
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
    """A registered principal: an owner of keys and accounts.

    Attributes:
        principal: The principal's id.
        principal_type: The principal's type.
        registered_at: The sequence number of its registration; 0 for the genesis.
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
    """A registered key, which belongs permanently to one principal.

    Attributes:
        key: The public key.
        principal: The principal that owns the key.
        scope: The operations that the key may sign.
        status: Whether the key is active or revoked.
        registered_at: The sequence number of its registration; 0 for the genesis.
        until_ns: The key's expiry; 0 for none.
        revoked_at: The sequence number of its revocation; 0 if it is not revoked.
        is_confined: Whether the key and its replacements spend only in the units of their limits,
            if they have any. Only a chain's first key has this mark. Since rules version 5.
    """

    TABLE = Table.KEY
    LAYOUT = Layout(
        80,
        key=bytes_at(0, 32),
        principal=id_at(32),
        scope=u16_at(48, Scope),
        status=u16_at(50, KeyStatus),
        is_confined=u16_at(52, bool),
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
    is_confined: bool = False


@dataclass(frozen=True, slots=True)
class ForgottenKeyRow(Row):
    """The tombstone of an evicted key, which prevents it from being registered again.

    Attributes:
        half: The last 16 bytes of the public key.
    """

    TABLE = Table.FORGOTTEN_KEY
    LAYOUT = Layout(16, half=id_at(0))

    half: bytes

    @classmethod
    def of(cls, key: PublicKey) -> Self:
        """Creates an evicted key's tombstone, which stores the key's last 16 bytes."""
        return cls(key[limits.ID_BYTES :])


@dataclass(frozen=True, slots=True)
class NameRow(Row):
    """A registered name. The state stores only the hash of its text.

    Attributes:
        name: The name's id.
        owner: The principal that registered the name.
        name_kind: The category of the name.
        length: The length of the text in bytes.
        text_hash: SHA-256 of the text, which itself is stored in the log.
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
        """Creates a name's row from its text."""
        raw = text.encode()
        return cls(name, owner, name_kind, len(raw), hashlib.sha256(raw).digest())


@dataclass(frozen=True, slots=True)
class UnitRow(Row):
    """A unit with its issuer, symbol and number of decimal places.

    Attributes:
        unit: The unit's id, which is also the id of its issuance account.
        issuer: The principal that may issue the unit.
        symbol: The unit's symbol, 1 to 16 characters.
        exponent: The number of decimal places.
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
