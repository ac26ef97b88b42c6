"""Records of corrections: REFUND gives back, DISPUTE asks for it, DISPUTE_ANSWER says how much.

REPRICE gives back what a record cost above its new price.

All of them cite a record by its sequence number; nothing that stands in the ledger is rewritten.
Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import cont
from tallystick_ledger.encoding.layout import BytesLike, Layout, id_at, u16_at, u64_at, u128_at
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
from tallystick_ledger.records.terms import ServedUsage

# The usage follows.
_TERMS: Final = Layout(32, card=id_at(0), model=id_at(16))
_MAX_BYTES: Final = _TERMS.size + ServedUsage.size_of(limits.MAX_USAGE_LINES)
MAX_REPRICE_CONTS: Final = -(-_MAX_BYTES // limits.CONT_PAYLOAD_BYTES)


def _require_cited(cited: int) -> None:
    require(cited > 0, Code.BAD_FIELD, "no record has sequence number 0")


@dataclass(frozen=True, slots=True)
class Refund(Record):
    """Returns a part of what a record paid. Signed by its payee.

    Attributes:
        cited: Sequence number of that record.
        amount: 1 to 2**128 - 1, in the unit's smallest step; not above what is left of it.
        reason: The reason.
        reference: The caller's own number, free; not 0 with `unique`.
        unique: Refuse it if the reference was used within the ledger's window.
        occurred_at_ns: The time at which the reason for it arose; 0 for unknown.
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
        require(self.amount > 0, Code.ZERO_AMOUNT, "the amount is zero")


@dataclass(frozen=True, slots=True)
class Dispute(Record):
    """Asks for a part of what a record paid. Signed by its payer; moves nothing.

    Attributes:
        cited: Sequence number of that record.
        amount: 1 to 2**128 - 1, in the unit's smallest step; not above what is left of it.
        reason: The reason.
        deadline_ns: The last time for an answer; without one the dispute is rejected then.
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
        require(self.amount > 0, Code.ZERO_AMOUNT, "the amount is zero")


@dataclass(frozen=True, slots=True)
class DisputeAnswer(Record):
    """Answers the dispute about a record. Signed by the record's payee.

    Attributes:
        cited: Sequence number of the disputed record.
        amount: What is given back, at most what is disputed; 0 rejects the dispute.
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
    """Prices a record again and returns what it cost above that. Signed by its payee.

    Attributes:
        cited: Sequence number of a CAPTURE or METER that a card or quote priced.
        amount: What the usage costs by the card, in the unit's smallest step; the ledger computes
            it again and refuses any other. 0 if it costs nothing.
        card: The published card that should have priced it; of the payee.
        model: A NAME that the card has lines for.
        usage: What was served; of a CAPTURE, since the one before.
        occurred_at_ns: The time at which the reason for it arose; 0 for unknown.
    """

    KIND = Kind.REPRICE
    LAYOUT = Head(cited=u64_at(8), amount=u128_at(24), occurred_at_ns=u64_at(72))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "priced again"}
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
        """The head, and the CONTs of card, model and usage."""
        return 1 + cont.cont_count(_TERMS.size + ServedUsage.size_of(len(self.usage.lines)))

    def encode(self, nonce: bytes = b"") -> bytes:
        """See `Record.encode`."""
        return cont.join(self, _TERMS.write(self) + self.usage.encode(), nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        """See `Record.decode`."""
        head, flags, content = cont.read(cls, data, range(1, MAX_REPRICE_CONTS + 1))
        usage = ServedUsage.decode(content, _TERMS.size)
        return cls._of(head, flags, usage=usage, **_TERMS.read(content[: _TERMS.size]))

    @classmethod
    def of_head(cls, head: BytesLike) -> Self:
        """Reads the head alone: card and model are zero, the usage is empty.

        Raises:
            RecordError: As `decode`, of what stands in the head.
        """
        return cls._of(head, Flags.NONE, card=NO_ID, model=NO_ID, usage=ServedUsage())
