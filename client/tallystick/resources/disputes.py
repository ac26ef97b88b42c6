"""`client.disputes`: asks for money back, and answers such requests.

await client.disputes.open(receipt.sequence, 500)                       # the payer
await client.disputes.answer(receipt.sequence, 500, signer=payee)

A dispute cites the record that paid by its sequence number, as `client.payments.refund` does.
"""

from tallystick.building.draft import build, require_amount
from tallystick.keys.keyfile import Signer
from tallystick.resources.listing import Listing
from tallystick.results import Receipt
from tallystick.transport.nodes import GET_DISPUTES
from tallystick_ledger.ids import SequenceNumber
from tallystick_ledger.records import CorrectionReason, Dispute, DisputeAnswer
from tallystick_ledger.state_rows import DisputeRow
from tallystick_proto.v1 import ledger_pb2


class Disputes(
    Listing[DisputeRow],
    read=(DisputeRow, GET_DISPUTES, ledger_pb2.GetDisputesRequest),
    lists="the disputes that a principal opened or must answer: the latest for each record",
):
    """Disputes: the payer opens them, the payee answers."""

    async def open(
        self,
        cited: int,
        amount: int,
        reason: CorrectionReason = CorrectionReason.OTHER,
        *,
        answer_within_s: float = 7 * 86_400.0,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Asks for some of what a record paid. Signed by the payer; no money moves yet.

        Args:
            cited: Sequence number of the record, at most 90 days old.
            amount: In the unit's smallest step; at most what is left of what the record paid.
            reason: Why.
            answer_within_s: Time for the answer, after which the dispute counts as rejected. The
                code is EXPIRY_INVALID if that is not within those 90 days.
            signer: Who signs.
            deadline_s: When to give up.

        Raises:
            CitedNotFound: No such record paid to or from the signer.
            WrongSide: The signer is the payee.
            DisputeRefused: The record is already disputed.
            CorrectionExceeds: It is more than what is left.
            CorrectionTooLate: The record is too old.
            CitationsFull: The block already has as many corrections as fit; send it again.
            AccountRefused: The payer's account is closed.
        """
        deadline_ns = self._connection.time_in(answer_within_s)
        record = build(Dispute, SequenceNumber(cited), require_amount(amount), reason, deadline_ns)
        return await self._connection.send(record, signer, deadline_s)

    async def answer(
        self,
        cited: int,
        amount: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Returns all, some or none of what is disputed. Signed by the payee.

        Args:
            cited: Sequence number of the disputed record.
            amount: In the unit's smallest step, at most what is disputed; 0 rejects the dispute.
            signer: Who signs.
            deadline_s: When to give up.

        Raises:
            DisputeNotFound: The signer has no dispute about that record.
            WrongSide: The signer opened the dispute.
            DisputeRefused: It was already answered, its deadline has passed, or less is disputed.
            CorrectionExceeds: After refunds, less is left of the payment.
            AccountRefused: The payee's account is frozen or closed, or the payer's is closed.
            InsufficientFunds: The payee's balance is too low.
            FundsHeld: The balance is sufficient, but part of it is on hold.
        """
        record = build(DisputeAnswer, SequenceNumber(cited), require_amount(amount))
        return await self._connection.send(record, signer, deadline_s)
