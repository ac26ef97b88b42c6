"""Records that create units and set credit limits.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import (
    BytesLike,
    id_at,
    or_none,
    text_at,
    u8_at,
    u128_at,
)
from tallystick_ledger.errors import FieldError, RecordError
from tallystick_ledger.ids import NO_ID, AccountId, PrincipalId, UnitId
from tallystick_ledger.records.base import Head, Record, check_head, check_zero, require, require_id
from tallystick_ledger.records.kinds import Booking, Flags, Kind, Said, Scope, signed_by

_SYMBOL_BYTES: Final = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_")


def is_symbol(text: str) -> bool:
    """Whether a text is a valid unit symbol."""
    return 1 <= len(text) <= limits.MAX_SYMBOL_BYTES and _SYMBOL_BYTES.issuperset(map(ord, text))


def encode_symbol(symbol: str) -> bytes:
    """Validates a unit symbol and encodes it as a zero-padded field.

    Raises:
        RecordError: BAD_FIELD unless the symbol is 1 to 16 characters from `A-Z 0-9 . - _`.
        FieldError: The symbol is not a string.
    """
    if not isinstance(symbol, str):
        raise FieldError(f"symbol must be str, not {type(symbol).__name__}")
    if not is_symbol(symbol):
        raise RecordError(
            Code.BAD_FIELD,
            f"invalid symbol {symbol!r}: expected 1 to 16 characters from A-Z 0-9 . - _",
        )
    return symbol.encode().ljust(limits.MAX_SYMBOL_BYTES, b"\0")


def decode_symbol(field: bytes) -> str:
    """Decodes a zero-padded unit symbol, raising BAD_FIELD if it is invalid."""
    raw = field.rstrip(b"\0")
    if not raw or not _SYMBOL_BYTES.issuperset(raw):
        raise RecordError(
            Code.BAD_FIELD,
            f"invalid symbol {field!r}: expected 1 to 16 characters from A-Z 0-9 . - _",
        )
    return raw.decode("ascii")


@dataclass(frozen=True, slots=True)
class Unit(Record):
    """Creates a unit and its issuance account. Signed by an operator.

    Attributes:
        symbol: 1 to 16 characters from `A-Z 0-9 . - _`, unique in the ledger.
        exponent: Decimal places, from 0 to 18: for example 9 for nano-USD, 0 for whole tokens.
        issuer: The principal that may issue the unit, or that runs a deferred unit's netting.
        settlement_unit: DEFERRED only: the unit in which the net debts are paid.
    """

    KIND = Kind.UNIT
    FLAGS = Flags.DEFERRED
    LAYOUT = Head(
        exponent=u8_at(6),
        issuer=id_at(8),
        symbol=text_at(24, limits.MAX_SYMBOL_BYTES, encode_symbol, decode_symbol),
        settlement_unit=or_none(id_at(40)),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "created unit"}
    SIGNERS = signed_by(Scope.OPERATE, Scope.REGISTER)
    HISTORY_TAG = 2

    symbol: str
    exponent: int
    issuer: PrincipalId
    settlement_unit: UnitId | None = None

    def _check(self) -> None:
        require(
            self.exponent <= limits.MAX_UNIT_EXPONENT,
            Code.BAD_FIELD,
            f"invalid exponent {self.exponent}: expected 0 to 18",
        )
        encode_symbol(self.symbol)
        require(self.issuer != NO_ID, Code.BAD_FIELD, "the unit's issuer is missing")
        if self.settlement_unit is not None:
            require_id("settlement_unit", self.settlement_unit)
            is_named = self.settlement_unit != NO_ID
            require(is_named, Code.BAD_FIELD, "the settlement unit's id must not be zero")

    @property
    def flags(self) -> Flags:
        """The value of the record's `flags` field when encoded."""
        return Flags.NONE if self.settlement_unit is None else Flags.DEFERRED

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        flags = check_head(cls, data)
        place = cls.LAYOUT.slice_of("settlement_unit")
        if flags & Flags.DEFERRED:
            return cls._from_parts(data, flags, settlement_unit=bytes(data[place]))
        check_zero(data, ((place.start, place.stop),))
        return cls._from_parts(data, flags)


@dataclass(frozen=True, slots=True)
class CreditLimit(Record):
    """Sets how far below zero an account may go. Signed by the unit's issuer.

    Attributes:
        unit: The account's unit.
        account: The account to which the credit limit applies.
        limit: The credit limit in minor units, from 0 to 2**128 - 1.
    """

    KIND = Kind.CREDIT_LIMIT
    LAYOUT = Head(unit=id_at(8), account=id_at(24), limit=u128_at(40))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "set credit limit"}
    SIGNERS = signed_by(Scope.OWNER)
    ACCOUNTS = ("unit", "account")
    HISTORY_TAG = 14

    unit: UnitId
    account: AccountId
    limit: int
