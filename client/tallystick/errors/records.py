"""The errors for records that were refused; each class names the codes that it stands for."""

from tallystick.errors.limit_messages import no_room
from tallystick.errors.refusals import Receipt, RecordRefused
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, TimestampNs
from tallystick_ledger.zones import SECOND_NS


class NotFound(RecordRefused):
    """The record names an object that does not exist or does not belong to the signer."""


class AccountNotFound(NotFound, codes="DEBIT_NOT_FOUND CREDIT_NOT_FOUND ACCOUNT_NOT_FOUND"):
    """There is no such account, or it is not the signer's."""


class UnitNotFound(NotFound, codes="UNIT_NOT_FOUND"):
    """There is no such unit, or the signer does not issue it."""


class HoldNotFound(NotFound, codes="HOLD_NOT_FOUND"):
    """The signer has no such hold, or it ended some time ago."""


class ChannelNotFound(NotFound, codes="CHANNEL_NOT_FOUND"):
    """The signer has no such channel, or it was closed some time ago."""


class CardNotFound(NotFound, codes="CARD_NOT_FOUND"):
    """There is no such published card, and the signer has no such draft."""


class NameNotFound(NotFound, codes="NAME_NOT_FOUND"):
    """There is no such model, meter, tier or region."""


class PrincipalNotFound(NotFound, codes="PRINCIPAL_NOT_FOUND"):
    """There is no such principal."""


class KeyNotFound(NotFound, codes="KEY_NOT_FOUND"):
    """The principal has no such key."""


class AlreadyExists(RecordRefused, codes="KEY_EXISTS NAME_EXISTS UNIT_EXISTS RELATION_EXISTS"):
    """A key, name or symbol is taken."""


class ReferenceUsed(AlreadyExists, codes="REFERENCE_USED"):
    """A record with the same UNIQUE reference was accepted before: probably this one."""


class CitedNotFound(NotFound, codes="CITED_NOT_FOUND"):
    """No earlier record with this sequence number paid to or from the signer."""


class DisputeNotFound(NotFound, codes="DISPUTE_NOT_FOUND"):
    """The signer has no dispute about that record."""


class MandateNotFound(NotFound, codes="MANDATE_NOT_FOUND"):
    """The signer has no such mandate."""


class QuoteNotFound(NotFound, codes="QUOTE_NOT_FOUND"):
    """The payer has not redeemed this quote before, and it was not sent along."""


class ClaimNotFound(NotFound, codes="CLAIM_NOT_FOUND"):
    """The signer has no such claim and owes none, or it ended some time ago."""


class GrantNotFound(NotFound, codes="GRANT_NOT_FOUND"):
    """The signer neither gave nor received such a grant."""


class ListNotFound(NotFound, codes="LIST_NOT_FOUND"):
    """There is no such list."""


class RelationNotFound(NotFound, codes="RELATION_NOT_FOUND"):
    """The signer states no relation between these two."""


class FundsRefused(RecordRefused, codes="AMOUNT_OVERFLOW"):
    """The account cannot pay what the record asks for.

    Attributes:
        needed: The amount, in the unit's smallest step; None if the SDK does not know it.
        account: The account that was to pay; None likewise.
    """

    needed: int | None = None
    account: AccountId | None = None


class InsufficientFunds(FundsRefused, codes="INSUFFICIENT_FUNDS"):
    """The balance is too low, even counting what is on hold."""

    summary = "The balance is too low."


class FundsHeld(FundsRefused, codes="FUNDS_HELD"):
    """The balance is sufficient, but part of it is on hold."""

    retryable = True
    summary = "The balance is too low while other requests run."


class CreditInUse(FundsRefused, codes="CREDIT_IN_USE"):
    """The account already uses more than the new credit limit."""


class MakerCannotPay(FundsRefused, codes="MAKER_CANNOT_PAY"):
    """The maker of the exchange quote has too little money, or its limits have no room."""

    retryable = True


