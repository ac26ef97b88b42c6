"""The rules for REFUND, DISPUTE, DISPUTE_ANSWER and REPRICE.

Each cites a TRANSFER, CAPTURE, METER or VOUCHER payment in an earlier block, which is looked up in
the log (`citations`). The state tracks the total refunded, which can never exceed the payment. The
parts that grants paid are refunded to those grants. Source: semantics.md section 3.
"""

from dataclasses import dataclass, replace
from typing import Final

from tallystick_ledger.cited_payments import Citation
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    Amount,
    CardId,
    GrantId,
    HoldId,
    PrincipalId,
    SequenceNumber,
    TimestampNs,
    grant_account,
)
from tallystick_ledger.limits import CORRECTION_WINDOW_NS, MIN_DISPUTE_NS
from tallystick_ledger.records import Dispute, DisputeAnswer, Group, Refund, Reprice
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.spec import amounts, card_pricing
from tallystick_ledger.spec.accounts import check_credit_room, check_funds, check_open, post
from tallystick_ledger.spec.grant_shares import split
from tallystick_ledger.spec.netting import is_at_dispute_limit
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import (
    RecordContext,
    check_key_and_scope,
    check_reference,
    check_reference_cap,
    remember_reference,
)
from tallystick_ledger.spec.spending import check_returns, count
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    AccountFlags,
    AccountRow,
    CorrectionRow,
    DisputeRow,
    DisputeStatus,
)

_NOTHING: Final = Amount(0)
_NO_ORIGIN: Final = HoldId(NO_ID)
_NO_CARD: Final = CardId(NO_ID)


@dataclass(frozen=True, slots=True)
class _RefundShare:
    """The part of a refund that goes to one account: the payer's or a grant's."""

    account: AccountId
    grant: GrantId
    amount: Amount


def refund(state: State, place: RecordContext, record: Refund) -> list[Effect]:
    """Executes REFUND, which returns all or part of a cited payment.

    Returns:
        One REFUND effect for each account that receives money.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; REFERENCE_USED; CITED_NOT_FOUND,
            CITATIONS_FULL, NOT_PAYEE; CORRECTION_TOO_LATE; ACCOUNT_CLOSED, ACCOUNT_FROZEN for the
            payee's account, ACCOUNT_CLOSED for the payer's; CORRECTION_EXCEEDS; CAP_EXCEEDED for
            corrected records or references; LIMIT_EXCEEDED, ZONE_HORIZON; INSUFFICIENT_FUNDS or
            FUNDS_HELD; AMOUNT_OVERFLOW.
    """
    amount = Amount(record.amount)
    check_key_and_scope(state, place, record)
    check_reference(state, place, Group.CORRECTION, record.reference, unique=record.unique)
    cited = _cited_payment(state, place, record.cited)
    payer = state.accounts[cited.payer_account]
    payee = state.accounts[cited.payee_account]
    require(payee.owner == place.principal, Code.NOT_PAYEE)
    _check_window(cited, place.timestamp_ns)
    _check_can_refund(payer, payee)
    row = _correction_row(state, cited)
    require(row.corrected + amount <= row.amount, Code.CORRECTION_EXCEEDS)
    _check_correction_cap(state, row, payee.owner)
    check_reference_cap(state, place, unique=record.unique)
    effects = _post_refund(state, place, cited, row, amount, Cause.REFUND)
    remember_reference(state, place, Group.CORRECTION, record.reference, unique=record.unique)
    return effects


def dispute(state: State, place: RecordContext, record: Dispute) -> list[Effect]:
    """Executes DISPUTE, which opens a dispute over a cited payment.

    No money moves until the payee responds.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CITED_NOT_FOUND, CITATIONS_FULL, NOT_PAYER;
            CORRECTION_TOO_LATE; ACCOUNT_CLOSED for the payer's account; DISPUTE_OPEN;
            CORRECTION_EXCEEDS; EXPIRY_INVALID; CAP_EXCEEDED for disputes.
    """
    amount = Amount(record.amount)
    check_key_and_scope(state, place, record)
    cited = _cited_payment(state, place, record.cited)
    payer = state.accounts[cited.payer_account]
    require(payer.owner == place.principal, Code.NOT_PAYER)
    _check_window(cited, place.timestamp_ns)
    require(not payer.flags & AccountFlags.CLOSED, Code.ACCOUNT_CLOSED)
    before = state.disputes.get(cited.sequence_number)
    is_open = before is not None and before.is_open_at(place.timestamp_ns)
    require(not is_open, Code.DISPUTE_OPEN)
    corrected = _correction_row(state, cited).corrected
    require(corrected + amount <= cited.amount, Code.CORRECTION_EXCEEDS)
    earliest_ns = place.timestamp_ns + MIN_DISPUTE_NS
    latest_ns = cited.timestamp_ns + CORRECTION_WINDOW_NS
    require(earliest_ns <= record.deadline_ns <= latest_ns, Code.EXPIRY_INVALID)
    if before is None:
        count = state.disputes.count(place.principal)
        require(count < state.genesis.caps.references, Code.CAP_EXCEEDED)

    was_rejected = state.rules.disputes_hold_once and _was_rejected(before)
    state.put_dispute(
        DisputeRow(
            cited=cited.sequence_number,
            cited_at_ns=cited.timestamp_ns,
            payer_account=cited.payer_account,
            payee_account=cited.payee_account,
            amount=cited.amount,
            disputed=amount,
            accepted=_NOTHING,
            deadline_ns=record.deadline_ns,
            opened_at_ns=place.timestamp_ns,
            answered_at_ns=TimestampNs(0),
            reason=record.reason,
            status=DisputeStatus.OPEN,
            rolled=before is not None and before.rolled,
            repeated=was_rejected or is_at_dispute_limit(state, payer, cited.sequence_number),
        )
    )
    return []


