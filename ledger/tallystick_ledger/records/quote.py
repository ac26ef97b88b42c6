"""Signed quotes: prices that a provider offers to one principal, off the ledger.

The first record that redeems a quote carries it in full in CONT records. Later records refer to it
by id. The off-ledger form also includes the ledger id: format.md section 14.
"""

import hashlib
import struct
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import (
    Layout,
    Packed,
    bytes_at,
    id_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import (
    NO_ID,
    LedgerId,
    NameId,
    PrincipalId,
    PublicKey,
    QuoteId,
    Signature,
    TimestampNs,
    UnitId,
    require_length,
)
from tallystick_ledger.pricing import ALWAYS, ANY, Window
from tallystick_ledger.records.base import check_zero, require, u128

QUOTE_DOMAIN: Final = b"tallystick/quote/v1\0"
_TERMS: Final = Layout(
    104,
    key=bytes_at(0, 32),
    beneficiary=id_at(32),
    unit=id_at(48),
    cap=u128_at(64),
    not_after_ns=u64_at(80),
    nonce=id_at(88),
)
# line count; followed by the terms, the lines and the signature
_HEAD: Final = struct.Struct("<H6x")
_LINES_AT: Final = _HEAD.size + _TERMS.size


@dataclass(frozen=True, slots=True)
class QuoteLine(Packed):
    """One price in a quote. It does not depend on the time or the request's length.

    Attributes:
        model: The model's name id.
        meter: The meter's name id.
        price: Minor units per million metered units; at least 1.
        tier: The tier's name id; zero for any.
        region: The region's name id; zero for any.
    """

    LAYOUT = Layout(
        limits.QUOTE_LINE_BYTES,
        model=id_at(0),
        meter=id_at(16),
        tier=id_at(32),
        region=id_at(48),
        price=u128_at(64),
    )

    model: NameId
    meter: NameId
    price: int
    tier: NameId = ANY
    region: NameId = ANY

    def __post_init__(self) -> None:
        self.LAYOUT.check(self)
        named = NO_ID not in (self.model, self.meter)
        require(named, Code.BAD_FIELD, "a quote line requires a model and a meter")

    @property
    def place(self) -> bytes:
        """The line's sort key: its model, meter, tier and region ids, concatenated."""
        return self.model + self.meter + self.tier + self.region

    @property
    def above(self) -> int:
        """Always 0, since quote lines have no length threshold."""
        return 0

    @property
    def window(self) -> Window:
        """Always `ALWAYS`, since quote lines apply at all times."""
        return ALWAYS

    @property
    def same_as(self) -> NameId:
        """Always zero, since a quote line cannot refer to another meter's price."""
        return ANY


@dataclass(frozen=True, slots=True)
class SignedQuote:
    """A provider's signed price offer to one principal, with a cap and an expiry.

    Attributes:
        key: An OWNER or PRICE key of the provider.
        beneficiary: The only principal that may redeem the quote.
        unit: The unit of the quote's prices.
        cap: The maximum total that can be committed under the quote, in minor units.
        not_after_ns: The last time at which it can be redeemed. Earlier holds keep its prices.
        nonce: 16 bytes that distinguish otherwise identical quotes.
        lines: 1 to 16 price lines, in ascending order of `place`.
        signature: The signature by `key` over `message`.
    """

    key: PublicKey
    beneficiary: PrincipalId
    unit: UnitId
    cap: int
    not_after_ns: TimestampNs
    nonce: bytes
    lines: tuple[QuoteLine, ...]
    signature: Signature

    def __post_init__(self) -> None:
        _TERMS.check(self)
        require_length("signature", self.signature, limits.SIGNATURE_BYTES)
        is_count = 1 <= len(self.lines) <= limits.MAX_QUOTE_LINES
        require(
            is_count,
            Code.BAD_FIELD,
            f"invalid number of quote lines {len(self.lines)}: expected 1 to 16",
        )
        places = [line.place for line in self.lines]
        is_ordered = places == sorted(set(places))
        require(is_ordered, Code.BAD_FIELD, "quote lines must be sorted and distinct")
        are_priced = self.cap > 0 and all(line.price > 0 for line in self.lines)
        require(are_priced, Code.ZERO_AMOUNT, "a quote's cap and prices must be greater than zero")

    @property
    def quote_id(self) -> QuoteId:
        """The quote's id, derived from a hash of its body."""
        return QuoteId(hashlib.sha256(QUOTE_DOMAIN + self.body).digest()[: limits.ID_BYTES])

    @property
    def body(self) -> bytes:
        """The encoded terms and lines, without the signature."""
        return _TERMS.write(self) + b"".join(line.encode() for line in self.lines)

    def message(self, ledger_id: LedgerId) -> bytes:
        """Returns the bytes that the provider signs for the given ledger."""
        return QUOTE_DOMAIN + ledger_id + self.body

    @property
    def cont_count(self) -> int:
        """The number of CONT records needed to carry the quote."""
        return -(-_encoded_size(len(self.lines)) // limits.CONT_PAYLOAD_BYTES)

    def encode(self) -> bytes:
        """Encodes the quote for CONT records: line count, body and signature."""
        return _HEAD.pack(len(self.lines)) + self.body + self.signature

    @classmethod
    def decode(cls, content: bytes) -> Self:
        """Decodes a quote from the zero-padded payload of CONT records."""
        (count,) = _HEAD.unpack_from(content)
        is_count = 1 <= count <= limits.MAX_QUOTE_LINES
        require(
            is_count, Code.BAD_FIELD, f"invalid number of quote lines {count}: expected 1 to 16"
        )
        size = _encoded_size(count)
        conts = len(content) // limits.CONT_PAYLOAD_BYTES
        fits = conts == -(-size // limits.CONT_PAYLOAD_BYTES)
        require(fits, Code.CONT_NOT_ALLOWED, f"wrong number of CONT records for the quote: {conts}")
        check_zero(content, ((2, _HEAD.size), (size, len(content))))
        return cls.of_body(content[_HEAD.size : size])

    @classmethod
    def of_body(cls, data: bytes) -> Self:
        """Decodes a quote from its body followed by its signature."""
        body, signature = data[: -limits.SIGNATURE_BYTES], data[-limits.SIGNATURE_BYTES :]
        key, beneficiary, unit, cap, not_after, nonce = _TERMS.unpack(body[: _TERMS.size])
        lines = body[_TERMS.size :]
        size = limits.QUOTE_LINE_BYTES
        return cls(
            PublicKey(key),
            PrincipalId(beneficiary),
            UnitId(unit),
            u128(cap),
            TimestampNs(not_after),
            nonce,
            tuple(QuoteLine.decode(lines[at : at + size]) for at in range(0, len(lines), size)),
            Signature(signature),
        )


def _encoded_size(count: int) -> int:
    return _LINES_AT + count * limits.QUOTE_LINE_BYTES + limits.SIGNATURE_BYTES


MAX_QUOTE_CONTS: Final = -(-_encoded_size(limits.MAX_QUOTE_LINES) // limits.CONT_PAYLOAD_BYTES)


def decode_named(content: bytes, quote_id: bytes) -> SignedQuote | None:
    """Decodes the quote attached to a record and checks its id. Returns None if no quote is
    attached.

    Raises:
        RecordError: The quote is invalid, or BAD_FIELD if its id is not `quote_id`.
    """
    if not content:
        return None
    quote = SignedQuote.decode(content)
    require(
        quote.quote_id == quote_id,
        Code.BAD_FIELD,
        "the attached quote does not match the quote id in the record",
    )
    return quote
