"""Claims, the debts that arise when a hold allows charges beyond its amount: `client.claims`.

    terms = CardTerms(card, model, overrun=Overrun.DEBT, debt_limit=5_000)
    async with client.holds.reserve(mine, theirs, 4_000, terms=terms) as hold: ...
    for claim in await client.claims():
        await client.claims.pay(claim.claim, claim.rest, mine)

A claim has the same ID as its hold, and is not part of any balance. While it is open, the payer's
account cannot place new holds for that payee. Paid claims are eventually pruned, but open ones
never are.
"""

from tallystick.building.draft import build, require_amount
from tallystick.keys.keyfile import Signer
from tallystick.resources.list_base import Listing
from tallystick.results import Receipt
from tallystick.transport.nodes import GET_CLAIMS
from tallystick_ledger.ids import AccountId, ClaimId, HoldId
from tallystick_ledger.records import ClaimOperation, PayClaim
from tallystick_ledger.state_rows import ClaimRow
from tallystick_proto.v1 import ledger_pb2


class Claims(
    Listing[ClaimRow],
    read=(ClaimRow, GET_CLAIMS, ledger_pb2.GetClaimsRequest),
    lists="the claims that a principal owes or is owed, including recently closed ones",
):
    """Lists, pays and waives claims, the debts that arise when charges exceed a hold."""

    async def pay(
        self,
        claim: ClaimId | HoldId | str,
        amount: int,
        debit_account: AccountId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Pays all or part of a claim, as the payer.

        Args:
            claim: The claim's ID, which is the same as its hold's.
            amount: The amount in minor units, at most the unpaid remainder.
            debit_account: The payer's account to debit, in the claim's unit.
            signer: The payer's signer.
            deadline_s: Timeout in seconds.

        Raises:
            ClaimNotFound: The claim does not involve the signer, or was closed some time ago.
            WrongSide: The signer is the payee.
            ClaimRefused: The claim is already paid or waived, or `amount` exceeds the remainder.
            AccountNotFound: The account is not the signer's.
            AccountRefused: The account is closed, frozen or in a different unit, or the payee's is
                frozen.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
        """
        debit_account = self._ids.account(debit_account)
        which = ClaimId(self._ids.plain(bytes, claim))
        paid = require_amount(amount)
        record = build(PayClaim, ClaimOperation.PAY, which, paid, debit_account)
        return await self._connection.send(record, signer, deadline_s)

    async def waive(
        self,
        claim: ClaimId | HoldId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Waives the unpaid remainder of a claim, as its payee.

        Raises:
            ClaimNotFound: The claim does not involve the signer, or was closed some time ago.
            WrongSide: The signer is the payer.
            ClaimRefused: The claim is already paid or waived.
        """
        record = build(PayClaim, ClaimOperation.WAIVE, ClaimId(self._ids.plain(bytes, claim)))
        return await self._connection.send(record, signer, deadline_s)
