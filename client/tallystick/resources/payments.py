"""Payments: `client.payments`.

    receipt = await client.payments.transfer(mine, theirs, 1_500)
    await client.payments.refund(receipt.sequence, 500, signer=payee)

`meter` pays for usage that is priced by a published rate card or a quote. Compute the amount with
`tallystick_ledger.pricing.price`, or with `LedgerCard.price` for a card from a price catalog. The
ledger recomputes it and rejects any other amount. If the cost is not known in advance, use a hold
instead.

`refund` and `reprice` identify the original transfer, capture, METER or voucher by its sequence
number, from a receipt or the history. They add new records and never modify old ones. A payment's
refunds, repricings and accepted disputes cannot add up to more than the payment.
"""

from array import array
from collections.abc import Sequence

from tallystick.building.draft import Draft, build, require_amount
from tallystick.building.references import reference_number, resolve_idempotency_key
from tallystick.building.transfer_fast_path import fast_path_transfer
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger.exchange_quotes import ExchangeQuote
from tallystick.off_ledger.quotes import Quote
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick_ledger.encoding import bulk
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    CardId,
    MandateId,
    NameId,
    SequenceNumber,
    TimestampNs,
)
from tallystick_ledger.limits import ID_BYTES, MAX_RECORDS, NONCE_BYTES
from tallystick_ledger.records import (
    CaptureSource,
    CorrectionReason,
    Exchange,
    Meter,
    Refund,
    Reprice,
    ServedUsage,
    Transfer,
)

_UNKNOWN_TIME = TimestampNs(0)
_NO_MANDATE = MandateId(NO_ID)
_ANY_CARD = CardId(NO_ID)


