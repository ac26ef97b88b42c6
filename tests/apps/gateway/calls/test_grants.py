"""Trial credit and discounts pay for calls through the gateway."""

import asyncio
import random
import re
from decimal import Decimal

import pytest
from tests.apps.gateway.calls.balances import leave_only
from tests.apps.gateway.conftest import INPUT, OUTPUT, PRICES
from tests.apps.gateway.waiting import until
from tests.client.fake_node import OPERATOR
from tests.tiers import first_in_ci

from tallystick import ConnectionFailed, InsufficientFunds, LimitOf, NameKind, Signer, SigningKey
from tallystick_gateway import Gateway, limits
from tallystick_gateway.billing import allowances, spendable
from tallystick_gateway.billing.grants import Funds, is_trial
from tallystick_ledger.records import Capture, Extend, Reserve

pytestmark = pytest.mark.usefixtures("long_deadlines")
AUTO = {"max_output": 128_000, "default_output": "auto"}


async def give(place, amount, ratio="1", ends_in_s=3_600, **terms):
    """Gives the customer a grant from the seller. Restrictions are lists of IDs."""
    market, client = place.market, place.market.client
    pool = (await client.accounts.open(market.unit, signer=market.payee)).id
    await client.units.issue(market.unit, pool, amount)
    for name in terms.keys() & {"providers", "models", "regions"}:
        terms[name] = (await client.grants.make_list(terms[name])).id
    terms |= {"ratio": Decimal(ratio), "ends_in_s": ends_in_s, "signer": market.payee}
    return (await client.grants.make(pool, market.payer.principal, amount, **terms)).id


async def balance(place):
    return await place.market.client.accounts.balance(place.market.payer_account)


async def check_advice(place, gateway, largest):
    """Checks that a refusal names the largest hold, and exactly the highest cap that is served."""
    reply = await place.chat(gateway, max_tokens=99_000)
    assert reply.status == 402
    assert Decimal(re.search(r" is ([0-9.]+) TOKEN", reply.text)[1]) * 1_000 == largest
    fit = int(re.search("max_tokens=([0-9]+) would fit", reply.text)[1])
    assert [(await place.chat(gateway, max_tokens=x)).status for x in (fit + 1, fit)] == [402, 200]
    assert (await place.chat(gateway)).status == 200


@pytest.fixture
def reads(monkeypatch):
    made, read = [], spendable.read_grants
    for module in (spendable, allowances):
        monkeypatch.setattr(module, "read_grants", lambda *x: made.append(x) or read(*x))
    return made


@pytest.mark.thorough
@pytest.mark.parametrize("route", first_in_ci([AUTO, {"max_output": 32_768}]))
async def test_default_calls_spend_a_whole_trial(place, route):
    await leave_only(place, 0)
    await give(place, 10_000)
    place.model.tokens = 300
    async with Gateway(place.settings(route)) as gateway:
        assert [(await place.chat(gateway)).status for _ in range(4)] == [200] * 4
        assert len(place.sent(Reserve)) == 4
        while (reply := await place.chat(gateway)).status == 200:
            pass
    assert reply.error == (402, "insufficient_funds")
    assert 9_500 < place.earned <= 10_000


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("own", "grants", "largest"),
    first_in_ci(
        [
            (4_000, [{"ratio": "0.2"}], 5_000),
            (1_000, [{"cap": 2_000}], 3_000),
            (
                1_000,
                [{"providers": [b"x" * 16]}, {"models": [b"x" * 16]}, {"regions": [b"x" * 16]}],
                1_000,
            ),
            (0, [{"ratio": "0.33"}, {"ratio": "0.67", "cap": 6_700}], 10_000),
        ]
    ),
)
async def test_a_refusal_gives_true_advice(place, own, grants, largest):
    await leave_only(place, own)
    for terms in grants:
        await give(place, 9_000, **terms)
    async with Gateway(place.settings(AUTO)) as gateway:
        await check_advice(place, gateway, largest)


async def test_a_limit_also_bounds_what_grants_pay(place):
    market = place.market
    await leave_only(place, 0)
    await give(place, 900_000)
    await market.client.limits.set(LimitOf.account(market.payer_account), market.unit, 3_000)
    async with Gateway(place.settings(AUTO)) as gateway:
        await check_advice(place, gateway, 3_000)


async def test_a_grant_that_excludes_the_seller_as_a_related_party_does_not_count(place):
    market, key = place.market, SigningKey(b"\x55" * 32)
    registrar = Signer(key, (await market.client.principals.register(key, signer=OPERATOR)).id)
    await market.client.grants.relate(
        market.payer.principal, market.payee.principal, signer=registrar
    )
    await leave_only(place, 1_000)
    await give(place, 10**9, registrar=registrar.principal)
    await give(place, 2_000)
    async with Gateway(place.settings(AUTO)) as gateway:
        await check_advice(place, gateway, 3_000)
        before = len(place.sent(Reserve))
        assert (await place.chat(gateway)).status == 200
        assert len(place.sent(Reserve)) == before + 1