def _was_rejected(before: DisputeRow | None) -> bool:
    """Returns whether an earlier dispute over the same payment was rejected or lapsed."""
    if before is None:
        return False
    return before.repeated or before.status is not DisputeStatus.ACCEPTED


def dispute_answer(state: State, place: RecordContext, record: DisputeAnswer) -> list[Effect]:
    """Executes DISPUTE_ANSWER, which refunds the accepted amount or rejects the dispute.

    Returns:
        One DISPUTE effect for each account that receives money.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; DISPUTE_NOT_FOUND, NOT_PAYEE,
            CITATIONS_FULL; DISPUTE_ANSWERED, DISPUTE_LAPSED, ANSWER_EXCEEDS; for a non-zero amount:
            ACCOUNT_CLOSED, ACCOUNT_FROZEN for the payee's account, ACCOUNT_CLOSED for the payer's;
            CORRECTION_EXCEEDS; CAP_EXCEEDED for corrected records; LIMIT_EXCEEDED, ZONE_HORIZON;
            INSUFFICIENT_FUNDS or FUNDS_HELD; AMOUNT_OVERFLOW.
    """
    amount = Amount(record.amount)
    check_key_and_scope(state, place, record)
    asked = require_row(state.disputes.get(record.cited), Code.DISPUTE_NOT_FOUND)
    payer = state.accounts[asked.payer_account]
    payee = state.accounts[asked.payee_account]
    require(place.principal in (payer.owner, payee.owner), Code.DISPUTE_NOT_FOUND)
    require(payee.owner == place.principal, Code.NOT_PAYEE)
    cited = require_row(place.citations.get(record.cited), Code.CITATIONS_FULL)
    require(asked.status is DisputeStatus.OPEN, Code.DISPUTE_ANSWERED)
    require(asked.is_open_at(place.timestamp_ns), Code.DISPUTE_LAPSED)
    require(amount <= asked.disputed, Code.ANSWER_EXCEEDS)
    answered = replace(asked, answered_at_ns=place.timestamp_ns)
    if amount == _NOTHING:
        state.put_dispute(replace(answered, status=DisputeStatus.REJECTED))
        return []
    _check_can_refund(payer, payee)
    row = _correction_row(state, cited)
    require(row.corrected + amount <= row.amount, Code.CORRECTION_EXCEEDS)
    _check_correction_cap(state, row, payee.owner)
    effects = _post_refund(state, place, cited, row, amount, Cause.DISPUTE)
    state.put_dispute(replace(answered, status=DisputeStatus.ACCEPTED, accepted=amount))
    return effects


def reprice(state: State, place: RecordContext, record: Reprice) -> list[Effect]:
    """Executes REPRICE, which refunds the amount paid above the new price.

    Returns:
        One REPRICE effect, naming the rate card, for each account that receives money.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CITED_NOT_FOUND, CITATIONS_FULL, NOT_PAYEE;
            CARD_NOT_FOUND; CORRECTION_TOO_LATE; CITED_NOT_PRICED; ACCOUNT_CLOSED, ACCOUNT_FROZEN
            for the payee's account, ACCOUNT_CLOSED for the payer's; NOT_PROVIDER, UNIT_MISMATCH;
            UNPRICED, PRICE_MISMATCH; PRICE_NOT_LOWER; CAP_EXCEEDED for corrected records;
            LIMIT_EXCEEDED, ZONE_HORIZON; INSUFFICIENT_FUNDS or FUNDS_HELD; AMOUNT_OVERFLOW.
    """
    check_key_and_scope(state, place, record)
    cited = _cited_payment(state, place, record.cited)
    payer = state.accounts[cited.payer_account]
    payee = state.accounts[cited.payee_account]
    require(payee.owner == place.principal, Code.NOT_PAYEE)
    card = card_pricing.published_card(state, record.card)
    _check_window(cited, place.timestamp_ns)
    require(cited.card != NO_ID, Code.CITED_NOT_PRICED)
    _check_can_refund(payer, payee)
    card_pricing.check_owner(card, payee)
    at_ns = cited.timestamp_ns
    card_pricing.check_amount(state, card, record.model, record.usage, at_ns, record.amount)
    row = _correction_row(state, cited)
    back = _reprice_refund(row, record.amount)
    _check_correction_cap(state, row, payee.owner)
    return _post_refund(state, place, cited, row, back, Cause.REPRICE, record.card)


