"""`default_output = "auto"` fits the cap that the gateway adds to the customer's funds."""

import asyncio
import json
import re

import pytest
from tests.apps.gateway.calls.balances import leave_only
from tests.apps.gateway.conftest import HELLO, OUTPUT, PRICES
from tests.apps.gateway.waiting import until

from tallystick import LimitOf, NameKind, Scope, Signer, SigningKey
from tallystick_gateway import Gateway, Payer, Route, limits
from tallystick_gateway.billing import allowances

pytestmark = pytest.mark.usefixtures("long_deadlines")
AUTO = {"max_output": 128_000, "default_output": "auto"}
PER_TOKEN = 8 * OUTPUT  # the funds that raise the cap by one token


async def set_balance(place, amount):
    market = place.market
    await market.client.units.issue(market.unit, market.payer_account, amount + 1)
    await leave_only(place, amount)


async def cap_of(place, gateway, **fields):
    reply = await place.chat(gateway, **fields)
    assert reply.status == 200, reply.text
    return place.model.asked[-1].body["max_tokens"]


@pytest.mark.thorough
async def test_the_cap_follows_the_funds_without_a_read_for_each_call(place, monkeypatch):
    reads, read = [], allowances.read_allowance
    monkeypatch.setattr(allowances, "read_allowance", lambda *x: reads.append(x) or read(*x))
    await set_balance(place, 10_000 * PER_TOKEN)
    place.model.usage = {"prompt_tokens": 4, "completion_tokens": 7_999, "total_tokens": 8_003}
    async with Gateway(place.settings(AUTO)) as gateway:
        assert [await cap_of(place, gateway) for _ in range(3)] == [10_000, 9_000, 8_000]
        assert await cap_of(place, gateway, max_tokens=50_000) == 50_000
        assert len(reads) == 1
        await set_balance(place, 99_000 * PER_TOKEN)
        place.market.cluster.loop_clock.advance_s(limits.LOW_ALLOWANCE_CACHE_S)
        assert await cap_of(place, gateway) == 32_768
        await set_balance(place, 1_000 * OUTPUT)
        assert 900 < await cap_of(place, gateway) < 1_000


@pytest.mark.thorough
async def test_a_limit_bounds_the_allowance(place):
    market = place.market
    await set_balance(place, 99_000 * PER_TOKEN)
    await market.client.limits.set(
        LimitOf.account(market.payer_account), market.unit, 7_000 * PER_TOKEN
    )
    async with Gateway(place.settings(AUTO)) as gateway:
        assert await cap_of(place, gateway) == 7_000


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("balance", "cap_each", "cap"),
    [(99_000, 20_000, 10_000), (99_000, 6_000, 5_950), (5_000, 20_000, 4_096)],
)
async def test_a_mandate_bounds_the_allowance_and_hides_the_balance(place, balance, cap_each, cap):
    market = place.market
    await set_balance(place, balance * OUTPUT)
    given = await market.client.mandates.give(
        market.payer_account,
        market.payee.principal,
        cap=10_000 * PER_TOKEN,
        cap_each=cap_each * OUTPUT,
        expires_in_s=86_400,
    )
    place.api_key = place.key_for(
        Payer(market.payer_account, market.payer.principal, mandate=given.id), "bob"
    )
    async with Gateway(place.settings(AUTO)) as gateway:
        assert await cap_of(place, gateway) == pytest.approx(cap, abs=50)


async def test_six_calls_with_long_prompts_run_at_once(place):
    await set_balance(place, 19_000 * PER_TOKEN)
    place.model.stops_at, messages = 1, [{"role": "user", "content": "word " * 14_000}]
    async with Gateway(place.settings(AUTO)) as gateway:
        calls = asyncio.gather(*(place.chat(gateway, messages=messages) for _ in range(6)))
        await until(lambda: len(place.model.asked) == 6)
        place.model.goes_on.set()
        assert {each.status for each in await calls} == {200}
        assert await cap_of(place, gateway) > 18_900


@pytest.mark.thorough
async def test_a_402_names_what_the_user_of_an_agent_can_change(place):
    await set_balance(place, 1_000 * OUTPUT)
    async with Gateway(place.settings(AUTO)) as gateway:
        reply = await place.post(gateway, "messages", {"messages": HELLO, "max_tokens": 128_000})
        assert reply.status == 402
        cap = int(re.search("CLAUDE_CODE_MAX_OUTPUT_TOKENS=([0-9]+)", reply.text)[1])
        for _ in range(2):
            reply = await place.post(gateway, "messages", {"messages": HELLO, "max_tokens": cap})
            assert reply.status == 200
        reply = await place.post(gateway, "responses", {"input": "word " * 1_000})
        assert "start a shorter conversation" in reply.text
        await set_balance(place, 100 * OUTPUT)
        reply = await place.post(gateway, "messages", {"messages": HELLO, "max_tokens": 999})
        assert ("Add funds" in reply.text, "CLAUDE" in reply.text) == (True, False)


@pytest.mark.parametrize("value", ["automatic", 0, 10**8])
def test_an_invalid_default_names_both_forms(value):
    with pytest.raises(ValueError, match='"auto" or a number'):
        Route(max_output=9, default_output=value)


