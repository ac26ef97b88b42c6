"""`client.mandates`: lets a payee meter without the payer's signature, up to caps.

mandate = await client.mandates.give(mine, provider, 10_000, cap_each=500, expires_in_s=86_400)
await client.payments.meter(theirs, mine, …, mandate=mandate.id, signer=payee)

A mandate reserves nothing: the ledger refuses a charge that the account cannot pay.
"""

from tallystick.building.draft import build, require_amount
from tallystick.keys.keyfile import Signer
from tallystick.resources.listing import Listing
from tallystick.results import Created, Receipt
from tallystick.texts.named_ids import Party
from tallystick.transport.nodes import GET_MANDATES
from tallystick_ledger.ids import NO_ID, AccountId, CardId, MandateId
from tallystick_ledger.records import Mandate, MandateEnd
from tallystick_ledger.state_rows import MandateRow
from tallystick_proto.v1 import ledger_pb2

_ANY_CARD = CardId(NO_ID)


class Mandates(
    Listing[MandateRow],
    read=(MandateRow, GET_MANDATES, ledger_pb2.GetMandatesRequest),
    lists="the mandates by and to a principal, with the ended ones that the ledger remembers",
):
    """Lists, gives and ends mandates."""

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
        """Lets a payee meter against an account without a signature for each charge.

        Signed by the payer's OWNER key.

        Args:
            payer_account: The account that pays, of the signer's principal.
            payee: The principal that may meter.
            cap: The most that all charges may cost together, in the unit's smallest step.
            expires_in_s: Seconds until it expires; at most 400 days.
            cap_each: The most that one charge may cost; None for `cap`.
            card: The only card that may price the charges; zero for any card of the payee.
            signer: The payer.
            deadline_s: When to give up.

        Returns:
            The mandate's id. Send it to the payee.

        Raises:
            AccountNotFound: The signer has no such account.
            AccountRefused: It is frozen, closed, or of another unit than the card.
            PrincipalNotFound: There is no such payee.
            CardNotFound: There is no such published card.
            CardRefused: It is not the payee's.
            HoldRefused: The expiry is too soon or too far (EXPIRY_INVALID).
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
        """Ends a mandate. Signed by an OWNER key of either side.

        Raises:
            MandateNotFound: The signer has no such mandate, or it ended some time ago.
            MandateRefused: It has ended or expired.
        """
        mandate = self._ids.plain(MandateId, mandate)
        return await self._connection.send(build(MandateEnd, mandate), signer, deadline_s)
