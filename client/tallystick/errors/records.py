"""Exceptions for the result codes with which the ledger rejects a record."""

from tallystick.errors.base import InvalidArgument
from tallystick.errors.key_lookups import KeyLookup
from tallystick.errors.limit_messages import limit_exceeded_message
from tallystick.errors.refusals import Receipt, RecordRefused
from tallystick_ledger.codes import CEILING_DETAIL, Code
from tallystick_ledger.ids import NS_PER_S, AccountId, SequenceNumber, TimestampNs


class NotFound(RecordRefused):
    """The record refers to an object that does not exist or is not the signer's."""


class AccountNotFound(NotFound, codes="DEBIT_NOT_FOUND CREDIT_NOT_FOUND ACCOUNT_NOT_FOUND"):
    """The account does not exist, or does not belong to the signer."""


class UnitNotFound(NotFound, codes="UNIT_NOT_FOUND"):
    """The unit does not exist, or the signer is not its issuer."""


class HoldNotFound(NotFound, codes="HOLD_NOT_FOUND"):
    """The hold does not exist, is not the signer's, or was closed some time ago."""


class ChannelNotFound(NotFound, codes="CHANNEL_NOT_FOUND"):
    """The channel does not exist, is not the signer's, or was closed some time ago."""


class CardNotFound(NotFound, codes="CARD_NOT_FOUND"):
    """The ID matches neither a published rate card nor one of the signer's draft cards."""


class NameNotFound(NotFound, codes="NAME_NOT_FOUND"):
    """The model, meter, tier or region is not registered."""


class PrincipalNotFound(NotFound, codes="PRINCIPAL_NOT_FOUND"):
    """The principal does not exist."""


class KeyNotFound(NotFound, codes="KEY_NOT_FOUND"):
    """The key is not registered to the principal."""


class AlreadyExists(RecordRefused, codes="KEY_EXISTS NAME_EXISTS UNIT_EXISTS RELATION_EXISTS"):
    """The key, name or symbol is already in use."""


class ReferenceUsed(AlreadyExists, codes="REFERENCE_USED"):
    """The idempotency key was already used, so this call paid nothing.

    Attributes:
        original: The lookup of the record that used the key. None if the lookup failed, or if the
            error comes from `Receipt.error`.
        same_request: Whether that record has the same kind, accounts, amount and terms, or None if
            that is unknown.
    """

    original: KeyLookup | None = None
    same_request: bool | None = None

    @property
    def original_sequence(self) -> SequenceNumber | None:
        """The sequence number of the record that used the key, or None if it is unknown."""
        return None if self.original is None else self.original.sequence


class ReferenceConflict(ReferenceUsed):
    """The idempotency key was used for a different request, so this request has not been paid.

    A cross-ledger payment can find this before it sends anything. `receipt.sequence` is then 0.
    """

    same_request: bool | None = False


class AmbiguousKey(ReferenceConflict, InvalidArgument):
    """A key with several spellings, such as `007` and `7`, was used for a different request."""


class CitedNotFound(NotFound, codes="CITED_NOT_FOUND"):
    """The sequence number that the record refers to is not a payment to or from the signer."""


class DisputeNotFound(NotFound, codes="DISPUTE_NOT_FOUND"):
    """The signer has no dispute about the payment that the record refers to."""


class MandateNotFound(NotFound, codes="MANDATE_NOT_FOUND"):
    """The mandate does not exist, or the signer is not a party to it."""


class QuoteNotFound(NotFound, codes="QUOTE_NOT_FOUND"):
    """The quote is not attached to the record, and the ledger does not know it from an earlier use
    by the payer.
    """


class ClaimNotFound(NotFound, codes="CLAIM_NOT_FOUND"):
    """The claim does not exist, does not involve the signer, or was closed long ago."""


class GrantNotFound(NotFound, codes="GRANT_NOT_FOUND"):
    """The grant does not exist, or the signer is not its sponsor or recipient."""


class ListNotFound(NotFound, codes="LIST_NOT_FOUND"):
    """The list of providers, models or regions for a grant does not exist."""


class RelationNotFound(NotFound, codes="RELATION_NOT_FOUND"):
    """The signer has not declared the two principals to be related parties."""


class FundsRefused(RecordRefused, codes="AMOUNT_OVERFLOW"):
    """The account cannot pay the amount that the record requires.

    Attributes:
        needed: The required amount in minor units, or None if unknown.
        account: The account to be debited, or None if unknown.
    """

    needed: int | None = None
    account: AccountId | None = None


class InsufficientFunds(FundsRefused, codes="INSUFFICIENT_FUNDS"):
    """The account's balance is too low, even including funds on hold."""

    summary = "The balance is too low."


class FundsHeld(FundsRefused, codes="FUNDS_HELD"):
    """The account has enough funds, but some are reserved by holds."""

    retryable = True
    summary = "The balance is too low while other requests are in progress."