async def test_only_a_request_for_a_long_cache_holds_its_price(place):
    await place.market.client.names.register(
        NameKind.METER, "cache_write_12h", signer=place.market.payee
    )
    await set_balance(place, 5_000)
    body, long_cache = {"input": "word " * 200}, {"prompt_cache_options": {"ttl": "12h"}}
    async with Gateway(place.settings({"prices": PRICES | {"cache_write_12h": "5000"}})) as gateway:
        assert (await place.post(gateway, "responses", body)).status == 200
        assert (await place.post(gateway, "responses", body | long_cache)).status == 402


async def test_a_compaction_gets_its_whole_cap_or_a_402(place):
    await set_balance(place, 21_000 * OUTPUT)
    body = {"input": [*HELLO, {"type": "compaction_trigger"}]}
    async with Gateway(place.settings(AUTO | {"context_length": 9_000})) as gateway:
        await place.post(gateway, "responses", body)
        assert place.model.asked[0].body["max_output_tokens"] == 20_000
        await set_balance(place, 12_000 * OUTPUT)
        reply = await place.post(gateway, "responses", body)
        assert (reply.status, "Add funds" in reply.text) == (402, True)


async def overlapping_caps(place, payers):
    keys = [place.key_for(each, f"key-{index}") for index, each in enumerate(payers)]
    place.model.stops_at, calls = 1, []
    async with Gateway(place.settings(AUTO)) as gateway:
        for place.api_key in keys:
            calls.append(asyncio.create_task(place.chat(gateway)))
            await until(lambda: len(place.model.asked) == len(calls))
        place.model.goes_on.set()
        await asyncio.gather(*calls)
    return [each.body["max_tokens"] for each in place.model.asked]


@pytest.mark.thorough
async def test_the_holds_of_an_accounts_other_keys_count(place):
    market, key = place.market, SigningKey(b"\x77" * 32)
    await set_balance(place, 16_000 * PER_TOKEN)
    await market.client.keys.add(key, Scope.SPEND)
    signers = market.payer, Signer(key, market.payer.principal), market.payer
    payers = [Payer(market.payer_account, each.principal, each) for each in signers]
    assert await overlapping_caps(place, payers) == pytest.approx([16_000, 14_000, 12_250], abs=99)


@pytest.mark.thorough
async def test_under_a_mandate_the_cap_falls_before_a_call_waits(place, monkeypatch):
    monkeypatch.setattr(limits, "WAIT_FOR_HOLDS_S", 3_600)
    market = place.market
    await set_balance(place, 42_000 * OUTPUT)
    given = await market.client.mandates.give(
        market.payer_account, market.payee.principal, 10**9, expires_in_s=86_400
    )
    payer = Payer(market.payer_account, market.payer.principal, mandate=given.id)
    assert await overlapping_caps(place, [payer] * 3) == [32_768, 4_096, 4_096]


@pytest.mark.thorough
async def test_a_failed_read_gives_the_lowest_cap_only_for_a_moment(place, monkeypatch):
    await set_balance(place, 99_000 * PER_TOKEN)
    async with Gateway(place.settings(AUTO)) as gateway:
        with monkeypatch.context() as patch:
            patch.setattr(allowances, "read_allowance", lambda *_: asyncio.sleep(0))
            assert await cap_of(place, gateway) == 4_096
        place.pass_time(2)
        assert await cap_of(place, gateway) == 32_768


@pytest.mark.parametrize("place_of_item", ["own event", "last event"])
async def test_a_streamed_compaction_is_withheld_unless_fully_paid(place, place_of_item):
    item = {"type": "compaction", "encrypted_content": "sealed"}
    response = {"usage": {"input_tokens": 4, "output_tokens": 9_000}}
    events = [{"type": "response.completed", "response": response}]
    if place_of_item == "own event":
        events.insert(0, {"type": "response.output_item.done", "item": item})
    else:
        response["output"] = [item]
    place.model.raw = "".join(f"data: {json.dumps(x)}\n\n" for x in events).encode()
    await set_balance(place, 15_000 * OUTPUT)
    body = {"input": "Hello!", "stream": True}
    async with Gateway(place.settings(AUTO)) as gateway:
        paid, unpaid = [await place.post(gateway, "responses", body) for _ in range(2)]
    assert ("sealed" in paid.text, "sealed" in unpaid.text) == (True, False)
    assert unpaid.events[-1]["code"] == "insufficient_funds"


def test_the_least_recently_used_allowance_is_evicted(monkeypatch):
    monkeypatch.setattr(limits, "MAX_CACHE_ENTRIES", 2)
    cache, signer = allowances.Allowances(None, None), Signer(SigningKey(b"\x77" * 32), bytes(16))
    busy, idle, new = (Payer(bytes([x]) * 16, signer.principal, signer) for x in range(3))
    of_busy, of_idle, *_ = [cache.of(each, None) for each in (busy, idle, busy, new)]
    assert cache.of(busy, None) is of_busy
    assert cache.of(idle, None) is not of_idle
