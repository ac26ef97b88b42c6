"""The state row of a claim."""

from dataclasses import dataclass
from enum import IntEnum

from tallystick_ledger.encoding.binary_layout import Layout, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, Amount, ClaimId, TimestampNs
from tallystick_ledger.state_rows.base import Row, Table


class ClaimStatus(IntEnum):
    """The status of a claim."""

    OPEN = 1
    PAID = 2
    WAIVED = 3


@dataclass(frozen=True, slots=True)
class ClaimRow(Row):
    """A debt left by a capture that exceeded the hold and the payer's available funds.

    A claim is not a balance and cannot be spent.

    Attributes:
        claim: The claim's id, which equals the hold's id.
        payer_account: The debtor's account.
        payee_account: The creditor's account.
        amount: The total amount claimed.
        paid: The amount paid so far.
        waived: The amount that the payee has waived.
        opened_at_ns: The timestamp of the CAPTURE that created the claim.
        ended_at_ns: The time at which it was fully paid or waived; 0 while open.
        status: The claim's status.
    """

    TABLE = Table.CLAIM
    LAYOUT = Layout(
        120,
        claim=id_at(0),
        payer_account=id_at(16),
        payee_account=id_at(32),
        amount=u128_at(48),
        paid=u128_at(64),
        waived=u128_at(80),
        opened_at_ns=u64_at(96),
        ended_at_ns=u64_at(104),
        status=u16_at(112, ClaimStatus),
    )

    claim: ClaimId
    payer_account: AccountId
    payee_account: AccountId
    amount: Amount
    paid: Amount
    waived: Amount
    opened_at_ns: TimestampNs
    ended_at_ns: TimestampNs
    status: ClaimStatus

    @property
    def is_open(self) -> bool:
        """Whether the claim is still outstanding."""
        return self.status is ClaimStatus.OPEN

    @property
    def rest(self) -> Amount:
        """The amount that has been neither paid nor waived."""
        return Amount(self.amount - self.paid - self.waived)
