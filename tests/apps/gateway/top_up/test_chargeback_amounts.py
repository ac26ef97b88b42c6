"""What a refund moves, and what it lists for review, in a payment with an unusual history.

`buyer.py` has the amounts.
"""

import pytest
from tests.apps.gateway.top_up.buyer import REVIEW, bob
from tests.apps.gateway.top_up.conftest import USD
from tests.apps.gateway.top_up.stripe_events import ann, deliver, event
from tests.client.memory_ledger import only_in_memory

from tallystick import AsyncClient, ConnectionFailed
from tallystick_gateway.store import audit_log, stripe_refunds
from tallystick_gateway.store.debits import RETURN
from tallystick_gateway.store.stripe_refunds import RefundTotals
from tallystick_gateway.top_up import chargebacks

__all__ = ["ann", "bob"]
pytestmark = [only_in_memory, pytest.mark.usefixtures("ann")]


def to_review(shop) -> list[str]:
    found = chargebacks.problems(shop.database)
    return [each.values["amount"] for each in found if each.kind.name == REVIEW]


def next_payment(bob) -> str:
    """Returns a payment of 24 USD without tax, to which `bob`'s later events refer."""
    bob.intent = "pi_next"
    return event(bob.team.id, id="cs_next", payment_intent=bob.intent, amount_total=2_400)


async def test_a_refund_after_a_whole_dispute_needs_no_review(bob):
    assert await bob.after(bob.dispute(), bob.refund(600)) == (30, "", [])


async def test_a_refund_that_overlaps_a_reviewed_dispute_is_only_listed(shop, bob):
    paid = next_payment(bob)
    await bob.after(bob.dispute(cents=600), paid, bob.dispute("won", 600))
    await shop.top_ups.credit("stripe", "cs_next", bob.team.id, 18 * USD)
    assert await bob.after(bob.refund(1_200)) == (68, "", [REVIEW])
    assert to_review(shop) == ["6.00 USD"]


async def test_a_refund_of_a_payment_credited_despite_a_whole_dispute_is_listed(shop, bob):
    paid = next_payment(bob)
    await bob.after(bob.dispute(), paid)
    await shop.top_ups.credit("stripe", "cs_next", bob.team.id, 24 * USD)
    assert await bob.after(bob.refund(600)) == (74, "", [REVIEW])


async def test_a_full_refund_takes_all_that_was_credited_after_a_review(shop, bob):
    paid = next_payment(bob)
    await bob.after(bob.refund(600), paid)
    await shop.top_ups.credit("stripe", "cs_next", bob.team.id, 18 * USD)
    assert await bob.after(bob.refund(2_400)) == (50, "", [])


async def test_a_dispute_of_a_payment_with_an_unknown_total_lists_the_whole_credit(shop, bob):
    bob.intent = "pi_next"
    await shop.top_ups.credit("stripe", "cs_next", bob.team.id, 7 * USD, note="by hand pi_next")
    assert await bob.after(bob.dispute(cents=600)) == (57, "", [REVIEW])
    assert to_review(shop) == ["7.00 USD"]


async def test_a_refund_after_a_debit_by_hand_lists_only_its_share(shop, bob):
    await shop.customers.withdraw(bob.team, RETURN, "ticket-7", USD)
    assert await bob.after(bob.refund(600)) == (49, "", [REVIEW])
    assert to_review(shop) == ["5.00 USD"]


async def test_a_pending_refund_is_not_held_up_by_a_later_debit_by_hand(shop, bob, monkeypatch):
    async def fail(*_, **__):
        raise ConnectionFailed("Down.")

    with monkeypatch.context() as outage:
        outage.setattr(AsyncClient, "submit", fail)
        assert await deliver(shop, bob.refund(600)) == (503, "")
    await shop.customers.withdraw(bob.team, RETURN, "ticket-7", USD)
    assert await bob.after(bob.refund(600)) == (44, "", [])


async def test_a_won_dispute_does_not_return_the_failed_credit_of_another(shop, bob):
    await bob.after(bob.dispute(cents=600), bob.dispute(cents=600, dispute="du_2"))
    await shop.client.accounts.freeze(bob.team.id, signer=await bob.owner())
    await bob.after(bob.dispute("won", 600))
    await shop.client.accounts.unfreeze(bob.team.id, signer=await bob.owner())
    assert await bob.after(bob.dispute("won", 600, "du_2")) == (45, "", [])


async def test_a_won_dispute_for_which_nothing_was_taken_lists_its_share(shop, bob):
    await bob.spend(50)
    events = bob.refund(600), bob.dispute(cents=1_800), bob.dispute("won", 1_800)
    assert (await bob.after(*events))[0] == 0
    assert to_review(shop) == ["15.00 USD"]


async def test_a_won_dispute_returns_nothing_that_was_taken_for_another_payment(bob):
    await bob.after(bob.refund(600), next_payment(bob))
    await bob.spend(65)
    assert (await bob.after(bob.dispute()))[0] == 0
    assert (await bob.after(bob.dispute("won")))[0] == 4


async def test_a_won_dispute_returns_nothing_that_was_already_returned(bob):
    await bob.spend(47)
    for dispute in ("du_1", "du_2"):
        assert (await bob.after(bob.dispute(cents=600, dispute=dispute)))[0] == 0
        assert (await bob.after(bob.dispute("won", 600, dispute)))[0] == 3


async def test_a_won_dispute_counts_only_for_its_part_of_a_total_without_steps(shop, bob):
    with shop.database.change():
        stripe_refunds.save(shop.database, bob.intent, RefundTotals(disputed=1_800))
    assert await bob.after(bob.dispute("won", 600)) == (50, "", [REVIEW])
    assert to_review(shop) == ["5.00 USD"]


async def test_a_shortfall_of_an_unknown_customer_does_not_hide_other_problems(shop):
    for action in ("alert.refund_shortfall", "alert.refund_review"):
        details = {"step": "a", "account": "ab" * 16, "amount": "1.00 USD"}
        audit_log.notify(shop.database, action, "cs_1", "a", **details)
    assert [each.kind.name for each in chargebacks.problems(shop.database)] == [REVIEW]
