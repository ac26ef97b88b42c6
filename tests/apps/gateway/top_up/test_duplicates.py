"""One payment that arrives from two sources is credited once."""

import asyncio
import re
import shlex
from contextlib import suppress

import pytest
from tests.apps.gateway.top_up.conftest import FLOAT, USD, TopUpShop, on_both
from tests.campaign.operator_actions import run
from tests.client.memory_ledger import also_in_memory

from tallystick_gateway.problems.errors import CreditCancelled, CreditHeld, FloatExhausted
from tallystick_gateway.store.payments import backlog
from tallystick_gateway.top_up.refunds import Report


@also_in_memory(pytest.mark.extended)
@on_both
async def test_concurrent_and_repeated_requests_of_other_sources_are_held(shop: TopUpShop):
    ann, bob, top_ups = await shop.account(), await shop.account(), shop.top_ups
    for _ in range(2):
        requests = (top_ups.credit(x, "cs_1", ann, USD) for x in ("console", "stripe", "bank"))
        results = await asyncio.gather(*requests, return_exceptions=True)
        assert sum(isinstance(x, CreditHeld) for x in results) == 2
    await top_ups.record_failure("alipay", "cs_1", USD, "", "no account")
    with pytest.raises(CreditHeld):
        await top_ups.credit("alipay", "cs_1", ann, USD)
    assert (await top_ups.retry_pending(), backlog(shop.database).held_count) == (0, 3)
    await top_ups.credit("other-amount", "cs_1", ann, 5)
    await top_ups.credit("other-account", "cs_1", bob, USD)
    assert (await shop.balance(ann), await shop.balance(bob)) == (USD + 5, USD)


@also_in_memory(pytest.mark.extended)
async def test_a_refund_of_a_held_payment_concerns_the_first_one(shop: TopUpShop):
    ann, top_ups = await shop.account(), shop.top_ups
    for amount, status in ((USD, "credited"), (FLOAT, "cancelled")):
        with suppress(FloatExhausted):
            await top_ups.credit("console", f"cs_{status}", ann, amount)
        with pytest.raises(CreditHeld):
            await top_ups.credit("stripe", f"cs_{status}", ann, amount, f"pi_{status}")
        refunded = await top_ups.refund(Report(f"pi_{status}", 1, True))
        assert [x.status for x in refunded] == ["cancelled", status]


@pytest.mark.cluster
@pytest.mark.extended
async def test_the_advice_works_literally(shop: TopUpShop, monkeypatch):
    ann, top_ups, payment_id = await shop.account(), shop.top_ups, "-Ann's 1"
    monkeypatch.chdir(shop.settings.directory.parent)
    await top_ups.credit("bank", payment_id, ann, USD)
    with pytest.raises(CreditHeld) as raised:
        await top_ups.credit("alipay", payment_id, ann, USD)
    commands = re.findall("`tallystick (.+?)`", raised.value.advice)
    for command, balance in zip(commands, (USD, 2 * USD), strict=True):
        await asyncio.to_thread(run, *shlex.split(command))
        assert (await shop.balance(ann), backlog(shop.database).held_count) == (balance, 0)
    with pytest.raises(CreditCancelled):
        await top_ups.credit("alipay", payment_id, ann, USD)


@also_in_memory(pytest.mark.extended)
async def test_a_duplicate_is_held_although_the_database_has_lost_the_first(shop: TopUpShop):
    ann = await shop.account()
    paid = await shop.top_ups.credit("console", "cs_1", ann, USD)
    top_ups = shop.with_empty_database().top_ups
    for _ in range(2):
        with pytest.raises(CreditHeld):
            await top_ups.credit("stripe", "cs_1", ann, USD, is_automatic=True)
    await top_ups.credit("bank", "cs_1", ann, 5)
    assert (await top_ups.credit("console", "cs_1", ann, USD)).sequence == paid.sequence
    assert await shop.balance(ann) == USD + 5
