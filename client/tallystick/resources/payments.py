"""Payments: `client.payments`.

    receipt = await client.payments.transfer(mine, theirs, 1_500)
    await client.payments.refund(receipt.sequence, 500, signer=payee)

`meter` pays for usage at the prices of a published rate card or a quote. It computes the amount
unless you state one, and the ledger rejects any other. If the cost is not known in advance, use a
hold instead. `meter_many` charges a batch of usage events.

`refund` and `reprice` identify the original transfer, capture, METER or voucher by its sequence
number, from a receipt or the history. They add new records and never modify old ones. A payment's
refunds, repricings and accepted disputes cannot add up to more than the payment.
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from tallystick.base.batches import send_batch
from tallystick.building.draft import build, require_amount
from tallystick.building.references import Reference, resolve_reference, tag_id
from tallystick.building.transfer_batches import TransferColumns, distinct_key_numbers, key_numbers
from tallystick.building.transfer_fast_path import fast_path_transfer
from tallystick.building.usage_events import UsageEvent
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.errors.batches import BatchResult
from tallystick.errors.key_lookups import KeyLookup
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger.exchange_quotes import ExchangeQuote
from tallystick.off_ledger.quotes import Quote
from tallystick.reading.reused_references import KINDS
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick.texts.id_resolution import Party
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    CardId,
    MandateId,
    NameId,
    SequenceNumber,
    TimestampNs,
)
from tallystick_ledger.limits import MAX_RECORDS
from tallystick_ledger.records import (
    CaptureSource,
    CorrectionReason,
    Exchange,
    Kind,
    Refund,
    Reprice,
    ServedUsage,
    Transfer,
)
from tallystick_ledger.signing.keys import SigningKey

if TYPE_CHECKING:
    from tallystick.prices.usage import Usage
    from tallystick.resources._cited_payment import CitedPayment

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
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        replay: bool = False,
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
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            replay: Whether the same request returns the first receipt instead of raising.
            signer: The payer's signer.
            deadline_s: Timeout in seconds.

        Raises:
            AccountNotFound: An account does not exist, or `debit_account` is not the signer's.
            AccountRefused: An account is frozen, closed, in a different unit, or an issuance
                account.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was already used. See its `same_request`.
        """
        resolved = resolve_reference(reference, idempotency_key, replay)
        record = fast_path_transfer(
            debit_account, credit_account, amount, resolved.number, resolved.is_key
        ) or build(
            Transfer,
            self._ids.account(debit_account),
            self._ids.account(credit_account),
            require_amount(amount),
            resolved.number,
            resolved.is_key,
        )
        if not resolved.is_key:
            return await self._connection.send(record, signer, deadline_s)
        return await self._pay(record, resolved, signer, deadline_s)

    async def transfer_many(
        self,
        debit_accounts: Sequence[AccountId | str] | bytes,
        credit_accounts: Sequence[AccountId | str] | bytes,
        amounts: Sequence[int],
        *,
        idempotency_keys: Sequence[Reference] | None = None,
        atomic: bool = False,
        adaptive: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> BatchResult:
        """Submits many transfers, in concurrent envelopes of up to 8,190 each.

        All rows are validated before any is sent. Rejected transfers do not raise: check the
        result's `rows`. The envelopes may be executed in any order.

        Args:
            debit_accounts: One account per transfer, as a sequence or as concatenated IDs.
            credit_accounts: One account per transfer, likewise.
            amounts: One amount per transfer, in minor units. An `array("Q")` is fastest.
            idempotency_keys: A distinct key per transfer. The call can then be repeated while the
                ledger retains the keys, and reports the rows that were paid before as replayed.
            atomic: Whether the transfers succeed or fail together. Allows at most 8,190.
            adaptive: Whether to size the envelopes by the measured throughput, so that other
                payments do not wait behind them on a slow link. An atomic batch is never cut.
            signer: The payer's signer.
            deadline_s: Timeout in seconds for each envelope.

        Returns:
            A list with one receipt per envelope, in the order of the rows. The first covers
            transfers 0 to 8,189, unless `adaptive` is set. Its attribute `rows` has the outcome of
            each transfer.

        Raises:
            BatchInterrupted: Some transfers may have been paid. After any other `TallystickError`,
                this call has paid nothing.
            RecordRefused: `atomic` is set and a transfer was rejected. The subclass gives the
                reason.
        """
        if atomic and len(amounts) > MAX_RECORDS:
            raise InvalidArgument(f"An atomic batch can contain at most {MAX_RECORDS} transfers.")
        if hasattr(amounts, "dtype"):  # a DataFrame's column is indexed by label, not by position
            amounts = list(amounts)
        columns = TransferColumns(
            self._concat_ids(debit_accounts),
            self._concat_ids(credit_accounts),
            amounts,
            None if idempotency_keys is None else distinct_key_numbers(idempotency_keys),
        )
        envelopes = await columns.encode(self._connection.environment.random_bytes)
        keys = () if idempotency_keys is None else list(idempotency_keys)
        return await send_batch(
            self._connection,
            envelopes,
            signer,
            deadline_s,
            atomic=atomic,
            adaptive=adaptive and not atomic,
            keys=keys,
        )

    def _concat_ids(self, accounts: Sequence[AccountId | str] | bytes) -> bytes:
        return accounts if isinstance(accounts, bytes) else b"".join(self._ids.accounts(accounts))

    async def find(
        self,
        idempotency_key: Reference,
        kind: Kind = Kind.TRANSFER,
        *,
        principal: Party | None = None,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> KeyLookup:
        """Finds the record that used an idempotency key, while the ledger retains that key.

        Two nodes confirm the result. If the key is not found, a pending envelope may yet use it, so
        pay only with the same key.

        Args:
            idempotency_key: The key that the payment was made with.
            kind: The record's kind. ISSUE shares its keys with BURN, and RESERVE with METER.
            principal: The principal that signed the record. Defaults to the signer's.
            signer: A key of that principal, or an AUDIT key.
            deadline_s: Timeout in seconds.

        Raises:
            InvalidArgument: The key is invalid, or records of this kind have no key.
            AccessDenied, ConnectionFailed: The read failed.
        """
        (found,) = await self.find_many(
            [idempotency_key], kind, principal=principal, signer=signer, deadline_s=deadline_s
        )
        return found

    async def find_many(
        self,
        idempotency_keys: Sequence[Reference],
        kind: Kind = Kind.TRANSFER,
        *,
        principal: Party | None = None,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[KeyLookup]:
        """Returns the result of `find` for each key. `deadline_s` applies to each 1,000 keys."""
        if kind not in KINDS:
            names = ", ".join(each.name for each in KINDS)
            raise InvalidArgument(f"Invalid kind: {kind!r}. Only these have keys: {names}.")
        try:
            whose = self._connection.principal_id(principal, signer)
        except ConfigurationError:  # the client has only a read key
            whose = self._connection.signers.principal_to_read(signer)
        finder = self._connection.key_finder(whose, signer, deadline_s)
        return await finder.find(kind >> 8, key_numbers(idempotency_keys))

    async def exchange(
        self,
        debit_account: AccountId | str,
        receiving_account: AccountId | str,
        amount: int,
        *,
        quote: ExchangeQuote,
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        replay: bool = False,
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
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            replay: Whether the same request returns the first receipt instead of raising.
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
            ReferenceUsed: The idempotency key was already used. See its `same_request`.
        """
        resolved = resolve_reference(reference, idempotency_key, replay)
        debit_account = self._ids.account(debit_account)
        receiving_account = self._ids.account(receiving_account)
        taken = build(Exchange, receiving_account, quote.output_of(amount), quote.signed)
        credit_account = quote.signed.take_account
        parts = (
            debit_account,
            credit_account,
            require_amount(amount),
            resolved.number,
            resolved.is_key,
            taken,
        )
        record = build(Transfer, *parts)
        return await self._pay(record, resolved, signer, deadline_s)

    async def meter(
        self,
        payer_account: AccountId | str,
        payee_account: AccountId | str,
        amount: int | None = None,
        *,
        card: CardId | str = _ANY_CARD,
        model: NameId | str,
        usage: "Usage | ServedUsage | str",
        tier: str = "",
        region: str = "",
        quote: Quote | None = None,
        source: CaptureSource = CaptureSource.PROVIDER_REPORTED,
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        replay: bool = False,
        occurred_at_ns: TimestampNs = _UNKNOWN_TIME,
        tag: Reference = 0,
        end_user: bytes = NO_ID,
        mandate: MandateId | str = _NO_MANDATE,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Pays for usage at a rate card's or a quote's prices, without a hold.

        Args:
            payer_account: The account to debit: the signer's, or the mandate's.
            payee_account: The card owner's account to credit.
            amount: The cost of the usage at the present prices, in minor units. Default: computed.
            card: A published rate card. Default: the seller's card in effect, if the signer can
                read the payee's account or the address book knows its owner. Omit it with a quote.
            model: A model on the card, by name or ID.
            usage: The usage, such as `input=1500,output=200`, or the result of `card.served`.
            tier: The service tier, unless `usage` has it. Default: the standard tier.
            region: The serving region, unless `usage` has it.
            quote: A quote that prices the usage instead of a card. It is attached to the record.
            source: The party that counted the usage.
            reference: Your own ID for the charge: a string, or an integer below 2**128.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            replay: Whether the same request returns the first receipt instead of raising.
            occurred_at_ns: When the usage occurred, in Unix nanoseconds, or 0 if unknown. Without
                `amount`, the prices of that time apply. It may then be up to seven days ago, and
                the call waits if it is up to a minute ahead of the ledger's clock.
            tag: Your own ID for what the charge belongs to, such as a job. See `history --tag`.
            end_user: A salted 16-byte value that identifies the end user, instead of a tag.
            mandate: A mandate that lets the payee sign. Omit it if the payer signs.
            signer: The payer's signer, or the payee's under a mandate.
            deadline_s: Timeout in seconds.

        Raises:
            AccountNotFound: An account does not exist, or `payer_account` is not the signer's.
            AccountRefused: An account is frozen, closed, in a different unit, or an issuance
                account.
            CardNotFound: The card does not exist or is not published.
            CardRefused: The card is not the payee's, or is not in effect.
            InvalidArgument: No single card prices the model, or the usage costs nothing.
            NotPriced, Unpriced: The card has no price for a meter that was used.
            PriceRefused: The usage does not cost `amount`, or its time is too early or too old.
            ReferenceUsed: The idempotency key was already used. See its `same_request`.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            MandateNotFound: The mandate does not exist or is not the signer's.
            MandateRefused: The mandate has ended, or the amount exceeds one of its caps.
            WrongSide: The payer signed under its own mandate.
            QuoteNotFound: The quote is for another principal.
            QuoteRefused: The quote has expired, has an invalid signature, or its cap is too low.
        """
        resolved = resolve_reference(reference, idempotency_key, replay)
        card = self._ids.plain(CardId, card)
        # A program that only transfers does not load the prices.
        from tallystick.prices.usage import parse_usage  # noqa: PLC0415
        from tallystick.resources._metering import Metering  # noqa: PLC0415

        metering = Metering(
            self._connection,
            self._ids.account(payer_account),
            self._ids.account(payee_account),
            None if amount is None else require_amount(amount),
            quote or (None if card == NO_ID else card),
            model,
            parse_usage(usage) if isinstance(usage, str) else usage,
            tier,
            region,
            resolved,
            signer,
            TimeLeft(deadline_s),
            self._ids.plain(MandateId, mandate),
            occurred_at_ns,
            source,
            tag_id(tag, end_user),
        )
        return await metering.pay()

    async def meter_many(
        self,
        events: Iterable[UsageEvent],
        payee_account: AccountId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> BatchResult:
        """Charges each usage event once, at the prices of its time of use.

        Events may come late, in any order and more than once. A bad event fails only its own row.
        The call waits for events that are up to a minute ahead of the ledger's clock.

        Args:
            events: The events. The call needs memory for all of them.
            payee_account: The account to credit. Its owner's rate cards price the events.
            signer: A key of the accounts' owner, or of the payee if the events name mandates. Each
                principal has its own idempotency keys, so always use the same principal.
            deadline_s: Timeout in seconds for each request.

        Returns:
            The envelopes' receipts, and in `rows` each event's outcome. An event is settled if its
            row has no `error`: it was charged, was charged before (`replayed`), or costs nothing.
            If `error.retryable` is true, as after an outage or for a low balance, send the same
            event again later. Otherwise somebody must look at it.

        Raises:
            TallystickError: This call charged nothing, for example because no node responded.
        """
        from tallystick.resources._usage_batch import UsageBatch  # noqa: PLC0415 - see `meter`

        batch = UsageBatch(self._connection, self._ids.account(payee_account), signer, deadline_s)
        return await batch.charge(list(events))

    async def refund(
        self,
        cited: int,
        amount: int,
        reason: CorrectionReason = CorrectionReason.OTHER,
        *,
        payer: AccountId | str | None = None,
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        replay: bool = False,
        occurred_at_ns: int = 0,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Refunds all or part of a payment, as the payee.

        Args:
            cited: The payment's sequence number. The payment must be at most 90 days old.
            amount: The refund in minor units, at most the unrefunded remainder.
            reason: The reason for the refund.
            payer: The account that should have paid, which is compared with the record. Required
                for 90 days after a restore, unless the record is older than the backup's end.
            reference: Your own ID for the refund: a string, or an integer below 2**128.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            replay: Whether the same request returns the first receipt instead of raising.
            occurred_at_ns: When the cause of the refund occurred, or 0 if unknown.
            signer: The payee's signer.
            deadline_s: Timeout in seconds.

        Raises:
            InvalidArgument: `payer` did not make the payment, or is required.
            CitedNotFound: The cited record is not a payment to or from the signer.
            WrongSide: The signer is the payer.
            CorrectionExceeds: `amount` exceeds the unrefunded remainder.
            CorrectionTooLate: The payment is too old.
            CitationsFull: The block reached its limit of corrections. Retry.
            AccountRefused: The payee's account is frozen or closed, or the payer's is closed.
            InsufficientFunds: The payee's balance is too low.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was already used. See its `same_request`.
        """
        resolved = resolve_reference(reference, idempotency_key, replay)
        record = build(
            Refund,
            SequenceNumber(cited),
            require_amount(amount),
            reason,
            resolved.number,
            resolved.is_key,
            TimestampNs(occurred_at_ns),
        )
        payment = self._cited(cited, payer, signer, deadline_s)
        await payment.check_refund()
        return await self._pay(record, resolved, signer, payment.time.left_s)

    async def reprice(
        self,
        cited: int,
        amount: int,
        *,
        card: CardId | str,
        model: NameId | str,
        usage: ServedUsage,
        payer: AccountId | str | None = None,
        occurred_at_ns: int = 0,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Recalculates a charge with a rate card and refunds the difference, as the payee.

        Repricing never increases a charge. It corrects only a call that one record has paid in
        full: `tallystick reprice --call` corrects any call.

        Args:
            cited: The sequence number of a capture or METER that is at most 90 days old.
            amount: The cost of the usage under `card`, in minor units. May be 0.
            card: Any of the signer's published cards, even one not in effect.
            model: The name ID of a model on the card.
            usage: The call's right usage.
            payer: The account that should have paid, which is compared with the record. Required
                for 90 days after a restore, unless the record is older than the backup's end.
            occurred_at_ns: When the cause of the correction occurred, or 0 if unknown.
            signer: The payee's signer.
            deadline_s: Timeout in seconds.

        Raises:
            InvalidArgument: The call has several payments or a claim, or the card's prices changed
                with the hour between the call and its record. Or `payer` did not make the payment,
                or is required.
            LookupFailed: Not all of the call's records were found.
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
        payment = self._cited(cited, payer, signer, deadline_s)
        await payment.check_reprice(record)
        return await self._connection.send(record, signer, payment.time.left_s)

    def _cited(
        self,
        sequence: int,
        payer: AccountId | str | None,
        signer: Signer | None,
        deadline_s: float | None,
    ) -> "CitedPayment":
        from tallystick.resources._cited_payment import CitedPayment  # noqa: PLC0415 - see `meter`

        return CitedPayment(
            self._connection,
            sequence,
            None if payer is None else self._ids.account(payer),
            signer or self._connection.signers.default,
            TimeLeft(deadline_s),
        )
