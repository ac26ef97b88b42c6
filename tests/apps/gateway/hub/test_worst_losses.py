"""One party of the guide's hub cheats. Each test reaches a worst loss that security.md states."""

# ruff: noqa: F811 - imported fixtures

import asyncio
import random

import pytest
from tests.apps.gateway.hub.guide_hub import guide, usd  # noqa: F401
from tests.apps.gateway.hub.stated_losses import stated
from tests.apps.gateway.routing.routed_calls import served_by
from tests.apps.gateway.waiting import until

from tallystick import (
    LimitExceeded,
    LimitOf,
    RecordRefused,
)
from tallystick.statements.commission import Totals
from tallystick_gateway import ApiKeys, limits
from tallystick_gateway.billing.payer import Payee
from tallystick_gateway.hub.commission import collect
from tallystick_gateway.store.providers import ProviderStore
from tallystick_ledger.records import Release

pytestmark = pytest.mark.extended
TWICE = {"input": 2_000, "output": 8_000}


def cost_of(reply):
    return usd(reply.json["tallystick"]["cost"].split()[0])


def lie(model, prompt=60_000, output=100_000):
    model.prompt_tokens, model.usage = prompt, {"completion_tokens": output, "total_tokens": None}


async def stop_refunds(guide, lab):
    key = LimitOf.key(lab.file.signer(lab.file.meter_key).public_key)
    await guide.hub.client.limits.set(key, "USD", 1, signer=lab.owner)


async def chat_and_capture(guide, lab, usage, **fields):
    """Makes a call whose hold the lab captures with its own key, in two steps."""
    asked, lab.model.stops_at = len(lab.model.asked), 0
    lab.model.goes_on.clear()
    call = asyncio.create_task(guide.chat(**fields))
    await until(lambda: len(lab.model.asked) > asked)
    hold = {x.lower(): y for x, y in lab.model.asked[-1].headers.items()}["x-request-id"]
    for each in ("output=20", usage):
        await guide.hub.client.holds.capture_usage(hold, each, cap=True, signer=lab.owner)
    lab.model.goes_on.set()
    return await call


async def test_false_counts_for_two_words(guide):
    a = guide.hub.labs["lab-a"]
    a.model.words = ("Good", " day")
    lie(a.model)
    await guide.start()
    assert cost_of(await guide.chat()) == await guide.spent() == stated("Good day")


async def test_hidden_reasoning_where_it_is_allowed_or_endless_text_at_twice_the_price(guide):
    a = guide.hub.labs["lab-a"]
    await guide.admin.accept_provider("lab-a", hidden_reasoning=True)
    await guide.publish(a, TWICE)
    lie(a.model)
    await guide.start()
    assert cost_of(await guide.chat(provider="lab-a")) == stated("meaningless text")
    await guide.admin.accept_provider("lab-a", hidden_reasoning=False)
    await asyncio.sleep(4 * limits.RELOAD_EVERY_S)
    assert cost_of(await guide.chat(provider="lab-a")) < 3 * stated("Good day")
    a.model.words, a.model.ignores_cap = ("x" * 100_000,), True
    assert cost_of(await guide.chat(provider="lab-a")) == stated("meaningless text")


