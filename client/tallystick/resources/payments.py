"""`client.payments`: pays at once, one payment or thousands, and returns money.

receipt = await client.payments.transfer(mine, theirs, 1_500)
await client.payments.refund(receipt.sequence, 500, signer=payee)

`meter` pays for usage that a published card or a quote prices. Compute the amount with
`tallystick_ledger.pricing.price`, or with `LedgerCard.price` for a card made from a price book. The
ledger computes it again and refuses any other amount. Nothing is reserved before: if the price of a
request is not known yet, use a hold.

`refund` and `reprice` cite the transfer, capture, METER or redeemed voucher that paid by its
sequence number: `receipt.sequence`, or that of a record in the history. They rewrite nothing.
Refunds, new prices and accepted disputes of a record together never return more than it paid.
"""

from array import array
from collections.abc import Sequence

from tallystick.building.draft import Draft, build, require_amount
from tallystick.building.references import reference_number, resolve_idempotency_key
from tallystick.building.transfer_fast_path import plain_transfer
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
    """Pays, and returns money."""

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
        """Pays from an account of the signer to any account of the same unit.

        Concurrent calls of one client travel together; see `submit`.

        Args:
            debit_account: The account that pays, of the signer's principal.
            credit_account: The account that is paid.
            amount: In the unit's smallest step.
            reference: Your own id, a text or a number below 2**128, such as a request id.
            unique: Makes `reference` the idempotency key.
            idempotency_key: A reference that this principal cannot use again; for 100 days, unless
                `client.status()` says otherwise.
            signer: Who signs.
            deadline_s: When to give up.

        Raises:
            AccountNotFound: One of the accounts does not exist, or the first is not the signer's.
            AccountRefused: One is frozen, closed, of another unit, or a unit's issuance account.
            InsufficientFunds: The balance is too low, even counting what is on hold.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was used before.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        record = plain_transfer(debit_account, credit_account, amount, reference, unique) or build(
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
        """Makes many transfers, in envelopes of up to 8,190 that travel at the same time.

        Refused transfers do not raise: see each receipt's `refusals`. The envelopes are executed in
        any order.

        Args:
            debit_accounts: One for each transfer: ids, or one bytes object with all ids.
            credit_accounts: As many.
            amounts: As many, in the unit's smallest step; an `array("Q")` is fastest.
            atomic: Whether all or none take effect; allows at most 8,190.
            signer: Who signs.
            deadline_s: When to give up.

        Returns:
            One receipt for each envelope: the first for transfers 0 to 8,189, and so on.

        Raises:
            RecordRefused: `atomic`, and one was refused; the subclass says why.
        """
        debits, credits_ = self._joined(debit_accounts), self._joined(credit_accounts)
        count = len(amounts)
        if len(debits) != count * ID_BYTES or len(credits_) != count * ID_BYTES:
            raise InvalidArgument("There must be as many debits as credits and amounts.")
        if atomic and count > MAX_RECORDS:
            raise InvalidArgument(f"One ATOMIC envelope holds {MAX_RECORDS} transfers.")

        def fill(draft: Draft, part: slice) -> None:
            ids = slice(part.start * ID_BYTES, part.stop * ID_BYTES)
            _add_transfers(draft, debits[ids], credits_[ids], amounts[part])

        receipts = await self._connection.send_many(count, fill, signer, deadline_s, atomic=atomic)
        return [receipt.require_ok() for receipt in receipts] if atomic else receipts

    def _joined(self, accounts: Sequence[AccountId | str] | bytes) -> bytes:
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
        """Exchanges units with the maker of a quote: both payments happen, or neither.

        The maker pays `quote.output_of(amount)`, which the ledger computes again.

        Args:
            debit_account: The account that pays the maker, of the signer's principal.
            receiving_account: The account that the maker pays, of the same principal.
            amount: What the maker gets, in the unit's smallest step.
            quote: The maker's signed offer; it is sent along.
            reference: Your own id, a text or a number below 2**128.
            unique: Makes `reference` the idempotency key.
            idempotency_key: A reference that this principal cannot use again; for 100 days, unless
                `client.status()` says otherwise.
            signer: Accepts the quote.
            deadline_s: When to give up.

        Raises:
            InvalidArgument: The amount is so small that the quote gives nothing for it.
            AccountNotFound: One of the accounts does not exist, or is not the signer's.
            AccountRefused: One is frozen, closed, of the wrong unit, or a unit's issuance account.
            NettingRefused: One of the units is deferred.
            QuoteNotFound: The quote is for another principal.
            QuoteRefused: It has expired, its cap is used up, or its signature is not valid.
            HoldRefused: It ends too late (EXPIRY_INVALID).
            InvalidRecord: The signer made the quote itself.
            LimitExceeded: A limit of the signer has no room.
            InsufficientFunds: The balance is too low, even counting what is on hold.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            MakerCannotPay: The maker has too little money, or its limits have no room.
            ReferenceUsed: The idempotency key was used before.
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
        """Pays for usage by a card. Signed by the payer, or by the payee under a mandate.

        Args:
            payer_account: The account that pays, of the signer's principal or of the mandate.
            payee_account: The account that is paid, of the card's owner.
            amount: What the usage costs, in the unit's smallest step.
            card: A published card in force; omit it with a quote. Time windows apply as of the
                moment when the record is executed.
            model: A NAME that the card has lines for.
            usage: What was served, and how much of each meter.
            quote: Prices the usage instead of a card; it is sent along.
            source: Who counted the usage.
            reference: Your own id, a text or a number below 2**128.
            unique: Makes `reference` the idempotency key.
            idempotency_key: A reference that this principal cannot use again; for 100 days, unless
                `client.status()` says otherwise.
            occurred_at_ns: When it was used, nanoseconds since 1970; 0 for unknown.
            end_user: A salted tag of the end user, 16 bytes; zero for none.
            mandate: Allows the payee to sign; zero if the payer signs.
            signer: The payer, or the payee under a mandate.
            deadline_s: When to give up.

        Raises:
            AccountNotFound: One of the accounts does not exist, or the first is not the signer's.
            AccountRefused: One is frozen, closed, of another unit, or a unit's issuance account.
            CardNotFound: There is no such published card.
            CardRefused: It is not the payee's, or not in force.
            NotPriced: The card has no price for a meter that was used.
            PriceRefused: The usage costs another amount.
            ReferenceUsed: The idempotency key was used before.
            InsufficientFunds: The balance is too low, even counting what is on hold.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            MandateNotFound: The signer has no such mandate.
            MandateRefused: It has ended, or the amount is above one of its caps.
            WrongSide: The payer signed under a mandate that it gave.
            QuoteNotFound: The quote is not for the payer.
            QuoteRefused: It has expired, its provider did not sign it, or its cap is too small.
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
        """Returns some or all of what a record paid. Signed by the payee.

        Args:
            cited: Sequence number of the record, at most 90 days old.
            amount: In the unit's smallest step; at most what is left of what the record paid.
            reason: Why.
            reference: Your own id, a text or a number below 2**128.
            unique: Makes `reference` the idempotency key.
            idempotency_key: A reference that this principal cannot use again; for 100 days, unless
                `client.status()` says otherwise.
            occurred_at_ns: When the reason for it arose; 0 for unknown.
            signer: Who signs.
            deadline_s: When to give up.

        Raises:
            CitedNotFound: No such record paid to or from the signer.
            WrongSide: The signer is the payer.
            CorrectionExceeds: It is more than what is left.
            CorrectionTooLate: The record is too old.
            CitationsFull: The block already has as many corrections as fit; send it again.
            AccountRefused: The payee's account is frozen or closed, or the payer's is closed.
            InsufficientFunds: The payee's balance is too low.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was used before.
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
        """Recalculates a charge with a card, and refunds the difference. Signed by the payee.

        It never charges more.

        Args:
            cited: Sequence number of a capture or METER, at most 90 days old.
            amount: What the usage costs by `card`, in the unit's smallest step; can be 0.
            card: A published card of the signer, in force or not. Time windows apply as of the
                moment of the cited record.
            model: A NAME that the card has lines for.
            usage: What was served; for a capture, since the capture before it.
            occurred_at_ns: When the reason for it arose; 0 for unknown.
            signer: Who signs.
            deadline_s: When to give up.

        Raises:
            CitedNotFound: No such record paid to or from the signer.
            WrongSide: The signer is the payer.
            CardNotFound: There is no such published card, or the ledger has forgotten it.
            RepriceRefused: No card priced the record, or nothing is left to refund.
            CorrectionTooLate: The record is too old.
            CitationsFull: The block already has as many corrections as fit; send it again.
            AccountRefused: The payee's account is frozen or closed, the payer's is closed, or the
                card prices in another unit.
            CardRefused: The card is not the signer's.
            NotPriced: It has no price for a meter that was used.
            PriceRefused: The usage costs another amount.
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
