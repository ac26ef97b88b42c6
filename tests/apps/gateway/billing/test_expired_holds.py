"""After an outage, a refusal and the list of problems say what expired holds take of a budget.

The budget is 2,000. Three holds of 600 expire, and one of them is charged 60, so 1,740 are blocked.
"""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.apps.gateway.billing.worker import used

from tallystick import LimitOf, LimitWindow
from tallystick.texts.timestamps import format_instant
from tallystick_gateway import ApiKeys, limits
from tallystick_gateway.billing.expired_holds import ExpiredHold, StillCounted
from tallystick_gateway.billing.spendable import read_allowance
from tallystick_gateway.monitoring.budget_check import BudgetCheck
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.routing.plan import Caller

CAUSE = "Holds that expired during an outage still count 1.74 TOKEN against your"
S = 10**9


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
    """Returns when the holds stop counting. Another worker then takes the calls."""
    holds = [await worker.reserve(600, payer) for _ in range(3)]
    worker.pass_time(1_000)
    for hold, usage in zip(holds, (used("input=10,output=5"), None, None), strict=True):
        await hold.settle(usage)
    await worker.earned()
    worker.holds = worker.new_holds("another worker")
    # The holds expired after 900 s, and the next block came 100 s later.
    return format_instant(worker.client.now_ns() + (3_500 if payer.signer else 3_600) * S)


async def call(worker, payer, max_output=100, **fields):
    """Returns the refusal of a call that can cost 800 and its prompt, or None if it is served."""
    upstream = await worker.upstream({"max_output": max_output})
    plan = worker.plan(upstream, caller=Caller("ann", payer.principal, payer), **fields)
    try:
        await (await worker.call(plan)).hold.settle(None, "m")
    except ApiError as error:
        return error
    return None


@pytest.mark.parametrize("of_key", [True, False])
async def test_a_refusal_names_the_expired_holds_and_their_end(worker, of_key):
    payer = await with_budget(worker, of_key)
    end = await outlast_holds(worker, payer)
    refusal = await call(worker, payer, max_tokens=100)
    assert (refusal.status, refusal.headers) == (429, {"Retry-After": "59"})
    assert refusal.message.startswith(f"{CAUSE} spending limit, until {end} UTC.")
    assert "total limit is 0.20 TOKEN." in refusal.message
    assert "other requests" not in refusal.message
    worker.pass_time(3_490)
    assert int((await call(worker, payer, max_tokens=100)).headers["Retry-After"]) <= 11
    worker.pass_time(11)
    assert await call(worker, payer, max_tokens=100) is None


async def test_the_end_of_the_period_is_named_only_if_the_call_needs_it(worker):
    payer = await with_budget(worker, window=LimitWindow.MONTH)
    await outlast_holds(worker, payer)
    long_prompt = [{"role": "user", "content": "x" * 300}]
    refusal = await call(worker, payer, 1_000, messages=long_prompt)  # a lower cap would fit later
    assert (refusal.status, refusal.message[: len(CAUSE)]) == (402, CAUSE)
    assert "resets" not in refusal.message
    assert "Have the limit raised, or start" in refusal.message
    refusal = await call(worker, payer, 1_000, max_tokens=1_000)  # it exceeds the whole budget
    assert refusal.message.startswith(CAUSE)
    assert "resets" in refusal.message


async def test_a_mandate_counts_them_too(worker):
    payer = await worker.mandated(2_000)
    end = await outlast_holds(worker, payer)
    refusal = await call(worker, payer, max_tokens=100)
    assert refusal.message.startswith(f"{CAUSE} mandate, until {end} UTC.")
    for seconds, is_served in ((3_590, False), (11, True)):
        worker.pass_time(seconds)
        assert (await call(worker, payer, max_tokens=100) is None) == is_served


async def test_another_members_expired_holds_are_not_blamed(worker):
    await outlast_holds(worker, await worker.with_spend_key())
    refusal = await call(worker, await with_budget(worker), 1_000, max_tokens=1_000)
    assert "expired" not in refusal.message


async def test_each_bound_counts_only_the_holds_that_it_applies_to(worker):
    client, unit, account = worker.client, worker.market.unit, worker.payer.account
    payer, mandated = await with_budget(worker, of_key=False), await worker.mandated(2_000)
    to_payee = LimitOf.payee(account, worker.own.account)
    await client.limits.set(to_payee, unit, 2_000, window=LimitWindow.HELD)
    await client.limits.set(LimitOf.key(payer.spend_key), unit, 2_000)
    for each in (payer, mandated):
        await worker.reserve(900, each)
    now_ns, provider_key = client.now_ns() + S, worker.own.signer.public_key
    hold = ExpiredHold(b"h", account, worker.own.account, payer.spend_key, b"", now_ns, now_ns, 1)
    holds = [hold, replace(hold, key=provider_key, amount=10, mandate=mandated.mandates[0][1])]
    holds.append(replace(hold, key=b"a teammate's", payee=worker.joined.account, amount=100))

    async def counted(payer):
        read = await read_allowance(client, payer, worker.own, 0, 0, holds)
        return sorted(each.expired.amount for each in read.bounds)

    assert await counted(payer) == [0, 0, 1, 111]  # the balance, HELD, the key, the account
    assert await counted(mandated) == [0, 10]


async def test_only_a_customer_with_an_affected_budget_is_listed(worker):
    keys = ApiKeys(worker.database.blocking.directory)
    providers = SimpleNamespace(find_payee={worker.own.account: worker.own}.get)

    async def problems():
        parts = keys, providers, worker.claims.expired, worker.amounts
        check = BudgetCheck(worker.client, worker.database, *parts)
        return [(x.values["amount"], x.values["time"]) async for x in check.problems()]

    keys.make("free", await worker.with_spend_key())
    keys.make("ann", await with_budget(worker))
    await outlast_holds(worker, keys.payer_of("free"))
    assert await problems() == []
    end = await outlast_holds(worker, keys.payer_of("ann"))
    assert await problems() == [("1.74 TOKEN", end)]
    worker.pass_time(3_601)
    assert await problems() == []


def test_holds_count_only_in_their_period_and_at_most_what_it_has_used():
    hold = ExpiredHold(b"h", b"a", b"b", b"k", b"t", created_at_ns=10, until_ns=90, amount=7)
    holds = hold, replace(hold, created_at_ns=20, until_ns=80, amount=5)
    assert StillCounted.of(holds, 99, 10, 0) == (12, 90)
    assert StillCounted.of(holds, 99, 11, 0) == (5, 80)
    assert StillCounted.of(holds, 3, 0, 50) == (3, 50)
    assert StillCounted.of(holds, 99, 21, 0) == StillCounted.of(holds, 0, 0, 0) == (0, 0)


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
