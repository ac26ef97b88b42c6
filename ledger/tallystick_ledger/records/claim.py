"""The record that pays or waives a claim, the debt left when a capture exceeds the payer's funds.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import id_at, u16_at, u128_at
from tallystick_ledger.ids import NO_ID, AccountId, ClaimId, PublicKey
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import Booking, ClaimOperation, Kind, Said, Scope, Signers


@dataclass(frozen=True, slots=True)
class PayClaim(Record):
    """Pays all or part of a claim, or waives the remainder.

    Attributes:
        operation: PAY, signed by the payer, or WAIVE, signed by the payee.
        claim: The claim's id, which equals the id of the originating hold.
        amount: The amount to pay in minor units; 0 for WAIVE.
        debit_account: The payer's account to pay from; zero for WAIVE.
    """

    KIND = Kind.PAY_CLAIM
    LAYOUT = Head(
        operation=u16_at(6, ClaimOperation),
        claim=id_at(8),
        amount=u128_at(24),
        debit_account=id_at(40),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"PAY": "paid claim", "WAIVE": "waived claim"}
    SIGNERS: ClassVar[Signers] = {
        "PAY": frozenset({Scope.OWNER, Scope.SPEND}),
        "WAIVE": frozenset({Scope.OWNER, Scope.METER}),
    }
    HISTORY_TAG = 54

    operation: ClaimOperation
    claim: ClaimId
    amount: int = 0
    debit_account: AccountId = AccountId(NO_ID)  # noqa: RUF009 - a constant

    def _check(self) -> None:
        if self.operation is ClaimOperation.WAIVE:
            is_bare = self.amount == 0 and self.debit_account == NO_ID
            require(
                is_bare, Code.RESERVED_NONZERO, "WAIVE must not specify an amount or an account"
            )
        else:
            require(
                self.amount > 0, Code.ZERO_AMOUNT, "the amount to pay must be greater than zero"
            )

    def case(self, _signing_key: PublicKey, /) -> str:
        """Returns the name of the `SIGNERS` entry that applies: "PAY" or "WAIVE"."""
        return self.operation.name