class CreditInUse(FundsRefused, codes="CREDIT_IN_USE"):
    """The credit limit cannot be lowered below the amount by which the account is already
    overdrawn.
    """


class MakerCannotPay(FundsRefused, codes="MAKER_CANNOT_PAY"):
    """The signer of the exchange quote has insufficient funds or has reached a spending limit."""

    retryable = True


class KeyRefused(
    RecordRefused, codes="KEY_REVOKED KEY_EXPIRED SCOPE_DENIED LAST_OWNER_KEY KEY_STATE"
):
    """The signing key is revoked, has expired, or lacks the required scope."""


class RecoveryRefused(RecordRefused, codes="RECOVERY_PENDING RECOVERY_NOT_FOUND"):
    """A key recovery cannot start because one is pending, or cannot be vetoed because none is
    pending.
    """


class AccountRefused(
    RecordRefused,
    codes="ACCOUNT_FROZEN ACCOUNT_CLOSED UNIT_MISMATCH ISSUANCE_ACCOUNT ACCOUNT_NOT_EMPTY "
    "ACCOUNT_STATE GRANT_ACCOUNT",
):
    """The account's state or unit does not allow this operation."""


class HoldRefused(
    RecordRefused,
    codes="HOLD_ENDED HOLD_TAKEN CAPTURE_LOWERED CAPTURE_EXCEEDS_HOLD EXPIRY_INVALID HOLD_MODE",
):
    """The hold's state, maximum or expiry does not allow this operation."""


class HoldExpired(HoldRefused, codes="HOLD_EXPIRED"):
    """The hold has expired."""


class ChannelRefused(RecordRefused):
    """The channel's state, deposit or key does not allow this operation."""


class QuoteRefused(RecordRefused, codes="QUOTE_EXPIRED BAD_QUOTE QUOTE_EXCEEDED"):
    """The quote has expired, is used up, or has an invalid signature."""


class MandateRefused(RecordRefused, codes="MANDATE_ENDED MANDATE_EXCEEDED"):
    """The mandate has ended, or the charge exceeds one of its caps."""


class CorrectionRefused(RecordRefused):
    """A refund, repricing or dispute was rejected."""


class CorrectionExceeds(CorrectionRefused, codes="CORRECTION_EXCEEDS"):
    """The refunds and other corrections of a payment would add up to more than the payment
    itself.
    """


class CorrectionTooLate(CorrectionRefused, codes="CORRECTION_TOO_LATE"):
    """The time limit for correcting the payment has passed, or its record was declared lost."""


class CitationsFull(CorrectionRefused, codes="CITATIONS_FULL"):
    """The block already has the maximum number of records that refer to earlier payments, such as
    refunds. Retry later.
    """

    retryable = True


class RepriceRefused(CorrectionRefused, codes="CITED_NOT_PRICED PRICE_NOT_LOWER"):
    """The payment was not priced by a rate card, or the new price is not lower."""


class DisputeRefused(
    CorrectionRefused, codes="DISPUTE_OPEN DISPUTE_ANSWERED DISPUTE_LAPSED ANSWER_EXCEEDS"
):
    """The dispute is already open, answered or expired, or the refund in the answer exceeds the
    disputed amount.
    """


class ClaimRefused(RecordRefused, codes="CLAIM_ENDED CLAIM_EXCEEDS"):
    """The claim is already paid or waived, or the amount exceeds what is owed."""


class ClaimOpen(ClaimRefused, HoldRefused, codes="CLAIM_OPEN"):
    """The account cannot place new holds because it owes the payee an unpaid claim.

    The claim must be paid or waived first.
    """


class WrongSide(
    HoldRefused,
    ChannelRefused,
    CorrectionRefused,
    ClaimRefused,
    codes="NOT_PAYEE NOT_PAYER",
):
    """The record was signed by the wrong party, such as the payer instead of the payee."""


class ChannelEnded(ChannelRefused, codes="CHANNEL_ENDED"):
    """The payment channel is closed."""


class ChannelClosing(ChannelRefused, codes="CHANNEL_CLOSING"):
    """The payment channel is closing."""


class ChannelExhausted(ChannelRefused, codes="CHANNEL_EXHAUSTED"):
    """The voucher's amount exceeds the channel's deposit.

    After a top-up, the same voucher can be redeemed.
    """

    retryable = True


class VoucherLowered(ChannelRefused, codes="VOUCHER_LOWERED"):
    """The voucher's amount is lower than the amount already redeemed."""


class BadVoucher(ChannelRefused, codes="BAD_VOUCHER"):
    """The voucher is not signed by the channel's key for this channel and amount."""


class CardRefused(
    RecordRefused,
    codes="CARD_STATE LINE_COUNT_MISMATCH LINES_ROOT_MISMATCH LINES_OVERLAP NOTICE_TOO_SHORT "
    "NOT_PROVIDER CARD_NOT_EFFECTIVE",
):
    """The rate card's state, price lines or start time do not allow this operation."""


