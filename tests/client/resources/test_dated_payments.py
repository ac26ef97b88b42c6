"""`payments.meter` prices a usage itself, at its time of use, and charges each event once.

An input token costs 2 at first, and 3 after the price rise.
"""

import asyncio
from dataclasses import replace
from functools import partial

import pytest
from tests.client.conftest import populate
from tests.client.fake_node import FakeCluster, make_genesis
from tests.client.memory_network import in_memory
from tests.client.resources.sellers import CardSeller, small_card

import tallystick as ts

pytestmark = in_memory
S, DAY_S = 10**9, 86_400


class Seller:
    async def open(self, market):
        self.market, self.shop = market, await CardSeller.open(market)
        self.card = await small_card(self.shop)
        self.meter = partial(
            market.client.payments.meter,
            market.payer_account,
            market.payee_account,
            model="m-small",
            usage="input=100",
            mandate=await self.mandate(),
            signer=market.payee,
        )
        return self

    async def mandate(self):
        terms = self.market.payer_account, self.market.payee, 10_000
        return (await self.market.client.mandates.give(*terms, expires_in_s=30 * DAY_S)).id

    async def raise_prices(self):
        await self.shop.publish(
            [self.shop.line("m-small", "input", 3_000_000)], supersedes=self.card
        )

    @property
    def earned(self):
        return self.market.cluster.ledger.state.accounts[self.market.payee_account].balance


@pytest.fixture
async def market():
    """Keeps idempotency keys for 100 days, as the commands' ledgers do."""
    genesis = replace(make_genesis(), reference_window_ns=100 * DAY_S * S)
    async with FakeCluster(genesis=genesis) as cluster:
        made = await populate(cluster)
        async with made.client:
            yield made


@pytest.fixture
async def seller(market):
    return await Seller().open(market)


async def test_a_key_that_has_paid_at_one_card_is_no_repeat_at_another(seller):
    await seller.meter(card=seller.card, idempotency_key="job")
    other = await seller.shop.publish([seller.shop.line("m-small", "input", 3_000_000)])
    with pytest.raises(ts.ReferenceConflict):
        await seller.meter(card=other, idempotency_key="job", replay=True)
    assert seller.earned == 200


async def test_usage_costs_what_it_did_at_its_time(market, seller):
    used_ns = market.cluster.clock()
    await seller.raise_prices()
    market.cluster.clock.advance_s(6 * DAY_S)
    await seller.meter(occurred_at_ns=used_ns)
    assert seller.earned == 200
    await seller.meter()
    assert seller.earned == 500
    await seller.meter(300, occurred_at_ns=used_ns)  # a stated amount has the present prices
    assert seller.earned == 800


async def test_a_repeat_is_recognized_whatever_has_changed_since(market, seller):
    event = {"idempotency_key": "event-1", "occurred_at_ns": market.cluster.clock()}
    first = await seller.meter(**event)
    await seller.raise_prices()
    market.cluster.clock.advance_s(9 * DAY_S)
    event["mandate"] = await seller.mandate()
    assert (await seller.meter(**event, replay=True)).sequence == first.sequence
    with pytest.raises(ts.ReferenceUsed) as caught:
        await seller.meter(**event)
    assert (caught.value.same_request, seller.earned) == (True, 200)


async def test_equal_usage_at_another_time_is_another_event(market, seller):
    used_ns = market.cluster.clock()
    await seller.meter(idempotency_key="job", occurred_at_ns=used_ns)
    with pytest.raises(ts.ReferenceConflict):
        await seller.meter(idempotency_key="job", occurred_at_ns=used_ns - 1, replay=True)


@pytest.mark.parametrize(
    ("offset_s", "code"), [(61, "USAGE_TOO_EARLY"), (-7 * DAY_S - 1, "USAGE_TOO_OLD")]
)
async def test_a_time_out_of_bounds_is_refused(market, seller, offset_s, code):
    market.cluster.clock.advance_s(8 * DAY_S)
    with pytest.raises(ts.PriceRefused) as caught:
        await seller.meter(occurred_at_ns=market.cluster.clock() + offset_s * S)
    assert (caught.value.code, seller.earned) == (code, 0)


async def test_an_event_that_is_a_little_early_waits_for_the_ledger(market, seller):
    call = asyncio.ensure_future(seller.meter(occurred_at_ns=market.cluster.clock() + 59 * S))
    await asyncio.sleep(58)
    assert (call.done(), seller.earned) == (False, 0)
    market.cluster.clock.advance_s(60)
    await call
    assert seller.earned == 200
