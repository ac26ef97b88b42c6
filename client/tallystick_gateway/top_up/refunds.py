"""Remembers Stripe's refunds and disputes, which can arrive before their payments. It all blocks.

A refund names only the PaymentIntent, whose id is in its payment's note.
"""

import re
from typing import Any, Final

from tallystick_gateway.store.database import Database
from tallystick_gateway.top_up.payments import CANCELLED, HELD, Credit

STRIPE_SOURCE: Final = "stripe"
_NONE: Final = {"amount": 0, "reviewed": 0, "is_full": False}


def intent_of(credit: Credit) -> str:
    """Returns the id of a payment's PaymentIntent, or ""."""
    found = re.search(r"\bpi_\w+$", credit.note) if credit.source == STRIPE_SOURCE else None
    return found[0] if found else ""


def record(database: Database, intent: str, amount: int, *, is_full: bool) -> None:
    """Records the total that was refunded so far. The order of the calls does not matter."""

    def merge(old: dict[str, Any]) -> dict[str, Any]:
        return old | {"amount": max(amount, old["amount"]), "is_full": is_full or old["is_full"]}

    database.update_document(f"refund {intent}", merge, _NONE)


def mark_reviewed(database: Database, intent: str) -> None:
    """Lets a payment be credited despite its partial refunds so far."""
    database.update_document(f"refund {intent}", lambda x: x | {"reviewed": x["amount"]}, _NONE)


def failure_of(database: Database, intent: str) -> str:
    """Returns the `failure` that a payment gets for its refunds, or ""."""
    found = database.read_document(f"refund {intent}") or _NONE
    return CANCELLED if found["is_full"] else HELD if found["amount"] > found["reviewed"] else ""
