"""Remembers Stripe's refunds and disputes, which can arrive before their payments. It all blocks.

A refund names only the PaymentIntent, whose id is in its payment's note.
"""

import re
from collections import Counter
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Final

from tallystick_gateway.store import audit_log, debits, refund_steps, stripe_refunds
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import Debit
from tallystick_gateway.store.payments import CANCELLED, HELD, Credit, Payments
from tallystick_gateway.store.refund_steps import REFUND, Step
from tallystick_gateway.store.stripe_refunds import RefundTotals

STRIPE_SOURCE: Final = "stripe"
# The decimals of amounts in Stripe's API, if not 2. ISK and UGX have none, but are sent with 2.
_DECIMALS: Final = dict.fromkeys(
    "bif clp djf gnf jpy kmf krw mga pyg rwf vnd vuv xaf xof xpf".split(),  # noqa: SIM905 - shorter
    0,
) | dict.fromkeys(("bhd", "jod", "kwd", "omr", "tnd"), 3)


def intent_of(credit: Credit) -> str:
    """Returns the id of a payment's PaymentIntent, or ""."""
    found = re.search(r"\bpi_\w+$", credit.note) if credit.source == STRIPE_SOURCE else None
    return found[0] if found else ""


def decimal(amount: int, currency: str) -> str:
    whole, fraction = divmod(amount, 10 ** (n := _DECIMALS.get(currency, 2)))
    return f"{whole}.{fraction:0{n}}".rstrip("0").rstrip(".")


def paid_of(credit: Credit) -> int:
    """Returns a payment's total as Stripe writes it, or 0 if the seller has replaced its note."""
    found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ([A-Z]{3}) pi_\w+", credit.note)
    return int(Decimal(found[1]).scaleb(_DECIMALS.get(found[2].lower(), 2))) if found else 0


@dataclass(frozen=True, slots=True)
class Report:
    """What one event says about a PaymentIntent, with amounts as Stripe writes them.

    Attributes:
        refunded: The sum of its refunds so far.
        is_full: Whether that is the whole payment.
        dispute: The ID of a dispute, or "" for a refund.
        disputed: That dispute's amount.
        is_won: Whether the dispute has ended, and the seller keeps the money.
        paid: The payment's total, or 0 if that is unknown.
    """

    intent: str
    refunded: int = 0
    is_full: bool = False
    dispute: str = ""
    disputed: int = 0
    is_won: bool = False
    paid: int = 0


def record(database: Database, report: Report, *, adds_step: bool = True) -> None:
    """Records the totals so far. The order of the calls does not matter.

    A change is also stored as a step, for `chargebacks.py`, even if the payment is unknown: it may
    be arriving at this moment.
    """
    intent = report.intent
    with database.change() as change:
        if report.dispute and refund_steps.is_won(database, intent, report.dispute):
            return
        old = _totals_of(database, intent)
        step = _step(database, report, old) if adds_step else None
        disputed = step.disputed if step else report.disputed
        reported = {"refunded": report.refunded, "disputed": disputed, "is_full": report.is_full}
        new = {name: max(getattr(old, name), value) for name, value in reported.items()}
        totals = replace(old, **new)
        stripe_refunds.save(database, intent, totals)
        if totals != old:
            audit_log.record(change, "payment.refunded", intent, **new)
        if disputed > old.disputed:
            audit_log.record(change, "alert.chargeback", intent, disputed=disputed)
        if step:
            refund_steps.add(change, step)
        if report.is_won:
            refund_steps.note_won(change, intent, report.dispute)


def _step(database: Database, report: Report, old: RefundTotals) -> Step | None:
    """Returns the change that a report makes to what is refunded or in dispute, if any.

    Disputes add up. A total that has no steps counts as that of the reported dispute. A won dispute
    is always a step, because a restore of the database may have lost its start.
    """
    steps = refund_steps.of_intent(database, report.intent)
    was_disputed = steps[-1].disputed if steps else old.disputed
    others = Counter[str]()
    for each in steps:
        if each.cause not in {REFUND, report.dispute}:
            others[each.cause] += each.after - each.before
    own = was_disputed - (+others).total()
    increase = -min(own, report.disputed) if report.is_won else max(0, report.disputed - own)
    disputed = was_disputed + increase
    before, after = old.refunded + was_disputed, max(old.refunded, report.refunded) + disputed
    if after == before and not report.is_won:
        return None
    return Step(report.intent, report.dispute or REFUND, before, after, disputed, report.paid)


def reviewed_of(database: Database, intent: str) -> int:
    return _totals_of(database, intent).reviewed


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
    return "" if failure and _was_lost_with_debit(database, credit) else failure


def awaits_repeat(database: Database, unpaid: list[Credit]) -> bool:
    """Whether a lost payment may be credited again despite its refunds. These must wait for that
    credit, or they would take nothing back.
    """
    return any(
        credit.failure not in {CANCELLED, HELD} and _was_lost_with_debit(database, credit)
        for credit in unpaid
    )


def _was_lost_with_debit(database: Database, credit: Credit) -> bool:
    """Whether a restore of the ledger has lost both a credit and a later debit. That is repeated,
    so the customer would pay for the refund twice unless the credit is repeated too.
    """
    made = debits.of_account(database, credit.account.hex())
    lost_at = audit_log.last_time(database, "payment.reopened", credit.payment_id)
    return any(credit.created_at_ns <= x.time_ns and x.created_at <= lost_at for x in made)


def lost_before(database: Database, debit: Debit) -> list[Credit]:
    """Returns the payments that a restore has lost with a later debit, and that were then cancelled
    or held.
    """
    return [
        credit
        for credit in Payments(database).unpaid(debit.account)
        if credit.created_at_ns <= debit.time_ns
        and debit.created_at <= audit_log.last_time(database, "payment.reopened", credit.payment_id)
        and credit.failure in {CANCELLED, HELD}
    ]


def _totals_of(database: Database, intent: str) -> RefundTotals:
    return stripe_refunds.find(database, intent) or RefundTotals()