@pytest.mark.thorough
async def test_a_new_grant_counts_until_it_expires(place, reads):
    async with Gateway(
        place.settings({"max_output": 9_000}), environment=place.market.surroundings
    ) as gateway:
        assert [(await place.chat(gateway)).status for _ in range(2)] == [200] * 2
        assert len(reads) == 1
        await leave_only(place, 0)
        await give(place, 5_000, ends_in_s=20)
        assert (await place.chat(gateway)).status == 200
        place.pass_time(21)
        assert "No max_tokens would fit" in (await place.chat(gateway)).text


@pytest.mark.parametrize("has_grant", [False, True])
async def test_a_free_call_is_listed_once_whoever_funds_its_hold(place, has_grant):
    market = place.market
    history = market.client.history(market.payer_account, with_conts=True)
    if has_grant:
        await give(place, 5_000)
    async with Gateway(place.settings({"prices": dict.fromkeys(PRICES, "free")})) as gateway:
        receipts = [(await place.chat(gateway)).json["tallystick"]["receipt"] for _ in range(2)]
        for record in [x.record async for x in history if isinstance(x.record, Capture)]:
            repeated = {"final": True, "usage": record.usage, "signer": market.payee}
            await market.client.holds.capture(record.hold, 0, **repeated)
        assert len(place.sent(Capture)) == 4
        calls = (await place.post(gateway, "calls", None)).json["data"]
    assert [(x["receipt"], Decimal(x["cost"])) for x in calls] == [(x, 0) for x in receipts[::-1]]


async def test_a_refusal_for_another_model_leaves_the_grant_usable(place):
    await place.market.client.names.register(NameKind.MODEL, "other", signer=place.market.payee)
    await leave_only(place, 0)
    grant = await give(place, 5_000, cap=2_000, models=[place.shop.name(NameKind.MODEL, "m-small")])
    await give(place, 7_000, providers=[b"x" * 16])
    route = {"upstream": place.model.url, "max_output": 100, "prices": PRICES}
    async with Gateway(place.settings(routes={"m-small": route, "other": route})) as gateway:
        assert (await place.chat(gateway, model="other")).status == 402
        assert (await place.chat(gateway)).status == 200
        shown = (await place.post(gateway, "balance", None)).json
    (credit,) = shown["grants"]
    amounts = shown["available"], credit["remaining"], credit["cap"]
    assert [Decimal(x) * 1_000 for x in amounts] == [0, 5_000 - place.earned, 2_000]
    assert (credit["id"], credit["ratio"], credit["models"]) == (grant.hex(), "1", ["m-small"])
    assert credit["expires_at"] == pytest.approx(place.market.client.now_ns() / 1e9 + 3_600, abs=99)


@pytest.mark.thorough
@pytest.mark.parametrize("fields", [{}, {"max_tokens": 500}])
async def test_calls_wait_for_credit_that_another_call_holds(place, fields):
    await leave_only(place, 0)
    await give(place, 5_000)
    place.model.stops_at = 1
    async with Gateway(place.settings(AUTO)) as gateway:
        calls = asyncio.gather(*(place.chat(gateway, **fields) for _ in range(3)))
        await until(lambda: place.model.asked and len(place.sent(Reserve)) > 1)
        place.model.goes_on.set()
        assert [each.status for each in await calls] == [200] * 3


async def test_credit_that_stays_on_hold_is_busy_and_not_used_up(place):
    market = place.market
    await leave_only(place, 0)
    await give(place, 5_000)
    async with Gateway(place.settings(AUTO)) as gateway:
        await market.client.holds.reserve(market.payer_account, market.payee_account, 5_000)
        assert [(await place.chat(gateway, max_tokens=x)).status for x in (None, 9)] == [429] * 2


@pytest.mark.parametrize(("amount", "cap"), [(10**6, 0), (10**6, 1_000), (4_000, 0)])
async def test_a_call_that_exceeds_its_cap_keeps_its_discount(place, amount, cap):
    await give(place, amount, "0.2", cap=cap)
    await give(place, 1)  # the rest of a trial
    place.model.ignores_cap, place.model.tokens, place.model.prompt_tokens = True, 200, 500
    async with Gateway(place.settings({"max_output": 9_000})) as gateway:
        assert (await place.chat(gateway, max_tokens=10)).status == 200
    assert place.earned == 500 * INPUT + 200 * OUTPUT == 2_600
    assert 10**6 - await balance(place) == pytest.approx(2_080, abs=1)


async def test_a_grown_hold_reveals_a_new_discount(place):
    place.model.ignores_cap, place.model.tokens = True, 50
    async with Gateway(place.settings({"max_output": 9_000})) as gateway:
        await place.chat(gateway, max_tokens=1)
        await give(place, 10**6, "0.2")
        place.market.cluster.loop_clock.advance_s(limits.LOW_ALLOWANCE_CACHE_S)
        await place.chat(gateway, max_tokens=1)
        assert len(place.sent(Extend)) == 1
        await leave_only(place, 500)  # too little for the larger hold
        assert (await place.chat(gateway, max_tokens=50)).status == 200


