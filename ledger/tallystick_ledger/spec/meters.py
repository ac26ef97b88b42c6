"""The rule for METER, which prices and pays for usage in one step.

The payer signs the record, or the payee under a mandate. There is no hold, so the funds must be
available when it is applied. The record's timestamp selects the rate card and its time window, or
its time of use if it is DATED. Source: semantics.md section 3.
"""

from dataclasses import replace

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import Amount, QuoteId, TimestampNs, grant_account
from tallystick_ledger.records import Group, Meter
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.spec import amounts, card_pricing, grant_shares, mandates, quotes
from tallystick_ledger.spec.accounts import (
    check_between,
    check_credit_room,
    check_funds,
    check_movable,
    post,
)
from tallystick_ledger.spec.refusal import require
from tallystick_ledger.spec.signer_checks import (
    RecordContext,
    check_key_and_scope,
    check_reference,
    check_reference_cap,
    remember_reference,
)
from tallystick_ledger.spec.spending import check_limits, count
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import CardRow, QuoteRow, Share


def meter(state: State, place: RecordContext, record: Meter) -> list[Effect]:
    """Executes METER, which prices usage and pays for it without a hold.

    Returns:
        A METER effect for the payer's part, even if it is 0, then one for each grant's share.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; REFERENCE_USED; if DATED,
            USAGE_TOO_EARLY, USAGE_TOO_OLD; DEBIT_NOT_FOUND,
            CREDIT_NOT_FOUND, CARD_NOT_FOUND; for the payer's, then for the payee's account:
            ACCOUNT_CLOSED, ACCOUNT_FROZEN, ISSUANCE_ACCOUNT, GRANT_ACCOUNT; UNIT_MISMATCH,
            NOT_A_MEMBER; NOT_PROVIDER, UNIT_MISMATCH, CARD_NOT_EFFECTIVE; UNPRICED, PRICE_MISMATCH;
            CAP_EXCEEDED; ZONE_HORIZON, LIMIT_EXCEEDED; INSUFFICIENT_FUNDS or FUNDS_HELD;
            AMOUNT_OVERFLOW. Under a mandate also MANDATE_NOT_FOUND, NOT_PAYEE before the account
            lookups, MANDATE_ENDED, PRICE_NOT_AGREED before the account checks, and MANDATE_EXCEEDED
            after the price. With a quote, in place of the rate card's codes, QUOTE_NOT_FOUND,
            UNIT_NOT_FOUND, BAD_QUOTE; QUOTE_EXPIRED; after the price QUOTE_EXCEEDED.
    """
    amount = Amount(record.amount)
    check_key_and_scope(state, place, record)
    check_reference(state, place, Group.METERING, record.reference, unique=record.unique)
    priced_at_ns = _time_of_prices(state, place, record)
    payer, payee, mandate = mandates.parties(state, place, record, record.mandate)
    prices: CardRow | QuoteRow
    if record.by_quote:
        quote_id = QuoteId(record.card)
        prices = quotes.resolve_quote(state, place, quote_id, record.quote, payer.owner)
    else:
        prices = card_pricing.published_card(state, record.card)
    if mandate is not None:
        mandates.check_permits(place, mandate, record.card)
    check_movable(payer)
    check_movable(payee)
    check_between(state, payer, payee)
    if isinstance(prices, QuoteRow):
        quotes.check_in_force(place, prices, payee)
    else:
        card_pricing.check_card(prices, payee, priced_at_ns)
    card_pricing.check_amount(
        state, prices, record.model, record.usage, priced_at_ns, record.amount
    )
    if mandate is not None:
        mandates.check_covers(mandate, amount)
    if isinstance(prices, QuoteRow):
        quotes.check_covers(prices, amount)
    check_reference_cap(state, place, unique=record.unique)
    if isinstance(prices, QuoteRow):
        quotes.check_cap(state, prices)
    counting = check_limits(state, place, payer, amount)
    agreed, at_ns = grant_shares.ChargeScope.from_meter(record), place.timestamp_ns
    parts = grant_shares.select_grants(state, payer.owner, (payer, payee), agreed, amount, at_ns)
    own = amounts.subtract(amount, Amount(sum(share.maximum for share in parts)))
    check_funds(payer, own)
    check_credit_room(payee, amount)

    remember_reference(state, place, Group.METERING, record.reference, unique=record.unique)
    count(state, counting, amount)
    if mandate is not None:
        mandates.consume_cap(state, mandate, amount)
    if isinstance(prices, QuoteRow):
        quotes.redeem(state, prices, amount, record.quote)
    return _pay(state, place, record, parts, own)


def _time_of_prices(state: State, place: RecordContext, record: Meter) -> TimestampNs:
    """Returns the time whose prices apply.

    A DATED record may be only so old that its rate card, and the idempotency key of an earlier
    charge for it, are certainly retained.

    Raises:
        Refused: USAGE_TOO_EARLY, USAGE_TOO_OLD.
    """
    if not record.is_dated:
        return place.timestamp_ns
    age_ns = place.timestamp_ns - record.occurred_at_ns
    max_age_ns = min(state.genesis.hold_max_lifetime_ns, state.reference_retention().window_ns)
    require(age_ns >= 0, Code.USAGE_TOO_EARLY)
    require(age_ns <= max_age_ns, Code.USAGE_TOO_OLD)
    return record.occurred_at_ns


def _pay(
    state: State, place: RecordContext, record: Meter, parts: tuple[Share, ...], own: Amount
) -> list[Effect]:
    """Posts the payer's part and each grant's part of a METER charge."""
    post(state, record.payer_account, record.payee_account, own)
    effect = Effect(
        cause=Cause.METER,
        record_index=place.index,
        debit_account=record.payer_account,
        credit_account=record.payee_account,
        amount=own,
        origin=record.mandate,
        card=record.card,
    )
    effects = [effect]
    for share in parts:
        source, part = grant_account(share.grant), share.maximum
        post(state, source, record.payee_account, part)
        granted = replace(effect, debit_account=source, amount=part, grant=share.grant)
        effects.append(granted)
    return effects
