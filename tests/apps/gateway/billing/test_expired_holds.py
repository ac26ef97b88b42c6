"""After an outage, the gateway ends its expired holds, so that they block no budget or mandate.

The budget is 2,000. Three holds of 600 expire, and one of them is charged 60.
"""

from dataclasses import replace

import pytest
from tests.apps.gateway.billing.worker import used

from tallystick import LimitOf, LimitWindow
from tallystick_gateway import limits
from tallystick_gateway.billing.spendable import read_allowance
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.routing.plan import Caller


@pytest.fixture(autouse=True)
async def _funds(worker, monkeypatch):
    monkeypatch.setattr(limits, "REFUSAL_CACHE_S", 0)
    await worker.client.units.issue(worker.market.unit, worker.payer.account, 100_000)


async def with_budget(worker, of_key=True, window=LimitWindow.TOTAL):
    payer = await worker.with_spend_key()
    of = LimitOf.key(payer.spend_key) if of_key else LimitOf.account(payer.account)
    await worker.client.limits.set(of, worker.market.unit, 2_000, window=window)
    return payer


async def outlast_holds(worker, payer):
    holds = [await worker.reserve(600, payer) for _ in range(3)]
    worker.pass_time(1_000)
    for hold, usage in zip(holds, (used("input=10,output=5"), None, None), strict=True):
        await hold.settle(usage)
    assert await worker.earned() == (60, 0)


async def call(worker, payer, max_output=100, **fields):
    """Returns the refusal of a call that can cost 800 and its prompt, or None if it is served."""
    upstream = await worker.upstream({"max_output": max_output})
    plan = worker.plan(upstream, caller=Caller("ann", payer.principal, payer), **fields)
    try:
        await (await worker.call(plan)).hold.settle(None, "m")
    except ApiError as error:
        return error
    return None


@pytest.mark.parametrize("bound", ["key", "account", "mandate"])
async def test_only_the_charge_counts_after_an_outage(worker, bound):
    is_mandate = bound == "mandate"
    payer = await (worker.mandated(2_000) if is_mandate else with_budget(worker, bound == "key"))
    await outlast_holds(worker, payer)
    assert (await read_allowance(worker.client, payer, worker.own, 0, 0)).amount == 1_940
    assert await call(worker, payer, max_tokens=100) is None


async def test_a_restart_ends_the_expired_holds_of_its_journal(worker):
    payer = await with_budget(worker)
    served, _ = [await worker.reserve(600, payer) for _ in range(2)]
    served.record(used("input=10,output=5"))
    worker.pass_time(1_000)
    worker.holds.settlement.recover([worker.own], {})
    assert await worker.earned() == (60, 0)
    assert (await read_allowance(worker.client, payer, worker.own, 0, 0)).amount == 1_940


@pytest.mark.parametrize(
    ("balance", "limit", "mandate", "advice"),
    [
        (10, None, None, "Add funds, or"),
        (9_999, 10, None, "Have the limit raised, or"),
        (10, 10, None, "Add funds and have the limit raised, or"),
        (9_999, None, 10, "Give a larger mandate, or"),
        (10, None, 9_999, "Add funds, or"),
    ],
)
async def test_funds_are_advised_only_where_they_would_help(
    worker, balance, limit, mandate, advice
):
    client, unit = worker.client, worker.market.unit
    account = (await client.accounts.open(unit)).id
    await client.units.issue(unit, account, balance)
    payer = worker.payer = replace(worker.payer, account=account)
    if limit:
        await client.limits.set(LimitOf.account(account), unit, limit)
    refusal = await call(worker, await worker.mandated(mandate) if mandate else payer)
    assert advice in refusal.message
