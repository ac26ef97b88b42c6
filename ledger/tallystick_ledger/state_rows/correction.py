"""Rows of corrections: what was given back of a record's amount, and the disputes about it."""

from dataclasses import dataclass
from enum import IntEnum

from tallystick_ledger.encoding.layout import Layout, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, Amount, SequenceNumber, TimestampNs
from tallystick_ledger.records.kinds import CorrectionReason
from tallystick_ledger.state_rows.base import Row, Table


class DisputeStatus(IntEnum):
    """How a dispute was answered. An open one whose deadline has passed is rejected by that."""

    OPEN = 1
    ACCEPTED = 2  # wholly or in part
    REJECTED = 3


@dataclass(frozen=True, slots=True)
class CorrectionRow(Row):
    """How much of what a record paid was given back so far.

    Attributes:
        cited: Sequence number of the record.
        cited_at_ns: Its timestamp.
        payer_account: The account that paid.
        payee_account: The account that was paid.
        amount: What the record moved: the ceiling.
        corrected: What of it was given back, at least 1.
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
    """The last dispute about a record.

    Attributes:
        cited: Sequence number of the record.
        cited_at_ns: Its timestamp.
        payer_account: The account that paid; its owner disputes.
        payee_account: The account that was paid; its owner answers.
        amount: What the record moved.
        disputed: What is asked back.
        accepted: What the answer gave back; 0 without one.
        deadline_ns: When it counts as rejected unless it was answered before.
        opened_at_ns: Timestamp of its DISPUTE.
        answered_at_ns: Timestamp of its DISPUTE_ANSWER; 0 without one.
        reason: Of its DISPUTE.
        status: Its status.
        rolled: Whether the last cut-off of netting rolled its amount over into the open window.
        repeated: Whether netting does not wait for it: an earlier dispute about the record was
            rejected, or the account has too many that netting waits for. Never in version 1 of the
            rules.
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
        """Whether it can still be answered."""
        return self.status is DisputeStatus.OPEN and timestamp_ns < self.deadline_ns
