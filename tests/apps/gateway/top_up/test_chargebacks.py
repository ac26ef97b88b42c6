"""A refund or dispute takes back its share of a payment's credit, exactly once.

`buyer.py` has the amounts.
"""

import asyncio
import json
from itertools import permutations

import pytest
from tests.apps.gateway.top_up.buyer import REVIEW, bob
from tests.apps.gateway.top_up.conftest import USD
from tests.apps.gateway.top_up.stripe_events import ann, deliver, event
from tests.client.memory_ledger import only_in_memory

from tallystick import AsyncClient, ConnectionFailed
from tallystick_gateway.store import customers, stripe_refunds
from tallystick_gateway.store.debits import CHARGEBACK, RETURN
from tallystick_gateway.store.stripe_refunds import RefundTotals
from tallystick_gateway.top_up import TopUps, chargebacks

__all__ = ["ann", "bob"]
pytestmark = [only_in_memory, pytest.mark.usefixtures("ann")]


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


@pytest.mark.parametrize("order", [*permutations(range(3))])
async def test_each_dispute_of_a_payment_has_its_own_share(bob, order):
    events = (
        bob.dispute(cents=600),
        bob.dispute("won", 600),
        bob.dispute(cents=1_200, dispute="du_2"),
    )
    assert await bob.after(*(events[each] for each in order)) == (40, "", [])
    assert await bob.after(bob.dispute("lost", 1_200, "du_2"), *events) == (40, "", [])
    assert await bob.after(bob.dispute(cents=600, dispute="du_3")) == (35, "", [])


@pytest.mark.parametrize("spent", [42, 50])
async def test_a_customer_that_has_spent_the_credit_is_paused(shop, bob, spent):
    await bob.spend(spent)
    assert await bob.after(bob.dispute()) == (0, "paused", ["REFUND_NOT_COVERED"])
    (problem,) = chargebacks.problems(shop.database)
    assert problem.values["amount"] == f"{spent - 30}.00 USD"
    assert (await bob.after(bob.dispute("won")))[:2] == (50 - spent, "paused")
    await shop.customers.pause(bob.team, is_paused=False)
    assert await bob.after(bob.dispute(), bob.dispute("won")) == (50 - spent, "", [REVIEW])
    (problem,) = chargebacks.problems(shop.database)  # the seller may have collected the rest
    assert problem.values["amount"] == f"{spent - 30}.00 USD"


async def test_a_won_dispute_returns_nothing_that_a_refund_still_lacks(bob):
    await bob.spend(48)
    await bob.after(bob.refund(600))
    await bob.shop.top_ups.credit("bank", "more", bob.team.id, 4 * USD)
    assert (await bob.after(bob.dispute(cents=1_800), bob.dispute("won", 1_800)))[0] == 1


@pytest.mark.parametrize(("kind", "name"), [(RETURN, "ticket-7"), (CHARGEBACK, "stripe-pi_bob")])
async def test_a_refund_waits_for_review_after_a_debit_by_hand(shop, bob, kind, name):
    await shop.customers.withdraw(bob.team, kind, name, 20 * USD)
    assert await bob.after(bob.refund(2_400)) == (30, "", [REVIEW])


async def test_a_debit_before_the_payment_does_not_hold_up_its_refund(shop, bob):
    await shop.customers.withdraw(bob.team, RETURN, "ticket-7", 50 * USD)
    bob.intent = "pi_later"
    paid = event(bob.team.id, id="cs_later", payment_intent=bob.intent, amount_total=2_400)
    assert await bob.after(paid, bob.refund(600)) == (18, "", [])


async def test_totals_from_before_the_upgrade_count_as_handled(shop, bob):
    with shop.database.change():
        stripe_refunds.save(shop.database, bob.intent, RefundTotals(refunded=600, disputed=600))
    assert await bob.after(bob.refund(600), bob.dispute(cents=600)) == (50, "", [])
    assert await bob.after(bob.dispute("won", 600)) == (50, "", [REVIEW])
    assert (await bob.after(bob.refund(1_200)))[0] == 45


async def test_a_payment_that_was_credited_after_a_review_loses_only_later_refunds(shop, bob):
    bob.intent = "pi_held"
    paid = event(bob.team.id, id="cs_held", payment_intent=bob.intent, amount_total=2_400)
    await bob.after(bob.refund(600), paid)
    await shop.top_ups.credit("stripe", "cs_held", bob.team.id, 18 * USD)
    assert await bob.after(bob.refund(600), paid) == (68, "", [])
    assert await bob.after(bob.refund(1_500)) == (59, "", [])


@pytest.mark.parametrize("cents", [600, 2_400])
@pytest.mark.parametrize("is_payment_first", [False, True])
async def test_a_refund_of_a_held_payment_whose_dispute_was_won_is_listed(
    shop, bob, cents, is_payment_first
):
    bob.intent = "pi_held"
    paid = event(bob.team.id, id="cs_held", payment_intent=bob.intent, amount_total=2_400)
    later = [paid, bob.dispute("won", cents)][:: 1 if is_payment_first else -1]
    await bob.after(bob.dispute(cents=cents), *later)
    await shop.top_ups.credit("stripe", "cs_held", bob.team.id, 24 * USD)
    assert await bob.after(bob.refund(600)) == (74, "", [REVIEW])


async def test_a_refund_after_a_whole_dispute_from_before_the_upgrade_is_listed(shop, bob):
    with shop.database.change():
        stripe_refunds.save(shop.database, bob.intent, RefundTotals(disputed=2_400))
    assert await bob.after(bob.refund(600)) == (50, "", [REVIEW])


async def test_a_payment_that_is_credited_just_before_its_refund_is_stored_loses_it(
    bob, monkeypatch
):
    def missing_at_first(*_):
        monkeypatch.setattr(TopUps, "_payments_of", payments_of)
        return []

    payments_of = TopUps._payments_of
    monkeypatch.setattr(TopUps, "_payments_of", missing_at_first)
    assert await bob.after(bob.refund(600)) == (45, "", [])


async def test_different_events_may_arrive_at_once(shop, bob):
    events = bob.refund(600), bob.dispute(cents=600), bob.dispute("won", 600), bob.refund(1_200)
    await asyncio.gather(*(deliver(shop, each) for each in events * 2))
    assert await bob.after(*events) == (40, "", [])


async def test_an_unmanaged_customer_is_paused(shop, ann):
    customer = customers.Customer(ann.hex(), shop.issuer.principal.hex(), "ann", is_managed=False)
    with shop.database.change() as change:
        customers.create(change, customer, 0)
    refund = event(ann, type="charge.refunded", amount=2_050, amount_refunded=1_025)
    for each in (event(ann), refund):
        assert await deliver(shop, each) == (200, "credited")
    (problem,) = chargebacks.problems(shop.database)
    assert (problem.kind.name, problem.values["amount"]) == ("REFUND_NOT_COVERED", "10.25 USD")
    assert customers.find(shop.database, ann.hex()).state == "paused"


async def test_a_closed_customer_is_listed(shop, bob):
    await bob.spend(50)
    await shop.customers.close(bob.team)
    assert (await deliver(shop, bob.refund(600)))[0] == 200
    assert [each.kind.name for each in chargebacks.problems(shop.database)] == [REVIEW]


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
