"""The changes in how much of a Stripe payment is refunded or disputed. All functions block.

They are entries of the audit log: one when Stripe reports a change, and one when it is settled.
"""

from dataclasses import asdict, dataclass
from typing import Final

from tallystick_gateway.store import audit_log
from tallystick_gateway.store.database import Database, WriteTransaction

_REPORTED: Final = "payment.refund_changed"
_SETTLED: Final = "payment.refund_settled"
_WON: Final = "payment.dispute_won"
_ID_PREFIX: Final = "stripe-"
REFUND: Final = "refund"


@dataclass(frozen=True, slots=True)
class Step:
    """One change, with amounts in the payment's currency, as Stripe writes them.

    Attributes:
        intent: The payment's PaymentIntent.
        cause: `refund`, or the ID of a dispute.
        before: What was refunded or in dispute before the change.
        after: The same after it. It is not higher if the seller has won a dispute.
        disputed: The part of `after` that is in dispute.
        paid: The payment's total, or 0 if that is unknown.
    """

    intent: str
    cause: str
    before: int
    after: int
    disputed: int
    paid: int

    @property
    def is_won(self) -> bool:
        return self.after <= self.before

    @property
    def id(self) -> str:
        """The ID of its debit or credit, which a resent event also gives after a restore."""
        if self.cause == REFUND:
            return f"{_ID_PREFIX}{self.intent}-{REFUND}-{self.after - self.disputed}"
        outcome = "won" if self.is_won else "open"
        return f"{_ID_PREFIX}{self.intent}-{self.cause}-{outcome}"


def add(change: WriteTransaction, step: Step) -> None:
    details = asdict(step)
    audit_log.record(change, _REPORTED, details.pop("intent"), **details)


def of_intent(database: Database, intent: str) -> list[Step]:
    """Returns a payment's steps, oldest first."""
    return [*map(_decode, audit_log.about(database, _REPORTED, intent))]


def exists(database: Database, step_id: str) -> bool:
    """Whether a debit's ID is a step's. The seller's own IDs may have the same prefix."""
    intent = step_id.removeprefix(_ID_PREFIX).partition("-")[0]
    return any(each.id == step_id for each in of_intent(database, intent))


def unsettled(database: Database, after: int) -> tuple[list[Step], int]:
    """Returns the open steps after an entry of the audit log, and the log's last number."""
    last = audit_log.last_number(database)
    steps = map(_decode, audit_log.between(database, _REPORTED, after, last))
    return [each for each in steps if not is_settled(database, each)], last


def is_settled(database: Database, step: Step) -> bool:
    return audit_log.has(database, _SETTLED, step.intent, step.id)


def settle(database: Database, step: Step) -> None:
    audit_log.notify(database, _SETTLED, step.intent, step.id, id=step.id)


def is_won(database: Database, intent: str, dispute: str) -> bool:
    return audit_log.has(database, _WON, intent, dispute)


def note_won(change: WriteTransaction, intent: str, dispute: str) -> None:
    audit_log.record_once(change, _WON, intent, dispute, dispute=dispute)


def _decode(entry: audit_log.Entry) -> Step:
    return Step(entry.subject, **entry.details)
