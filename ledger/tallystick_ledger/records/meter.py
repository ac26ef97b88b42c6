"""The record that prices and pays for usage in one step.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import (
    BytesLike,
    Layout,
    id_at,
    u8_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    CardId,
    MandateId,
    NameId,
    PublicKey,
    TimestampNs,
)
from tallystick_ledger.records.base import HEAD, Head, Record, require, require_payment
from tallystick_ledger.records.kinds import (
    BY_EITHER_SIDE,
    Booking,
    CaptureSource,
    Flags,
    Kind,
    Said,
    side_of,
)
from tallystick_ledger.records.pricing_terms import ServedUsage
from tallystick_ledger.records.quote import MAX_QUOTE_CONTS, SignedQuote, decode_named

# The usage follows.
_TERMS: Final = Layout(64, card=id_at(0), model=id_at(16), mandate=id_at(32), end_user=id_at(48))
_MAX_BYTES: Final = _TERMS.size + ServedUsage.size_of(limits.MAX_USAGE_LINES)
MAX_METER_CONTS: Final = -(-_MAX_BYTES // limits.CONT_PAYLOAD_BYTES)


@dataclass(frozen=True, slots=True)
class Meter(Record):
    """Prices and pays for usage. Signed by the payer, or by the payee under a mandate.

    Attributes:
        payer_account: The account that pays. Its owner signs the record or a mandate.
        payee_account: The account that is paid. It must belong to the rate card's owner.
        amount: The price in minor units. The ledger recomputes it and rejects a mismatch.
        card: The id of a rate card in effect, or of the quote that prices the usage.
        model: The name id of a model on the rate card.
        usage: The tier, region and quantity of each meter.
        source: How the usage was measured.
        reference: A caller-defined number. Must be non-zero if `unique` is set.
        unique: Whether `reference` is an idempotency key.
        occurred_at_ns: The time of the usage; 0 if unknown.
        end_user: A salted tag that identifies the end user; zero for none.
        mandate: The mandate under which the payee signs; zero if the payer signs.
        by_quote: Whether `card` is the id of a quote.
        quote: The full signed quote, required on its first use.
        is_dated: Whether the prices are those at `occurred_at_ns`. Since rules version 5.
    """

    KIND = Kind.METER
    FLAGS = Flags.UNIQUE | Flags.DATED
    LAYOUT = Head(
        source=u8_at(6, CaptureSource),
        by_quote=u8_at(7, bool),
        payer_account=id_at(8),
        payee_account=id_at(24),
        amount=u128_at(40),
        reference=u128_at(56),
        occurred_at_ns=u64_at(72),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "charged", "payee": "billed"}
    SIGNERS = BY_EITHER_SIDE
    ACCOUNTS = ("payer_account", "payee_account")
    HISTORY_TAG = 15

    payer_account: AccountId
    payee_account: AccountId
    amount: int
    card: CardId
    model: NameId
    usage: ServedUsage
    source: CaptureSource = CaptureSource.PROVIDER_REPORTED
    reference: int = 0
    unique: bool = False
    occurred_at_ns: TimestampNs = TimestampNs(0)  # noqa: RUF009 - a number
    end_user: bytes = NO_ID
    mandate: MandateId = MandateId(NO_ID)  # noqa: RUF009 - a constant
    by_quote: bool = False
    quote: SignedQuote | None = None
    is_dated: bool = False

    def _check(self) -> None:
        _TERMS.check(self)
        require_payment(self.amount, self.payer_account, self.payee_account)

    @property
    def flags(self) -> Flags:
        """The value of the record's `flags` field when encoded."""
        return Flags(Flags.UNIQUE * self.unique | Flags.DATED * self.is_dated)

    def priced_at_ns(self, recorded_at_ns: int) -> int:
        """Returns the time whose prices apply."""
        return self.occurred_at_ns if self.is_dated else recorded_at_ns

    def case(self, _signing_key: PublicKey, /) -> str:
        """Returns the name of the `SIGNERS` entry that applies, which depends on whether a mandate
        is used.
        """
        return side_of(is_mandated=self.mandate != NO_ID)

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1 + self._usage_cont_count + (0 if self.quote is None else self.quote.cont_count)

    @property
    def _usage_cont_count(self) -> int:
        return continuation_records.cont_count(
            _TERMS.size + ServedUsage.size_of(len(self.usage.lines))
        )

    def encode(self, nonce: bytes = b"") -> bytes:
        content = _TERMS.write(self) + self.usage.encode()
        if self.quote is not None:
            content = content.ljust(self._usage_cont_count * limits.CONT_PAYLOAD_BYTES, b"\0")
            content += self.quote.encode()
        return continuation_records.join(self, content, nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        priced_by = int.from_bytes(data[cls.LAYOUT.slice_of("by_quote")], "little")
        by_quote = priced_by == 1
        most = MAX_METER_CONTS + (MAX_QUOTE_CONTS if by_quote else 0)
        head, flags, content = continuation_records.read(cls, data, range(1, most + 1))
        end = len(content)
        if by_quote:
            end = ServedUsage.conts_end(content, _TERMS.size)
        usage = ServedUsage.decode(content[:end], _TERMS.size)
        require(priced_by <= 1, Code.BAD_FIELD, "invalid by_quote field: expected 0 or 1")
        quote = decode_named(content[end:], content[: limits.ID_BYTES])
        return cls._from_parts(
            head, flags, usage=usage, quote=quote, **_TERMS.read(content[: _TERMS.size])
        )

    @classmethod
    def of_head(cls, head: BytesLike) -> Self:
        """Decodes the record without its CONT records, leaving the rate card, model, mandate and
        usage empty.

        Raises:
            RecordError: A field of the head is invalid.
        """
        _, flags, _ = HEAD.unpack_from(head)
        return cls._from_parts(head, flags, usage=ServedUsage(), **_TERMS.read(bytes(_TERMS.size)))
