"""Compares a hold that a payer has signed with what its payee has offered."""

from typing import Literal

from tallystick.holding._records_fast_path import ReserveRecord
from tallystick_ledger.records import CardTerms, Reserve


def find_mismatch(
    hold: Reserve | ReserveRecord, terms: CardTerms | None, min_amount: int, min_expiry_ns: int
) -> Literal["terms", "amount", "expiry"] | None:
    """Returns the first respect in which the hold falls short of the offer, if there is one."""
    has_terms = hold.terms is None if terms is None else terms.admits(hold.terms)
    if not has_terms or hold.destination is not None:
        return "terms"
    if hold.maximum < min_amount:
        return "amount"
    if hold.expires_at_ns < min_expiry_ns:
        return "expiry"
    return None
