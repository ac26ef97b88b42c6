"""The rules for EXTEND, TAKE, CAPTURE and RELEASE, and the expiry of holds.

A hold is open from its RESERVE (`reserving`) until a final CAPTURE, a RELEASE or its expiry. While
it is open, its remainder (maximum - captured) counts in the payee's credits_pending, and in the
debits_pending of the payer and of any grants (`grant_shares`). Captures are cumulative. Source:
semantics.md 1 and 3.
"""

from dataclasses import replace
from typing import Final

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import Amount, HoldId, QuoteId, TimestampNs
from tallystick_ledger.limits import MIN_HOLD_NS
from tallystick_ledger.records import (
    Capture,
    Extend,
    Release,
    ReserveMode,
    Take,
)
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.spec import amounts, card_pricing, debts, grant_shares, mandates, quotes
from tallystick_ledger.spec.accounts import (
    add_pending,
    check_credit_room,
    check_funds,
    check_not_suspended_self_payment,
    check_open,
)
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import (
    RecordContext,
    check_key_and_scope,
)
from tallystick_ledger.spec.spending import check_limits, count, reduce_held_usage
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    DestinationRow,
    HoldRow,
    HoldStatus,
    MandateRow,
    QuoteRow,
    Share,
)

_ENDED_BY_PAYEE: Final = (HoldStatus.CAPTURED, HoldStatus.RELEASED)


def extend(state: State, place: RecordContext, record: Extend) -> list[Effect]:
    """Executes EXTEND, which raises a hold's maximum or postpones its expiry.

    Returns:
        An INCREASE effect for each funding source, if grants reserve a part of the increase.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; HOLD_NOT_FOUND, NOT_PAYER, NOT_PAYEE,
            MANDATE_NOT_FOUND; HOLD_MODE for a cross-ledger hold; HOLD_ENDED, HOLD_EXPIRED;
            MANDATE_ENDED; for the payer's, then for the payee's account: ACCOUNT_CLOSED,
            ACCOUNT_FROZEN; EXPIRY_INVALID; MANDATE_EXCEEDED; with a quote BAD_QUOTE, QUOTE_EXPIRED,
            QUOTE_EXCEEDED; ZONE_HORIZON, LIMIT_EXCEEDED, CAP_EXCEEDED; INSUFFICIENT_FUNDS or
            FUNDS_HELD; AMOUNT_OVERFLOW for the maximum or the payee's account.
    """
    additional = Amount(record.additional)
    check_key_and_scope(state, place, record)
    hold, mandate = _hold_to_extend(state, place, record)
    require(hold.hold not in state.destinations, Code.HOLD_MODE)
    _check_open_and_not_due(hold, place.timestamp_ns)
    if mandate is not None:
        require(not mandate.is_over(place.timestamp_ns), Code.MANDATE_ENDED)
    payer = state.accounts[hold.payer_account]
    payee = state.accounts[hold.payee_account]
    check_open(payer)
    check_open(payee)
    if record.expires_at_ns:
        earliest_ns = max(hold.expires_at_ns, place.timestamp_ns + MIN_HOLD_NS)
        latest_ns = hold.created_at_ns + state.genesis.hold_max_lifetime_ns
        require(earliest_ns <= record.expires_at_ns <= latest_ns, Code.EXPIRY_INVALID)
    if mandate is not None:
        mandates.check_lifetime(place, mandate, record.expires_at_ns)
        mandates.check_covers(mandate, additional, hold.maximum)
    quote = _hold_quote(state, hold) if additional else None
    if quote is not None:
        quotes.check_key(state, place, quote)
        quotes.check_not_expired(place, quote)
        quotes.check_covers(quote, additional)
    counting = check_limits(state, place, payer, additional, pin=hold.hold, payee=payee.account)
    increases = grant_shares.share_increases(state, hold, additional, place.timestamp_ns)
    own = Amount(additional - sum(increases))
    check_funds(payer, own)
    require(amounts.fits(hold.maximum + additional), Code.AMOUNT_OVERFLOW)
    require(amounts.fits(payee.credits_pending + additional), Code.AMOUNT_OVERFLOW)

    count(state, counting, additional, pin=hold.hold)
    add_pending(state, hold.payer_account, hold.payee_account, own)
    maximum = amounts.add(hold.maximum, additional)
    expires_at_ns = record.expires_at_ns or hold.expires_at_ns
    hold = replace(hold, maximum=maximum, expires_at_ns=expires_at_ns)
    state.put_hold(hold)
    if mandate is not None:
        mandates.consume_cap(state, mandate, additional)
    if quote is not None:
        quotes.redeem(state, quote, additional)
    return grant_shares.reserve_increases(state, place.index, hold, own, increases)


