"""Pending credits and debits complete once, whatever has interrupted them."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from tests.apps.gateway.top_up.conftest import DAILY, FLOAT, USD, TopUpShop
from tests.apps.gateway.top_up.killed import STEPS
from tests.apps.gateway.top_up.mishaps import interrupt
from tests.client.memory_ledger import only_in_memory

from tallystick import AsyncClient, Code, ConnectionFailed, LimitOf, LimitWindow
from tallystick_gateway.problems.errors import (
    CreditFailed,
    CreditPending,
    DebitPending,
    FloatExhausted,
    Rejected,
)
from tallystick_gateway.store import debits
from tallystick_gateway.store.debits import CHARGEBACK, RETURN, Debit
from tallystick_gateway.store.payments import HELD, Payments
from tallystick_gateway.top_up import refunds
from tallystick_gateway.top_up.float_account import FloatHistory
from tallystick_gateway.top_up.refunds import Report

pytestmark = only_in_memory


async def test_an_interrupted_credit_is_paid_once_after_its_envelope_has_expired(shop, monkeypatch):
    accounts = {step: await shop.account() for step in STEPS}
    for step, account in accounts.items():
        await interrupt(shop, monkeypatch, step, account)
    await asyncio.sleep(3_600)
    await shop.forget_keys()
    assert [await shop.top_ups.retry_pending() for _ in range(2)] == [3, 0]
    assert [await shop.balance(x) for x in accounts.values()] == [USD] * 3


async def test_a_repeated_request_rechecks_the_history_and_pays_only_a_lost_credit(shop: TopUpShop):
    ann, top_ups = await shop.account(), shop.top_ups
    await top_ups.credit("bank", "kept", ann, 5)
    async with shop.losing_records():
        await top_ups.credit("bank", "lost", ann, 70)
        await top_ups.retry_pending()
    await asyncio.sleep(3_600)
    await shop.forget_keys()
    for payment_id, amount in (("lost", 70), ("kept", 5)):
        await top_ups.credit("bank", payment_id, ann, amount)
    assert await shop.balance(ann) == 75


async def test_retry_pending_continues_after_payments_that_it_cannot_complete(shop: TopUpShop):
    ann, bob = await shop.account(), await shop.account()
    await shop.top_ups.credit("bank", "paid to ann", ann, 7)
    await shop.forget_keys()
    shop = shop.with_empty_database()
    payments = Payments(shop.database)
    for each in (("paid to ann", bob, 7), ("1", b"x" * 16, 1), ("2", bob, FLOAT), ("3", bob, 20)):
        payments.record("bank", *each, "")
    assert await shop.top_ups.retry_pending() == 1
    assert (await shop.balance(ann), await shop.balance(bob)) == (7, 20)
    assert [x.status for x in payments.open()] == ["failed", "pending"]


async def test_only_earlier_credits_of_its_account_complete_before_a_debit(shop: TopUpShop):
    ann, bob, payments = await shop.account(), await shop.account(), Payments(shop.database)
    async with shop.losing_records():
        await shop.top_ups.credit("bank", "lost", ann, 4_000)
    for each in (("1", bob, 1), ("2", ann, 20), ("3", ann, 300)):
        payments.record("bank", *each, "")
    time_ns = payments.get("bank", "2")[0].created_at_ns
    await shop.top_ups.complete_before(Debit(ann.hex(), "1", RETURN, 1, 1, 0, b"", time_ns))
    assert (await shop.balance(ann), await shop.balance(bob)) == (4_020, 0)


async def test_funds_are_the_available_balance_and_the_lowest_remaining_limit(shop: TopUpShop):
    client, own, owner = shop.client, shop.settings.top_up.account, {"signer": shop.float_owner}
    ann, other = await shop.account(), (await client.accounts.open("USD", **owner)).id
    principal = LimitOf.principal(shop.float_owner.principal)
    euro = (await client.units.create("EUR", 2, shop.issuer.principal)).id
    await client.limits.set(LimitOf.payee(own, other), "USD", 1, window=LimitWindow.HELD, **owner)
    await client.limits.set(principal, "USD", 2 * DAILY, **owner)
    await client.holds.reserve(own, ann, FLOAT - 9, expires_in_s=600, **owner)
    with pytest.raises(FloatExhausted):
        await shop.top_ups.credit("bank", "1", ann, 10)
    for of, unit, amount, remaining in (
        (LimitOf.account(other), "USD", 1, DAILY),
        (principal, euro, 1, DAILY),
        (principal, "USD", 0, 0),
    ):
        await client.limits.set(of, unit, amount, **owner)
        status = await shop.top_ups.float_status()
        assert (status.available, status.daily_remaining) == (9, remaining)
    await shop.fill(1)
    size = len(shop.memory.ledger.log)
    assert (await shop.top_ups.retry_pending(), len(shop.memory.ledger.log)) == (0, size)


async def test_only_the_sellers_credit_of_that_stripe_payment_accepts_its_refunds(shop: TopUpShop):
    ann, top_ups, payments = await shop.account(), shop.top_ups, Payments(shop.database)
    await top_ups.refund(Report("pi_1", 5, False))
    payments.record("stripe", "cs_1", ann, 20, "20 USD pi_1", HELD)
    await top_ups.credit("bank", "cs_1", ann, 1)
    with pytest.raises(CreditFailed):
        await top_ups.credit("stripe", "cs_1", ann, 20, "20 USD pi_1", is_automatic=True)
    assert refunds.failure_of(shop.database, "pi_1") == HELD
    assert (await top_ups.credit("stripe", "cs_1", ann, 15)).note == "20 USD pi_1"
    await top_ups.refund(Report("pi_2", 20, True))
    payments.record("stripe", "cs_2", ann, 20, "", "a typo")
    with pytest.raises(CreditFailed):  # only the new note names the PaymentIntent
        await top_ups.credit("stripe", "cs_2", ann, 20, "pi_2")


async def test_a_duplicate_stays_held_if_an_older_replica_clears_its_failure(shop: TopUpShop):
    ann, payments = await shop.account(), Payments(shop.database)
    for source in ("bank", "shop"):
        payments.record(source, "1", ann, 20, "")
    assert payments.swap(*payments.get("shop", "1"), failure="")
    assert (await shop.top_ups.retry_pending(), await shop.balance(ann)) == (1, 20)


async def test_retry_pending_pays_a_credit_before_a_later_debit(shop: TopUpShop, monkeypatch):
    team = await shop.team("acme", 100)
    with monkeypatch.context() as patched:
        patched.setattr(AsyncClient, "submit", Mock(side_effect=TimeoutError))
        Payments(shop.database).record("bank", "1", team.id, 50, "")
        with pytest.raises(DebitPending):
            await shop.customers.withdraw(team, CHARGEBACK, "1", 130)
    await asyncio.sleep(3_600)
    await shop.top_ups.retry_pending()
    assert (await shop.customers.account(team)).available == 20


async def test_a_refusal_that_the_float_may_have_caused_leaves_a_payment_pending(shop, monkeypatch):
    async def error_of(code):
        with monkeypatch.context() as patched:
            patched.setattr(
                shop.gateway_client, "submit", AsyncMock(return_value=[Mock(code=code)])
            )
            with pytest.raises((CreditPending, CreditFailed)) as raised:
                await shop.top_ups.credit("bank", str(shop.database.now_ns()), ann, 1)
        return raised.type

    ann, own = await shop.account(), shop.settings.top_up.account
    assert await error_of(Code.NOT_A_MEMBER) is CreditFailed
    await shop.client.payments.transfer(own, ann, FLOAT, signer=shop.float_owner)
    assert await error_of(Code.NOT_A_MEMBER) is FloatExhausted
    assert await error_of(Code.ACCOUNT_CLOSED) is CreditFailed
    await shop.client.accounts.close(own, signer=shop.float_owner)
    assert await error_of(Code.ACCOUNT_CLOSED) is CreditPending


async def test_an_unreadable_float_delays_credits_but_not_debits(shop: TopUpShop, monkeypatch):
    team, down = await shop.team("acme", 100), Mock(side_effect=ConnectionFailed("It is down."))
    with monkeypatch.context() as patched:
        patched.setattr(AsyncClient, "submit", down)
        with pytest.raises(DebitPending):
            await shop.customers.withdraw(team, RETURN, "1", 30)
    await asyncio.sleep(3_600)
    monkeypatch.setattr(FloatHistory, "row", down)
    with pytest.raises(CreditPending):
        await shop.top_ups.credit("bank", "1", team.id, 5)
    assert (await shop.top_ups.retry_pending(), debits.pending(shop.database)) == (0, [])
    assert (await shop.customers.account(team)).available == 70


async def test_a_debit_takes_at_most_the_balance_and_only_once(shop: TopUpShop):
    async def take(kind, debit_id, amount):
        try:
            debit = await shop.top_ups.debits.take(ann.hex(), shop.issuer, kind, debit_id, amount)
        except Rejected:
            return None
        return debit.amount

    ann = await shop.account()
    await shop.client.units.issue("USD", ann, 100, signer=shop.issuer)
    await shop.client.units.set_credit_limit("USD", ann, 1_000, signer=shop.issuer)
    for kind, debit_id, amount, taken in (
        (RETURN, "a ", 1, None),
        (RETURN, "1", 101, None),
        (RETURN, "1", 30, 30),
        (RETURN, "1", None, 30),
        (RETURN, "1", 31, None),
        (CHARGEBACK, "1", 30, None),
        (CHARGEBACK, "2", 20, 20),
        (CHARGEBACK, "3", 80, 50),
        (CHARGEBACK, "4", 1, None),
    ):
        assert await take(kind, debit_id, amount) == taken, (kind, debit_id, amount)
    await shop.client.units.issue("USD", ann, 500, signer=shop.issuer)
    await asyncio.sleep(89 * 86_400)
    await shop.forget_keys()
    shop = shop.with_empty_database()
    assert [await take(RETURN, "1", x) for x in (29, 31, 30)] == [None, None, 30]
    assert [await take(CHARGEBACK, "3", x) for x in (49, 80)] == [None, 50]
    assert (await shop.top_ups.float_status()).available == FLOAT + 100
