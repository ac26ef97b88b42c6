"""Takes back the credit that a refunded or disputed Stripe payment has bought.

Invariants:

1. Only a change that `refunds.record` has stored as a step moves money. A repeated or outdated
   event changes no total, and totals that release 0.12.0 stored have no steps.
2. A step's debit or credit has the step's ID, so it happens once, whoever repeats it.
3. Nothing is taken if the seller has debited the customer by hand since the payment, or if a
   restore of the database has lost another debit since then. The seller reviews such a step.
4. A won dispute returns no more than the gateway has taken for that payment.
"""

from asyncio import to_thread
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick import AccountId, RecordRefused, Signer
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.problems.errors import CreditFailed, Rejected
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.store import (
    audit_log,
    customers,
    debits,
    key_changes,
    members,
    refund_steps,
)
from tallystick_gateway.store.customers import PAUSED
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import CHARGEBACK
from tallystick_gateway.store.payments import Credit, Payments
from tallystick_gateway.store.refund_steps import Step
from tallystick_gateway.top_up import refunds
from tallystick_gateway.top_up.debits import Debits

_SHORTFALL: Final = "alert.refund_shortfall"
_REVIEW: Final = "alert.refund_review"
UNREADABLE: Final = "alert.unreadable_event"
_MAX_LISTED: Final = 100


@dataclass(frozen=True, slots=True)
class Chargebacks:
    """`pay` credits an account once for each ID. Each method can raise `DatabaseUnavailable`."""

    database: Database
    debits: Debits
    amounts: AmountFormat
    pay: Callable[[str, AccountId, int], Awaitable[object]]

    async def settle(self, intent: str, credit: Credit | None) -> None:
        """Settles a payment's open steps in order. `credit` is None if it was not credited.

        Raises:
            ConnectionFailed, CreditPending, DebitPending: Repeat this later.
        """
        steps = await to_thread(refund_steps.of_intent, self.database, intent)
        reviewed = await to_thread(refunds.reviewed_of, self.database, intent)
        for number, step in enumerate(steps):
            if await to_thread(refund_steps.is_settled, self.database, step):
                continue
            if credit is not None and step.is_won:
                await self._give_back(step, steps[:number], credit, reviewed)
            elif credit is not None:
                await self._take_back(step, steps[0], credit, reviewed)
            await to_thread(refund_steps.settle, self.database, step)

    def list_if_refunded(self, credit: Credit) -> None:
        """Lists a refunded payment that proves to have been credited before a restore of the
        database. Its steps may have been settled without it. This method blocks.
        """
        if refunds.blocking_failure(self.database, credit):
            self._alert(_REVIEW, credit.payment_id, credit, credit.amount)

    async def _take_back(self, step: Step, first: Step, credit: Credit, reviewed: int) -> None:
        account, due = credit.account.hex(), _share(step, credit, reviewed)
        # What the seller has allowed for by hand may be a dispute that it has won since.
        is_unclear = step.before < reviewed or (not due and (reviewed or first.before))
        if step.paid and not (due or is_unclear):
            return
        customer = await to_thread(customers.find, self.database, account)
        if is_unclear or not due or customer is None or await self._may_be_taken(step, credit):
            await to_thread(self._alert, _REVIEW, step.id, credit, due or credit.amount)
            return
        taken = 0
        if owner := await to_thread(self._owner, credit):
            with suppress(Rejected, RecordRefused):  # nothing is available, or may be moved
                taken = (await self.debits.take(account, owner, CHARGEBACK, step.id, due)).amount
        if taken < due:
            if customer.is_open:
                await to_thread(key_changes.set_customer_state, self.database, customer, PAUSED)
            kind = _SHORTFALL if customer.is_open else _REVIEW
            await to_thread(self._alert, kind, step.id, credit, due - taken)

    def _owner(self, credit: Credit) -> Signer | None:
        return next(iter(members.owners(self.database, credit.account.hex())), None)

    async def _may_be_taken(self, step: Step, credit: Credit) -> bool:
        """Whether another debit may have taken this money, and the gateway has not begun to."""
        made = await to_thread(debits.of_account, self.database, credit.account.hex())
        if any(each.id == step.id for each in made):
            return False
        for each in made:
            is_later = each.time_ns >= credit.created_at_ns
            if is_later and not await to_thread(refund_steps.exists, self.database, each.id):
                return True
        return await self._has_forgotten_debit(step, credit)

    async def _has_forgotten_debit(self, step: Step, credit: Credit) -> bool:
        owner = await to_thread(self._owner, credit)
        return owner is not None and await self.debits.has_forgotten(credit, owner, step.id)

    async def _give_back(
        self, step: Step, earlier: list[Step], credit: Credit, reviewed: int
    ) -> None:
        """Returns what was taken for a won dispute, less what the payment's refunds still lack.

        It lists the rest of the dispute's share, which the seller may have collected by hand.
        """
        if step.after == step.before and not await self._has_forgotten_debit(step, credit):
            return
        share = -_share(step, credit, reviewed)
        still_due = max(0, sum(_share(each, credit, reviewed) for each in (*earlier, step)))
        taken = await to_thread(self._net_taken, earlier, credit)
        if amount := min(share, max(0, taken - still_due)):
            with suppress(CreditFailed):  # it is then listed as a failed payment
                await self.pay(step.id, credit.account, amount)
        if rest := (share or credit.amount) - amount:
            await to_thread(self._alert, _REVIEW, step.id, credit, rest)

    def _net_taken(self, steps: list[Step], credit: Credit) -> int:
        ids = {each.id for each in steps}
        made = debits.of_account(self.database, credit.account.hex())
        returned = Payments(self.database).credited(credit.account)
        taken = sum(each.amount for each in made if each.id in ids)
        return taken - sum(each.amount for each in returned if each.payment_id in ids)

    def _alert(self, kind: str, step: str, credit: Credit, amount: int) -> None:
        details = {"account": credit.account.hex(), "amount": self.amounts.format(amount)}
        audit_log.notify(self.database, kind, credit.payment_id, step, step=step, **details)


def _share(step: Step, credit: Credit, reviewed: int) -> int:
    """Returns the part of a credit that a step takes back. It is negative for a won dispute.

    The credit is for the payment less `reviewed`, which the seller has allowed for by hand.
    """
    kept = step.paid - reviewed
    if kept <= 0:
        return 0
    before, after = (min(max(0, each - reviewed), kept) for each in (step.before, step.after))
    return credit.amount * after // kept - credit.amount * before // kept


def problems(database: Database) -> list[Problem]:
    """Returns the Stripe events that need the seller."""
    found = []
    for action, kind in (
        (_SHORTFALL, ProblemKind.REFUND_NOT_COVERED),
        (_REVIEW, ProblemKind.REFUND_NEEDS_REVIEW),
    ):
        for entry in audit_log.latest(database, action, _MAX_LISTED):
            customer = customers.find(database, account := entry.text("account"))
            if action == _REVIEW or (customer and customer.state == PAUSED):
                values = {"amount": entry.text("amount"), "step": entry.text("step")}
                name = customer.name if customer else account
                found.append(kind.of(id=entry.subject, customer=name, **values))
    unreadable = audit_log.latest(database, UNREADABLE, _MAX_LISTED)
    return found + [ProblemKind.STRIPE_EVENT_UNREADABLE.of(id=x.subject) for x in unreadable]
