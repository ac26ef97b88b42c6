"""The checks that price holds and charges by a rate card or quote.

The payer agrees to a rate card, a model, tiers and regions. The payee reports the usage, and the
kernel computes the price itself. Source: semantics.md section 3.
"""

from tallystick_ledger import pricing
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID, Amount, CardId, NameId, QuoteId, TimestampNs
from tallystick_ledger.records import CardTerms, Overrun, ReserveMode, ServedUsage
from tallystick_ledger.spec.refusal import Refused, require, require_row
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import AccountRow, CardRow, HoldRow, QuoteRow, TermsRow


def published_card(state: State, card_id: CardId) -> CardRow:
    """Returns a published rate card. Drafts are treated as not found.

    Raises:
        Refused: CARD_NOT_FOUND.
    """
    row = require_row(state.cards.get(card_id), Code.CARD_NOT_FOUND)
    require(row.is_published, Code.CARD_NOT_FOUND)
    return row


def check_card(card: CardRow, payee: AccountRow, at_ns: TimestampNs) -> None:
    """Checks that a rate card is in effect at `at_ns`, and matches the payee's owner and unit.

    Raises:
        Refused: NOT_PROVIDER, UNIT_MISMATCH, CARD_NOT_EFFECTIVE.
    """
    check_owner(card, payee)
    require(card.is_effective(at_ns), Code.CARD_NOT_EFFECTIVE)


def check_owner(card: CardRow, payee: AccountRow) -> None:
    """Checks that a rate card matches the payee account's owner and unit.

    Raises:
        Refused: NOT_PROVIDER, UNIT_MISMATCH.
    """
    require(payee.owner == card.owner, Code.NOT_PROVIDER)
    require(payee.unit == card.unit, Code.UNIT_MISMATCH)


def check_model(state: State, card: CardRow, terms: CardTerms) -> None:
    """Checks that a rate card has at least one price line for the hold's model.

    This fails early, before the request is served.

    Raises:
        Refused: UNPRICED.
    """
    lines = state.price_lines.members(card.card)
    require(any(line.model == terms.model for line in lines), Code.UNPRICED)


def check_price(
    state: State, hold: HoldRow, terms: TermsRow, usage: ServedUsage, expected: int
) -> None:
    """Checks that a hold permits the usage and that the usage costs `expected`.

    Raises:
        Refused: PRICE_NOT_AGREED, UNPRICED, PRICE_MISMATCH.
    """
    require(terms.permits(usage.tier, usage.region), Code.PRICE_NOT_AGREED)
    prices = hold_prices(state, hold, terms)
    check_amount(state, prices, terms.model, usage, hold.created_at_ns, expected)


def hold_prices(state: State, hold: HoldRow, terms: TermsRow) -> CardRow | QuoteRow:
    """Returns the rate card or quote that prices a hold."""
    if hold.mode is ReserveMode.QUOTE:
        return state.quotes[QuoteId(terms.card)]
    return state.cards[terms.card]


def check_amount(
    state: State,
    prices: CardRow | QuoteRow,
    model: NameId,
    usage: ServedUsage,
    at_ns: TimestampNs,
    expected: int,
) -> None:
    """Checks that the usage costs exactly `expected` at the prices in effect at `at_ns`.

    Raises:
        Refused: UNPRICED, PRICE_MISMATCH.
    """
    served = pricing.Served(model, usage.tier, usage.region, at_ns)
    used = dict(usage.lines)
    try:
        if isinstance(prices, QuoteRow):
            amount = pricing.price(prices.lines, (), used, served)
        else:
            lines = state.price_lines.members(prices.card)
            amount = pricing.price(lines, prices.length_meters, used, served)
    except pricing.UnpricedError as error:
        raise Refused(Code.UNPRICED) from error
    require(amount == expected, Code.PRICE_MISMATCH)


def billed_amount(hold: HoldRow, terms: TermsRow, amount: int) -> Amount:
    """Returns the amount to charge, at most the hold's maximum if its overrun policy is CAP."""
    return Amount(min(amount, hold.maximum) if terms.overrun is Overrun.CAP else amount)


def pricing_card_id(terms: TermsRow | None) -> CardId:
    """Returns the id of the rate card or quote that prices a hold, or zero if there is none."""
    return CardId(NO_ID) if terms is None else terms.card
