"""What all kinds of records share: the head's fixed bytes, and the checks of its shape.

A record is a frozen dataclass. Making one checks its values, `encode` turns it into bytes,
`decode` back. Both raise `RecordError` with the code that the kernel would give: together they are
stage 1 ("shape") of semantics.md section 3, in the order that it fixes:

    decode:  flags, cont_count, reserved bytes, then the values in the dataclass's `__post_init__`

An argument that does not fit its field at all (15 bytes for an id, 2**128 for an amount) has no
code, since no bytes say it: it raises `FieldError`.

Nonces come from the caller, 16 random bytes for each of the `nonce_bytes // 16` records that have
one. They keep a record from being guessed by somebody who sees only its hash in a receipt.
"""

import struct
from collections.abc import Iterable
from enum import IntEnum
from typing import ClassVar, Final, Self, TypeAlias, TypeVar

from tallystick_ledger import limits, rules
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import BytesLike, Field, Layout, bytes_at, u16_at
from tallystick_ledger.errors import FieldError, RecordError
from tallystick_ledger.ids import PublicKey, require_length, require_uint
from tallystick_ledger.records.kinds import Booking, Flags, Group, Kind, Said, Signers

Ranges: TypeAlias = tuple[tuple[int, int], ...]

HEAD: Final = struct.Struct("<HHH")
CONT_HASH_RANGE: Final = (80, 112)
NONCE_OFFSET: Final = 112
# What stands in all heads, before the own fields of a kind and behind them.
_BEFORE: Final = {"kind": u16_at(0), "flags": u16_at(2), "cont_count": u16_at(4)}
_BEHIND: Final = {
    "cont_hash": bytes_at(CONT_HASH_RANGE[0], limits.HASH_BYTES),
    "nonce": bytes_at(NONCE_OFFSET, limits.NONCE_BYTES),
}
_UNIQUE: Final = int(Flags.UNIQUE)
_MANDATED: Final = int(Flags.MANDATED)
_ZERO_NONCE: Final = bytes(limits.NONCE_BYTES)

_Enum = TypeVar("_Enum", bound=IntEnum)


class Head(Layout):
    """The layout of a kind: what it has of its own in the 128 bytes of its head.

    Attributes:
        whole: With what all kinds have: kind, flags and count of CONTs before the own fields, and
            behind them the hash over CONTs and the nonce, unless fields have their places.
        nonce_bytes: 16, or none in a kind whose fields have the nonce's place.
        reserved: What has to be zero in a head without CONTs.
        reserved_with_conts: Likewise with CONTs: their hash then has its place.
    """

    def __init__(self, **fields: Field) -> None:
        """Raises ValueError if fields overlap or leave the head."""
        super().__init__(limits.RECORD_BYTES, **fields)
        end = max((field.end for field in fields.values()), default=0)
        behind = {name: field for name, field in _BEHIND.items() if field.start >= end}
        self.whole: Final = Layout(limits.RECORD_BYTES, **_BEFORE, **fields, **behind)
        self.nonce_bytes: Final = limits.NONCE_BYTES if behind else 0
        own = HEAD.size, limits.RECORD_BYTES - self.nonce_bytes
        self.reserved: Final = _within(self.gaps, *own)
        hash_start, hash_end = CONT_HASH_RANGE
        self.reserved_with_conts: Final = (
            *_within(self.gaps, own[0], hash_start),
            *_within(self.gaps, hash_end, own[1]),
        )


def _within(ranges: Ranges, first: int, last: int) -> Ranges:
    """The parts of ranges that lie between two offsets."""
    cut = ((max(start, first), min(end, last)) for start, end in ranges)
    return tuple((start, end) for start, end in cut if start < end)


