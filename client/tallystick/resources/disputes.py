"""Disputes: `client.disputes`.

    await client.disputes.open(receipt.sequence, 500)                       # the payer
    await client.disputes.answer(receipt.sequence, 500, signer=payee)

A dispute identifies the payment by its sequence number, as `client.payments.refund` does.
"""

from tallystick.building.draft import build, require_amount
from tallystick.keys.keyfile import Signer
from tallystick.resources.list_base import Listing
from tallystick.results import Receipt
from tallystick.transport.nodes import GET_DISPUTES
from tallystick_ledger.ids import SequenceNumber
from tallystick_ledger.records import CorrectionReason, Dispute, DisputeAnswer
from tallystick_ledger.state_rows import DisputeRow
from tallystick_proto.v1 import ledger_pb2


class Disputes(
    Listing[DisputeRow],
    read=(DisputeRow, GET_DISPUTES, ledger_pb2.GetDisputesRequest),
    lists="the disputes that a principal opened or received, only the latest for each payment",
):
    """Lists, opens and answers disputes about payments."""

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
        """Opens a dispute about all or part of a payment, as its payer.

        No funds move until the payee answers.

        Args:
            cited: The payment's sequence number. The payment must be at most 90 days old.
            amount: The disputed amount in minor units, at most the unrefunded remainder.
            reason: The reason for the dispute.
            answer_within_s: Seconds until an unanswered dispute counts as rejected. The ledger
                returns EXPIRY_INVALID if this extends past the 90 days.
            signer: The payer's signer.
            deadline_s: Timeout in seconds.

        Raises:
            CitedNotFound: The cited record is not a payment to or from the signer.
            WrongSide: The signer is the payee.
            DisputeRefused: The payment is already disputed.
            CorrectionExceeds: `amount` exceeds the unrefunded remainder.
            CorrectionTooLate: The payment is too old.
            CitationsFull: The block reached its limit of corrections. Retry.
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
        """Answers a dispute as the payee, by refunding all, part or none of the disputed amount.

        Args:
            cited: The disputed payment's sequence number.
            amount: The refund in minor units, at most the disputed amount. 0 rejects the dispute.
            signer: The payee's signer.
            deadline_s: Timeout in seconds.

        Raises:
            DisputeNotFound: The signer has no dispute about this payment.
            WrongSide: The signer opened the dispute.
            DisputeRefused: The dispute is already answered or has lapsed, or `amount` is too high.
            CorrectionExceeds: `amount` exceeds the payment's unrefunded remainder.
            AccountRefused: The payee's account is frozen or closed, or the payer's is closed.
            InsufficientFunds: The payee's balance is too low.
            FundsHeld: The balance is sufficient, but part of it is on hold.
        """
        record = build(DisputeAnswer, SequenceNumber(cited), require_amount(amount))
        return await self._connection.send(record, signer, deadline_s)
