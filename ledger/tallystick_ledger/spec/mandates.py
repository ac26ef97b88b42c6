"""The rules for MANDATE and MANDATE_END, and for charges under a mandate.

A mandate reserves no funds, so a METER or RESERVE under it can still fail for lack of them. Its
usage is the sum of its METER charges and the maxima of its holds. Source: semantics.md section 3.
"""

from dataclasses import replace
from typing import Final

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID, Amount, CardId, HoldId, MandateId, TimestampNs
from tallystick_ledger.limits import (
    MAX_MANDATE_NS,
    MAX_MANDATED_HOLD_NS,
    MAX_MANDATES,
    MIN_MANDATE_NS,
)
from tallystick_ledger.records import Mandate, MandateEnd, Meter, Reserve
from tallystick_ledger.results import Effect
from tallystick_ledger.spec import amounts, card_pricing
from tallystick_ledger.spec.accounts import check_movable, own_account
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import AccountRow, MandatedHoldRow, MandateRow

_NOTHING: Final = Amount(0)


def mandate(state: State, place: RecordContext, record: Mandate) -> list[Effect]:
    """Executes MANDATE, which authorizes a payee to charge the signer's account.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; DEBIT_NOT_FOUND, PRINCIPAL_NOT_FOUND, with
            a card CARD_NOT_FOUND; ID_CONFLICT; ACCOUNT_CLOSED, ACCOUNT_FROZEN, ISSUANCE_ACCOUNT,
            GRANT_ACCOUNT; with a card NOT_PROVIDER, UNIT_MISMATCH; EXPIRY_INVALID; CAP_EXCEEDED.
    """
    check_key_and_scope(state, place, record)
    payer = own_account(state, place.principal, record.payer_account, Code.DEBIT_NOT_FOUND)
    payee = require_row(state.principals.get(record.payee), Code.PRINCIPAL_NOT_FOUND)
    card = None if record.card == NO_ID else card_pricing.published_card(state, record.card)
    mandate_id = MandateId(place.derived_id(state))
    require(mandate_id not in state.mandates, Code.ID_CONFLICT)
    check_movable(payer)
    if card is not None:
        require(card.owner == payee.principal, Code.NOT_PROVIDER)
        require(card.unit == payer.unit, Code.UNIT_MISMATCH)
    earliest_ns = place.timestamp_ns + MIN_MANDATE_NS
    latest_ns = place.timestamp_ns + MAX_MANDATE_NS
    require(earliest_ns <= record.expires_at_ns <= latest_ns, Code.EXPIRY_INVALID)
    require(state.mandates.count(place.principal) < MAX_MANDATES, Code.CAP_EXCEEDED)

    state.put_mandate(
        MandateRow(
            mandate=mandate_id,
            payer_account=record.payer_account,
            payee=record.payee,
            card=record.card,
            cap=Amount(record.cap),
            cap_each=Amount(record.cap_each),
            used=Amount(0),
            expires_at_ns=record.expires_at_ns,
            created_at_ns=place.timestamp_ns,
            ended_at_ns=TimestampNs(0),
        )
    )
    return []


def mandate_end(state: State, place: RecordContext, record: MandateEnd) -> list[Effect]:
    """Executes MANDATE_END, with which either party cancels a mandate.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; MANDATE_NOT_FOUND; MANDATE_ENDED.
    """
    check_key_and_scope(state, place, record)
    row = _mandate_of_party(state, place, record.mandate)
    require(not row.is_over(place.timestamp_ns), Code.MANDATE_ENDED)

    state.put_mandate(replace(row, ended_at_ns=place.timestamp_ns))
    return []


def parties(
    state: State, place: RecordContext, record: Meter | Reserve, mandate_id: MandateId
) -> tuple[AccountRow, AccountRow, MandateRow | None]:
    """Returns the payer's account, the payee's account and the mandate, if any.

    Raises:
        Refused: DEBIT_NOT_FOUND, CREDIT_NOT_FOUND; before those, under a mandate, MANDATE_NOT_FOUND
            for third parties and NOT_PAYEE for the payer.
    """
    if mandate_id == NO_ID:
        payer = own_account(state, place.principal, record.payer_account, Code.DEBIT_NOT_FOUND)
        return (
            payer,
            require_row(state.accounts.get(record.payee_account), Code.CREDIT_NOT_FOUND),
            None,
        )
    row = _mandate_of_party(state, place, mandate_id)
    require(row.payee == place.principal, Code.NOT_PAYEE)
    require(record.payer_account == row.payer_account, Code.DEBIT_NOT_FOUND)
    payee = own_account(state, place.principal, record.payee_account, Code.CREDIT_NOT_FOUND)
    return state.accounts[row.payer_account], payee, row


def check_permits(place: RecordContext, row: MandateRow, prices: CardId) -> None:
    """Checks that a mandate is active and permits the given rate card or quote.

    Raises:
        Refused: MANDATE_ENDED, PRICE_NOT_AGREED.
    """
    require(not row.is_over(place.timestamp_ns), Code.MANDATE_ENDED)
    require(row.card in (NO_ID, prices), Code.PRICE_NOT_AGREED)


def check_lifetime(place: RecordContext, row: MandateRow, expires_at_ns: int) -> None:
    """Checks that a hold expires within an hour, and before its mandate expires.

    Raises:
        Refused: EXPIRY_INVALID.
    """
    latest_ns = min(row.expires_at_ns, place.timestamp_ns + MAX_MANDATED_HOLD_NS)
    require(expires_at_ns <= latest_ns, Code.EXPIRY_INVALID)


def check_covers(row: MandateRow, amount: Amount, held: Amount = _NOTHING) -> None:
    """Checks that an amount is within a mandate's per-charge and total caps.

    Raises:
        Refused: MANDATE_EXCEEDED.
    """
    is_within = held + amount <= row.cap_each and row.used + amount <= row.cap
    require(is_within, Code.MANDATE_EXCEEDED)


def consume_cap(state: State, row: MandateRow, amount: Amount) -> None:
    """Counts an amount against a mandate's total cap."""
    state.put_mandate(replace(row, used=amounts.add(row.used, amount)))


def hold_mandate(state: State, hold: HoldId) -> MandateRow | None:
    """Returns a hold's mandate, or None if it has none or the mandate was pruned."""
    known = state.mandated_holds.get(hold)
    return None if known is None else state.mandates.get(known.mandate)


def link_hold(state: State, hold: HoldId, row: MandateRow) -> None:
    """Records that a hold was created under a mandate."""
    state.mandated_holds.put(hold, MandatedHoldRow(hold, row.mandate))


def restore_cap(state: State, hold: HoldId, rest: Amount) -> None:
    """Returns a hold's unused amount to its mandate's cap, if it has a mandate."""
    row = hold_mandate(state, hold)
    if row is not None:
        state.put_mandate(replace(row, used=amounts.subtract(row.used, rest)))


def _mandate_of_party(state: State, place: RecordContext, mandate_id: MandateId) -> MandateRow:
    row = require_row(state.mandates.get(mandate_id), Code.MANDATE_NOT_FOUND)
    parties = (state.accounts[row.payer_account].owner, row.payee)
    require(place.principal in parties, Code.MANDATE_NOT_FOUND)
    return row
