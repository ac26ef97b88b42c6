"""Records that draft, fill and publish rate cards.

A rate card is published whole or not at all: CARD commits to the number of lines and their Merkle
root. It also names the meters whose sum is a request's *length*. Source: format.md section 6.
"""

import struct
from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import (
    BytesLike,
    bytes_at,
    id_at,
    u16_at,
    u32_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import NO_ID, CardId, NameId, TimestampNs, UnitId
from tallystick_ledger.pricing import ALWAYS, Window
from tallystick_ledger.proofs.merkle import leaf_hash
from tallystick_ledger.records.base import (
    Head,
    Record,
    check_kind_and_flags,
    check_zero,
    require,
    require_id,
)
from tallystick_ledger.records.kinds import Booking, Flags, Kind, Said, Scope, signed_by
from tallystick_ledger.records.pricing_terms import check_names

# tier; region; same_as; start, end, weekdays
_PRICE_CONT: Final = struct.Struct("<16s16s16sHHB51x")
_PRICE_FIXED_BYTES: Final = 80  # the head without its cont_hash and nonce


@dataclass(frozen=True, slots=True)
class Card(Record):
    """Creates a draft rate card. Signed by OWNER or PRICE.

    Attributes:
        unit: The unit of the card's prices.
        effective_from_ns: The time from which a RESERVE may use the card.
        line_count: The number of PRICE records that will follow, from 1 to 4,096.
        lines_root: The Merkle root of those lines, in order (`Price.leaf_hash`).
        length_meters: Up to 16 meters, in ascending order, whose sum is a request's length.
        supersedes: A card with the same owner and unit that this one replaces; zero for none.
    """

    KIND = Kind.CARD
    LAYOUT = Head(
        meter_count=u16_at(6),
        unit=id_at(8),
        effective_from_ns=u64_at(24),
        line_count=u32_at(32),
        lines_root=bytes_at(40, 32),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "drafted rate card"}
    SIGNERS = signed_by(Scope.OWNER, Scope.PRICE)

    unit: UnitId
    effective_from_ns: TimestampNs
    line_count: int
    lines_root: bytes
    length_meters: tuple[NameId, ...] = ()
    supersedes: CardId = CardId(NO_ID)  # noqa: RUF009 - a constant

    def _check(self) -> None:
        require_id("supersedes", self.supersedes)
        fits = 1 <= self.line_count <= limits.MAX_CARD_LINES
        require(
            fits,
            Code.BAD_FIELD,
            f"invalid number of price lines {self.line_count}: expected 1 to 4,096",
        )
        count = len(self.length_meters)
        require(
            count <= limits.MAX_LENGTH_METERS,
            Code.BAD_FIELD,
            f"too many length meters (meters that count towards a request's length): {count}; the "
            "maximum is 16",
        )
        check_names(self.length_meters)

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1 + _card_cont_count(len(self.length_meters))

    @property
    def meter_count(self) -> int:
        """The number of meters that are summed to get a request's context length, at most 16."""
        return len(self.length_meters)

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(
            self, self.supersedes + b"".join(self.length_meters), nonce
        )

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, conts = continuation_records.split(data)
        flags, cont_count = check_kind_and_flags(cls, head)
        count = int.from_bytes(head[cls.LAYOUT.slice_of("meter_count")], "little")
        require(
            count <= limits.MAX_LENGTH_METERS,
            Code.BAD_FIELD,
            f"too many length meters (meters that count towards a request's length): {count}; the "
            "maximum is 16",
        )
        require(
            cont_count == _card_cont_count(count),
            Code.CONT_NOT_ALLOWED,
            f"wrong number of CONT records for the rate card: {cont_count}",
        )
        check_zero(head, cls.LAYOUT.reserved_with_conts)
        content = continuation_records.content(conts)
        end = limits.ID_BYTES * (1 + count)
        check_zero(content, ((end, len(content)),))
        ids = [content[at : at + limits.ID_BYTES] for at in range(0, end, limits.ID_BYTES)]
        return cls._from_parts(head, flags, supersedes=ids[0], length_meters=tuple(ids[1:]))


@dataclass(frozen=True, slots=True)
class Price(Record):
    """Adds one price line to a draft rate card. Signed by an OWNER or PRICE key of the card's
    owner.

    Attributes:
        card: The draft's id.
        model: The model's name id.
        meter: The meter's name id.
        price: Minor units per million metered units; 0 only with FREE or SAME_AS.
        tier: The service tier's name id; zero for ANY.
        region: The region's name id; zero for ANY.
        above: The request length above which the line applies; 0 for any length.
        window: The weekly time window in which the line applies, in UTC.
        free: Whether the price is explicitly zero.
        same_as: The meter whose price applies instead; zero for none.
    """

    KIND = Kind.PRICE
    FLAGS = Flags.FREE | Flags.SAME_AS
    LAYOUT = Head(
        card=id_at(8), model=id_at(24), meter=id_at(40), price=u128_at(56), above=u64_at(72)
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "set price"}
    SIGNERS = signed_by(Scope.OWNER, Scope.PRICE)

    card: CardId
    model: NameId
    meter: NameId
    price: int
    tier: NameId = NameId(NO_ID)  # noqa: RUF009 - a constant, as the next ones
    region: NameId = NameId(NO_ID)  # noqa: RUF009
    above: int = 0
    window: Window = ALWAYS
    free: bool = False
    same_as: NameId = NameId(NO_ID)  # noqa: RUF009

    def _check(self) -> None:
        for name in ("tier", "region", "same_as"):
            require_id(name, getattr(self, name))
        require(self.window.is_valid, Code.BAD_FIELD, f"invalid time window: {self.window}")
        follows = self.same_as != NO_ID
        require(
            not (self.free and follows),
            Code.BAD_FIELD,
            "a price line cannot be both FREE and SAME_AS",
        )
        require(
            self.same_as != self.meter,
            Code.BAD_FIELD,
            "a price line's SAME_AS cannot refer to its own meter",
        )
        priceless = self.free or follows
        require(
            not (priceless and self.price),
            Code.BAD_FIELD,
            "a FREE or SAME_AS price line must have a price of zero",
        )
        require(
            priceless or self.price > 0, Code.ZERO_AMOUNT, "a price of zero requires the FREE flag"
        )

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding: the PRICE record and one CONT record."""
        return 2

    @property
    def flags(self) -> Flags:
        """The value of the record's `flags` field when encoded."""
        free = Flags.FREE if self.free else Flags.NONE
        return free | Flags.SAME_AS if self.same_as != NO_ID else free

    @property
    def leaf_hash(self) -> bytes:
        """The price line's leaf hash in the rate card's Merkle tree (`lines_root`). The hash
        excludes the nonces.
        """
        return leaf_hash(self.head(b"", 1)[:_PRICE_FIXED_BYTES] + self._content())

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(self, self._content(), nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, flags, content = continuation_records.read(cls, data, (1,))
        check_zero(content, ((53, len(content)),))
        tier, region, same_as, start, end, weekdays = _PRICE_CONT.unpack(content)
        says_same_as = bool(flags & Flags.SAME_AS)
        require(
            says_same_as == any(same_as),
            Code.BAD_FIELD,
            "the SAME_AS flag must be set if and only if a same_as meter is given",
        )
        return cls._from_parts(
            head,
            flags,
            tier=tier,
            region=region,
            window=Window(start, end, weekdays),
            free=bool(flags & Flags.FREE),
            same_as=same_as,
        )

    def _content(self) -> bytes:
        window = self.window
        return _PRICE_CONT.pack(
            self.tier,
            self.region,
            self.same_as,
            window.start_minute,
            window.end_minute,
            window.weekdays,
        )


@dataclass(frozen=True, slots=True)
class CardPublish(Record):
    """Publishes a complete draft rate card, making it immutable. Signed by an OWNER or PRICE key.

    Attributes:
        card: The draft's id.
    """

    KIND = Kind.CARD_PUBLISH
    LAYOUT = Head(card=id_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "published rate card"}
    SIGNERS = signed_by(Scope.OWNER, Scope.PRICE)

    card: CardId


def _card_cont_count(meter_count: int) -> int:
    return continuation_records.cont_count(limits.ID_BYTES * (1 + meter_count))
