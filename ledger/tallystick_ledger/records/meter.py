"""METER prices a usage by a published card and pays for it, in one step and without a hold.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import cont
from tallystick_ledger.encoding.layout import BytesLike, Layout, id_at, u8_at, u64_at, u128_at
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
from tallystick_ledger.records.quote import MAX_QUOTE_CONTS, SignedQuote, decode_named
from tallystick_ledger.records.terms import ServedUsage

# The usage follows.
_TERMS: Final = Layout(64, card=id_at(0), model=id_at(16), mandate=id_at(32), end_user=id_at(48))
_MAX_BYTES: Final = _TERMS.size + ServedUsage.size_of(limits.MAX_USAGE_LINES)
MAX_METER_CONTS: Final = -(-_MAX_BYTES // limits.CONT_PAYLOAD_BYTES)


@dataclass(frozen=True, slots=True)
class Meter(Record):
    """Pays what a usage costs. Signed by the payer, or by the payee under a mandate.

    Attributes:
        payer_account: The account that pays; its owner signs, or has signed a mandate.
        payee_account: The account that is paid, of the card's owner.
        amount: What the usage costs by the card, in the unit's smallest step; the ledger computes
            it again and refuses any other.
        card: A published card in force, or the quote that prices it.
        model: A NAME that the card has lines for.
        usage: What was served, and how much of each meter.
        source: The source of the counts.
        reference: The caller's own number, free; not 0 with `unique`.
        unique: Refuse it if the reference was used within the ledger's window.
        occurred_at_ns: The time of the usage; 0 for unknown.
        end_user: A salted tag of the end user; zero for none.
        mandate: The mandate by which the payee signs; zero if the payer signs.
        by_quote: Whether a quote prices it.
        quote: That quote, the first time that it is redeemed.
    """

    KIND = Kind.METER
    FLAGS = Flags.UNIQUE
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

    def _check(self) -> None:
        _TERMS.check(self)
        require_payment(self.amount, self.payer_account, self.payee_account)

    def case(self, _signing_key: PublicKey, /) -> str:
        """See `Record.case`."""
        return side_of(is_mandated=self.mandate != NO_ID)

    @property
    def record_count(self) -> int:
        """The head, and the CONTs of terms, usage and quote."""
        return 1 + self._usage_conts + (0 if self.quote is None else self.quote.cont_count)

    @property
    def _usage_conts(self) -> int:
        return cont.cont_count(_TERMS.size + ServedUsage.size_of(len(self.usage.lines)))

    def encode(self, nonce: bytes = b"") -> bytes:
        """See `Record.encode`."""
        content = _TERMS.write(self) + self.usage.encode()
        if self.quote is not None:
            content = content.ljust(self._usage_conts * limits.CONT_PAYLOAD_BYTES, b"\0")
            content += self.quote.encode()
        return cont.join(self, content, nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        """See `Record.decode`."""
        priced_by = int.from_bytes(data[cls.LAYOUT.slice_of("by_quote")], "little")
        by_quote = priced_by == 1
        most = MAX_METER_CONTS + (MAX_QUOTE_CONTS if by_quote else 0)
        head, flags, content = cont.read(cls, data, range(1, most + 1))
        end = len(content)
        if by_quote:
            end = ServedUsage.conts_end(content, _TERMS.size)
        usage = ServedUsage.decode(content[:end], _TERMS.size)
        require(priced_by <= 1, Code.BAD_FIELD, "priced by nothing known")
        quote = decode_named(content[end:], content[: limits.ID_BYTES])
        return cls._of(head, flags, usage=usage, quote=quote, **_TERMS.read(content[: _TERMS.size]))

    @classmethod
    def of_head(cls, head: BytesLike) -> Self:
        """Reads the head alone: card, model and mandate are zero, the usage is empty.

        Raises:
            RecordError: As `decode`, of what stands in the head.
        """
        _, flags, _ = HEAD.unpack_from(head)
        return cls._of(head, flags, usage=ServedUsage(), **_TERMS.read(bytes(_TERMS.size)))
