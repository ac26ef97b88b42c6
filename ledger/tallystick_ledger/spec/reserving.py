"""The rule for RESERVE.

The payer signs the record, or the payee under a mandate.

A hold is created in stages, in the order in which the ledger checks them. Each stage either rejects
the record or passes on its findings. Only the last one changes the state.

| stage | purpose |
|---|---|
| `find_deal` | looks up the payer, the payee, the mandate and the prices |
| `check_accounts` | checks that the payer may pay the payee until the expiry |
| `check_prices` | checks that the card or quote applies and covers the amount |
| `check_caps` | checks the quotas on holds, idempotency keys and quotes |
| `find_money` | checks the spending limits and splits the amount between payer and grants |
| `open_hold` | reserves the funds and writes the rows |

Source: semantics.md section 3, RESERVE.
"""

from dataclasses import dataclass

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID, Amount, HoldId, MandateId, TimestampNs
from tallystick_ledger.limits import MIN_HOLD_NS
from tallystick_ledger.records import CardTerms, Group, Reserve, ReserveMode
from tallystick_ledger.results import Effect
from tallystick_ledger.spec import amounts, card_pricing, debts, mandates, quotes
from tallystick_ledger.spec import grant_shares as shares
from tallystick_ledger.spec.accounts import (
    add_pending,
    check_between,
    check_can_pin,
    check_movable,
    check_open_hold_quota,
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
from tallystick_ledger.state_rows import (
    AccountRow,
    CardRow,
    DestinationRow,
    HoldRow,
    HoldStatus,
    LimitRow,
    MandateRow,
    QuoteRow,
    Share,
    TermsRow,
)


@dataclass(frozen=True, slots=True)
class HoldContext:
    """The accounts, mandate and prices to which a RESERVE refers, and the new hold's id.

    `mandate` is None if the payer signs, and `prices` for a FLAT hold. `debt` may be charged above
    the maximum.
    """

    hold: HoldId
    payer: AccountRow
    payee: AccountRow
    mandate: MandateRow | None
    prices: CardRow | QuoteRow | None
    debt: Amount


@dataclass(frozen=True, slots=True)
class HoldFunding:
    """A new hold's sources of funds, and the spending limits that it counts against.

    `own` is the payer's part, and `shares` are the grants' parts in payment order.
    """

    own: Amount
    shares: tuple[Share, ...]
    limits: list[LimitRow]


def reserve(state: State, place: RecordContext, record: Reserve) -> list[Effect]:
    """Executes RESERVE, which creates a hold.

    Returns:
        One PIN effect per funding source if grants pay a part, otherwise no effects.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; REFERENCE_USED; DEBIT_NOT_FOUND,
            CREDIT_NOT_FOUND, with terms CARD_NOT_FOUND, with a quote QUOTE_NOT_FOUND,
            UNIT_NOT_FOUND, BAD_QUOTE; ID_CONFLICT; for the payer's, then for the payee's account:
            ACCOUNT_CLOSED, ACCOUNT_FROZEN, ISSUANCE_ACCOUNT, GRANT_ACCOUNT; UNIT_MISMATCH,
            NOT_A_MEMBER; EXPIRY_INVALID, CLAIM_OPEN; with terms NOT_PROVIDER, UNIT_MISMATCH,
            CARD_NOT_EFFECTIVE or QUOTE_EXPIRED, UNPRICED, QUOTE_EXCEEDED; CAP_EXCEEDED for open
            holds and channels, references or quotes; ZONE_HORIZON, LIMIT_EXCEEDED;
            INSUFFICIENT_FUNDS or FUNDS_HELD; AMOUNT_OVERFLOW. Under a mandate, also the same
            mandate codes as METER.
    """
    check_key_and_scope(state, place, record)
    check_reference(state, place, Group.METERING, record.reference, unique=record.unique)
    deal = find_deal(state, place, record)
    check_accounts(state, place, record, deal)
    if record.terms is not None:
        check_prices(state, place, record, record.terms, deal)
    check_caps(state, place, record, deal)
    money = find_money(state, place, record, deal)

    return open_hold(state, place, record, deal, money)


def find_deal(state: State, place: RecordContext, record: Reserve) -> HoldContext:
    """Looks up the accounts, mandate and prices to which a RESERVE refers.

    Raises:
        Refused: The codes of `mandates.parties`; CARD_NOT_FOUND, or the codes of
        `quotes.resolve_quote`;
            ID_CONFLICT.
    """
    terms = record.terms
    mandate_id = MandateId(NO_ID) if terms is None else terms.mandate
    payer, payee, mandate = mandates.parties(state, place, record, mandate_id)
    prices: CardRow | QuoteRow | None = None
    if terms is not None and record.mode is ReserveMode.QUOTE:
        prices = quotes.resolve_quote(state, place, terms.quote, record.quote, payer.owner)
    elif terms is not None:
        prices = card_pricing.published_card(state, terms.card)
    hold = HoldId(place.derived_id(state))
    require(hold not in state.holds, Code.ID_CONFLICT)
    debt = Amount(0 if terms is None else terms.debt_limit)
    return HoldContext(hold, payer, payee, mandate, prices, debt)


def check_accounts(state: State, place: RecordContext, record: Reserve, deal: HoldContext) -> None:
    """Checks a RESERVE's mandate, accounts, expiry and outstanding claims.

    Raises:
        Refused: The codes of `mandates.check_permits`; the codes of `check_movable` for the
            payer's, then for the payee's account; UNIT_MISMATCH, NOT_A_MEMBER; EXPIRY_INVALID;
            CLAIM_OPEN.
    """
    if deal.mandate is not None and record.terms is not None:
        mandates.check_permits(place, deal.mandate, record.terms.priced_by)
    check_movable(deal.payer)
    check_movable(deal.payee)
    check_between(state, deal.payer, deal.payee)
    earliest_ns = place.timestamp_ns + MIN_HOLD_NS
    latest_ns = place.timestamp_ns + state.genesis.hold_max_lifetime_ns
    require(earliest_ns <= record.expires_at_ns <= latest_ns, Code.EXPIRY_INVALID)
    if deal.mandate is not None:
        mandates.check_lifetime(place, deal.mandate, record.expires_at_ns)
    debts.check_no_claim(state, deal.payer, deal.payee)


def check_prices(
    state: State, place: RecordContext, record: Reserve, terms: CardTerms, deal: HoldContext
) -> None:
    """Checks that the rate card or quote is applicable, and that the hold fits within the caps of
    any quote or mandate.

    Raises:
        Refused: NOT_PROVIDER, UNIT_MISMATCH; CARD_NOT_EFFECTIVE, or QUOTE_EXPIRED, EXPIRY_INVALID;
            UNPRICED; MANDATE_EXCEEDED; QUOTE_EXCEEDED.
    """
    if isinstance(deal.prices, QuoteRow):
        quotes.check_in_force(place, deal.prices, deal.payee)
        has_model = any(line.model == terms.model for line in deal.prices.lines)
        require(has_model, Code.UNPRICED)
    elif deal.prices is not None:
        card_pricing.check_card(deal.prices, deal.payee, place.timestamp_ns)
        card_pricing.check_model(state, deal.prices, terms)
    if deal.mandate is not None:
        mandates.check_covers(deal.mandate, Amount(record.maximum))
    if isinstance(deal.prices, QuoteRow):
        quotes.check_covers(deal.prices, record.maximum + deal.debt)


def check_caps(state: State, place: RecordContext, record: Reserve, deal: HoldContext) -> None:
    """Checks the quotas on open holds, idempotency keys and quotes.

    Raises:
        Refused: CAP_EXCEEDED.
    """
    check_open_hold_quota(state, deal.payer.owner, is_mandated=deal.mandate is not None)
    check_reference_cap(state, place, unique=record.unique)
    if isinstance(deal.prices, QuoteRow):
        quotes.check_cap(state, deal.prices)


def find_money(
    state: State, place: RecordContext, record: Reserve, deal: HoldContext
) -> HoldFunding:
    """Checks limits and funds, and splits the hold between the payer and grants.

    Raises:
        Refused: ZONE_HORIZON, LIMIT_EXCEEDED, CAP_EXCEEDED; INSUFFICIENT_FUNDS or FUNDS_HELD;
            AMOUNT_OVERFLOW.
    """
    payer, payee, maximum = deal.payer, deal.payee, Amount(record.maximum)
    limits = check_limits(
        state, place, payer, maximum, debt=deal.debt, pin=deal.hold, payee=payee.account
    )
    parts: tuple[Share, ...] = ()
    if record.destination is None:  # grants never fund cross-ledger payments
        agreed, now_ns = shares.ChargeScope.from_terms(record.terms), place.timestamp_ns
        parts = shares.select_grants(state, payer.owner, (payer, payee), agreed, maximum, now_ns)
    own = amounts.subtract(maximum, Amount(sum(share.maximum for share in parts)))
    check_can_pin(payer, payee, own, maximum)
    return HoldFunding(own, parts, limits)


def open_hold(
    state: State, place: RecordContext, record: Reserve, deal: HoldContext, money: HoldFunding
) -> list[Effect]:
    """Creates the hold after all checks have passed, and returns the PIN effects, which record the
    reserved funds.
    """
    maximum = Amount(record.maximum)
    remember_reference(state, place, Group.METERING, record.reference, unique=record.unique)
    count(state, money.limits, maximum, debt=deal.debt, pin=deal.hold)
    add_pending(state, record.payer_account, record.payee_account, money.own)
    hold = HoldRow(
        hold=deal.hold,
        payer_account=record.payer_account,
        payee_account=record.payee_account,
        maximum=maximum,
        captured=Amount(0),
        expires_at_ns=record.expires_at_ns,
        status=HoldStatus.OPEN,
        ended_at_ns=TimestampNs(0),
        created_at_ns=place.timestamp_ns,
        mode=record.mode,
    )
    state.put_hold(hold)
    if isinstance(deal.prices, QuoteRow):
        quotes.redeem(state, deal.prices, maximum + deal.debt, record.quote)
    if record.terms is not None:
        state.terms.put(deal.hold, _terms_row(deal.hold, record.terms))
    if record.destination is not None:
        state.destinations.put(deal.hold, DestinationRow(deal.hold, record.destination))
    if deal.mandate is not None:
        mandates.consume_cap(state, deal.mandate, maximum)
        mandates.link_hold(state, deal.hold, deal.mandate)
    return shares.reserve_shares(state, place.index, hold, money.shares)


def _terms_row(hold: HoldId, terms: CardTerms) -> TermsRow:
    return TermsRow(
        hold=hold,
        card=terms.priced_by,
        model=terms.model,
        tiers=terms.tiers,
        regions=terms.regions,
        end_user=terms.end_user,
        overrun=terms.overrun,
        debt_limit=Amount(terms.debt_limit),
    )
