"""The base class and shared validation helpers for all record kinds.

A record is a frozen dataclass that validates its values on construction. Construction and `decode`
raise `RecordError` with the code that the kernel would return. Together they implement stage 1
("shape") of semantics.md section 3, in its order:

    decode:  flags, cont_count, reserved bytes, then the values in the dataclass's `__post_init__`

An argument that cannot be encoded at all (a 15-byte id, an amount of 2**128) has no result code and
raises `FieldError`.

The caller supplies the nonces: 16 random bytes for each record that has one. They prevent guessing
a record from its hash in a receipt.
"""

import struct
from collections.abc import Iterable
from enum import IntEnum
from typing import ClassVar, Final, Self, TypeAlias, TypeVar

from tallystick_ledger import limits, rules
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import BytesLike, Field, Layout, bytes_at, u16_at
from tallystick_ledger.errors import FieldError, RecordError
from tallystick_ledger.ids import PublicKey, require_length, require_uint
from tallystick_ledger.records.kinds import Booking, Flags, Group, Kind, Said, Signers

Ranges: TypeAlias = tuple[tuple[int, int], ...]

HEAD: Final = struct.Struct("<HHH")
CONT_HASH_RANGE: Final = (80, 112)
NONCE_OFFSET: Final = 112
# Fields common to all heads, before and after the kind's own fields.
_BEFORE: Final = {"kind": u16_at(0), "flags": u16_at(2), "cont_count": u16_at(4)}
_BEHIND: Final = {
    "cont_hash": bytes_at(CONT_HASH_RANGE[0], limits.HASH_BYTES),
    "nonce": bytes_at(NONCE_OFFSET, limits.NONCE_BYTES),
}
_UNIQUE: Final = int(Flags.UNIQUE)
_MANDATED: Final = int(Flags.MANDATED)
_DATED: Final = int(Flags.DATED)
_ZERO_NONCE: Final = bytes(limits.NONCE_BYTES)

_Enum = TypeVar("_Enum", bound=IntEnum)


class Head(Layout):
    """The layout of a record kind's first 128 bytes (its head), including the reserved byte ranges.

    Attributes:
        whole: The layout including the common fields: kind, flags and CONT count at the start, and
            the CONT hash and nonce at the end unless the kind's fields use that space.
        nonce_bytes: 16, or 0 if the kind's fields use the nonce's space.
        reserved: The byte ranges that must be zero in a head without CONT records.
        reserved_with_conts: The same for a head with CONT records, which excludes their hash.
    """

    def __init__(self, **fields: Field) -> None:
        """Builds the full layout from the kind's own fields and the common ones."""
        super().__init__(limits.RECORD_BYTES, **fields)
        end = max((field.end for field in fields.values()), default=0)
        behind = {name: field for name, field in _BEHIND.items() if field.start >= end}
        self.whole: Final = Layout(limits.RECORD_BYTES, **_BEFORE, **fields, **behind)
        self.nonce_bytes: Final = limits.NONCE_BYTES if behind else 0
        own = HEAD.size, limits.RECORD_BYTES - self.nonce_bytes
        self.reserved: Final = _clip_ranges(self.gaps, *own)
        hash_start, hash_end = CONT_HASH_RANGE
        self.reserved_with_conts: Final = (
            *_clip_ranges(self.gaps, own[0], hash_start),
            *_clip_ranges(self.gaps, hash_end, own[1]),
        )


def _clip_ranges(ranges: Ranges, first: int, last: int) -> Ranges:
    """Clips byte ranges to the interval from `first` to `last`."""
    cut = ((max(start, first), min(end, last)) for start, end in ranges)
    return tuple((start, end) for start, end in cut if start < end)


