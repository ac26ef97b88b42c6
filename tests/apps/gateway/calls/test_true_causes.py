"""A refusal advises funds only where they would help."""

import pytest
from tests.apps.gateway.billing.worker import used

from tallystick import ClaimOpen, ConnectionFailed, LimitOf
from tallystick_gateway import limits
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.routing.plan import Caller
from tallystick_gateway.store import customers, members
from tallystick_gateway.store.customers import Customer

BUSY = "Your balance or spending limit is reserved by your other requests."


@pytest.fixture(autouse=True)
async def _funds(worker, monkeypatch):
    for name in ("REFUSAL_CACHE_S", "WAIT_FOR_HOLDS_S"):
        monkeypatch.setattr(limits, name, 0)
    await worker.client.units.issue(worker.market.unit, worker.payer.account, 100_000)


async def with_budget(worker):
    payer = await worker.with_spend_key()
    await worker.client.limits.set(LimitOf.key(payer.spend_key), worker.market.unit, 2_000)
    return payer


async def call(worker, payer, max_output=100, **fields):
    """Returns the refusal of a call."""
    upstream = await worker.upstream({"max_output": max_output})
    with pytest.raises(ApiError) as raised:
        await worker.call(
            worker.plan(upstream, caller=Caller("ann", payer.principal, payer), **fields)
        )
    return raised.value


async def owe(worker, calls):
    """Leaves a managed customer without funds, and with a claim of 60 for each call."""
    client, payer, database = worker.client, worker.payer, worker.database.blocking
    customer = Customer(payer.account.hex(), payer.principal.hex(), "ann", is_managed=True)
    with database.change() as change:
        customers.create(change, customer, 0)
        members.save_owner(database, change, customer.account, payer.signer.key)
    holds = [await worker.reserve() for _ in range(calls)]
    worker.pass_time(1_000)
    other = await client.accounts.open(worker.market.unit)
    balance = worker.ledger.state.accounts[payer.account].balance
    await client.payments.transfer(payer.account, other.id, balance)
    for hold in holds:
        await hold.settle(used("input=10,output=5"))
    await worker.finish_tasks()


async def claim_refusal(worker):
    with pytest.raises(ClaimOpen) as raised:
        await worker.reserve()
    return refusals.for_hold(raised.value).message


async def test_funds_are_advised_although_another_round_has_failed(worker, monkeypatch):
    await owe(worker, 1)
    worker.before(worker.client.accounts, "get", None, ConnectionFailed("It is down."))
    claims = type(worker.client.claims)
    listed = claims.__call__

    async def after_a_round(*arguments, **options):
        await worker.claims.settle_all()
        return await listed(*arguments, **options)

    monkeypatch.setattr(claims, "__call__", after_a_round)
    assert "add funds" in await claim_refusal(worker)


async def test_the_balance_is_read_again_after_a_claims_payment(worker):
    """A payment that the ledger refuses would delay the claim's next one."""
    await owe(worker, 2)
    await worker.client.units.issue(worker.market.unit, worker.payer.account, 60 + 59)
    await worker.claims.settle_all()
    owed = sum(each.rest for each in worker.ledger.state.claims)
    assert (owed, worker.claims.refusals) == (60, {})
    assert "add funds" in await claim_refusal(worker)
