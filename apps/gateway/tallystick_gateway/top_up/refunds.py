"""Remembers Stripe's refunds and disputes, which can arrive before their payments. It all blocks.

A refund names only the PaymentIntent, whose id is in its payment's note.
"""

import re
from dataclasses import replace
from typing import Final

from tallystick_gateway.store import audit_log, debits, stripe_refunds
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import Debit
from tallystick_gateway.store.payments import CANCELLED, HELD, Credit, Payments
from tallystick_gateway.store.stripe_refunds import RefundTotals

STRIPE_SOURCE: Final = "stripe"


def intent_of(credit: Credit) -> str:
    """Returns the id of a payment's PaymentIntent, or ""."""
    found = re.search(r"\bpi_\w+$", credit.note) if credit.source == STRIPE_SOURCE else None
    return found[0] if found else ""


def record(database: Database, intent: str, refunded: int, disputed: int, *, is_full: bool) -> None:
    """Records the totals so far. The order of the calls does not matter."""
    reported = {"refunded": refunded, "disputed": disputed, "is_full": is_full}
    with database.change() as change:
        old = _totals_of(database, intent)
        new = {name: max(getattr(old, name), value) for name, value in reported.items()}
        totals = replace(old, **new)
        stripe_refunds.save(database, intent, totals)
        if totals != old:
            audit_log.record(change, "payment.refunded", intent, **new)
        if disputed > old.disputed:
            audit_log.record(change, "alert.chargeback", intent, disputed=disputed)


def has_any(database: Database, intent: str) -> bool:
    return stripe_refunds.find(database, intent) is not None


def mark_reviewed(database: Database, intent: str) -> None:
    """Lets a payment be credited despite its partial refunds and disputes so far."""
    with database.change() as change:
        totals = _totals_of(database, intent)
        stripe_refunds.save(database, intent, replace(totals, reviewed=totals.total))
        audit_log.record(change, "payment.reviewed", intent)


def failure_of(database: Database, intent: str) -> str:
    """Returns the `failure` that a payment gets for its refunds, or ""."""
    totals = _totals_of(database, intent)
    if totals.is_full:
        return CANCELLED
    return HELD if totals.total > totals.reviewed else ""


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


def lost_before(database: Database, debit: Debit) -> list[Credit]:
    """Returns the payments that a restore has lost with a later debit, and that a refund keeps from
    being credited again.
    """
    return [
        credit
        for credit in Payments(database).unpaid(debit.account)
        if credit.created_at_ns <= debit.time_ns
        and debit.created_at <= audit_log.last_time(database, "payment.reopened", credit.payment_id)
        and (credit.failure in {CANCELLED, HELD} or blocking_failure(database, credit))
    ]


def _totals_of(database: Database, intent: str) -> RefundTotals:
    return stripe_refunds.find(database, intent) or RefundTotals()