class KeyRefused(
    RecordRefused, codes="KEY_REVOKED KEY_EXPIRED SCOPE_DENIED LAST_OWNER_KEY KEY_STATE"
):
    """The signing key may not do this: it was revoked, has expired, or has another scope."""


class RecoveryRefused(RecordRefused, codes="RECOVERY_PENDING RECOVERY_NOT_FOUND"):
    """A recovery of the principal is already pending, or there is none to veto."""


class AccountRefused(
    RecordRefused,
    codes="ACCOUNT_FROZEN ACCOUNT_CLOSED UNIT_MISMATCH ISSUANCE_ACCOUNT ACCOUNT_NOT_EMPTY "
    "ACCOUNT_STATE GRANT_ACCOUNT",
):
    """The account's state or unit does not allow this."""


class HoldRefused(
    RecordRefused, codes="HOLD_ENDED CAPTURE_LOWERED CAPTURE_EXCEEDS_HOLD EXPIRY_INVALID HOLD_MODE"
):
    """The hold's state, maximum or times do not allow this."""


class HoldExpired(HoldRefused, codes="HOLD_EXPIRED"):
    """The hold has expired."""


class ChannelRefused(RecordRefused):
    """The channel's state, deposit or key does not allow this."""


class QuoteRefused(RecordRefused, codes="QUOTE_EXPIRED BAD_QUOTE QUOTE_EXCEEDED"):
    """The quote has expired, is used up, or its signature is not valid."""


class MandateRefused(RecordRefused, codes="MANDATE_ENDED MANDATE_EXCEEDED"):
    """The mandate has ended, or the charge is above one of its caps."""


class CorrectionRefused(RecordRefused):
    """The payment, or earlier corrections of it, do not allow this correction."""


class CorrectionExceeds(CorrectionRefused, codes="CORRECTION_EXCEEDS"):
    """The amount exceeds what is left of the payment; all its corrections count together."""


class CorrectionTooLate(CorrectionRefused, codes="CORRECTION_TOO_LATE"):
    """The record is too old to be corrected."""


class CitationsFull(CorrectionRefused, codes="CITATIONS_FULL"):
    """The block already cites as many records as it may; another block has room."""

    retryable = True


class RepriceRefused(CorrectionRefused, codes="CITED_NOT_PRICED PRICE_NOT_LOWER"):
    """No card priced the record, or after corrections it cost no more than the new price."""


class DisputeRefused(
    CorrectionRefused, codes="DISPUTE_OPEN DISPUTE_ANSWERED DISPUTE_LAPSED ANSWER_EXCEEDS"
):
    """The record is already disputed, or the dispute was answered, lapsed, or is about less."""


class ClaimRefused(RecordRefused, codes="CLAIM_ENDED CLAIM_EXCEEDS"):
    """The claim was already paid or waived, or less of it is left."""


class ClaimOpen(ClaimRefused, HoldRefused, codes="CLAIM_OPEN"):
    """The payee has an open claim against the account: no new hold before it is paid or waived."""


class WrongSide(
    HoldRefused,
    ChannelRefused,
    CorrectionRefused,
    ClaimRefused,
    codes="NOT_PAYEE NOT_PAYER",
):
    """Only the other side, payer or payee, may do this."""


class ChannelEnded(ChannelRefused, codes="CHANNEL_ENDED"):
    """The channel is closed."""


class ChannelClosing(ChannelRefused, codes="CHANNEL_CLOSING"):
    """The payer is closing the channel."""


class ChannelExhausted(ChannelRefused, codes="CHANNEL_EXHAUSTED"):
    """The deposit is used up. After a top-up, the same voucher can be redeemed again."""

    retryable = True


class VoucherLowered(ChannelRefused, codes="VOUCHER_LOWERED"):
    """A voucher with a higher total was already redeemed."""


class BadVoucher(ChannelRefused, codes="BAD_VOUCHER"):
    """The voucher has no valid signature of the channel's key for this channel and amount."""


