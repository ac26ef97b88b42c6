"""A payer chooses an acceptable offer, pays once for each key, and believes only proofs."""

import asyncio
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import pytest_asyncio
from tests.apps.bridge.world import MONEY
from tests.client.cross_ledger.introduction_samples import KEY, URL
from tests.client.memory_ledger import only_in_memory

from tallystick import (
    AsyncClient,
    InvalidArgument,
    NoRoute,
    PaymentExpired,
    PaymentReturned,
    PaymentUnderWay,
    PaymentUnproved,
    ReferenceConflict,
    Release,
    ReturnReason,
)
from tallystick.cross_ledger import http_client
from tallystick.cross_ledger.hold_watcher import HoldWatcher
from tallystick.cross_ledger.introductions import make_introduction
from tallystick.cross_ledger.route_offers import sign_offers

pytestmark = only_in_memory
PAYEE = "shop@north"


@pytest_asyncio.fixture
async def payer(scene, memory, monkeypatch):
    """`offers`, `key` and `receipt` decide what the relayer's server responds."""

    async def get(url, *_):
        if "/receipts/" in url:
            return made.receipt(int(url.split("/")[-2])).encode()
        return sign_offers(made.offers, made.key)

    monkeypatch.setattr(http_client, "get", get)
    async with scene.route() as route:
        offers = [await route.offer()]
    async with AsyncClient.from_profile(scene.south.directory, key="payer") as client:
        for side, party, name, url in (
            (scene.south, scene.inbox, "swift", URL),
            (scene.north, scene.payee, PAYEE, ""),
        ):
            file = await side.client.bridges.introduction(
                party.account, url=url, signer=party.signer
            )
            await client.bridges.introduce(file, name)
        made = SimpleNamespace(offers=offers, key=scene.inbox.signer.key, receipt=memory[1].receipt)
        made.bridges = client.bridges
        terms = {"from_account": scene.payer.account, "at_most": 200}
        made.begin = partial(client.bridges.begin, PAYEE, **terms)
        made.send = partial(client.bridges.send, PAYEE, **terms)
        yield made


async def test_the_cheapest_signed_offer_within_the_payers_terms_is_chosen(scene, payer):
    (offer,), ids = payer.offers, ("agent_account", "from_unit", "to_unit")
    for change in (
        *({name: bytes(32)} for name in ("from_ledger", "to_ledger")),
        *({name: bytes(16)} for name in ids),
        *({"valid_until_ns": 1}, {"least": 701}, {"most": 699}, {"fee": 6}, {"margin_s": 604_800}),
    ):
        payer.offers = [replace(offer, **change)]
        with pytest.raises(NoRoute):
            await payer.send(700, at_most=105)
    payer.offers, payer.key = [offer, replace(offer, fee=4, least=700, most=700)], KEY
    with pytest.raises(NoRoute):
        await payer.begin(700)
    payer.key = scene.inbox.signer.key
    route = (await payer.begin(700)).route
    for amount, at_most, error in ((699, None, InvalidArgument), (700, 103, NoRoute)):
        with pytest.raises(error):
            await payer.begin(amount, route=route, at_most=at_most)
    hold = (await payer.begin(700, route=route, at_most=104)).hold
    assert (await scene.south.hold(scene.payer, hold)).maximum == 104


@pytest.mark.parametrize(("symbol", "exponent"), [(None, 4), (None, 0), ("GOLD", 2)])
@pytest.mark.usefixtures("payer")
async def test_a_payee_cannot_misstate_its_unit(scene, symbol, exponent):
    north = scene.north
    ledger = north.client.genesis, scene.payee.account, north.unit
    lie = make_introduction(KEY, *ledger, symbol or north.symbol, exponent, name="shop")
    for each in scene.south.directory.glob("introductions/*@*"):
        each.unlink()
    async with AsyncClient.from_profile(scene.south.directory, key="payer") as client:
        await client.bridges.introduce(lie, PAYEE)
        with pytest.raises(NoRoute):
            await client.bridges.begin(PAYEE, 700, from_account=scene.payer.account, at_most=200)


async def test_no_payment_starts_without_a_limit_on_its_price(scene, payer):
    for pay in (payer.begin, payer.send):
        with pytest.raises(InvalidArgument):
            await pay(700, at_most=None)
    (route,) = await payer.bridges.routes(PAYEE, 700, scene.payer.account)
    assert (await payer.begin(700, at_most=None, route=route)).price == 105


async def test_a_key_starts_one_payment_even_without_offers_or_after_its_window(payer):
    first = await payer.begin(700, idempotency_key=1)
    await payer.begin(700, reference=1)
    await payer.begin(700, idempotency_key=2)
    for wait_s in (0, 600, 2 * 86_400):
        await asyncio.sleep(wait_s)
        assert await payer.begin(700, idempotency_key=1) == replace(first, route=None)
        with pytest.raises(ReferenceConflict) as caught:
            await payer.begin(701, idempotency_key=1)
        assert (caught.value.same_request, caught.value.receipt.ok) == (False, False)


async def test_only_matching_receipts_prove_a_payment(scene, payer):
    async with scene.agent():
        other, paid = await payer.send(700), await payer.send(700, idempotency_key=1)
        assert (await payer.send(700, idempotency_key=1)).hold == paid.hold
    assert (paid.amount, paid.price, paid.fee) == (700, 105, 5)
    assert await scene.south.balance(scene.payer) == MONEY - 210
    for wrong in (other.transfer, replace(paid.transfer, checkpoint=other.transfer.checkpoint)):
        payer.receipt = lambda _, wrong=wrong: wrong
        with pytest.raises(PaymentUnproved):
            await payer.bridges.outcome(paid.hold, scene.payer.account)


async def test_only_a_confirmed_release_or_expiry_returns_a_payment(scene, payer, monkeypatch):
    returned, waiting = await payer.begin(700), await payer.begin(700)
    with pytest.raises(PaymentUnderWay) as raised:
        await payer.send(700, deadline_s=1)
    assert not raised.value.retryable  # it has no idempotency key
    await scene.south.client.send(
        Release(returned.hold, ReturnReason.BUSY), signer=scene.inbox.signer
    )
    with pytest.raises(PaymentReturned) as raised:
        await payer.bridges.outcome(returned)
    assert raised.value.reason is ReturnReason.BUSY
    monkeypatch.setattr(
        HoldWatcher, "wait", lambda self, *_: self.confirmed_closure(returned, None)
    )
    with pytest.raises(PaymentUnderWay):
        await payer.bridges.outcome(waiting)
    await asyncio.sleep(5 * 86_400)
    await scene.south.issue(scene.payer.account, 1)  # expires the holds
    with pytest.raises(PaymentExpired):
        await payer.bridges.outcome(waiting)
