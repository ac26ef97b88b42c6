"""A refund or dispute takes back its share of a payment's credit, exactly once.

Each payment is 24 USD, of which 4 are tax, so it buys 20. A refund of 6 takes back 5.
"""

import asyncio
import json
from itertools import permutations

import pytest
import pytest_asyncio
from tests.apps.gateway.top_up.conftest import USD
from tests.apps.gateway.top_up.stripe_events import ann, deliver, event
from tests.client.memory_ledger import only_in_memory

from tallystick import AsyncClient, ConnectionFailed
from tallystick_gateway.store import customers, stripe_refunds
from tallystick_gateway.store.debits import CHARGEBACK, RETURN
from tallystick_gateway.store.stripe_refunds import RefundTotals
from tallystick_gateway.top_up import chargebacks

__all__ = ["ann"]
pytestmark = [only_in_memory, pytest.mark.usefixtures("ann")]


class Buyer:
    """A managed customer that has paid once through Stripe, and once 30 USD through a bank."""

    async def open(self, shop, name="bob", bank_usd=30):
        self.shop, self.intent = shop, f"pi_{name}"
        await shop.fill(50 * USD)
        self.team = await shop.team(name, bank_usd * USD)
        paid = {"amount_total": 2_400, "total_details": {"amount_tax": 400}}
        self.payment = event(self.team.id, id=f"cs_{name}", payment_intent=self.intent, **paid)
        assert await deliver(shop, self.payment) == (200, "credited")
        return self

    def event(self, kind, **fields):
        content = {"object": {"payment_intent": self.intent, **fields}}
        return json.dumps({"type": kind, "livemode": True, "data": content})

    def refund(self, cents):
        return self.event("charge.refunded", id="ch_1", amount=2_400, amount_refunded=cents)

    def dispute(self, status="needs_response", cents=2_400, dispute="du_1"):
        kind = "created" if status == "needs_response" else "closed"
        return self.event(f"charge.dispute.{kind}", id=dispute, amount=cents, status=status)

    async def after(self, *events):
        """Returns the balance in USD, the customer's state and the problems after the events."""
        for each in events:
            assert (await deliver(self.shop, each))[0] == 200
        database = self.shop.database
        row = await self.shop.client.accounts.get(self.team.id, signer=await self.owner())
        kinds = [each.kind.name for each in chargebacks.problems(database)]
        return row.balance / USD, customers.find(database, self.team.account).state, kinds

    def owner(self):
        return self.shop.customers.owner(self.team)

    async def spend(self, usd):
        seller = self.shop.settings.account
        transfer = self.shop.client.payments.transfer
        await transfer(self.team.id, seller, usd * USD, signer=await self.owner())


@pytest_asyncio.fixture
async def bob(shop):
    return await Buyer().open(shop)


@pytest.mark.parametrize("order", [*permutations((600, 1_200, 2_400))])
async def test_refunds_take_their_share_once_in_any_order(bob, order):
    for number, cents in enumerate(order, 1):
        left = 50 - max(order[:number]) / 120
        assert await bob.after(bob.refund(cents), bob.refund(cents), bob.payment) == (left, "", [])


async def test_replicas_that_get_one_event_take_it_once(shop, bob):
    await asyncio.gather(*(deliver(shop, bob.refund(600)) for _ in range(3)))
    assert await bob.after(bob.refund(600)) == (45, "", [])


@pytest.mark.parametrize(("status", "left"), [("won", 50), ("warning_closed", 50), ("lost", 30)])
@pytest.mark.parametrize("is_reversed", [False, True])
async def test_a_dispute_takes_the_credit_unless_it_is_won(bob, status, left, is_reversed):
    events = [bob.dispute(), bob.dispute(status)][:: -1 if is_reversed else 1]
    assert await bob.after(*events, *events) == (left, "", [])


async def test_a_refund_and_a_dispute_never_take_more_than_the_credit(bob):
    assert await bob.after(bob.refund(600), bob.dispute()) == (30, "", [])
    assert await bob.after(bob.dispute("won")) == (45, "", [])
    assert await bob.after(bob.dispute(cents=600, dispute="du_2"), bob.dispute()) == (40, "", [])
    assert await bob.after(bob.refund(2_400)) == (30, "", [])