class CardRefused(
    RecordRefused,
    codes="CARD_STATE LINE_COUNT_MISMATCH LINES_ROOT_MISMATCH LINES_OVERLAP NOTICE_TOO_SHORT "
    "NOT_PROVIDER CARD_NOT_EFFECTIVE",
):
    """The card's state, lines or time do not allow this."""


class PriceRefused(RecordRefused, codes="PRICE_NOT_AGREED PRICE_MISMATCH"):
    """The usage was not agreed, or costs another amount than the record says."""


class NotPriced(PriceRefused, codes="UNPRICED"):
    """The card has no price for the model or for a meter that was used, which is not free then."""


class NettingRefused(
    RecordRefused,
    codes="UNIT_DEFERRED UNIT_NOT_DEFERRED NOT_A_MEMBER WINDOW_STATE POSITIONS_MISMATCH "
    "MEMBER_CAN_PAY MEMBER_FAILED SETTLEMENT_TAKEN NOT_ADMITTED NETTING_FULL",
):
    """The state of the unit, window, positions or member does not allow this."""


class GrantRefused(RecordRefused, codes="NOT_SPONSOR GRANT_ENDED DOUBLE_SUBSIDY SELF_DECLARED"):
    """The grant has ended or is another's, its exclusivity is taken, or its registrar is wrong."""


class LimitRefused(RecordRefused):
    """The limit cannot be set, or the key not be delegated, like that."""


class LimitWidened(LimitRefused, codes="LIMIT_WIDENED"):
    """A SPEND key may only narrow a limit: name less, or sign with an OWNER key."""


class ZoneRefused(LimitRefused, codes="ZONE_HORIZON ZONE_NOT_FOUND ZONE_STATE"):
    """There is no such time zone, its table ends too early, or its version is wrong."""


class DelegationInvalid(LimitRefused, codes="DELEGATION_INVALID"):
    """The key would be above itself, or have more than four keys above it."""


class LimitExceeded(RecordRefused, codes="LIMIT_EXCEEDED"):
    """A limit has no room for the amount.

    Attributes:
        scope: What it limits: KEY, ACCOUNT, PRINCIPAL, or PAYEE for what a payee has on hold.
        window: The period that it counts.
        above: With KEY: how many keys above the signer's it is; 0 for the signer's own.
        resets_in_s: Seconds until its window ends, as for `Retry-After`; 0 if it does not end.
        resets_at_ns: The same as a time, nanoseconds since 1970; None if it does not end.
        by_holds: Whether there may be room when open holds end; known since rules version 3.
    """

    def __init__(self, refusal: Code, index: int, detail: int, receipt: Receipt) -> None:
        # This loads all kinds of records, which `--help` does not need.
        from tallystick_ledger.results import LimitDetail  # noqa: PLC0415

        super().__init__(refusal, index, detail, receipt)
        limit = LimitDetail.decode(detail)
        self.scope, self.window, self.above = limit.target, limit.window, limit.above
        self.resets_in_s, self.by_holds = limit.resets_in_s, limit.by_holds
        resets_at_ns = receipt.timestamp_ns + index + limit.resets_in_s * SECOND_NS
        self.resets_at_ns = TimestampNs(resets_at_ns) if limit.resets_in_s else None
        said = no_room(limit, self.resets_at_ns)
        self.say(said, is_alone=receipt.record_count == 1)


class CapExceeded(RecordRefused, codes="CAP_EXCEEDED"):
    """The principal has reached a cap of the genesis or the format."""


class AtomicAborted(RecordRefused, codes="ATOMIC_ABORTED"):
    """The record was undone, because the one with the index `detail` failed."""


class InvalidRecord(
    RecordRefused,
    codes="UNKNOWN_KIND UNKNOWN_FLAGS RESERVED_NONZERO CONT_NOT_ALLOWED BAD_FIELD ZERO_AMOUNT "
    "SELF_TRANSFER PRINCIPAL_MISMATCH",
):
    """The record itself is not valid."""
