"""Responses and ledger requests when funds are insufficient, on hold or unreachable."""

import asyncio
import json
from base64 import b64decode

import openai
import pytest
from tests.apps.gateway.calls.balances import leave_only
from tests.apps.gateway.conftest import INPUT, OUTPUT, Place
from tests.apps.gateway.fake_model import PROMPT_TOKENS
from tests.apps.gateway.waiting import until

from tallystick import LimitOf, Scope, Signer, SigningKey
from tallystick_gateway import Gateway, Payer, limits
from tallystick_ledger.records import Reserve

HELLO = [{"role": "user", "content": "Hello!"}]
COST = PROMPT_TOKENS * INPUT + 5 * OUTPUT


async def call(client: openai.AsyncOpenAI) -> object:
    return await client.chat.completions.create(model="m-small", messages=HELLO, max_tokens=5)


async def most(place: Place, gateway: Gateway) -> int:
    """Returns the amount that such a call puts on hold."""
    async with place.client(gateway) as client:
        await call(client)
    return int(place.sent(Reserve)[-1].maximum)


@pytest.mark.thorough
async def test_concurrent_calls_wait_for_held_funds_and_all_succeed(place: Place) -> None:
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        held = await most(place, gateway)
        assert held < 8 * COST
        await leave_only(place, 3 * held + 5 * COST)
        place.model.stops_at = 4
        before = len(place.sent(Reserve))
        calls = [asyncio.create_task(call(client)) for _ in range(8)]
        await until(lambda: len(place.model.asked) == 1 + 3 + 5 * COST // held)
        place.model.goes_on.set()
        await asyncio.gather(*calls)
    assert place.earned == 9 * COST
    asked = len(place.sent(Reserve)) - before
    assert asked <= 3 * 8  # each rejection is a log record, so retries are bounded


@pytest.mark.thorough
async def test_timeout_waiting_for_held_funds_gives_429_with_retry_after(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WAIT_FOR_HOLDS_S", 0.2)
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        await leave_only(place, COST + await most(place, gateway))
        place.model.stops_at = 1
        first = asyncio.create_task(call(client))
        await until(lambda: len(place.model.asked) == 2)
        with pytest.raises(openai.RateLimitError, match="other requests") as caught:
            await call(client)
        assert caught.value.response.headers["retry-after"] == "1"
        place.model.goes_on.set()
        await first


async def test_empty_account_gets_an_x402_compatible_402(place: Place) -> None:
    await leave_only(place, 10)
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        with pytest.raises(openai.APIStatusError) as caught:
            await call(client)
    error = caught.value
    assert (error.status_code, error.code) == (402, "insufficient_funds")
    offer = json.loads(b64decode(error.response.headers["payment-required"]))
    assert (offer["x402Version"], offer["accepts"]) == (2, [])
    assert place.market.payer_account.hex() not in error.response.text
    assert place.model.asked == []


async def test_daily_limit_error_includes_the_reset_time(place: Place) -> None:
    market = place.market
    spender = SigningKey(b"\x77" * 32)
    await market.client.keys.add(spender, Scope.SPEND)
    of = LimitOf.key(spender.public_key)
    await market.client.limits.set(of, market.unit, 10)
    signer = Signer(spender, market.payer.principal)
    payer = Payer(market.payer_account, market.payer.principal, signer)
    place.api_key = place.key_for(payer, "agent")
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        with pytest.raises(openai.APIStatusError, match="It resets at 20") as caught:
            await call(client)
    assert (caught.value.status_code, caught.value.code) == (402, "limit_reached")


@pytest.mark.thorough
async def test_calls_fail_fast_during_a_ledger_outage_and_recover_afterwards(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    place.model.tokens, place.model.stops_at = 6, 3
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        stream = await client.chat.completions.create(model="m-small", messages=HELLO, stream=True)
        await until(lambda: place.model.sent == 3)
        monkeypatch.setattr(limits, "RESERVE_DEADLINE_S", 0.5)
        (node,) = place.market.cluster.nodes
        await node.stop()
        with pytest.raises(openai.InternalServerError, match="not available"):
            await call(client)
        loop = asyncio.get_running_loop()
        began = loop.time()
        for _ in range(10):
            with pytest.raises(openai.InternalServerError) as caught:
                await call(client)
            assert caught.value.status_code == 503
        assert loop.time() - began < 10 * limits.RESERVE_DEADLINE_S
        place.model.goes_on.set()
        text = [chunk.choices[0].delta.content async for chunk in stream]
        assert "".join(filter(None, text)) == "w0 w1 w2 w3 w4 w5 "
        await node.start()
        await until(lambda: place.held == 0)
        assert place.earned == PROMPT_TOKENS * INPUT + 6 * OUTPUT
