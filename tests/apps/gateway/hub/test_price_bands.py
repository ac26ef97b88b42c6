"""A route with length bands sells by its rate card that is in effect, at each band's prices."""

import json
from contextlib import AsyncExitStack

import pytest
from pydantic import ValidationError
from tests.apps.gateway.conftest import PRICES
from tests.apps.gateway.fake_hub import Hub
from tests.apps.gateway.monitoring.cures import cured
from tests.apps.gateway.waiting import until
from tests.tiers import first_in_ci

from tallystick import AsyncClient, InvalidArgument, NameKind
from tallystick.resources.cards import WITHDRAWAL_NAMES
from tallystick_gateway import ApiKeys, Gateway, Route, Settings, limits
from tallystick_gateway.billing.pricing import card_marker
from tallystick_gateway.customers.discounts import read_discount
from tallystick_gateway.hub.card_sync import CardSync
from tallystick_gateway.hub.terms import Terms
from tallystick_gateway.monitoring import expiry_scan
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.selling.models import is_large_change
from tallystick_gateway.store.provider_records import save_cards
from tallystick_gateway.store.providers import ProviderStore
from tallystick_ledger.records import Reserve

BANDED = PRICES | {"input_above_100": "3000", "output_above_200": "20000"}
LONG = [{"role": "user", "content": "x" * 101}]


async def cost(seller, prompt=101, cached=0, model="a", **fields):
    """Returns what a call with one output token costs, or its error code."""
    usage = {"prompt_tokens": prompt, "completion_tokens": 1}
    usage["prompt_tokens_details"] = {"cached_tokens": cached}
    place, body = seller.place, {"choices": [{"finish_reason": "stop"}], "usage": usage}
    place.model.raw, before = json.dumps(body).encode(), place.earned
    reply = await place.chat(seller.gateway, model=model, **fields)
    return place.earned - before if reply.status == 200 else reply.error[1]


async def test_each_call_costs_its_band(place, seller):
    prices, keys = BANDED | {"cache_read": "1000"}, ApiKeys(place.directory)
    discounted = keys.make("bob", keys.payer_of("ann"), discount=2_000)
    await seller.client.names.ensure([(NameKind.METER, "cache_read")])
    async with seller.run(a=prices):
        refused = await place.chat(seller.gateway, model="a", messages=LONG)
        assert (refused.error, refused.headers["Retry-After"]) == ((503, "no_price"), "59")
        place.api_key, undiscounted = discounted, place.api_key
        assert await cost(seller) == "discount_not_applicable"
        place.api_key = undiscounted
        await seller.wait()
        assert [await cost(seller, x) for x in (100, 101, 200, 201)] == [208, 311, 608, 623]
        assert await cost(seller, 101, cached=100) == 3 + 100 + 8
        assert await seller.has_x402_offer()
        listed = (await place.post(seller.gateway, "models/a", None)).json["pricing"]
        assert listed == {"unit": "TOKEN", "per_tokens": 10**6} | {
            x: f"{y}.00" for x, y in prices.items()
        }
        place.api_key = discounted
        assert await cost(seller) == "discount_not_applicable"
    with pytest.raises(InvalidArgument, match=r"--ratio 0\.125`"):
        read_discount(keys.database, Settings.load(place.directory), keys.get("ann"), "12.5")


@pytest.mark.extended
async def test_only_a_changed_threshold_republishes_and_other_models_keep_selling(place, seller):
    account = place.market.payee_account
    await seller.client.names.ensure([card_marker(account)])
    async with seller.run(a=BANDED, b=BANDED):
        await seller.wait()
    sent = seller.cards_sent
    save_cards(ApiKeys(place.directory).database, account.hex(), [], "")
    async with seller.run(a=BANDED, b=BANDED):
        assert (await cost(seller), seller.cards_sent) == (311, sent)
        await seller.change(a={x.replace("100", "150"): y for x, y in BANDED.items()}, b=BANDED)
        assert await cost(seller, messages=LONG) == 311
        for seconds in (86, 5, 5):  # around the moment when one card replaces the other
            place.ahead_ns += seconds * 10**9
            assert await cost(seller, model="b") == 311
        assert (await cost(seller), seller.cards_sent) == (210, sent + 1)
        assert await seller.public() == [1]


@pytest.mark.extended
async def test_bands_publish_no_other_prices(seller):
    async with seller.run(publish=None, a=BANDED, b=1):
        for _ in range(2):
            await seller.wait()
        assert (await cost(seller), await seller.public("b")) == (311, [])
    async with seller.run(publish=False, a=BANDED, b=1):
        assert await cost(seller) == "model_not_found"


@pytest.mark.extended
async def test_other_cards_do_not_displace_the_bands(seller, monkeypatch):
    await seller.publish_by_hand(5)
    async with seller.run(a2=3, a=BANDED, b=1):
        await seller.wait()
        monkeypatch.setattr(limits, "MAX_CARDS", 0)
        await seller.change(a2=3, a=BANDED, b=2)
        await seller.wait()
        assert [await cost(seller, model=x) for x in ("a", "a2", "b")] == [311, 630, 420]


@pytest.mark.extended
async def test_the_card_in_effect_sells_through_changes_and_their_undoing(place, seller):
    async def charged_and_listed():
        listed = (await place.post(seller.gateway, "models/a", None)).json["pricing"]
        return await cost(seller, messages=LONG), listed.get("input_above_100")

    async with seller.run(a=1):
        await seller.wait()
        seen = []
        for prices in (BANDED, BANDED | {"input_above_100": "5000"}, BANDED):
            await seller.change(a=prices)
            seen.append(await charged_and_listed())
            await seller.wait(30)
        for seconds in (0, 30, 30):
            await seller.wait(seconds)
            seen.append(await charged_and_listed())
    assert seen == [(210, None)] * 3 + [(311, "3000.00"), (513, "5000.00"), (311, "3000.00")]