def take(state: State, place: RecordContext, record: Take) -> list[Effect]:
    """Executes TAKE, with which the payee claims a hold for one call.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; HOLD_NOT_FOUND, NOT_PAYEE; HOLD_MODE for a
            cross-ledger hold; HOLD_ENDED, HOLD_EXPIRED; ACCOUNT_CLOSED, ACCOUNT_FROZEN for the
            payee's account; HOLD_TAKEN.
    """
    check_key_and_scope(state, place, record)
    hold = _hold_of_payee(state, place, record.hold)
    require(hold.hold not in state.destinations, Code.HOLD_MODE)
    _check_open_and_not_due(hold, place.timestamp_ns)
    check_open(state.accounts[hold.payee_account])
    require(not hold.is_taken and hold.captured == 0, Code.HOLD_TAKEN)

    state.put_hold(replace(hold, is_taken=True))
    return []


def capture(state: State, place: RecordContext, record: Capture) -> list[Effect]:
    """Executes CAPTURE, which charges a hold up to a total. A FINAL capture closes the hold.

    Returns:
        CAPTURE effects per funding source, the payer's first, if anything is newly paid; a CLAIM
        effect for any new debt; and RELEASE effects for any remainder that FINAL releases. A replay
        after the hold has closed has no effects.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; HOLD_NOT_FOUND, NOT_PAYEE; HOLD_MODE;
            HOLD_ENDED, HOLD_EXPIRED; ACCOUNT_CLOSED, ACCOUNT_FROZEN for the payee's account;
            ACCOUNT_FROZEN if a suspended source has the same owner; with usage PRICE_NOT_AGREED,
            UNPRICED, PRICE_MISMATCH; CAPTURE_LOWERED, CAPTURE_EXCEEDS_HOLD; INSUFFICIENT_FUNDS, as
            mandates allow no debt; CAP_EXCEEDED for claims; AMOUNT_OVERFLOW.
    """
    check_key_and_scope(state, place, record)
    hold = _hold_of_payee(state, place, record.hold)
    terms = state.terms.get(hold.hold)
    require((terms is None) == (record.usage is None), Code.HOLD_MODE)
    crossing = _named_destination(state, hold, record)
    amount = (
        Amount(record.amount)
        if terms is None
        else card_pricing.billed_amount(hold, terms, record.amount)
    )
    charged = debts.total_charged(hold, terms)
    is_late = debts.allows_late_capture(state, hold, terms, final=record.final)
    is_same = amount == charged and (crossing is None or crossing.delivered == record.delivered)
    if is_same and (is_late or hold.status is HoldStatus.CAPTURED):
        if is_late:
            _close_expired(state, hold, HoldStatus.CAPTURED)
        return []
    if is_late:
        debts.check_grace(state, hold, place.timestamp_ns)
    else:
        _check_open_and_not_due(hold, place.timestamp_ns)
    payee = state.accounts[hold.payee_account]
    check_open(payee)
    for source in grant_shares.funding_accounts(state, hold):
        check_not_suspended_self_payment(state, source, payee)
    if terms is not None and record.usage is not None:
        card_pricing.check_price(state, hold, terms, record.usage, record.amount)
    require(amount >= charged, Code.CAPTURE_LOWERED)
    require(amount <= debts.charge_limit(hold, terms), Code.CAPTURE_EXCEEDS_HOLD)
    step = amounts.subtract(amount, charged)
    late = (
        grant_shares.late_shares(state, hold, step, amount, place.timestamp_ns) if is_late else []
    )
    parts = debts.split(state, hold, step, Amount(sum(share.maximum for share in late)))
    may_owe = hold.hold not in state.mandated_holds
    require(parts.claimed == 0 or may_owe, Code.INSUFFICIENT_FUNDS)
    debts.check_claim_cap(state, hold, parts.claimed)
    check_credit_room(payee, parts.posted)

    effects = _pay(state, place, hold, parts, late)
    if crossing is not None:
        state.destinations.put(hold.hold, replace(crossing, delivered=record.delivered))
    if is_late:
        _close_expired(state, hold, HoldStatus.CAPTURED)
    elif record.final:
        effects += _close_by_payee(state, place, hold.hold, HoldStatus.CAPTURED)
    return effects


