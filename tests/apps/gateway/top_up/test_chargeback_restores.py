"""After a restore, a refund is neither taken twice nor forgotten. `buyer.py` has the amounts."""

import asyncio
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest
from tests.apps.gateway.top_up.buyer import REVIEW, bob
from tests.apps.gateway.top_up.conftest import USD
from tests.apps.gateway.top_up.stripe_events import ann, deliver, event
from tests.client.memory_ledger import only_in_memory

from tallystick_gateway.store import customers, maintenance
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import CHARGEBACK

__all__ = ["ann", "bob"]
pytestmark = [only_in_memory, pytest.mark.usefixtures("ann")]


@pytest.fixture
def restore_database(shop, bob, tmp_path):
    """Backs up the database, and yields a function that restores that backup."""

    def restore():
        database = stack.enter_context(closing(Database(tmp_path / "restored")))
        database.now_ns = shop.database.now_ns
        maintenance.restore(database, tmp_path / "backup")
        bob.shop = replace(shop, database=database)

    maintenance.back_up(shop.database, tmp_path / "backup")
    with ExitStack() as stack:
        yield restore


async def test_resent_events_continue_where_the_lost_ones_ended(bob, restore_database):
    await bob.after(bob.refund(600))
    restore_database()
    assert await bob.after(bob.refund(600)) == (45, "", [])
    assert await bob.after(bob.refund(1_200)) == (40, "", [])


async def test_a_forgotten_refund_is_not_taken_again_with_the_next(bob, restore_database):
    await bob.after(bob.refund(600))
    restore_database()
    assert await bob.after(bob.refund(1_200)) == (45, "", [REVIEW])


async def test_a_forgotten_debit_by_hand_holds_up_a_refund(shop, bob, restore_database):
    await shop.customers.withdraw(bob.team, CHARGEBACK, "ticket-7", 20 * USD)
    restore_database()
    assert await bob.after(bob.refund(2_400)) == (30, "", [REVIEW])


async def test_other_payments_of_the_lost_period_hold_up_nothing(shop, bob, restore_database):
    await bob.spend(1, await shop.account())
    await shop.top_ups.credit("bank", "more", bob.team.id, 2 * USD)
    restore_database()
    assert await bob.after(bob.refund(600)) == (46, "", [])


async def test_an_unmanaged_customers_own_transfer_is_no_forgotten_debit(
    shop, ann, bob, restore_database
):
    customer = customers.Customer(ann.hex(), shop.issuer.principal.hex(), "ann", is_managed=False)
    restore_database()
    with bob.shop.database.change() as change:
        customers.create(change, customer, 0)
    assert await deliver(bob.shop, event(ann)) == (200, "credited")
    await shop.client.payments.transfer(ann, shop.settings.top_up.account, USD, signer=shop.issuer)
    refund = event(ann, type="charge.refunded", amount=2_050, amount_refunded=1_025)
    assert await deliver(bob.shop, refund) == (200, "credited")
    assert customers.find(bob.shop.database, ann.hex()).state == "paused"


async def test_the_win_of_a_forgotten_dispute_is_listed(bob, restore_database):
    await bob.after(bob.dispute())
    restore_database()
    assert await bob.after(bob.dispute("won"), bob.dispute()) == (30, "", [REVIEW])


async def test_a_refund_that_precedes_its_resent_payment_is_listed(bob, restore_database):
    bob.intent = "pi_later"
    paid = event(bob.team.id, id="cs_later", payment_intent=bob.intent, amount_total=2_400)
    await bob.after(paid)
    restore_database()
    assert await bob.after(bob.refund(2_400), paid, paid) == (74, "", [REVIEW])


@pytest.mark.parametrize(
    ("before", "after", "balance"), [(600, 600, 65), (600, 1_200, 60), (600, 2_400, 50)]
)
async def test_a_lost_credit_is_repeated_with_its_lost_refund(shop, bob, before, after, balance):
    bob.intent = "pi_later"
    amounts = {"amount_total": 2_400, "total_details": {"amount_tax": 400}}
    paid = event(bob.team.id, id="cs_later", payment_intent=bob.intent, **amounts)
    async with shop.losing_records():
        await bob.after(paid, bob.refund(before))
    await deliver(shop, bob.refund(after))  # before the gateway has repeated anything
    await asyncio.sleep(300)  # until the lost transfers can no longer be committed
    await shop.top_ups.retry_pending()
    assert await bob.after() == (balance, "", [])


async def test_a_refund_waits_for_a_lost_credit_that_cannot_be_repeated_yet(shop, bob):
    bob.intent = "pi_later"
    amounts = {"amount_total": 2_400, "total_details": {"amount_tax": 400}}
    async with shop.losing_records():
        await bob.after(event(bob.team.id, id="cs_later", payment_intent=bob.intent, **amounts))
        await bob.after(bob.refund(600))
    await shop.client.accounts.freeze(bob.team.id, signer=await bob.owner())
    await asyncio.sleep(300)  # until the lost transfers can no longer be committed
    await shop.top_ups.retry_pending()  # the credit fails, and the debit is a shortfall of 5
    await bob.after(bob.refund(2_400))
    await shop.client.accounts.unfreeze(bob.team.id, signer=await bob.owner())
    await shop.top_ups.credit("stripe", "cs_later", bob.team.id, 20 * USD)
    await shop.top_ups.retry_pending()
    assert await bob.after() == (55, "", [])


async def test_a_credit_that_the_ledger_has_lost_is_not_taken_back(shop, bob):
    bob.intent = "pi_later"
    async with shop.losing_records():
        await bob.after(event(bob.team.id, id="cs_later", payment_intent=bob.intent))
    await deliver(shop, bob.refund(600))
    await asyncio.sleep(300)  # until the lost transfer can no longer be committed
    assert await bob.after(bob.refund(600)) == (50, "", [])
    assert [each.payment_id for each in await shop.top_ups.credits(limit=9, only_open=True)] == [
        "cs_later"
    ]