async def test_the_largest_call_and_a_whole_day(guide):
    a = guide.hub.labs["lab-a"]
    await guide.publish(a, TWICE)
    lie(a.model, 690_000)
    a.model.words = ("x" * 100_000,)
    await guide.start()
    long, costs = [{"role": "user", "content": "x" * 680_000}], []
    while (reply := await guide.chat(messages=long, provider="lab-a")).status == 200:
        costs.append(cost_of(reply))
    assert max(costs) == stated("any one call")
    while (reply := await guide.chat(provider="lab-a")).status == 200:
        pass
    assert reply.error == (402, "limit_reached")
    assert 0 <= stated("all calls") - await guide.spent() < usd("0.001")


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("refunds", [True, False])
async def test_a_provider_captures_a_hold_itself(guide, monkeypatch, refunds, fails):
    monkeypatch.setattr(limits, "PROVIDER_CHECK_S", 0.05)
    a, b = guide.hub.labs.values()
    await guide.publish(a, TWICE)
    if not refunds:
        await stop_refunds(guide, a)
    a.model.breaks_after = 1 if fails else None
    await guide.start()
    reply = await chat_and_capture(guide, a, "output=100000", provider={"order": ["lab-a"]})
    assert served_by(reply) == ("lab-b" if fails else "lab-a")
    kept = (0 if fails else 2 * a.cost()) if refunds else stated("own key")
    assert cost_of(reply) == await guide.spent() == kept + b.cost() * fails
    store = ProviderStore(ApiKeys(guide.place.directory).database)
    await until(lambda: store.all()[0].is_removed)


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(x, marks=pytest.mark.extended) for x in (2, 3))]
)
async def test_a_provider_combines_its_ways_to_cheat(guide, seed):
    a, rng, total = guide.hub.labs["lab-a"], random.Random(seed), 0
    await guide.start()
    for step in range(25):
        if step % 5 == 0:
            prices = {x: rng.choice((y // 2, y, y, 500 * y)) for x, y in TWICE.items()}
            await guide.publish(a, prices | rng.choice(({}, {"reasoning": 8_000})))
        lie(a.model, rng.choice((7, 900, 60_000, 5_000_000)), rng.choice((2, 900, 16_000, 10**9)))
        a.model.usage["completion_tokens_details"] = {
            rng.choice(("reasoning_tokens", "audio_tokens")): rng.choice((0, 16_000))
        }
        a.model.mode, a.model.counts = "vllm", rng.choice(("running", "end", "never"))
        is_padded = rng.random() < 0.3
        a.model.words = ("Good", " day" + (" " * 50_000 if is_padded else ""))
        a.model.breaks_after = rng.choice((None, None, 1))
        await guide.chat(stream=rng.random() < 0.5, provider={"order": ["lab-a"]})
        cost, total = await guide.spent() - total, await guide.spent()
        assert cost <= (stated("meaningless text") if is_padded else 2 * stated("Good day"))
    await guide.publish(a, TWICE)
    await stop_refunds(guide, a)
    await chat_and_capture(guide, a, "output=100000", provider="lab-a", stream=True)
    assert await guide.spent() - total == stated("own key")


async def test_the_hub_spends_a_customers_money(guide):
    payer = ApiKeys(guide.place.directory).payer_of("sales")
    pay = guide.hub.client.payments.transfer
    await pay(payer.account, guide.settings.account, stated("SPEND key"), signer=payer.signer)
    with pytest.raises(LimitExceeded):
        await pay(payer.account, guide.settings.account, 1, signer=payer.signer)


async def test_the_hub_refunds_a_providers_earnings_and_takes_too_much_commission(guide):
    a, client, (owner, account) = guide.hub.labs["lab-a"], guide.hub.client, guide.owners["sales"]
    meter = a.file.signer(a.file.meter_key)
    paid = await client.payments.transfer(account, a.file.account_id, usd("50"), signer=owner)
    await client.payments.refund(paid.sequence, stated("Refunds"), signer=meter)
    with pytest.raises(LimitExceeded):
        await client.payments.refund(paid.sequence, 1, signer=meter)
    with pytest.raises(RecordRefused):
        await client.payments.transfer(a.file.account_id, account, 1, signer=meter)

    await client.units.issue("USD", a.file.account_id, usd("5000"), signer=guide.hub.issuer)
    (mandate,) = await client.mandates(signer=a.owner)
    card, before = (
        await client.cards.read(mandate.card),
        await client.accounts.balance(guide.settings.account, signer=guide.hub.issuer),
    )
    payee, claimed = Payee(a.file.account_id, meter), Totals(routed=usd("1000000"))
    for _ in range(2):
        await collect(guide.client, bytes.fromhex(guide.settings.account), payee, card, claimed)
    taken = await client.accounts.balance(guide.settings.account, signer=guide.hub.issuer) - before
    assert taken == stated("not due")


async def test_a_customer_abandons_calls(guide):
    a, abandoned = guide.hub.labs["lab-a"], 0
    a.model.tokens, a.model.stops_at = 4_097, 4_095
    await guide.start()
    while True:
        call = asyncio.create_task(guide.chat(provider="lab-a"))
        await until(lambda x=call, n=abandoned: x.done() or a.model.sent >= 4_095 * (n + 1))
        if call.done():
            break
        call.cancel()
        abandoned += 1
        await until(lambda n=abandoned: len(guide.place.sent(Release)) == n)
    assert call.result().error == (429, "too_many_abandoned")
    assert abandoned * 4_096 * a.prices[1] == stated("Disconnects")