def release(state: State, place: RecordContext, record: Release) -> list[Effect]:
    """Executes RELEASE, which closes a hold and releases its remainder.

    Returns:
        One RELEASE effect for each funding source with a non-zero remainder.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; HOLD_NOT_FOUND, NOT_PAYEE; HOLD_ENDED,
            HOLD_EXPIRED.
    """
    check_key_and_scope(state, place, record)
    hold = _hold_of_payee(state, place, record.hold)
    is_payable = debts.allows_late_capture(state, hold, state.terms.get(hold.hold), final=True)
    if is_payable and state.rules.expired_holds_close:
        _close_expired(state, hold, HoldStatus.RELEASED)
        return []
    _check_open_and_not_due(hold, place.timestamp_ns)

    return _close_by_payee(state, place, hold.hold, HoldStatus.RELEASED)


def sweep(
    state: State, timestamp_ns: TimestampNs, index: int, limit: int
) -> tuple[int, list[Effect]]:
    """Expires up to `limit` holds that are due and returns their count and effects.

    Holds expire in order of (expires_at_ns, id), before the record at `index` runs. Each yields one
    EXPIRY effect for the payer's remainder, even if it is 0, followed by the effects for grants
    from `shares.release_shares`.
    """
    effects: list[Effect] = []
    for swept in range(limit):
        hold = state.expiring_holds.first()
        if hold is None or hold.expires_at_ns > timestamp_ns:
            return swept, effects
        effects += _close_hold(state, Cause.EXPIRY, index, hold, HoldStatus.EXPIRED, timestamp_ns)
    return limit, effects


def _pay(
    state: State, place: RecordContext, hold: HoldRow, parts: debts.Split, late: list[Share]
) -> list[Effect]:
    """Posts a checked capture. `late` has the grants' parts if the hold has expired."""
    terms = state.terms.get(hold.hold)
    effects: list[Effect] = []
    if parts.pinned > 0:
        captured = amounts.add(hold.captured, parts.pinned)
        effects = grant_shares.pay_hold(state, place.index, hold, captured, place.timestamp_ns)
        hold = state.holds[hold.hold]
        reduce_held_usage(state, hold.hold, amounts.subtract(hold.maximum, hold.captured))
    debts.charge_overrun(state, hold, parts)
    if parts.available > 0 or late:
        effects = grant_shares.add_overrun(place.index, hold, effects, parts.available)
        effects += grant_shares.pay_late(state, place.index, hold, late)
    effects = [replace(effect, card=card_pricing.pricing_card_id(terms)) for effect in effects]
    return effects + debts.add_claim(state, place, hold, parts.claimed)


def _named_destination(state: State, hold: HoldRow, record: Capture) -> DestinationRow | None:
    """Returns the hold's destination row if the capture names the same destination.

    Returns None if the capture names no destination: any FLAT hold can be captured without one.

    Raises:
        Refused: HOLD_MODE if the destination differs, or the hold was already captured without it.
    """
    if record.destination is None:
        return None
    row = require_row(state.destinations.get(hold.hold), Code.HOLD_MODE)
    require(row.destination == record.destination, Code.HOLD_MODE)
    require(row.delivered != 0 or hold.captured == 0, Code.HOLD_MODE)
    return row