async def test_only_the_sellers_short_full_grant_is_a_trial(place):
    market = place.market
    trial = await give(place, 9, ends_in_s=14 * 86_400)
    await give(place, 9, ends_in_s=30 * 86_400)
    await give(place, 9, "0.2")
    grants = await market.client.grants()
    assert [x.grant for x in grants if is_trial(x, market.payee.principal)] == [trial]
    assert not any(is_trial(x, market.payer.principal) for x in grants)


@pytest.mark.thorough
async def test_calls_with_enough_credit_need_no_read(place, reads):
    await leave_only(place, 0)
    await give(place, 100_000)
    async with Gateway(place.settings(AUTO)) as gateway:
        for cap in (None, 9, None):
            assert (await place.chat(gateway, max_tokens=cap)).status == 200
            place.pass_time(2)
    assert len(reads) == 1


@pytest.mark.thorough
async def test_a_top_up_ends_the_low_caps_of_a_trial(place):
    market = place.market
    await leave_only(place, 0)
    await give(place, 4_000)
    async with Gateway(place.settings(AUTO)) as gateway:
        await place.chat(gateway)
        await market.client.units.issue(market.unit, market.payer_account, 10**6)
        place.pass_time(1)
        await place.chat(gateway)
    before, after = (each.body["max_tokens"] for each in place.model.asked)
    assert before < 500
    assert after >= 4_096


@pytest.mark.thorough
async def test_credit_that_is_released_just_after_a_refusal_is_used(place, monkeypatch):
    market, read = place.market, spendable.read_grants
    await leave_only(place, 0)
    await give(place, 5_000)

    async def release_first(*arguments):
        await market.client.holds.release(hold.id, signer=market.payee)
        return await read(*arguments)

    async with Gateway(place.settings(AUTO)) as gateway:
        assert (await place.chat(gateway, max_tokens=9_000)).status == 402
        hold = await market.client.holds.reserve(market.payer_account, market.payee_account, 5_000)
        monkeypatch.setattr(spendable, "read_grants", release_first)
        monkeypatch.setattr(allowances.KnownAllowance, "is_outdated", lambda *_: False)
        assert (await place.chat(gateway, max_tokens=500)).status == 200


@pytest.mark.thorough
async def test_a_failed_search_for_grants_is_repeated(place, monkeypatch):
    async def fail(*_):
        raise ConnectionFailed("No node responded.")

    await give(place, 10**6, "0.2")
    async with Gateway(place.settings()) as gateway:
        with monkeypatch.context() as patch:
            patch.setattr(allowances, "read_grants", fail)
            await place.chat(gateway)
        place.market.cluster.loop_clock.advance_s(limits.LOW_ALLOWANCE_CACHE_S)
        await place.chat(gateway)
    first, second = place.sent(Reserve)
    assert second.maximum >= first.maximum + 100 * OUTPUT


@pytest.mark.thorough
async def test_grants_that_add_up_to_the_whole_need_no_balance_for_rounding(place):
    await leave_only(place, 0)
    for ratio in ("0.333333", "0.666667"):
        await give(place, 10**7, ratio)
    async with Gateway(place.settings()) as gateway:
        assert (await place.chat(gateway)).status == 200


@pytest.mark.thorough
async def test_room_to_grow_leaves_funds_for_other_calls(place):
    await leave_only(place, 0)
    await give(place, 10_000)
    place.model.stops_at = 1
    async with Gateway(place.settings(AUTO)) as gateway:
        calls = asyncio.gather(*(place.chat(gateway, max_tokens=100) for _ in range(8)))
        await until(lambda: len(place.model.asked) == 8)
        place.model.goes_on.set()
        await calls


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(x, marks=pytest.mark.extended) for x in range(1, 12))]
)
async def test_the_prediction_agrees_with_the_ledger(place, seed):
    market, client, draw = place.market, place.market.client, random.Random(seed)
    await leave_only(place, draw.randrange(3_000))
    for _ in range(6 - seed % 6):
        ratio, cap = draw.choice(["1", "0.2", "0.07", "0.333333"]), draw.choice([0, 50, 900])
        await give(place, draw.randrange(1, 3_000), ratio, cap=cap, priority=draw.randrange(3))
    account = await client.accounts.get(market.payer_account)
    funds = Funds.of(account, await client.grants(), after_holds=False)
    for amount in range(funds.largest_hold() + 1, 0, -1):
        placing = client.holds.reserve(market.payer_account, market.payee_account, amount)
        if funds.covers(amount):
            await placing
            break
        with pytest.raises(InsufficientFunds):
            await placing
    assert 0 <= funds.largest_hold() - amount < 10
