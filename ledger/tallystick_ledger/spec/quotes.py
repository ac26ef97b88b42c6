"""The checks and bookkeeping for holds and charges that a signed quote prices.

The first RESERVE or METER that redeems a quote carries it in full, and its signature is verified.
From then on its state row represents it and tracks the amount committed. Since rules version 3, its
key must be valid on every use. Source: semantics.md section 3.
"""

from dataclasses import replace

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import Amount, PrincipalId, PublicKey, QuoteId
from tallystick_ledger.limits import MAX_QUOTE_NS, MAX_QUOTES
from tallystick_ledger.records import Scope, SignedQuote
from tallystick_ledger.signing.keys import is_valid_signature
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.key_chains import is_active
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import AccountRow, KeyRow, QuoteKeyRow, QuoteRow


def resolve_quote(
    state: State,
    place: RecordContext,
    quote_id: QuoteId,
    offer: SignedQuote | None,
    beneficiary: PrincipalId,
) -> QuoteRow:
    """Returns a quote's row, verifying the attached quote on its first use.

    `offer` is the attached quote, if any. `beneficiary` is the owner of the payer's account.

    Raises:
        Refused: QUOTE_NOT_FOUND, UNIT_NOT_FOUND, BAD_QUOTE.
    """
    row = state.quotes.get(quote_id)
    if row is None:
        return _verify_signed_quote(
            state, place, require_row(offer, Code.QUOTE_NOT_FOUND), beneficiary
        )
    require(row.beneficiary == beneficiary, Code.QUOTE_NOT_FOUND)
    if state.rules.quotes_need_keys:
        known = state.quote_keys.get(quote_id)
        along = None if offer is None else offer.key
        key = require_row(along if known is None else known.key, Code.QUOTE_NOT_FOUND)
        _valid_signing_key(state, place, key)
    return row


def _verify_signed_quote(
    state: State, place: RecordContext, offer: SignedQuote, beneficiary: PrincipalId
) -> QuoteRow:
    require(offer.beneficiary == beneficiary, Code.QUOTE_NOT_FOUND)
    require(offer.unit in state.units, Code.UNIT_NOT_FOUND)
    key = _valid_signing_key(state, place, offer.key)
    message = offer.message(state.ledger_id)
    require(is_valid_signature(offer.key, message, offer.signature), Code.BAD_QUOTE)
    return QuoteRow(
        quote=offer.quote_id,
        provider=key.principal,
        beneficiary=offer.beneficiary,
        unit=offer.unit,
        cap=Amount(offer.cap),
        agreed=Amount(0),
        not_after_ns=offer.not_after_ns,
        lines=offer.lines,
    )


def _valid_signing_key(state: State, place: RecordContext, public_key: PublicKey) -> KeyRow:
    """Returns the quote's signing key if it is an active OWNER or PRICE key.

    Raises:
        Refused: BAD_QUOTE.
    """
    key = require_row(state.keys.get(public_key), Code.BAD_QUOTE)
    may_price = key.scope in (Scope.OWNER, Scope.PRICE)
    require(may_price and is_active(key, place.timestamp_ns), Code.BAD_QUOTE)
    return key


def check_key(state: State, place: RecordContext, row: QuoteRow) -> None:
    """Checks that the key that signed a redeemed quote is still active.

    The key is only recorded since rules version 3.

    Raises:
        Refused: BAD_QUOTE.
    """
    known = state.quote_keys.get(row.quote)
    if known is not None:
        _valid_signing_key(state, place, known.key)


def check_in_force(place: RecordContext, row: QuoteRow, payee: AccountRow) -> None:
    """Checks a quote's provider, unit and expiry for a charge to `payee`.

    Raises:
        Refused: NOT_PROVIDER, UNIT_MISMATCH, QUOTE_EXPIRED, EXPIRY_INVALID.
    """
    require(payee.owner == row.provider, Code.NOT_PROVIDER)
    require(payee.unit == row.unit, Code.UNIT_MISMATCH)
    check_not_expired(place, row)
    require(row.not_after_ns <= place.timestamp_ns + MAX_QUOTE_NS, Code.EXPIRY_INVALID)


def check_not_expired(place: RecordContext, row: QuoteRow) -> None:
    """Checks that a quote has not expired.

    Raises:
        Refused: QUOTE_EXPIRED.
    """
    require(place.timestamp_ns <= row.not_after_ns, Code.QUOTE_EXPIRED)


def check_covers(row: QuoteRow, amount: int) -> None:
    """Checks that a quote's remaining cap covers `amount`.

    Raises:
        Refused: QUOTE_EXCEEDED.
    """
    require(row.agreed + amount <= row.cap, Code.QUOTE_EXCEEDED)


def check_cap(state: State, row: QuoteRow) -> None:
    """Checks that a new quote does not put its customer over the quota of quotes.

    Raises:
        Refused: CAP_EXCEEDED.
    """
    is_known = row.quote in state.quotes
    require(is_known or state.quotes.count(row.beneficiary) < MAX_QUOTES, Code.CAP_EXCEEDED)


def redeem(state: State, row: QuoteRow, amount: int, offer: SignedQuote | None = None) -> None:
    """Counts an amount against a quote's cap and stores the quote on first use."""
    state.put_quote(replace(row, agreed=amounts.add(row.agreed, Amount(amount))))
    is_new = offer is not None and row.quote not in state.quote_keys
    if offer is not None and is_new and state.rules.quotes_need_keys:
        state.quote_keys.put(row.quote, QuoteKeyRow(row.quote, offer.key))