def _hold_quote(state: State, hold: HoldRow) -> QuoteRow | None:
    if hold.mode is not ReserveMode.QUOTE:
        return None
    return state.quotes[QuoteId(state.terms[hold.hold].card)]


def _hold_to_extend(
    state: State, place: RecordContext, record: Extend
) -> tuple[HoldRow, MandateRow | None]:
    """Returns the hold that the signer may extend, and its mandate if it has one.

    Raises:
        Refused: The codes of `_hold_of_payer`, and NOT_PAYEE for a hold under a mandate. For a
            mandated record, the codes of `_hold_of_payee`, and MANDATE_NOT_FOUND.
    """
    if record.is_mandated:
        hold = _hold_of_payee(state, place, record.hold)
        return hold, require_row(mandates.hold_mandate(state, hold.hold), Code.MANDATE_NOT_FOUND)
    hold = _hold_of_payer(state, place, record.hold)
    require(hold.hold not in state.mandated_holds, Code.NOT_PAYEE)
    return hold, None


def _hold_of_payee(state: State, place: RecordContext, hold_id: HoldId) -> HoldRow:
    """Returns a hold of which the signer is the payee."""
    hold = _hold_of_party(state, place, hold_id)
    require(state.accounts[hold.payee_account].owner == place.principal, Code.NOT_PAYEE)
    return hold


def _hold_of_payer(state: State, place: RecordContext, hold_id: HoldId) -> HoldRow:
    """Returns a hold of which the signer is the payer."""
    hold = _hold_of_party(state, place, hold_id)
    require(state.accounts[hold.payer_account].owner == place.principal, Code.NOT_PAYER)
    return hold


def _hold_of_party(state: State, place: RecordContext, hold_id: HoldId) -> HoldRow:
    hold = require_row(state.holds.get(hold_id), Code.HOLD_NOT_FOUND)
    parties = (hold.payer_account, hold.payee_account)
    owners = [state.accounts[account].owner for account in parties]
    require(place.principal in owners, Code.HOLD_NOT_FOUND)
    return hold


def _check_open_and_not_due(hold: HoldRow, timestamp_ns: TimestampNs) -> None:
    require(hold.status not in _ENDED_BY_PAYEE, Code.HOLD_ENDED)
    require(hold.status is not HoldStatus.EXPIRED, Code.HOLD_EXPIRED)
    require(hold.expires_at_ns > timestamp_ns, Code.HOLD_EXPIRED)


def _close_expired(state: State, hold: HoldRow, status: HoldStatus) -> None:
    """Since version 5, ends an expired hold's grace period, and returns what it has not charged to
    its limits and its mandate.
    """
    if state.rules.expired_holds_close:
        debts.release_uncharged_usage(state, hold)
        mandates.restore_cap(state, hold.hold, debts.uncharged(state, hold))
        state.put_hold(replace(hold, status=status))


def _close_by_payee(
    state: State, place: RecordContext, hold: HoldId, status: HoldStatus
) -> list[Effect]:
    row, at_ns = state.holds[hold], place.timestamp_ns
    return _close_hold(state, Cause.RELEASE, place.index, row, status, at_ns)


def _close_hold(
    state: State,
    cause: Cause,
    index: int,
    hold: HoldRow,
    status: HoldStatus,
    timestamp_ns: TimestampNs,
) -> list[Effect]:
    """Closes a hold and returns its remainder to the payer, grants, limits and mandate."""
    effects = grant_shares.release_shares(state, cause, index, hold, timestamp_ns)
    ended = replace(hold, status=status, ended_at_ns=timestamp_ns)
    if debts.allows_late_capture(state, ended, state.terms.get(hold.hold), final=True):
        reduce_held_usage(state, hold.hold, Amount(0))
    else:
        debts.release_uncharged_usage(state, ended)
        mandates.restore_cap(state, hold.hold, debts.uncharged(state, ended))
    state.put_hold(ended)
    return effects