@pytest.mark.parametrize("spent", [42, 50])
async def test_a_customer_that_has_spent_the_credit_is_paused(shop, bob, spent):
    await bob.spend(spent)
    assert await bob.after(bob.dispute()) == (0, "paused", ["REFUND_NOT_COVERED"])
    (problem,) = chargebacks.problems(shop.database)
    assert problem.values["amount"] == f"{spent - 30}.00 USD"
    assert (await bob.after(bob.dispute("won")))[:2] == (50 - spent, "paused")
    await shop.customers.pause(bob.team, is_paused=False)
    assert await bob.after(bob.dispute(), bob.dispute("won")) == (50 - spent, "", [])


async def test_a_won_dispute_returns_nothing_that_a_refund_still_lacks(bob):
    await bob.spend(48)
    await bob.after(bob.refund(600))
    await bob.shop.top_ups.credit("bank", "more", bob.team.id, 4 * USD)
    assert (await bob.after(bob.dispute(cents=1_800), bob.dispute("won", 1_800)))[0] == 1


@pytest.mark.parametrize("kind", [RETURN, CHARGEBACK])
async def test_a_refund_waits_for_review_after_a_debit_by_hand(shop, bob, kind):
    await shop.customers.withdraw(bob.team, kind, "ticket-7", 20 * USD)
    assert await bob.after(bob.refund(2_400)) == (30, "", ["REFUND_NEEDS_REVIEW"])


async def test_a_debit_before_the_payment_does_not_hold_up_its_refund(shop, bob):
    await shop.customers.withdraw(bob.team, RETURN, "ticket-7", 50 * USD)
    bob.intent = "pi_later"
    paid = event(bob.team.id, id="cs_later", payment_intent=bob.intent, amount_total=2_400)
    assert await bob.after(paid, bob.refund(600)) == (18, "", [])


async def test_totals_from_before_the_upgrade_count_as_handled(shop, bob):
    with shop.database.change():
        stripe_refunds.save(shop.database, bob.intent, RefundTotals(refunded=600, disputed=600))
    assert await bob.after(bob.refund(600), bob.dispute(cents=600)) == (50, "", [])
    assert await bob.after(bob.dispute("won", 600)) == (50, "", ["REFUND_NEEDS_REVIEW"])
    assert (await bob.after(bob.refund(1_200)))[0] == 45


async def test_a_payment_that_was_credited_after_a_review_loses_only_later_refunds(shop, bob):
    bob.intent = "pi_held"
    paid = event(bob.team.id, id="cs_held", payment_intent=bob.intent, amount_total=2_400)
    await bob.after(bob.refund(600), paid)
    await shop.top_ups.credit("stripe", "cs_held", bob.team.id, 18 * USD)
    assert await bob.after(bob.refund(600), paid) == (68, "", [])
    assert await bob.after(bob.refund(1_500)) == (59, "", [])


async def test_a_refund_during_an_outage_is_completed_without_stripe(shop, bob, monkeypatch):
    async def fail(*_, **__):
        raise ConnectionFailed("Down.")

    with monkeypatch.context() as outage:
        outage.setattr(type(shop.gateway_client.accounts), "get", fail)
        outage.setattr(AsyncClient, "submit", fail)
        assert await deliver(shop, bob.refund(600)) == (503, "")
    await shop.top_ups.retry_pending()
    assert await bob.after() == (45, "", [])


async def test_a_signed_event_that_cannot_be_read_is_listed(shop, bob):
    thin = json.dumps({"id": "evt_7", "type": "v1.checkout.session.completed", "livemode": True})
    assert await deliver(shop, thin, "t=1") == (400, "")
    assert (await bob.after())[2] == []
    for _ in range(2):
        assert await deliver(shop, thin) == (400, "")
    assert [each.values["id"] for each in chargebacks.problems(shop.database)] == ["evt_7"]