class Payments(Resource):
    """Makes transfers, exchanges, metered charges and refunds."""

    async def transfer(
        self,
        debit_account: AccountId | str,
        credit_account: AccountId | str,
        amount: int,
        *,
        reference: int | str = 0,
        unique: bool = False,
        idempotency_key: int | str | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Transfers an amount between two accounts of the same unit.

        Concurrent calls are batched. See `client.submit`.

        Args:
            debit_account: The signer's account to debit.
            credit_account: The account to credit.
            amount: The amount, in minor units.
            reference: Your own ID, such as a request ID: a string, or an integer below 2**128.
            unique: Whether to use `reference` as the idempotency key.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            signer: The payer's signer.
            deadline_s: Timeout in seconds.

        Raises:
            AccountNotFound: An account does not exist, or `debit_account` is not the signer's.
            AccountRefused: An account is frozen, closed, in a different unit, or an issuance
                account.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was already used.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        record = fast_path_transfer(
            debit_account, credit_account, amount, reference, unique
        ) or build(
            Transfer,
            self._ids.account(debit_account),
            self._ids.account(credit_account),
            require_amount(amount),
            reference_number(reference),
            unique,
        )
        return await self._connection.send(record, signer, deadline_s)

    async def transfer_many(
        self,
        debit_accounts: Sequence[AccountId | str] | bytes,
        credit_accounts: Sequence[AccountId | str] | bytes,
        amounts: Sequence[int],
        *,
        atomic: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> list[Receipt]:
        """Submits many transfers, in concurrent envelopes of up to 8,190 each.

        Rejected transfers do not raise: check each receipt's `refusals`. The envelopes may be
        executed in any order.

        Args:
            debit_accounts: One account per transfer, as a sequence or as concatenated IDs.
            credit_accounts: One account per transfer, likewise.
            amounts: One amount per transfer, in minor units. An `array("Q")` is fastest.
            atomic: Whether the transfers succeed or fail together. Allows at most 8,190.
            signer: The payer's signer.
            deadline_s: Timeout in seconds.

        Returns:
            One receipt per envelope. The first covers transfers 0 to 8,189, and so on.

        Raises:
            RecordRefused: `atomic` is set and a transfer was rejected. The subclass gives the
                reason.
        """
        debits, credits_ = self._concat_ids(debit_accounts), self._concat_ids(credit_accounts)
        count = len(amounts)
        if len(debits) != count * ID_BYTES or len(credits_) != count * ID_BYTES:
            raise InvalidArgument(
                "debit_accounts, credit_accounts and amounts must have the same length."
            )
        if atomic and count > MAX_RECORDS:
            raise InvalidArgument(f"An atomic batch can contain at most {MAX_RECORDS} transfers.")

        def fill(draft: Draft, part: slice) -> None:
            ids = slice(part.start * ID_BYTES, part.stop * ID_BYTES)
            _add_transfers(draft, debits[ids], credits_[ids], amounts[part])

        receipts = await self._connection.send_many(count, fill, signer, deadline_s, atomic=atomic)
        return [receipt.require_ok() for receipt in receipts] if atomic else receipts

    def _concat_ids(self, accounts: Sequence[AccountId | str] | bytes) -> bytes:
        return accounts if isinstance(accounts, bytes) else b"".join(self._ids.accounts(accounts))

    async def exchange(
        self,
        debit_account: AccountId | str,
        receiving_account: AccountId | str,
        amount: int,
        *,
        quote: ExchangeQuote,
        reference: int | str = 0,
        unique: bool = False,
        idempotency_key: int | str | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Atomically exchanges one unit for another at the rate of a signed quote.

        The quote's maker pays `quote.output_of(amount)`, which the ledger verifies.

        Args:
            debit_account: The signer's account that pays the maker.
            receiving_account: The signer's account that the maker pays.
            amount: The amount to pay the maker, in minor units.
            quote: The maker's signed quote, which is attached to the record.
            reference: Your own ID for the exchange: a string, or an integer below 2**128.
            unique: Whether to use `reference` as the idempotency key.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            signer: The taker's signer.
            deadline_s: Timeout in seconds.

        Raises:
            InvalidArgument: The amount is so small that the maker's payment rounds to zero.
            AccountNotFound: An account does not exist or is not the signer's.
            AccountRefused: An account is frozen, closed, in the wrong unit, or an issuance account.
            NettingRefused: One of the units is deferred.
            QuoteNotFound: The quote is for another principal.
            QuoteRefused: The quote has expired, is used up, or has an invalid signature.
            HoldRefused: The quote's expiry is too far in the future (EXPIRY_INVALID).
            InvalidRecord: The signer is the quote's maker.
            LimitExceeded: The payment would exceed one of the signer's spending limits.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            MakerCannotPay: The maker has insufficient funds, or reached a spending limit.
            ReferenceUsed: The idempotency key was already used.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        debit_account = self._ids.account(debit_account)
        receiving_account = self._ids.account(receiving_account)
        taken = build(Exchange, receiving_account, quote.output_of(amount), quote.signed)
        credit_account = quote.signed.take_account
        parts = (
            debit_account,
            credit_account,
            require_amount(amount),
            reference_number(reference),
            unique,
            taken,
        )
        return await self._connection.send(build(Transfer, *parts), signer, deadline_s)

    async def meter(
        self,
        payer_account: AccountId | str,
        payee_account: AccountId | str,
        amount: int,
        *,
        card: CardId | str = _ANY_CARD,
        model: NameId | str,
        usage: ServedUsage,
        quote: Quote | None = None,
        source: CaptureSource = CaptureSource.PROVIDER_REPORTED,
        reference: int | str = 0,
        unique: bool = False,
        idempotency_key: int | str | None = None,
        occurred_at_ns: TimestampNs = _UNKNOWN_TIME,
        end_user: bytes = NO_ID,
        mandate: MandateId | str = _NO_MANDATE,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Pays for usage at a rate card's or a quote's prices, without a hold.

        Args:
            payer_account: The account to debit: the signer's, or the mandate's.
            payee_account: The card owner's account to credit.
            amount: The cost of the usage, in minor units.
            card: A published rate card that is in effect. Omit it with a quote. Time-based prices
                apply as of the record's execution.
            model: The name ID of a model on the card.
            usage: The tier, the region and the quantity of each meter.
            quote: A quote that prices the usage instead of a card. It is attached to the record.
            source: The party that counted the usage.
            reference: Your own ID for the charge: a string, or an integer below 2**128.
            unique: Whether to use `reference` as the idempotency key.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            occurred_at_ns: When the usage occurred, in Unix nanoseconds, or 0 if unknown.
            end_user: An optional salted 16-byte tag that identifies the end user.
            mandate: A mandate that lets the payee sign. Omit it if the payer signs.
            signer: The payer's signer, or the payee's under a mandate.
            deadline_s: Timeout in seconds.

        Raises:
            AccountNotFound: An account does not exist, or `payer_account` is not the signer's.
            AccountRefused: An account is frozen, closed, in a different unit, or an issuance
                account.
            CardNotFound: The card does not exist or is not published.
            CardRefused: The card is not the payee's, or is not in effect.
            NotPriced: The card has no price for a meter that was used.
            PriceRefused: The usage does not cost `amount`.
            ReferenceUsed: The idempotency key was already used.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            MandateNotFound: The mandate does not exist or is not the signer's.
            MandateRefused: The mandate has ended, or the amount exceeds one of its caps.
            WrongSide: The payer signed under its own mandate.
            QuoteNotFound: The quote is for another principal.
            QuoteRefused: The quote has expired, has an invalid signature, or its cap is too low.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        card = self._ids.plain(CardId, card)
        record = build(
            Meter,
            self._ids.account(payer_account),
            self._ids.account(payee_account),
            require_amount(amount),
            card if quote is None else CardId(quote.id),
            self._ids.plain(NameId, model),
            usage,
            source,
            reference_number(reference),
            unique,
            occurred_at_ns,
            end_user,
            self._ids.plain(MandateId, mandate),
            quote is not None,
            None if quote is None else quote.signed,
        )
        return await self._connection.send(record, signer, deadline_s)

    async def refund(
        self,
        cited: int,
        amount: int,
        reason: CorrectionReason = CorrectionReason.OTHER,
        *,
        reference: int | str = 0,
        unique: bool = False,
        idempotency_key: int | str | None = None,
        occurred_at_ns: int = 0,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Refunds all or part of a payment, as the payee.

        Args:
            cited: The payment's sequence number. The payment must be at most 90 days old.
            amount: The refund in minor units, at most the unrefunded remainder.
            reason: The reason for the refund.
            reference: Your own ID for the refund: a string, or an integer below 2**128.
            unique: Whether to use `reference` as the idempotency key.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            occurred_at_ns: When the cause of the refund occurred, or 0 if unknown.
            signer: The payee's signer.
            deadline_s: Timeout in seconds.

        Raises:
            CitedNotFound: The cited record is not a payment to or from the signer.
            WrongSide: The signer is the payer.
            CorrectionExceeds: `amount` exceeds the unrefunded remainder.
            CorrectionTooLate: The payment is too old.
            CitationsFull: The block reached its limit of corrections. Retry.
            AccountRefused: The payee's account is frozen or closed, or the payer's is closed.
            InsufficientFunds: The payee's balance is too low.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was already used.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        record = build(
            Refund,
            SequenceNumber(cited),
            require_amount(amount),
            reason,
            reference_number(reference),
            unique,
            TimestampNs(occurred_at_ns),
        )
        return await self._connection.send(record, signer, deadline_s)

    async def reprice(
        self,
        cited: int,
        amount: int,
        *,
        card: CardId | str,
        model: NameId | str,
        usage: ServedUsage,
        occurred_at_ns: int = 0,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Recalculates a charge with a rate card and refunds the difference, as the payee.

        Repricing never increases a charge.

        Args:
            cited: The sequence number of a capture or METER that is at most 90 days old.
            amount: The cost of the usage under `card`, in minor units. May be 0.
            card: Any of the signer's published cards, even one not in effect. Time-based prices
                apply as of the cited record.
            model: The name ID of a model on the card.
            usage: The usage that was charged. For a capture, only the usage since the previous one.
            occurred_at_ns: When the cause of the correction occurred, or 0 if unknown.
            signer: The payee's signer.
            deadline_s: Timeout in seconds.

        Raises:
            CitedNotFound: The cited record is not a payment to or from the signer.
            WrongSide: The signer is the payer.
            CardNotFound: The card is not published, or has been pruned.
            RepriceRefused: The charge was not priced by a card, or there is nothing to refund.
            CorrectionTooLate: The charge is too old.
            CitationsFull: The block reached its limit of corrections. Retry.
            AccountRefused: The payee's account is frozen or closed, the payer's is closed, or the
                card is in a different unit.
            CardRefused: The card is not the signer's.
            NotPriced: The card has no price for a meter that was used.
            PriceRefused: The usage does not cost `amount`.
            InsufficientFunds: The payee's balance is too low.
            FundsHeld: The balance is sufficient, but part of it is on hold.
        """
        record = build(
            Reprice,
            SequenceNumber(cited),
            require_amount(amount),
            self._ids.plain(CardId, card),
            self._ids.plain(NameId, model),
            usage,
            TimestampNs(occurred_at_ns),
        )
        return await self._connection.send(record, signer, deadline_s)


def _add_transfers(draft: Draft, debits: bytes, credits_: bytes, amounts: Sequence[int]) -> None:
    if not isinstance(amounts, array):
        for amount in amounts:
            require_amount(amount)
    nonces = draft.nonces(len(amounts) * NONCE_BYTES)
    draft.add_encoded(build(bulk.transfers, debits, credits_, amounts, nonces))
