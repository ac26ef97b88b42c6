"""Turns history records into whole calls.

A call is all that one hold or one metered payment charged. The ledger knows only its parts: each
capture and each payment of its claim is a payment of its own, and a correction cites one of them.
Nothing here reads the ledger's state, so a call stays the same after its hold is pruned.

Only the payee's history has a whole call. The payer's omits what grants and other accounts paid.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from tallystick.reading.history import HistoryRecord
from tallystick.reading.posting import CHARGES, GIVES_BACK
from tallystick_ledger.ids import AccountId, SequenceNumber
from tallystick_ledger.records import (
    Capture,
    ClaimOperation,
    DisputeAnswer,
    Kind,
    Meter,
    PayClaim,
    Refund,
    Release,
    Reprice,
    Reserve,
    Transfer,
)
from tallystick_ledger.results import Cause, Effect

HOLD_PAYMENTS: Final = (Kind.CAPTURE, Kind.PAY_CLAIM)
CORRECTIONS: Final = (Kind.REFUND, Kind.REPRICE, Kind.DISPUTE_ANSWER)


@dataclass(slots=True)
class Payment:
    """A record that paid for a call. `shares` has one effect for the payer and for each grant."""

    sequence: SequenceNumber
    shares: list[Effect]
    refunded: int = 0

    @property
    def amount(self) -> int:
        return sum(share.amount for share in self.shares)

    @property
    def refundable(self) -> int:
        return self.amount - self.refunded


@dataclass(frozen=True, slots=True)
class Correction:
    """A record that lowered a call's cost by `amount`: a refund of any kind, or a waiver."""

    entry: HistoryRecord
    amount: int


@dataclass(slots=True)
class WholeCall:
    """A call, with amounts in minor units and lists in the order of the log.

    Attributes:
        charge: The last CAPTURE or METER that raised the cost. It states the call's usage.
        payments: The records that paid something.
        refunds: The refunds, reprices and accepted disputes of those payments.
        waivers: The waivers of the call's claim.
        owed: What is left of the claim.
    """

    charge: HistoryRecord
    payments: list[Payment] = field(default_factory=list)
    refunds: list[Correction] = field(default_factory=list)
    waivers: list[Correction] = field(default_factory=list)
    owed: int = 0

    @property
    def paid(self) -> int:
        """What the payer and grants have paid, before refunds."""
        return sum(each.amount for each in self.payments)

    @property
    def refunded(self) -> int:
        return sum(each.amount for each in self.refunds)

    @property
    def waived(self) -> int:
        return sum(each.amount for each in self.waivers)

    @property
    def charged(self) -> int:
        """The cost before any correction."""
        return self.paid + self.owed + self.waived

    @property
    def cost(self) -> int:
        return self.paid - self.refunded + self.owed


def call_id(entry: HistoryRecord) -> bytes:
    """Returns the ID of a record's hold, a metered payment's sequence number, or empty bytes."""
    match entry.record if entry.ok else None:
        case Reserve():
            return entry.made  # the ID of the new hold
        case Capture(hold=hold) | Release(hold=hold):
            return hold
        case PayClaim(claim=claim):
            return claim  # a claim has the ID of its hold
        case Meter():
            return entry.sequence.to_bytes(8)
        case _:
            return b""


def payer_of(entry: HistoryRecord) -> AccountId | None:
    """Returns the account that paid with a record, apart from grants, or None if none paid."""
    if isinstance(record := entry.record, Transfer):
        return record.debit_account if entry.ok else None
    # The payer has an effect even if grants paid everything.
    own = (x for x in entry.effects if x.cause.name in CHARGES and not any(x.grant))
    return next((each.debit_account for each in own), None)


def whole_calls(entries: Iterable[HistoryRecord], payee: AccountId) -> dict[bytes, WholeCall]:
    """Returns the calls for which `payee` has charged, by `call_id`. `entries` are oldest first."""
    calls: dict[bytes, WholeCall] = {}
    # The payments that a later correction can cite, by sequence number.
    citable: dict[int, tuple[WholeCall, Payment]] = {}
    for entry in entries:
        record = entry.record if entry.ok else None
        if isinstance(record, Refund | Reprice | DisputeAnswer) and record.cited in citable:
            call, payment = citable[record.cited]
            amount = sum(each.amount for each in entry.effects if each.cause.name in GIVES_BACK)
            payment.refunded += amount
            call.refunds.append(Correction(entry, amount))
            continue
        received = [each for each in entry.effects if each.credit_account == payee and each.amount]
        payment = Payment(entry.sequence, [each for each in received if each.cause.name in CHARGES])
        # A CLAIM effect moves no money. It is the part of the charge that the payer now owes.
        claimed = sum(each.amount for each in received if each.cause is Cause.CLAIM)
        # A repeated capture has no effects, and the ledger does not check its usage.
        if isinstance(record, Capture | Meter) and (payment.shares or claimed):
            call = calls.setdefault(call_id(entry), WholeCall(entry))
            call.charge = entry
            call.owed += claimed
        elif isinstance(record, PayClaim) and record.claim in calls:
            call = calls[record.claim]  # a claim has the ID of its hold
            call.owed -= payment.amount
            if record.operation is ClaimOperation.WAIVE:  # it always waives the whole remainder
                call.waivers.append(Correction(entry, call.owed))
                call.owed = 0
        else:
            continue
        if payment.shares:
            call.payments.append(payment)
            citable[entry.sequence] = call, payment
    return calls


def spread_refund(amount: int, payments: Iterable[Payment]) -> list[tuple[SequenceNumber, int]]:
    """Splits a refund among the payments in turn, giving each at most its refundable amount.

    Returns the sequence number and the amount for each payment that gets a part. The parts add up
    to less than `amount` if the payments cannot cover it. The payments are not changed.
    """
    parts = []
    for payment in payments:
        if (part := min(amount, payment.refundable)) > 0:
            parts.append((payment.sequence, part))
            amount -= part
    return parts