class PriceRefused(
    RecordRefused, codes="PRICE_NOT_AGREED PRICE_MISMATCH USAGE_TOO_EARLY USAGE_TOO_OLD"
):
    """The pricing terms do not allow this usage or its time, or the usage's price differs from the
    amount in the record.
    """


class NotPriced(PriceRefused, codes="UNPRICED"):
    """The rate card has no price for the model or for a meter that was used.

    Unpriced usage is never treated as free.
    """


class NettingRefused(
    RecordRefused,
    codes="UNIT_DEFERRED UNIT_NOT_DEFERRED NOT_A_MEMBER WINDOW_STATE POSITIONS_MISMATCH "
    "MEMBER_CAN_PAY MEMBER_FAILED SETTLEMENT_TAKEN NOT_ADMITTED NETTING_FULL",
):
    """The state of the deferred unit, its netting window or the member does not allow this
    operation.
    """


class GrantRefused(RecordRefused, codes="NOT_SPONSOR GRANT_ENDED DOUBLE_SUBSIDY SELF_DECLARED"):
    """An operation on a grant was rejected.

    The grant has ended, has a different sponsor, conflicts with an exclusive grant, or has the
    wrong registrar.
    """


class LimitRefused(RecordRefused):
    """A change to a spending limit, delegation or time zone was rejected."""


class LimitWidened(LimitRefused, codes="LIMIT_WIDENED"):
    """A SPEND key tried to raise a spending limit, which requires an OWNER key."""


class ZoneRefused(LimitRefused, codes="ZONE_HORIZON ZONE_NOT_FOUND ZONE_STATE"):
    """The time zone is not found, its table of UTC offsets ends too early, or its version is
    wrong.
    """


class DelegationInvalid(LimitRefused, codes="DELEGATION_INVALID"):
    """The key delegation would form a cycle, or put more than four levels of parent keys above a
    key.
    """


class LimitExceeded(RecordRefused, codes="LIMIT_EXCEEDED"):
    """The payment would exceed a spending limit.

    Attributes:
        scope: The limit's target: KEY, ACCOUNT, PRINCIPAL, or PAYEE for one payee's holds.
        window: The period that the limit covers.
        above: For KEY, how many delegation levels above the signing key the limit is. 0 means the
            signing key itself.
        resets_in_s: Seconds until the limit resets, suitable for `Retry-After`. 0 if it never
            resets.
        resets_at_ns: When the limit resets, in Unix nanoseconds. None if it never resets.
        by_holds: Whether a retry may succeed after open holds close.
    """

    def __init__(self, refusal: Code, index: int, detail: int, receipt: Receipt) -> None:
        # Imported lazily: it loads every record kind, which `--help` does not need.
        from tallystick_ledger.results import LimitDetail  # noqa: PLC0415

        super().__init__(refusal, index, detail, receipt)
        limit = LimitDetail.decode(detail)
        self.scope, self.window, self.above = limit.target, limit.window, limit.above
        self.resets_in_s, self.by_holds = limit.resets_in_s, limit.by_holds
        resets_at_ns = receipt.timestamp_ns + index + limit.resets_in_s * NS_PER_S
        self.resets_at_ns = TimestampNs(resets_at_ns) if limit.resets_in_s else None
        said = limit_exceeded_message(limit, self.resets_at_ns)
        self.say(said, is_alone=receipt.record_count == 1)
        if limit.window is None:
            self.advice = "Give that key a limit in this unit too, with an OWNER key."
        elif self.resets_at_ns is None:
            first = "Close open holds, use" if limit.window.name == "HELD" else "Use"
            self.advice = f"{first} a smaller amount, or raise the limit with an OWNER key."


class CapExceeded(RecordRefused, codes="CAP_EXCEEDED"):
    """The principal reached a limit set by the genesis or the record format, or a unit's ceiling.

    `detail` is 1 for a ceiling.
    """

    def __init__(self, refusal: Code, index: int, detail: int, receipt: Receipt) -> None:
        super().__init__(refusal, index, detail, receipt)
        if detail == CEILING_DETAIL:
            reason = "The unit's money and credit limits would exceed its ceiling."
            self.say(reason, is_alone=receipt.record_count == 1)
            self.advice = (
                "Burn money, lower credit limits, or ask the operators for a higher ceiling."
            )


class AtomicAborted(RecordRefused, codes="ATOMIC_ABORTED"):
    """The record had no effect because another record in its atomic envelope failed.

    `detail` is the index of the record that failed.
    """


class InvalidRecord(
    RecordRefused,
    codes="UNKNOWN_KIND UNKNOWN_FLAGS RESERVED_NONZERO CONT_NOT_ALLOWED BAD_FIELD ZERO_AMOUNT "
    "SELF_TRANSFER PRINCIPAL_MISMATCH",
):
    """The record is malformed."""
