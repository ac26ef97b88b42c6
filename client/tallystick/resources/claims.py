"""`client.claims`: debts that remain after a hold with a debt limit.

    terms = CardTerms(card, model, overrun=Overrun.DEBT, debt_limit=5_000)
    async with client.holds.reserve(mine, theirs, 4_000, terms=terms) as hold: ...
    for claim in await client.claims():
        await client.claims.pay(claim.claim, claim.rest, mine)

A claim has the id of its hold, and is not part of any balance. While it is open, the payer's
account can make no new hold for the payee. The ledger forgets a paid claim after a while, an open
one never.
"""

from tallystick.building.draft import build, require_amount
from tallystick.keys.keyfile import Signer
from tallystick.resources.listing import Listing
from tallystick.results import Receipt
from tallystick.transport.nodes import GET_CLAIMS
from tallystick_ledger.ids import AccountId, ClaimId, HoldId
from tallystick_ledger.records import ClaimOperation, PayClaim
from tallystick_ledger.state_rows import ClaimRow
from tallystick_proto.v1 import ledger_pb2


class Claims(
    Listing[ClaimRow],
    read=(ClaimRow, GET_CLAIMS, ledger_pb2.GetClaimsRequest),
    lists="what a principal owes and is owed, with the ended claims that the ledger remembers",
):
    """Lists, pays and waives claims."""

    async def pay(
        self,
        claim: ClaimId | HoldId | str,
        amount: int,
        debit_account: AccountId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Pays a claim, wholly or in part. Signed by the payer.

        Args:
            claim: Its id, which is also that of its hold.
            amount: In the unit's smallest step; at most what is left.
            debit_account: The payer's account to pay from, in the claim's unit.
            signer: The payer.
            deadline_s: When to give up.

        Raises:
            ClaimNotFound: The signer has no such claim and owes none, or it ended some time ago.
            WrongSide: The signer is the payee.
            ClaimRefused: It was already paid or waived, or less of it is left.
            AccountNotFound: The account is not the signer's.
            AccountRefused: It is closed, frozen or of another unit, or the payee's is frozen.
            InsufficientFunds: The balance is too low, even counting what is on hold.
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
        """Waives the rest of a claim. Signed by the payee; no money moves.

        Raises:
            ClaimNotFound: The signer has no such claim and owes none, or it ended some time ago.
            WrongSide: The signer is the payer.
            ClaimRefused: It was already paid or waived.
        """
        record = build(PayClaim, ClaimOperation.WAIVE, ClaimId(self._ids.plain(bytes, claim)))
        return await self._connection.send(record, signer, deadline_s)
