"""Remembers Stripe's refunds and disputes, which can arrive before their payments. It all blocks.

A refund names only the PaymentIntent, whose id is in its payment's note.
"""

import re
from typing import Final

from tallystick_gateway.store import audit_log, debits
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.payments import CANCELLED, HELD, Credit, Payments

STRIPE_SOURCE: Final = "stripe"
_NONE: Final = {"refunded": 0, "disputed": 0, "reviewed": 0, "is_full": False}


def intent_of(credit: Credit) -> str:
    """Returns the id of a payment's PaymentIntent, or ""."""
    found = re.search(r"\bpi_\w+$", credit.note) if credit.source == STRIPE_SOURCE else None
    return found[0] if found else ""


def record(database: Database, intent: str, refunded: int, disputed: int, *, is_full: bool) -> None:
    """Records the totals so far. The order of the calls does not matter."""
    new = {"refunded": refunded, "disputed": disputed, "is_full": is_full}
    with database.change() as change:
        old = database.read_document(f"refund {intent}") or _NONE
        new = {name: max(old[name], value) for name, value in new.items()}
        database.write_document(f"refund {intent}", old | new)
        if old | new != old:
            audit_log.record(change, "payment.refunded", intent, **new)
        if disputed > old["disputed"]:
            audit_log.record(change, "alert.chargeback", intent, disputed=disputed)


def has_any(database: Database, intent: str) -> bool:
    return database.read_document(f"refund {intent}") is not None


def mark_reviewed(database: Database, intent: str) -> None:
    """Lets a payment be credited despite its partial refunds and disputes so far."""
    with database.change() as change:
        database.update_document(f"refund {intent}", lambda x: x | {"reviewed": _total(x)}, _NONE)
        audit_log.record(change, "payment.reviewed", intent)


def failure_of(database: Database, intent: str) -> str:
    """Returns the `failure` that a payment gets for its refunds, or ""."""
    found = database.read_document(f"refund {intent}") or _NONE
    return CANCELLED if found["is_full"] else HELD if _total(found) > found["reviewed"] else ""


def blocking_failure(database: Database, credit: Credit) -> str:
    """Returns the `failure` that a payment must get instead of a transfer, or "". A full refund
    also cancels the same payment from another source.
    """
    if intent := intent_of(credit):
        failure = failure_of(database, intent)
    else:
        intents = filter(None, map(intent_of, Payments(database).duplicates_of(credit)))
        failure = CANCELLED if any(failure_of(database, x) == CANCELLED for x in intents) else ""
    return "" if failure and _was_taken_back(database, credit) else failure


def _was_taken_back(database: Database, credit: Credit) -> bool:
    """Whether a restore of the ledger has lost both a credit and debits that cover it. They are
    repeated, so the customer would pay for the refund twice unless the credit is repeated too.
    """
    lost_at = audit_log.last_time(database, "payment.reopened", credit.payment_id)
    return (
        0
        < credit.amount
        <= sum(
            debit.amount
            for debit in debits.of_account(database, credit.account.hex())
            if credit.created_at_ns <= debit.time_ns and debit.created_at <= lost_at
        )
    )


def _total(document: dict[str, int]) -> int:
    return document["refunded"] + document["disputed"]
