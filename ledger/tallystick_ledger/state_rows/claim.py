"""Rows of claims: what payers owe payees beyond what holds pinned."""

from dataclasses import dataclass
from enum import IntEnum

from tallystick_ledger.encoding.layout import Layout, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, Amount, ClaimId, TimestampNs
from tallystick_ledger.state_rows.base import Row, Table


class ClaimStatus(IntEnum):
    """The status of a claim."""

    OPEN = 1
    PAID = 2
    WAIVED = 3


@dataclass(frozen=True, slots=True)
class ClaimRow(Row):
    """What a hold left owing. It is no balance: nobody can spend it.

    Attributes:
        claim: Its id, which is that of the hold.
        payer_account: The account whose owner owes it.
        payee_account: The account that it is owed to.
        amount: What became a claim in all.
        paid: What of it was paid.
        waived: What of it the payee gave up.
        opened_at_ns: Timestamp of the CAPTURE that opened it.
        ended_at_ns: When the last of it was paid or waived; 0 while it is open.
        status: Its status.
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
        """Whether something is still owed."""
        return self.status is ClaimStatus.OPEN

    @property
    def rest(self) -> Amount:
        """What is still owed."""
        return Amount(self.amount - self.paid - self.waived)