class Record:
    """Base class for all record kinds. Instances are validated on construction.

    A subclass declares its layout and its checks, and inherits encoding and decoding. Kinds with
    CONT records override both.

    Attributes:
        KIND: The kind's number.
        SINCE: The first rules version that supports the kind.
        GROUP: The high byte of `KIND`. Idempotency keys are unique within a group.
        FLAGS: The allowed flags.
        LAYOUT: The head's fields. The record has an attribute or property for each.
        BOOKED: How the record is posted in statements.
        SIGNERS: The key scopes that may sign the record, for each case.
        SAID: A past-tense description of the record, for display.
        ACCOUNTS: The fields that name accounts, or units standing for their issuance accounts. A
            rejected record appears in the history of those that its signer owns.
        HISTORY_TAG: The kind's tag in the history index, below 63. 63 means that it has none.
    """

    __slots__ = ()
    __match_args__: ClassVar[tuple[str, ...]]  # the dataclass's constructor argument names

    KIND: ClassVar[Kind]
    SINCE: ClassVar[int] = rules.FIRST
    GROUP: ClassVar[Group]
    FLAGS: ClassVar[Flags] = Flags.NONE
    LAYOUT: ClassVar[Head]
    BOOKED: ClassVar[Booking]
    SIGNERS: ClassVar[Signers]
    SAID: ClassVar[Said]
    ACCOUNTS: ClassVar[tuple[str, ...]] = ()
    HISTORY_TAG: ClassVar[int] = 63

    def __init_subclass__(cls) -> None:
        """Derives the subclass's `GROUP` from its `KIND`."""
        super().__init_subclass__()
        cls.GROUP = Group(cls.KIND >> 8)

    def __post_init__(self) -> None:
        """Validates the fields, raising `FieldError` or `RecordError`."""
        self.LAYOUT.check(self)
        if getattr(self, "unique", False) and getattr(self, "reference", 0) == 0:
            raise RecordError(
                Code.BAD_FIELD,
                "the UNIQUE flag requires a non-zero reference to use as the idempotency key",
            )
        self._check()

    def _check(self) -> None:
        """Runs the kind-specific validation, raising `RecordError` on failure."""

    @property
    def flags(self) -> Flags:
        """The value of the record's `flags` field when encoded."""
        is_unique = self.FLAGS is Flags.UNIQUE and getattr(self, "unique", False)
        return Flags.UNIQUE if is_unique else Flags.NONE

    def case(self, _signing_key: PublicKey, /) -> str:
        """Returns the name of the `SIGNERS` entry that lists the key scopes allowed to sign this
        record.
        """
        return ""

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1

    @property
    def nonce_bytes(self) -> int:
        """The number of random bytes that `encode` needs: 16 per 128-byte record, or 0."""
        return self.LAYOUT.nonce_bytes * self.record_count

    def encode(self, nonce: bytes = b"") -> bytes:
        """Encodes the record as a 128-byte head followed by any CONT records.

        Args:
            nonce: `nonce_bytes` random bytes, starting with the head's 16.

        Raises:
            FieldError: The nonce has the wrong length, or a 16-byte part of it is all zero.
        """
        require_nonce(nonce, self.nonce_bytes)
        return self.head(nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        """Decodes and validates a record of this kind.

        Args:
            data: The head and its CONT records, following the grid rules of format.md section 6.

        Raises:
            RecordError: The record is invalid. `code` is the result that the kernel would return.
            FieldError: The length or record kind is wrong.
        """
        return cls._from_parts(data, check_head(cls, data))

    def check_rules(self, version: int) -> None:
        """Raises `RecordError` if the record is not valid under the given rules version."""

    def head(self, nonce: bytes, cont_count: int = 0, cont_hash: bytes = b"") -> bytes:
        """Encodes the record's first 128 bytes. The CONT hash field is zero unless `cont_hash` is
        given.
        """
        whole, before = self.LAYOUT.whole, (self.KIND, self.flags, cont_count, *self._values())
        behind = (b"", nonce)[len(_BEHIND) + len(before) - len(whole.fields) :]
        head = whole.pack(*before, *behind)
        if not cont_hash:
            return head
        # Bypass the layout: a RESERVE without CONT records stores its destination in these bytes.
        require_length("cont_hash", cont_hash, limits.HASH_BYTES)
        return head[: CONT_HASH_RANGE[0]] + cont_hash + head[CONT_HASH_RANGE[1] :]

    def _values(self) -> list[object]:
        """Returns the values of the kind's own fields, ready for packing."""
        return self.LAYOUT.values_of(self)

    @classmethod
    def _from_parts(cls, head: BytesLike, flags: int, **content: object) -> Self:
        """Creates a record from its first 128 bytes, its flags and the fields of its CONT records.

        Raises:
            RecordError: A field is invalid or inconsistent with the others.
        """
        try:
            fields = cls.LAYOUT.read(head)
        except RecordError:
            raise
        except ValueError as error:
            raise RecordError(Code.BAD_FIELD, str(error)) from None
        said = {
            "unique": bool(flags & _UNIQUE),
            "is_mandated": bool(flags & _MANDATED),
            "is_dated": bool(flags & _DATED),
        }
        values = {**said, **fields, **content}
        return cls(**{name: values[name] for name in cls.__match_args__ if name in values})


def check_head(record: type[Record], data: BytesLike) -> int:
    """Validates an encoded record of a kind that has no CONT records, and returns its flags.

    Raises:
        RecordError: UNKNOWN_FLAGS, CONT_NOT_ALLOWED or RESERVED_NONZERO, checked in this order.
        FieldError: The length or record kind is wrong.
    """
    if len(data) < limits.RECORD_BYTES:
        raise FieldError(f"invalid record length: expected 128 bytes, got {len(data)}")
    flags, cont_count = check_kind_and_flags(record, data)
    if cont_count:
        raise RecordError(
            Code.CONT_NOT_ALLOWED, f"{record.KIND.name} cannot have {cont_count} CONT records"
        )
    if len(data) != limits.RECORD_BYTES:
        raise FieldError(
            f"invalid length of a record without CONT records: expected 128 bytes, got {len(data)}"
        )
    check_zero(data, record.LAYOUT.reserved)
    return flags


def check_kind_and_flags(record: type[Record], data: BytesLike) -> tuple[int, int]:
    """Validates an encoded record's kind and flags, and returns its flags and number of CONT
    records.

    Raises:
        RecordError: UNKNOWN_FLAGS.
        FieldError: The record kind is wrong.
    """
    kind, flags, cont_count = HEAD.unpack_from(data)
    if kind != record.KIND:
        raise FieldError(f"wrong record kind {kind:#06x}: expected {record.KIND.name}")
    # Convert to int first, because inverting an IntFlag keeps only its named flags.
    unknown = flags & ~int(record.FLAGS)
    if unknown:
        raise RecordError(
            Code.UNKNOWN_FLAGS, f"{record.KIND.name} does not support the flags {unknown:#x}"
        )
    return flags, cont_count


def check_zero(data: BytesLike, ranges: Iterable[tuple[int, int]]) -> None:
    """Raises RESERVED_NONZERO unless all bytes in `ranges` are zero."""
    for start, end in ranges:
        if any(data[start:end]):
            raise RecordError(
                Code.RESERVED_NONZERO, f"reserved bytes {start} to {end} must be zero"
            )


def require(condition: bool, code: Code, detail: str) -> None:
    """Raises `RecordError` with `code` and `detail` unless `condition` holds."""
    if not condition:
        raise RecordError(code, detail)


def enum_field(enumeration: type[_Enum], value: int) -> _Enum:
    """Converts an integer to an enum member, raising BAD_FIELD if it is unknown."""
    try:
        return enumeration(value)
    except ValueError:
        raise RecordError(Code.BAD_FIELD, f"invalid {enumeration.__name__}: {value}") from None


def require_id(name: str, value: bytes) -> None:
    """Raises `FieldError` unless `value` is a 16-byte id."""
    require_length(name, value, limits.ID_BYTES)


def require_u64(name: str, value: int) -> None:
    require_uint(name, value, limits.MAX_U64)


def require_u128(name: str, value: int) -> None:
    require_uint(name, value, limits.MAX_U128)


def require_payment(amount: int, payer: bytes, payee: bytes) -> None:
    """Checks that the amount is positive and that the two accounts differ."""
    require(amount > 0, Code.ZERO_AMOUNT, "the amount must be greater than zero")
    require(payer != payee, Code.SELF_TRANSFER, "the source and destination accounts are the same")


def require_nonce(nonce: bytes, length: int = limits.NONCE_BYTES) -> None:
    """Checks that `nonce` has `length` bytes and that no 16-byte part is all zero."""
    require_length("nonce", nonce, length)
    if _ZERO_NONCE not in nonce:  # much cheaper than comparing each part
        return
    for start in range(0, length, limits.NONCE_BYTES):
        if nonce[start : start + limits.NONCE_BYTES] == _ZERO_NONCE:
            raise FieldError("a record's nonce must not be all zero")


def u128_bytes(value: int) -> bytes:
    return value.to_bytes(16, "little")


def u128(data: bytes) -> int:
    """Decodes a little-endian unsigned integer."""
    return int.from_bytes(data, "little")
