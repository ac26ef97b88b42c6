"""Mandates, which let a payee charge a payer up to a cap: `client.mandates`.

    mandate = await client.mandates.give(mine, provider, 10_000, cap_each=500, expires_in_s=86_400)
    await client.payments.meter(theirs, mine, …, mandate=mandate.id, signer=payee)

A mandate reserves no funds, so a charge fails if the account cannot pay it.
"""

from tallystick.building.draft import build, require_amount
from tallystick.keys.keyfile import Signer
from tallystick.resources.list_base import Listing
from tallystick.results import Created, Receipt
from tallystick.texts.id_resolution import Party
from tallystick.transport.nodes import GET_MANDATES
from tallystick_ledger.ids import NO_ID, AccountId, CardId, MandateId
from tallystick_ledger.records import Mandate, MandateEnd
from tallystick_ledger.state_rows import MandateRow
from tallystick_proto.v1 import ledger_pb2

_ANY_CARD = CardId(NO_ID)


class Mandates(
    Listing[MandateRow],
    read=(MandateRow, GET_MANDATES, ledger_pb2.GetMandatesRequest),
    lists="the mandates that a principal gave or received, including recently ended ones",
):
    """Creates, lists and ends mandates, which let a payee charge a payer's account."""

    async def give(
        self,
        payer_account: AccountId | str,
        payee: Party,
        cap: int,
        *,
        expires_in_s: float,
        cap_each: int | None = None,
        card: CardId | str = _ANY_CARD,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Created[MandateId]:
        """Authorizes a payee to charge an account without the payer signing each charge.

        Args:
            payer_account: The signer's account to debit.
            payee: The principal that may charge the account.
            cap: The maximum total of all charges, in minor units.
            expires_in_s: Seconds until the mandate expires, at most 400 days.
            cap_each: The maximum for a single charge. Defaults to `cap`.
            card: The only rate card that may price charges. Defaults to any of the payee's cards.
            signer: The payer's OWNER key.
            deadline_s: Timeout in seconds.

        Returns:
            The mandate's ID. Send it to the payee.

        Raises:
            AccountNotFound: The account does not exist or is not the signer's.
            AccountRefused: The account is frozen, closed, or not in the card's unit.
            PrincipalNotFound: The payee does not exist.
            CardNotFound: The card does not exist or is not published.
            CardRefused: The card is not the payee's.
            HoldRefused: The expiry is too soon or too late (EXPIRY_INVALID).
            CapExceeded: The signer has given too many mandates.
        """
        record = build(
            Mandate,
            self._ids.account(payer_account),
            self._ids.principal(payee),
            require_amount(cap),
            require_amount(cap if cap_each is None else cap_each),
            self._connection.time_in(expires_in_s),
            self._ids.plain(CardId, card),
        )
        return await self._connection.create(MandateId, record, signer, deadline_s)

    async def end(
        self,
        mandate: MandateId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Ends a mandate. Requires an OWNER key of the payer or the payee.

        Raises:
            MandateNotFound: The mandate is not the signer's, or ended some time ago.
            MandateRefused: The mandate has already ended or expired.
        """
        mandate = self._ids.plain(MandateId, mandate)
        return await self._connection.send(build(MandateEnd, mandate), signer, deadline_s)