class Record:
    """A head, with its CONT records where the kind takes any.

    A kind declares its fields and checks their values, and is written and read by that. One with
    CONTs writes and reads these itself.

    Attributes:
        KIND: Its number.
        SINCE: First version of the rules that knows it.
        GROUP: Upper byte of that: references are unique in a group.
        FLAGS: Those that it may have.
        LAYOUT: Its fields; the record has an attribute or property for each.
        BOOKED: How statements book it.
        SIGNERS: Scopes of the keys that may sign it, by its cases.
        SAID: What it did, in words.
        ACCOUNTS: Fields that name accounts, or units, whose issuance accounts have their ids: a
            refused record is in the history of those that its signer owns.
        HISTORY_TAG: Its number in the history index, below 63, which stands for kinds without one.
    """

    __slots__ = ()
    __match_args__: ClassVar[tuple[str, ...]]  # names of the arguments of a dataclass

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
        """Sets the group."""
        super().__init_subclass__()
        cls.GROUP = Group(cls.KIND >> 8)

    def __post_init__(self) -> None:
        """Checks the values; raises what `decode` lists."""
        self.LAYOUT.check(self)
        if getattr(self, "unique", False) and getattr(self, "reference", 0) == 0:
            raise RecordError(Code.BAD_FIELD, "UNIQUE needs a reference that is not 0")
        self._check()

    def _check(self) -> None:
        """Checks what the kind asks of values that fit in their fields, and those in CONTs."""

    @property
    def flags(self) -> Flags:
        """As in the head."""
        is_unique = self.FLAGS is Flags.UNIQUE and getattr(self, "unique", False)
        return Flags.UNIQUE if is_unique else Flags.NONE

    def case(self, _signing_key: PublicKey, /) -> str:
        """Which case of `SIGNERS` this record is, signed by this key."""
        return ""

    @property
    def record_count(self) -> int:
        """Records of 128 bytes that this takes in an envelope."""
        return 1

    @property
    def nonce_bytes(self) -> int:
        """Length of the random bytes that `encode` needs: 16 a record, or none."""
        return self.LAYOUT.nonce_bytes * self.record_count

    def encode(self, nonce: bytes = b"") -> bytes:
        """Returns the record's bytes: 128, and 128 more for each CONT.

        Args:
            nonce: `nonce_bytes` random bytes, the head's 16 first; no 16 of them all zero.

        Raises:
            FieldError: The nonce has another length, or 16 zero bytes.
        """
        require_nonce(nonce, self.nonce_bytes)
        return self.head(nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        """Reads a head and its CONTs.

        Args:
            data: 128 bytes, and 128 more for each CONT; the grid of format.md section 6 holds.

        Raises:
            RecordError: The kernel would refuse it by its shape; `code` says how.
            FieldError: Another length or another kind.
        """
        return cls._of(data, check_head(cls, data))

    def check_rules(self, version: int) -> None:
        """Checks what only some versions of the rules know in this kind.

        Raises:
            RecordError: This one does not.
        """

    def head(self, nonce: bytes, cont_count: int = 0, cont_hash: bytes = b"") -> bytes:
        """Returns the head's 128 bytes. The hash of the CONTs is zero unless it is passed."""
        whole, before = self.LAYOUT.whole, (self.KIND, self.flags, cont_count, *self._values())
        behind = (b"", nonce)[len(_BEHIND) + len(before) - len(whole.fields) :]
        head = whole.pack(*before, *behind)
        if not cont_hash:
            return head
        # Not through the layout: a RESERVE without CONTs has its destination in these bytes.
        require_length("cont_hash", cont_hash, limits.HASH_BYTES)
        return head[: CONT_HASH_RANGE[0]] + cont_hash + head[CONT_HASH_RANGE[1] :]

    def _values(self) -> list[object]:
        """What its own fields hold, as `struct` takes it."""
        return self.LAYOUT.values_of(self)

    @classmethod
    def _of(cls, head: BytesLike, flags: int, **content: object) -> Self:
        """Makes the record of what stands in its head, and of its content in CONTs.

        Raises:
            RecordError: A value is none of its field's, or does not fit the others.
        """
        try:
            fields = cls.LAYOUT.read(head)
        except RecordError:
            raise
        except ValueError as error:
            raise RecordError(Code.BAD_FIELD, str(error)) from None
        said = {"unique": bool(flags & _UNIQUE), "is_mandated": bool(flags & _MANDATED)}
        values = {**said, **fields, **content}
        return cls(**{name: values[name] for name in cls.__match_args__ if name in values})


def check_head(record: type[Record], data: BytesLike) -> int:
    """Checks the bytes that all kinds share, and returns the flags.

    Args:
        record: The class that is about to read `data`.
        data: The head's 128 bytes; more only if its cont_count is refused.

    Raises:
        RecordError: UNKNOWN_FLAGS, CONT_NOT_ALLOWED or RESERVED_NONZERO, in this order.
        FieldError: Another length or another kind.
    """
    if len(data) < limits.RECORD_BYTES:
        raise FieldError(f"a record has 128 bytes, not {len(data)}")
    flags, cont_count = check_kind_and_flags(record, data)
    if cont_count:
        raise RecordError(Code.CONT_NOT_ALLOWED, f"{record.KIND.name} with {cont_count} CONTs")
    if len(data) != limits.RECORD_BYTES:
        raise FieldError(f"a record without CONTs has 128 bytes, not {len(data)}")
    check_zero(data, record.LAYOUT.reserved)
    return flags


def check_kind_and_flags(record: type[Record], data: BytesLike) -> tuple[int, int]:
    """Checks kind and flags, and returns flags and `cont_count`.

    Raises:
        RecordError: UNKNOWN_FLAGS.
        FieldError: Another kind.
    """
    kind, flags, cont_count = HEAD.unpack_from(data)
    if kind != record.KIND:
        raise FieldError(f"kind {kind:#06x} is not {record.KIND.name}")
    # int(): inverting an IntFlag keeps only the flags that it has names for.
    unknown = flags & ~int(record.FLAGS)
    if unknown:
        raise RecordError(Code.UNKNOWN_FLAGS, f"{record.KIND.name} has no flags {unknown:#x}")
    return flags, cont_count


def check_zero(data: BytesLike, ranges: Iterable[tuple[int, int]]) -> None:
    """Raises RecordError (RESERVED_NONZERO) unless all bytes in the ranges are zero."""
    for start, end in ranges:
        if any(data[start:end]):
            raise RecordError(Code.RESERVED_NONZERO, f"bytes {start} to {end} must be zero")


def require(condition: bool, code: Code, detail: str) -> None:
    """Raises RecordError unless the condition holds."""
    if not condition:
        raise RecordError(code, detail)


def enum_field(enumeration: type[_Enum], value: int) -> _Enum:
    """Returns the member with this number.

    Raises:
        RecordError: BAD_FIELD, there is none.
    """
    try:
        return enumeration(value)
    except ValueError:
        raise RecordError(Code.BAD_FIELD, f"{value} is no {enumeration.__name__}") from None


def require_id(name: str, value: bytes) -> None:
    """Raises FieldError unless `value` is 16 bytes."""
    require_length(name, value, limits.ID_BYTES)


def require_u64(name: str, value: int) -> None:
    """Raises FieldError unless `value` is a whole number that fits in 64 bits."""
    require_uint(name, value, limits.MAX_U64)


def require_u128(name: str, value: int) -> None:
    """Raises FieldError unless `value` is a whole number that fits in 128 bits."""
    require_uint(name, value, limits.MAX_U128)


def require_payment(amount: int, payer: bytes, payee: bytes) -> None:
    """Raises RecordError for an amount of zero, and if both sides are one account."""
    require(amount > 0, Code.ZERO_AMOUNT, "the amount is zero")
    require(payer != payee, Code.SELF_TRANSFER, "both sides are one account")


def require_nonce(nonce: bytes, length: int = limits.NONCE_BYTES) -> None:
    """Raises FieldError unless `nonce` has this length and no 16 bytes of it are all zero."""
    require_length("nonce", nonce, length)
    for start in range(0, length, limits.NONCE_BYTES):
        if nonce[start : start + limits.NONCE_BYTES] == _ZERO_NONCE:
            raise FieldError("a nonce must not be all zero")


def u128_bytes(value: int) -> bytes:
    """Returns 16 bytes, little-endian."""
    return value.to_bytes(16, "little")


def u128(data: bytes) -> int:
    """Reads 16 bytes, little-endian."""
    return int.from_bytes(data, "little")
