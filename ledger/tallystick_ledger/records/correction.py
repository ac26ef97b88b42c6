"""Records that correct an earlier payment: refunds, disputes and reprices.

Each cites the payment by its sequence number. The original record is never modified. Source:
format.md section 6.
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
    u16_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import NO_ID, CardId, NameId, SequenceNumber, TimestampNs
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import (
    Booking,
    CorrectionReason,
    Flags,
    Kind,
    Said,
    Scope,
    signed_by,
)
from tallystick_ledger.records.pricing_terms import ServedUsage

# The usage follows.
_TERMS: Final = Layout(32, card=id_at(0), model=id_at(16))
_MAX_BYTES: Final = _TERMS.size + ServedUsage.size_of(limits.MAX_USAGE_LINES)
MAX_REPRICE_CONTS: Final = -(-_MAX_BYTES // limits.CONT_PAYLOAD_BYTES)


def _require_cited(cited: int) -> None:
    require(cited > 0, Code.BAD_FIELD, "the cited sequence number must be at least 1")


@dataclass(frozen=True, slots=True)
class Refund(Record):
    """Returns all or part of an earlier payment to its payer. Signed by the payee.

    Attributes:
        cited: The sequence number of the payment.
        amount: The amount in minor units, from 1 up to the payment's unrefunded remainder.
        reason: The reason for the refund.
        reference: A caller-defined number. Must be non-zero if `unique` is set.
        unique: Whether `reference` is an idempotency key.
        occurred_at_ns: The time of the event that caused the refund; 0 if unknown.
    """

    KIND = Kind.REFUND
    FLAGS = Flags.UNIQUE
    LAYOUT = Head(
        reason=u16_at(6, CorrectionReason),
        cited=u64_at(8),
        amount=u128_at(24),
        reference=u128_at(56),
        occurred_at_ns=u64_at(72),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "refunded"}
    SIGNERS = signed_by(Scope.OWNER, Scope.METER)
    HISTORY_TAG = 36

    cited: SequenceNumber
    amount: int
    reason: CorrectionReason
    reference: int = 0
    unique: bool = False
    occurred_at_ns: TimestampNs = TimestampNs(0)  # noqa: RUF009 - a number

    def _check(self) -> None:
        _require_cited(self.cited)
        require(self.amount > 0, Code.ZERO_AMOUNT, "the refund amount must be greater than zero")


@dataclass(frozen=True, slots=True)
class Dispute(Record):
    """Disputes all or part of a payment, without moving money. Signed by the payer.

    Attributes:
        cited: The sequence number of the payment.
        amount: The amount in minor units, from 1 up to the payment's unrefunded remainder.
        reason: The reason for the dispute.
        deadline_ns: The deadline for a response, after which the dispute is rejected.
    """

    KIND = Kind.DISPUTE
    LAYOUT = Head(
        reason=u16_at(6, CorrectionReason),
        cited=u64_at(8),
        amount=u128_at(24),
        deadline_ns=u64_at(72),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "disputed"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND)
    HISTORY_TAG = 37

    cited: SequenceNumber
    amount: int
    reason: CorrectionReason
    deadline_ns: TimestampNs

    def _check(self) -> None:
        _require_cited(self.cited)
        require(self.amount > 0, Code.ZERO_AMOUNT, "the disputed amount must be greater than zero")


@dataclass(frozen=True, slots=True)
class DisputeAnswer(Record):
    """Accepts all, part or none of a disputed amount. Signed by the payee.

    Attributes:
        cited: The sequence number of the disputed payment.
        amount: The amount to refund, at most the disputed amount; 0 rejects the dispute.
    """

    KIND = Kind.DISPUTE_ANSWER
    LAYOUT = Head(cited=u64_at(8), amount=u128_at(24))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "answered dispute"}
    SIGNERS = signed_by(Scope.OWNER, Scope.METER)
    HISTORY_TAG = 38

    cited: SequenceNumber
    amount: int = 0

    def _check(self) -> None:
        _require_cited(self.cited)


@dataclass(frozen=True, slots=True)
class Reprice(Record):
    """Reprices an earlier charge and refunds the difference. Signed by the payee.

    Attributes:
        cited: The sequence number of a CAPTURE or METER priced by a rate card or quote.
        amount: The new price in minor units, possibly 0. The ledger recomputes it and rejects a
            mismatch.
        card: The payee's published rate card that should have applied.
        model: The name id of a model on the rate card.
        usage: The usage to price. For a CAPTURE, only the usage since the previous capture.
        occurred_at_ns: The time of the event that caused the correction; 0 if unknown.
    """

    KIND = Kind.REPRICE
    LAYOUT = Head(cited=u64_at(8), amount=u128_at(24), occurred_at_ns=u64_at(72))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "repriced"}
    SIGNERS = signed_by(Scope.OWNER, Scope.METER)
    HISTORY_TAG = 39

    cited: SequenceNumber
    amount: int
    card: CardId
    model: NameId
    usage: ServedUsage
    occurred_at_ns: TimestampNs = TimestampNs(0)  # noqa: RUF009 - a number

    def _check(self) -> None:
        _TERMS.check(self)
        _require_cited(self.cited)

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1 + continuation_records.cont_count(
            _TERMS.size + ServedUsage.size_of(len(self.usage.lines))
        )

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(self, _TERMS.write(self) + self.usage.encode(), nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, flags, content = continuation_records.read(cls, data, range(1, MAX_REPRICE_CONTS + 1))
        usage = ServedUsage.decode(content, _TERMS.size)
        return cls._from_parts(head, flags, usage=usage, **_TERMS.read(content[: _TERMS.size]))

    @classmethod
    def of_head(cls, head: BytesLike) -> Self:
        """Decodes the record without its CONT records, leaving the rate card, model and usage
        empty.

        Raises:
            RecordError: A field of the head is invalid.
        """
        return cls._from_parts(head, Flags.NONE, card=NO_ID, model=NO_ID, usage=ServedUsage())
