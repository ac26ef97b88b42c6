"""Remembers Stripe's refunds and disputes, which can arrive before their payments. It all blocks.

A refund names only the PaymentIntent, whose id is in its payment's note.
"""

import re
from typing import Final

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.payments import CANCELLED, HELD, Credit

STRIPE_SOURCE: Final = "stripe"
_NONE: Final = {"refunded": 0, "disputed": 0, "reviewed": 0, "is_full": False}


def intent_of(credit: Credit) -> str:
    """Returns the id of a payment's PaymentIntent, or ""."""
    found = re.search(r"\bpi_\w+$", credit.note) if credit.source == STRIPE_SOURCE else None
    return found[0] if found else ""


def record(database: Database, intent: str, refunded: int, disputed: int, *, is_full: bool) -> None:
    """Records the totals so far. The order of the calls does not matter."""
    new = {"refunded": refunded, "disputed": disputed, "is_full": is_full}
    database.update_document(
        f"refund {intent}", lambda old: old | {x: max(old[x], new[x]) for x in new}, _NONE
    )


def has_any(database: Database, intent: str) -> bool:
    return database.read_document(f"refund {intent}") is not None


def mark_reviewed(database: Database, intent: str) -> None:
    """Lets a payment be credited despite its partial refunds and disputes so far."""
    database.update_document(f"refund {intent}", lambda x: x | {"reviewed": _total(x)}, _NONE)


def failure_of(database: Database, intent: str) -> str:
    """Returns the `failure` that a payment gets for its refunds, or ""."""
    found = database.read_document(f"refund {intent}") or _NONE
    return CANCELLED if found["is_full"] else HELD if _total(found) > found["reviewed"] else ""


def _total(document: dict[str, int]) -> int:
    return document["refunded"] + document["disputed"]
