"""Records of metering: RESERVE pins money, EXTEND adds to it, CAPTURE bills it, RELEASE frees it.

A hold is FLAT, or priced by a card: its RESERVE then has `terms` in CONTs, its CAPTUREs `usage`.
A FLAT hold can have a `destination`, which stands where the others have the hash over their CONTs.

Source: format.md section 6.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import ClassVar, Final, NoReturn, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import cont
from tallystick_ledger.encoding.layout import BytesLike, id_at, u16_at, u64_at, u128_at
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
from tallystick_ledger.records.quote import MAX_QUOTE_CONTS, SignedQuote, decode_named
from tallystick_ledger.records.terms import MAX_USAGE_CONTS, TERMS_CONTS, CardTerms, ServedUsage

_NO_CONT_HASH: Final = bytes(limits.HASH_BYTES)
_CONT_HASH: Final = slice(*CONT_HASH_RANGE)


@dataclass(frozen=True, slots=True)
class Reserve(Record):
    """Pins up to `maximum` of the payer's money for the payee, until the expiry.

    The payer signs it, or the payee under a mandate, which its terms name.

    Attributes:
        payer_account: The account that pays; its owner signs, or has signed a mandate.
        payee_account: The account that is paid; its owner captures.
        maximum: 1 to 2**128 - 1, in the unit's smallest step.
        expires_at_ns: The time at which the rest returns by itself.
        reference: The caller's own number, free; not 0 with `unique`.
        unique: Refuse it if the reference was used within the ledger's window.
        terms: What it is priced by; None for FLAT, where the payee names amounts.
        quote: The quote that the terms name, the first time that it is redeemed.
        destination: Of a FLAT hold: whom the payee is to pay on another ledger; zero for nobody.
            Since version 3 of the rules. With CONTs, their hash stands here.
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
        """As in the head."""
        unique = Flags.UNIQUE if self.unique else Flags.NONE
        return unique | (Flags.MANDATED if self.is_mandated else Flags.NONE)

    @property
    def is_mandated(self) -> bool:
        """Whether the payee signs."""
        return self.terms is not None and self.terms.mandate != NO_ID

    def case(self, _signing_key: PublicKey, /) -> str:
        """See `Record.case`."""
        return side_of(is_mandated=self.is_mandated)

    @property
    def mode(self) -> ReserveMode:
        """How it is priced."""
        if self.terms is None:
            return ReserveMode.FLAT
        return ReserveMode.CARD if self.terms.quote == NO_ID else ReserveMode.QUOTE

    @property
    def record_count(self) -> int:
        """The head, and the CONTs of its terms and quote."""
        quote = 0 if self.quote is None else self.quote.cont_count
        return 1 if self.terms is None else 1 + TERMS_CONTS + quote

    def encode(self, nonce: bytes = b"") -> bytes:
        """See `Record.encode`."""
        content = b"" if self.terms is None else self.terms.encode()
        if self.quote is not None:
            content = content.ljust(TERMS_CONTS * limits.CONT_PAYLOAD_BYTES, b"\0")
            content += self.quote.encode()
        return cont.join(self, content, nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        """See `Record.decode`."""
        mode, head, flags, content = _read_reserve(data)
        is_quote = enum_field(ReserveMode, mode) is ReserveMode.QUOTE
        is_mandated = bool(flags & Flags.MANDATED)
        require(bool(content) or not is_mandated, Code.BAD_FIELD, "a mandate is for priced holds")
        terms_end = TERMS_CONTS * limits.CONT_PAYLOAD_BYTES
        terms = None
        if content:
            terms = CardTerms.decode(
                content[:terms_end], is_quote=is_quote, is_mandated=is_mandated
            )
        quote = decode_named(content[terms_end:], NO_ID if terms is None else terms.quote)
        return cls._of(_without_hash(head) if content else head, flags, terms=terms, quote=quote)


@dataclass(frozen=True, slots=True)
class Extend(Record):
    """Raises a hold's maximum, extends its expiry, or both.

    The payer signs it, or the payee if the hold was made under a mandate.

    Attributes:
        hold: The hold, by the id that its RESERVE derived.
        additional: What the maximum grows by, in the unit's smallest step; may be 0.
        expires_at_ns: The new expiry; 0 leaves it as it is.
        is_mandated: Whether the payee signs.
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
            "neither an amount nor an expiry",
        )

    @property
    def flags(self) -> Flags:
        """As in the head."""
        return Flags.MANDATED if self.is_mandated else Flags.NONE

    def case(self, _signing_key: PublicKey, /) -> str:
        """See `Record.case`."""
        return side_of(is_mandated=self.is_mandated)


@dataclass(frozen=True, slots=True)
class Capture(Record):
    """Bills a hold up to `amount` in all. Signed by the payee.

    Attributes:
        hold: The hold, by the id that its RESERVE derived.
        amount: Cumulative: what the hold pays so far, earlier captures included.
        source: The source of the counts.
        final: Ends the hold and frees its rest; alone may have amount 0.
        occurred_at_ns: The time of the usage; 0 for unknown.
        usage: What the amount is for, so far in all; None for a FLAT hold.
        destination: That of the hold, if paid; else zero. It needs FINAL. Since version 3 of the
            rules. With CONTs, their hash stands here.
        delivered: With a destination: the sequence number of the TRANSFER that paid it on the other
            ledger, not 0. Otherwise 0.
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
            require(not self.delivered, Code.BAD_FIELD, "`delivered` needs a destination")
        else:
            _check_destination(self.destination, is_flat=self.usage is None)
            require(self.delivered > 0, Code.BAD_FIELD, "a destination needs `delivered`")
            require(self.final, Code.BAD_FIELD, "only a final capture names a destination")
        require(self.amount > 0 or self.final, Code.ZERO_AMOUNT, "only FINAL may capture nothing")

    @property
    def record_count(self) -> int:
        """The head, and the CONTs of its usage."""
        return 1 if self.usage is None else 1 + self.usage.cont_count

    @property
    def flags(self) -> Flags:
        """As in the head."""
        return Flags.FINAL if self.final else Flags.NONE

    def encode(self, nonce: bytes = b"") -> bytes:
        """See `Record.encode`."""
        return cont.join(self, b"" if self.usage is None else self.usage.encode(), nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        """See `Record.decode`."""
        head, flags, content = _read_capture(data)
        usage = ServedUsage.decode(content) if content else None
        head = _without_hash(head) if content else head
        return cls._of(head, flags, final=bool(flags & Flags.FINAL), usage=usage)


@dataclass(frozen=True, slots=True)
class Release(Record):
    """Ends a hold and frees its rest. Signed by the payee.

    Attributes:
        hold: The hold, by the id that its RESERVE derived.
        reason: Any number; 0 for none. `ReturnReason` names some. Since version 3 of the rules.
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
        """Takes a `ReturnReason` as its number."""
        if isinstance(self.reason, IntEnum):
            object.__setattr__(self, "reason", int(self.reason))
        Record.__post_init__(self)


def needs_crossing(data: BytesLike) -> bool:
    """Whether a head has a destination, `delivered` or a reason: bytes that were reserved once."""
    kind, _, cont_count = HEAD.unpack_from(data)
    if kind == Kind.RELEASE:
        return any(data[Release.LAYOUT.slice_of("reason")])
    if kind == Kind.CAPTURE and any(data[Capture.LAYOUT.slice_of("delivered")]):
        return True
    return kind in {Kind.RESERVE, Kind.CAPTURE} and not cont_count and any(data[_CONT_HASH])


def refuse_crossing(data: BytesLike) -> NoReturn:
    """Refuses a record that `needs_crossing`, as rules do for which those bytes are reserved.

    Raises:
        RecordError: UNKNOWN_FLAGS, CONT_NOT_ALLOWED, or else RESERVED_NONZERO.
    """
    kind, _, _ = HEAD.unpack_from(data)
    if kind == Kind.RESERVE:
        _read_reserve(data)
    elif kind == Kind.CAPTURE:
        _read_capture(data)
    else:
        check_head(Release, data)
    raise RecordError(Code.RESERVED_NONZERO, "destinations and reasons need rules version 3")


def _read_reserve(data: BytesLike) -> tuple[int, BytesLike, int, bytes]:
    """Returns the mode, which says how many CONTs may follow, and what `cont.read` returns."""
    mode = int.from_bytes(data[Reserve.LAYOUT.slice_of("mode")], "little")
    fewest = TERMS_CONTS if mode in (ReserveMode.CARD, ReserveMode.QUOTE) else 0
    most = fewest + (MAX_QUOTE_CONTS if mode == ReserveMode.QUOTE else 0)
    return mode, *cont.read(Reserve, data, range(fewest, most + 1))


def _read_capture(data: BytesLike) -> tuple[BytesLike, int, bytes]:
    return cont.read(Capture, data, range(MAX_USAGE_CONTS + 1))


def _check_destination(destination: object, *, is_flat: bool) -> None:
    if not isinstance(destination, Destination):
        raise FieldError(f"destination must be a Destination, not {type(destination).__name__}")
    require(is_flat, Code.BAD_FIELD, "only a flat hold has a destination")


def _without_hash(head: BytesLike) -> bytearray:
    """The head of a record with CONTs, whose hash is no destination."""
    bare = bytearray(head)
    bare[_CONT_HASH] = _NO_CONT_HASH
    return bare


def without_conts(head: BytesLike) -> bytes:
    """Returns the head of a RESERVE or CAPTURE that has CONTs as if it were FLAT.

    Args:
        head: 128 bytes.
    """
    flat = _without_hash(head)
    flat[4:6] = bytes(2)
    if int.from_bytes(flat[:2], "little") == Kind.RESERVE:
        flat[2] &= ~Flags.MANDATED
        flat[6:8] = ReserveMode.FLAT.to_bytes(2, "little")
    return bytes(flat)