@pytest.mark.extended
@pytest.mark.parametrize(("before", "charged"), [(BANDED, 311), (1, 210)])
async def test_the_previous_card_sells_until_there_is_room(
    place, seller, monkeypatch, before, charged
):
    monkeypatch.setattr(expiry_scan, "EVERY_S", 0.2)
    await seller.client.names.ensure(WITHDRAWAL_NAMES)
    async with seller.run(a=before, b=1):
        with monkeypatch.context() as patch:
            patch.setattr(limits, "SPARE_CARDS_FOR_BANDS", limits.MAX_CARDS)
            await seller.change(a=BANDED | {"input_above_100": "5000"}, b=2)
            await seller.wait()
            async with cured(place.directory, ProblemKind.PRICES_NOT_PUBLISHED):
                costs = [await cost(seller, model=x, messages=LONG) for x in "ab"]
                assert costs == [charged, 420]
                patch.undo()
                await seller.wait(limits.CARD_READ_S)
        async with cured(place.directory, ProblemKind.PRICES_PENDING):
            await seller.wait()
        assert await cost(seller, messages=LONG) == 513


@pytest.mark.extended
async def test_a_worker_that_misses_a_card_refuses_until_its_next_read(seller, monkeypatch):
    async with seller.run(a=BANDED):
        await seller.wait()
        with monkeypatch.context() as patch:
            patch.setattr(CardSync, "_use_cards", lambda *_: None)
            await seller.change(a=BANDED | {"input_above_100": "5000"})
            await seller.wait()
            assert await cost(seller, messages=LONG) == "no_price"
        await seller.wait(limits.CARD_READ_S)
        assert await cost(seller, messages=LONG) == 513


async def test_a_hold_covers_a_shorter_prompt_that_costs_more(place, seller):
    async with seller.run(a=PRICES | {"input": "free", "output_above_10": "1000"}):
        await seller.wait()
        assert await cost(seller, 10, max_tokens=50) == 8
        assert place.sent(Reserve)[-1].maximum == 400
        assert (await place.post(seller.gateway, "models/a", None)).json["pricing"][
            "input"
        ] == "0.00"


@pytest.mark.extended
async def test_the_wait_for_the_card_is_listed(place, seller, monkeypatch):
    monkeypatch.setattr(expiry_scan, "EVERY_S", 0.2)
    async with seller.run(a=BANDED):
        async with cured(place.directory, ProblemKind.FIRST_CARD_PENDING) as notice:
            assert not notice.wording.needs_person
            await seller.wait()
        await seller.change(a=BANDED, a2=BANDED | {"input": "1000"})
        async with cured(place.directory, ProblemKind.BANDS_WITHOUT_CARD, "a2"):
            assert await cost(seller, model="a2", messages=LONG) == "no_price"
            await seller.change(a=BANDED)


@pytest.mark.thorough
@pytest.mark.parametrize("shares_price_key", first_in_ci([True, False]))
async def test_a_hub_accepts_and_ranks_each_band(place, seller, shares_price_key):
    market, home = place.market, place.directory.parent
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(AsyncClient.from_profile(home))
        hub = Hub(home, place.directory, "TOKEN", client, market.payee.principal, None, stack)
        route = {"prices": {"input": "1000", "output": "8000", "input_above_1000": "3000"}}
        await hub.join("lab", (1, 1), route, shares_price_key=shares_price_key)
        await seller.client.names.ensure([(NameKind.MODEL, "m")])
        await stack.enter_async_context(seller.run(**{"m-small": 1}))
        await until(lambda: len(seller.synced) == 1 + shares_price_key)
        await seller.wait()
        for words, cheaper in ((10, "lab"), (1_500, "default")):
            messages = [{"role": "user", "content": "word " * words}]
            reply = await place.chat(seller.gateway, messages=messages)
            assert reply.json["tallystick"]["provider"] == cheaper
    (member,) = ProviderStore(ApiKeys(place.directory).database).all()
    accepted = Terms.of(member).prices["m-small"]
    assert {above: x["input"] for above, x in accepted.items()} == {0: 10**6, 1_000: 3 * 10**6}


@pytest.mark.parametrize(
    "names",
    [
        *([f"input_above_{x}"] for x in ("0", "01", "32k", "-1", "9" * 10, "1_above_2")),
        ["cache_read_above_5"],
        [f"input_above_{x}" for x in range(1, 17)],
    ],
)
def test_invalid_bands_are_refused(names):
    with pytest.raises(ValidationError, match="prices"):
        Route(order="price", max_output=1, prices=PRICES | dict.fromkeys(names, "1"))


def test_a_large_change_of_one_band_needs_a_confirmation():
    assert not is_large_change(BANDED, BANDED | {"input_above_100": "6000"})
    assert is_large_change(BANDED, BANDED | {"input_above_100": "6001"})
    assert is_large_change(BANDED, PRICES)


async def test_a_prompt_limit_refuses_long_prompts_instead(place):
    async with Gateway(place.settings({"max_input": 500})) as gateway:
        assert (await place.post(gateway, "models/m-small", None)).json["context_length"] == 500
        for word in ("word ", "a ", "字"):
            reply = await place.chat(gateway, messages=[{"role": "user", "content": word * 501}])
            assert reply.error == (400, "context_length_exceeded")
        assert (await place.chat(gateway)).status == 200
