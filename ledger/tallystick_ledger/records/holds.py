"""Records that reserve, extend, capture and release holds.

A hold is either FLAT or priced. A priced hold's RESERVE carries `terms` in CONT records,
and its CAPTUREs carry `usage`. A FLAT hold may have a `destination`, stored in place of the CONT
hash.

Source: format.md section 6.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import ClassVar, Final, NoReturn, Self

from tallystick_ledger import limits, rules
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import BytesLike, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.errors import FieldError, RecordError
from tallystick_ledger.ids import NO_ID, AccountId, HoldId, PublicKey, TimestampNs
from tallystick_ledger.records.base import (
    CONT_HASH_RANGE,
    HEAD,
    Head,
    Record,
    check_head,
    enum_field,
    require,
    require_payment,
)
from tallystick_ledger.records.destination import Destination, destination_at
from tallystick_ledger.records.kinds import (
    BY_EITHER_SIDE,
    Booking,
    CaptureSource,
    Flags,
    Kind,
    ReserveMode,
    Said,
    Scope,
    side_of,
    signed_by,
)
from tallystick_ledger.records.pricing_terms import (
    MAX_USAGE_CONTS,
    TERMS_CONTS,
    CardTerms,
    ServedUsage,
)
from tallystick_ledger.records.quote import MAX_QUOTE_CONTS, SignedQuote, decode_named

_NO_CONT_HASH: Final = bytes(limits.HASH_BYTES)
_CONT_HASH: Final = slice(*CONT_HASH_RANGE)


@dataclass(frozen=True, slots=True)
class Reserve(Record):
    """Creates a hold, which reserves funds for a payee until it expires.

    Signed by the payer, or by the payee under a mandate named in the terms.

    Attributes:
        payer_account: The account that pays. Its owner signs the record or a mandate.
        payee_account: The account that is paid. Its owner captures the hold.
        maximum: The amount to reserve in minor units, from 1 to 2**128 - 1.
        expires_at_ns: The time at which uncaptured funds are released automatically.
        reference: A caller-defined number. Must be non-zero if `unique` is set.
        unique: Whether `reference` is an idempotency key.
        terms: The pricing terms; None for a FLAT hold, whose payee chooses the amounts.
        quote: The full signed quote named in the terms, required on its first use.
        destination: FLAT holds only: the recipient on another ledger; zero for none. Since rules
            version 3. With CONT records, these bytes hold their hash.
    """

    KIND = Kind.RESERVE
    FLAGS = Flags.UNIQUE | Flags.MANDATED
    LAYOUT = Head(
        mode=u16_at(6, ReserveMode),
        payer_account=id_at(8),
        payee_account=id_at(24),
        maximum=u128_at(40),
        reference=u128_at(56),
        expires_at_ns=u64_at(72),
        destination=destination_at(80),
    )
    BOOKED = Booking.PENDING
    SAID: ClassVar[Said] = {"": "reserved", "payee": "payer reserved"}
    SIGNERS = BY_EITHER_SIDE
    ACCOUNTS = ("payer_account", "payee_account")
    HISTORY_TAG = 5

    payer_account: AccountId
    payee_account: AccountId
    maximum: int
    expires_at_ns: TimestampNs
    reference: int = 0
    unique: bool = False
    terms: CardTerms | None = None
    quote: SignedQuote | None = None
    destination: Destination | None = None

    def _check(self) -> None:
        if self.destination is not None:
            _check_destination(self.destination, is_flat=self.terms is None)
        require_payment(self.maximum, self.payer_account, self.payee_account)

    @property
    def flags(self) -> Flags:
        """The value of the record's `flags` field when encoded."""
        unique = Flags.UNIQUE if self.unique else Flags.NONE
        return unique | Flags.MANDATED if self.is_mandated else unique

    @property
    def is_mandated(self) -> bool:
        """Whether the payee creates the hold under a mandate."""
        return self.terms is not None and self.terms.mandate != NO_ID

    def case(self, _signing_key: PublicKey, /) -> str:
        """Returns the name of the `SIGNERS` entry that applies, which depends on whether a mandate
        is used.
        """
        return side_of(is_mandated=self.is_mandated)

    @property
    def mode(self) -> ReserveMode:
        """How the hold is priced: as a fixed amount, by a rate card or by a quote."""
        if self.terms is None:
            return ReserveMode.FLAT
        return ReserveMode.CARD if self.terms.quote == NO_ID else ReserveMode.QUOTE

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        quote = 0 if self.quote is None else self.quote.cont_count
        return 1 if self.terms is None else 1 + TERMS_CONTS + quote

    def encode(self, nonce: bytes = b"") -> bytes:
        content = b"" if self.terms is None else self.terms.encode()
        if self.quote is not None:
            content = content.ljust(TERMS_CONTS * limits.CONT_PAYLOAD_BYTES, b"\0")
            content += self.quote.encode()
        return continuation_records.join(self, content, nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        mode, head, flags, content = _read_reserve(data)
        is_quote = enum_field(ReserveMode, mode) is ReserveMode.QUOTE
        is_mandated = bool(flags & int(Flags.MANDATED))
        require(
            bool(content) or not is_mandated,
            Code.BAD_FIELD,
            "a hold under a mandate must be priced by a rate card or quote",
        )
        terms_end = TERMS_CONTS * limits.CONT_PAYLOAD_BYTES
        terms = None
        if content:
            terms = CardTerms.decode(
                content[:terms_end], is_quote=is_quote, is_mandated=is_mandated
            )
        quote = decode_named(content[terms_end:], NO_ID if terms is None else terms.quote)
        return cls._from_parts(
            _without_hash(head) if content else head, flags, terms=terms, quote=quote
        )


@dataclass(frozen=True, slots=True)
class Extend(Record):
    """Increases a hold's maximum, postpones its expiry, or both.

    Signed by the payer, or by the payee if the hold was created under a mandate.

    Attributes:
        hold: The hold's id.
        additional: The amount to add to the maximum, in minor units; may be 0.
        expires_at_ns: The new expiry; 0 leaves it unchanged.
        is_mandated: Whether the payee signs under a mandate.
    """

    KIND = Kind.EXTEND
    FLAGS = Flags.MANDATED
    LAYOUT = Head(hold=id_at(8), additional=u128_at(24), expires_at_ns=u64_at(72))
    BOOKED = Booking.PENDING
    SAID: ClassVar[Said] = {"": "extended hold"}
    SIGNERS = BY_EITHER_SIDE
    HISTORY_TAG = 6

    hold: HoldId
    additional: int = 0
    expires_at_ns: TimestampNs = TimestampNs(0)  # noqa: RUF009 - a number
    is_mandated: bool = False

    def _check(self) -> None:
        require(
            self.additional > 0 or self.expires_at_ns > 0,
            Code.BAD_FIELD,
            "extending a hold requires an additional amount or a new expiry",
        )

    @property
    def flags(self) -> Flags:
        """The value of the record's `flags` field when encoded."""
        return Flags.MANDATED if self.is_mandated else Flags.NONE

    def case(self, _signing_key: PublicKey, /) -> str:
        """Returns the name of the `SIGNERS` entry that applies, which depends on whether a mandate
        is used.
        """
        return side_of(is_mandated=self.is_mandated)


@dataclass(frozen=True, slots=True)
class Capture(Record):
    """Charges a hold up to a cumulative total of `amount`. Signed by the payee.

    Attributes:
        hold: The hold's id.
        amount: The running total, including earlier captures.
        source: How the usage was measured.
        final: Whether to close the hold and release the remainder. Required if `amount` is 0.
        occurred_at_ns: The time of the usage; 0 if unknown.
        usage: The cumulative usage being charged; None for a FLAT hold.
        destination: The hold's destination if it was paid, otherwise zero. Requires FINAL. Since
            rules version 3. With CONT records, these bytes hold their hash.
        delivered: The sequence number of the TRANSFER that paid the destination on the other
            ledger; 0 if and only if there is no destination.
    """

    KIND = Kind.CAPTURE
    FLAGS = Flags.FINAL
    LAYOUT = Head(
        source=u16_at(6, CaptureSource),
        hold=id_at(8),
        amount=u128_at(24),
        delivered=u64_at(40),
        occurred_at_ns=u64_at(72),
        destination=destination_at(80),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "billed"}
    SIGNERS = signed_by(Scope.OWNER, Scope.METER)
    HISTORY_TAG = 7

    hold: HoldId
    amount: int
    source: CaptureSource
    final: bool = False
    occurred_at_ns: TimestampNs = TimestampNs(0)  # noqa: RUF009 - a number
    usage: ServedUsage | None = None
    destination: Destination | None = None
    delivered: int = 0

    def _check(self) -> None:
        if self.destination is None:
            require(
                not self.delivered,
                Code.BAD_FIELD,
                "a capture with `delivered` requires a destination",
            )
        else:
            _check_destination(self.destination, is_flat=self.usage is None)
            require(
                self.delivered > 0,
                Code.BAD_FIELD,
                "a capture with a destination requires `delivered`",
            )
            require(self.final, Code.BAD_FIELD, "a capture with a destination must be final")
        require(
            self.amount > 0 or self.final,
            Code.ZERO_AMOUNT,
            "only a final capture may have an amount of zero",
        )

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1 if self.usage is None else 1 + self.usage.cont_count

    @property
    def flags(self) -> Flags:
        """The value of the record's `flags` field when encoded."""
        return Flags.FINAL if self.final else Flags.NONE

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(
            self, b"" if self.usage is None else self.usage.encode(), nonce
        )

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, flags, content = _read_capture(data)
        usage = ServedUsage.decode(content) if content else None
        head = _without_hash(head) if content else head
        return cls._from_parts(head, flags, final=bool(flags & int(Flags.FINAL)), usage=usage)


@dataclass(frozen=True, slots=True)
class Release(Record):
    """Closes a hold and releases its uncaptured funds. Signed by the payee.

    Attributes:
        hold: The hold's id.
        reason: Any number, such as a `ReturnReason`; 0 for none. Since rules version 3.
    """

    KIND = Kind.RELEASE
    LAYOUT = Head(reason=u16_at(6), hold=id_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "released"}
    SIGNERS = signed_by(Scope.OWNER, Scope.METER)
    HISTORY_TAG = 8

    hold: HoldId
    reason: int = 0

    def __post_init__(self) -> None:
        """Converts an enum `reason` to a plain integer, then validates the fields."""
        if isinstance(self.reason, IntEnum):
            object.__setattr__(self, "reason", int(self.reason))
        Record.__post_init__(self)


@dataclass(frozen=True, slots=True)
class Take(Record):
    """Marks an uncharged hold as taken for one call, so that it pays for no other. Signed by the
    payee.

    Attributes:
        hold: The hold's id.
    """

    KIND = Kind.TAKE
    SINCE = rules.FIFTH
    LAYOUT = Head(hold=id_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "took hold"}
    SIGNERS = signed_by(Scope.OWNER, Scope.METER)

    hold: HoldId


def needs_crossing(data: BytesLike) -> bool:
    """Returns whether an encoded record uses any cross-ledger payment field.

    These are the destination, `delivered` and the release reason, which were reserved bytes before
    rules version 3.
    """
    kind, _, cont_count = HEAD.unpack_from(data)
    if kind == Kind.RELEASE:
        return any(data[Release.LAYOUT.slice_of("reason")])
    if kind == Kind.CAPTURE and any(data[Capture.LAYOUT.slice_of("delivered")]):
        return True
    return kind in {Kind.RESERVE, Kind.CAPTURE} and not cont_count and any(data[_CONT_HASH])


def refuse_crossing(data: BytesLike) -> NoReturn:
    """Raises the error for a record that uses cross-ledger fields before rules version 3.

    Raises:
        RecordError: UNKNOWN_FLAGS, CONT_NOT_ALLOWED, or otherwise RESERVED_NONZERO.
    """
    kind, _, _ = HEAD.unpack_from(data)
    if kind == Kind.RESERVE:
        _read_reserve(data)
    elif kind == Kind.CAPTURE:
        _read_capture(data)
    else:
        check_head(Release, data)
    raise RecordError(
        Code.RESERVED_NONZERO,
        "cross-ledger destinations and release reasons require rules version 3",
    )


def _read_reserve(data: BytesLike) -> tuple[int, BytesLike, int, bytes]:
    """Validates a RESERVE's structure and returns its pricing mode, first 128 bytes, flags and CONT
    payload.
    """
    mode = int.from_bytes(data[Reserve.LAYOUT.slice_of("mode")], "little")
    fewest = TERMS_CONTS if mode in (ReserveMode.CARD, ReserveMode.QUOTE) else 0
    most = fewest + (MAX_QUOTE_CONTS if mode == ReserveMode.QUOTE else 0)
    return mode, *continuation_records.read(Reserve, data, range(fewest, most + 1))


def _read_capture(data: BytesLike) -> tuple[BytesLike, int, bytes]:
    return continuation_records.read(Capture, data, range(MAX_USAGE_CONTS + 1))


def _check_destination(destination: object, *, is_flat: bool) -> None:
    if not isinstance(destination, Destination):
        raise FieldError(f"destination must be a Destination, not {type(destination).__name__}")
    require(
        is_flat,
        Code.BAD_FIELD,
        "a hold that is priced by usage cannot have a cross-ledger destination",
    )


def _without_hash(head: BytesLike) -> bytearray:
    """Returns a record's first 128 bytes with the CONT hash zeroed, so that the hash is not decoded
    as a destination.
    """
    bare = bytearray(head)
    bare[_CONT_HASH] = _NO_CONT_HASH
    return bare


def without_conts(head: BytesLike) -> bytes:
    """Rewrites a record's first 128 bytes so that they decode as a record without CONT records."""
    flat = _without_hash(head)
    flat[4:6] = bytes(2)
    if int.from_bytes(flat[:2], "little") == Kind.RESERVE:
        flat[2] &= ~Flags.MANDATED
        flat[6:8] = ReserveMode.FLAT.to_bytes(2, "little")
    return bytes(flat)