def _reprice_refund(row: CorrectionRow, repriced: int) -> Amount:
    """Returns the refund needed to bring a payment down to the price `repriced`.

    Raises:
        Refused: PRICE_NOT_LOWER if there is nothing to refund.
    """
    back = row.amount - row.corrected - repriced
    require(back > 0, Code.PRICE_NOT_LOWER)
    return Amount(back)


def _cited_payment(state: State, place: RecordContext, sequence_number: SequenceNumber) -> Citation:
    """Returns a cited payment of which the signer is the payer or the payee.

    Other signers get CITED_NOT_FOUND, as do records that paid nothing or are not in an earlier
    block.
    """
    citations = place.citations
    require(sequence_number < citations.first_sequence, Code.CITED_NOT_FOUND)
    cited = require_row(citations.get(sequence_number), Code.CITATIONS_FULL)
    require(cited.amount > 0, Code.CITED_NOT_FOUND)
    accounts = (cited.payer_account, cited.payee_account)
    owners = [state.accounts[account].owner for account in accounts]
    require(place.principal in owners, Code.CITED_NOT_FOUND)
    return cited


def _check_window(cited: Citation, timestamp_ns: TimestampNs) -> None:
    is_in_time = timestamp_ns <= cited.timestamp_ns + CORRECTION_WINDOW_NS
    require(is_in_time, Code.CORRECTION_TOO_LATE)


def _check_can_refund(payer: AccountRow, payee: AccountRow) -> None:
    """Checks that the payee's account is usable and the payer's is not closed.

    A frozen payer can still receive refunds.
    """
    check_open(payee)
    require(not payer.flags & AccountFlags.CLOSED, Code.ACCOUNT_CLOSED)


def _correction_row(state: State, cited: Citation) -> CorrectionRow:
    """Returns the row that tracks a payment's refunds, or a new row if it has none yet."""
    row = CorrectionRow(
        cited=cited.sequence_number,
        cited_at_ns=cited.timestamp_ns,
        payer_account=cited.payer_account,
        payee_account=cited.payee_account,
        amount=cited.amount,
        corrected=_NOTHING,
    )
    return state.corrections.get(cited.sequence_number) or row


def _check_correction_cap(state: State, row: CorrectionRow, payee: PrincipalId) -> None:
    if row.corrected == _NOTHING:
        count = state.corrections.count(payee)
        require(count < state.genesis.caps.references, Code.CAP_EXCEEDED)


def _split_refund(
    state: State, cited: Citation, row: CorrectionRow, amount: Amount
) -> list[_RefundShare]:
    """Splits a refund proportionally between the payer and the grants that paid."""
    legs = [leg.amount for leg in cited.legs]
    before = split(row.corrected, legs, cited.amount)
    after = split(row.corrected + amount, legs, cited.amount)
    steps = [now - so_far for now, so_far in zip(after, before, strict=True)]
    parts = [_RefundShare(cited.payer_account, GrantId(NO_ID), Amount(amount - sum(steps)))]
    for leg, step in zip(cited.legs, steps, strict=True):
        parts.append(_RefundShare(_grant_refund_account(state, leg.grant), leg.grant, Amount(step)))
    return [part for part in parts if part.amount > 0]


def _grant_refund_account(state: State, grant_id: GrantId) -> AccountId:
    """Returns the account that receives a grant's part of a refund: the grant's own, or the
    sponsor's if the grant has ended.
    """
    grant = state.grants[grant_id]
    return grant_account(grant_id) if grant.is_open else grant.pool_account


def _check_room(state: State, parts: list[_RefundShare]) -> None:
    """Checks that no account overflows when it receives its parts of a refund.

    Several parts may go to the same pool account.
    """
    totals = dict.fromkeys((part.account for part in parts), 0)
    for part in parts:
        totals[part.account] += part.amount
    for account, total in totals.items():
        check_credit_room(state.accounts[account], Amount(total))


def _post_refund(
    state: State,
    place: RecordContext,
    cited: Citation,
    row: CorrectionRow,
    amount: Amount,
    cause: Cause,
    card: CardId = _NO_CARD,
) -> list[Effect]:
    """Checks limits and funds, posts a refund and records it against the payment.

    Raises:
        Refused: LIMIT_EXCEEDED, ZONE_HORIZON; INSUFFICIENT_FUNDS or FUNDS_HELD; AMOUNT_OVERFLOW.
    """
    payee = state.accounts[row.payee_account]
    counting = check_returns(state, place, payee, amount)
    check_funds(payee, amount)
    parts = _split_refund(state, cited, row, amount)
    _check_room(state, parts)

    count(state, counting, amount)
    effects = []
    for part in parts:
        post(state, row.payee_account, part.account, part.amount)
        effects.append(
            Effect(
                cause=cause,
                record_index=place.index,
                debit_account=row.payee_account,
                credit_account=part.account,
                amount=part.amount,
                origin=_NO_ORIGIN,
                card=card,
                grant=part.grant,
            )
        )
    state.put_correction(replace(row, corrected=amounts.add(row.corrected, amount)))
    return effects
