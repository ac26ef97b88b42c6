"""The state rows of refunded and disputed payments."""

from dataclasses import dataclass
from enum import IntEnum

from tallystick_ledger.encoding.binary_layout import Layout, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, Amount, SequenceNumber, TimestampNs
from tallystick_ledger.records.kinds import CorrectionReason
from tallystick_ledger.state_rows.base import Row, Table


class DisputeStatus(IntEnum):
    """The status of a dispute. An OPEN dispute past its deadline counts as rejected."""

    OPEN = 1
    ACCEPTED = 2  # fully or in part
    REJECTED = 3


@dataclass(frozen=True, slots=True)
class CorrectionRow(Row):
    """The running total of refunds for one payment.

    Attributes:
        cited: The payment's sequence number.
        cited_at_ns: The payment's timestamp.
        payer_account: The account that paid.
        payee_account: The account that was paid.
        amount: The payment's amount, which limits the total of refunds.
        corrected: The total refunded so far; at least 1.
    """

    TABLE = Table.CORRECTION
    LAYOUT = Layout(
        80,
        cited=u64_at(0),
        cited_at_ns=u64_at(8),
        payer_account=id_at(16),
        payee_account=id_at(32),
        amount=u128_at(48),
        corrected=u128_at(64),
    )

    cited: SequenceNumber
    cited_at_ns: TimestampNs
    payer_account: AccountId
    payee_account: AccountId
    amount: Amount
    corrected: Amount


@dataclass(frozen=True, slots=True)
class DisputeRow(Row):
    """The latest dispute over a payment.

    Attributes:
        cited: The payment's sequence number.
        cited_at_ns: The payment's timestamp.
        payer_account: The account that paid. Its owner opened the dispute.
        payee_account: The account that was paid. Its owner responds.
        amount: The payment's amount.
        disputed: The amount in dispute.
        accepted: The amount refunded by the response; 0 without one.
        deadline_ns: The time at which an unanswered dispute counts as rejected.
        opened_at_ns: The timestamp of the DISPUTE.
        answered_at_ns: The timestamp of the DISPUTE_ANSWER; 0 without one.
        reason: The reason given in the DISPUTE.
        status: The dispute's status.
        rolled: Whether the last WINDOW_CLOSE rolled its amount over into the open window.
        repeated: Whether netting ignores the dispute, because an earlier one over the payment was
            rejected or the account has too many. Always false in rules version 1.
    """

    TABLE = Table.DISPUTE
    LAYOUT = Layout(
        128,
        cited=u64_at(0),
        cited_at_ns=u64_at(8),
        payer_account=id_at(16),
        payee_account=id_at(32),
        amount=u128_at(48),
        disputed=u128_at(64),
        accepted=u128_at(80),
        deadline_ns=u64_at(96),
        opened_at_ns=u64_at(104),
        answered_at_ns=u64_at(112),
        reason=u16_at(120, CorrectionReason),
        status=u16_at(122, DisputeStatus),
        rolled=u16_at(124, bool),
        repeated=u16_at(126, bool),
    )

    cited: SequenceNumber
    cited_at_ns: TimestampNs
    payer_account: AccountId
    payee_account: AccountId
    amount: Amount
    disputed: Amount
    accepted: Amount
    deadline_ns: TimestampNs
    opened_at_ns: TimestampNs
    answered_at_ns: TimestampNs
    reason: CorrectionReason
    status: DisputeStatus
    rolled: bool = False
    repeated: bool = False

    def is_open_at(self, timestamp_ns: int) -> bool:
        """Returns whether the dispute is unanswered and before its deadline."""
        return self.status is DisputeStatus.OPEN and timestamp_ns < self.deadline_ns
