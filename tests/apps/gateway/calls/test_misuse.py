"""Misuse by an API key's owner, a malformed client or a dishonest model server."""

import asyncio
import json
import resource
import socket
import time
from functools import partial
from typing import Any

import aiohttp
import openai
import pytest
from tests.apps.gateway.calls.balances import leave_only
from tests.apps.gateway.conftest import INPUT, OUTPUT, Place
from tests.apps.gateway.fake_model import PROMPT_TOKENS
from tests.apps.gateway.waiting import outlive_hold, until

from tallystick import CaptureSource, Scope, Signer, SigningKey
from tallystick.environment import Environment
from tallystick_gateway import ApiKeys, Gateway, Payer, limits
from tallystick_gateway.runtime.server import raise_open_file_limit
from tallystick_ledger.records import Reserve

HELLO = [{"role": "user", "content": "Hello!"}]
ASKED = {"model": "m-small", "messages": HELLO}
PNG = "data:image/png;base64,AA"
IMAGE = {"type": "image_url", "image_url": {"url": "http://127.0.0.1:1/secret"}}


async def post(
    place: Place, gateway: Gateway, body: bytes | dict[str, Any], **headers: str
) -> tuple[int, dict[str, Any]]:
    """Sends a raw HTTP request, bypassing the SDK."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    said = {"Authorization": f"Bearer {place.api_key}"} | headers
    url = f"{gateway.url}/chat/completions"
    async with (
        aiohttp.ClientSession() as session,
        session.post(url, data=data, headers=said) as answer,
    ):
        return answer.status, await answer.json()


@pytest.mark.thorough
async def test_oversized_request_gets_413_before_being_fully_read(place: Place) -> None:
    async with Gateway(place.settings(max_body_bytes=1_000)) as gateway:
        status, answer = await post(place, gateway, b"x" * 100_000)
        assert (status, answer["error"]["code"]) == (413, "request_too_large")


async def test_invalid_api_key_gets_401(place: Place) -> None:
    async with Gateway(place.settings()) as gateway:
        for said in ("", "Bearer", "Bearer ", "Basic abc", f"bearer {place.api_key}x", "Bearer é"):
            status, _ = await post(place, gateway, ASKED, Authorization=said)
            assert status == 401, said
        ApiKeys(place.directory).revoke("ann")

        async def is_over() -> bool:
            return (await post(place, gateway, ASKED))[0] == 401

        while not await is_over():
            pass
        async with place.client(gateway) as client:
            with pytest.raises(openai.AuthenticationError):
                await client.models.list()


async def test_client_headers_are_not_forwarded_upstream(place: Place) -> None:
    async with Gateway(place.settings()) as gateway:
        odd = {"X-Api-Key": "mine", "Cookie": "a=b", "X-Forwarded-For": "10.0.0.1"}
        status, _ = await post(place, gateway, ASKED | {"user": "u", "max_tokens": 3}, **odd)
    assert status == 200
    (asked,) = place.model.asked
    assert place.api_key not in str(asked.headers)
    assert not {"X-Api-Key", "Cookie", "X-Forwarded-For", "Authorization"} & asked.headers.keys()
    assert asked.body == ASKED | {
        "user": "u",
        "max_tokens": 3,
        "stream": True,
        "stream_options": {"include_usage": True, "continuous_usage_stats": True},
    }


async def test_output_is_capped_at_the_route_maximum(place: Place) -> None:
    place.model.tokens = 1_000
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        await client.chat.completions.create(model="m-small", messages=HELLO, max_tokens=10**9)
    assert place.model.asked[0].body["max_tokens"] == 100
    assert place.earned == PROMPT_TOKENS * INPUT + 100 * OUTPUT


async def test_usage_with_unknown_fields_is_still_charged(place: Place) -> None:
    """The basic token counts are charged, even next to unknown fields."""
    place.model.usage = {"prompt_tokens_details": {"gold_tokens": 3}, "surprise": [1]}
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        await client.chat.completions.create(model="m-small", messages=HELLO)
    assert place.earned == PROMPT_TOKENS * INPUT + 5 * OUTPUT


@pytest.mark.thorough
async def test_response_in_small_chunks_is_not_truncated(place: Place) -> None:
    """The token cap sent upstream limits the response, not the number of chunks."""
    place.model.tokens, place.model.pieces, place.model.counts = 1_000, 4, "end"
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        for _ in range(2):
            (choice,) = (
                await client.chat.completions.create(model="m-small", messages=HELLO)
            ).choices
            assert choice.finish_reason == "stop"
            assert (choice.message.content or "").endswith("w99 ")
    assert place.charged == [(PROMPT_TOKENS, 100, CaptureSource.PROVIDER_REPORTED)] * 2


@pytest.mark.thorough
async def test_malformed_upstream_response_is_free_and_affects_no_other_call(place: Place) -> None:
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        for raw in (
            b"<html>no model</html>",
            b"data: {\n\n",
            b"data: [1]\n\n",
            b'data: {"choices": 5}\n\n',
            b'data: {"choices": [5, null, {"index": [], "delta": 7}]}\n\n',
            b"data: " + b"x" * (5 << 20),
            b": nothing\n" * 600_000,
        ):
            place.model.raw = raw
            with pytest.raises(openai.APIError):
                await client.chat.completions.create(model="m-small", messages=HELLO)
        place.model.raw = b""
        await client.chat.completions.create(model="m-small", messages=HELLO)
        await until(lambda: place.held == 0)
    assert [answer for _, answer, _ in place.charged] == [5]


@pytest.mark.thorough
async def test_calls_without_money_do_not_fill_the_log_of_the_ledger(place: Place) -> None:
    await leave_only(place, 10)
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        began = time.monotonic()
        for _ in range(20):
            with pytest.raises(openai.APIStatusError) as caught:
                await client.chat.completions.create(model="m-small", messages=HELLO)
            assert caught.value.status_code == 402
        took_s = time.monotonic() - began
    assert len(place.sent(Reserve)) <= 1 + took_s / limits.REFUSAL_CACHE_S


async def test_stream_stops_when_hold_renewal_fails(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "HOLD_LIFE_S", 40)
    market = place.market
    spender = Signer(SigningKey(bytes(31) + b"s"), market.payer.principal, "bob")
    await market.client.keys.add(spender.key, Scope.SPEND)
    api_key = place.key_for(Payer(market.payer_account, spender.principal, spender), "bob")
    place.model.stops_at = 1
    clock = Environment(market.cluster.clock)
    async with (
        Gateway(place.settings(), environment=clock) as gateway,
        place.client(gateway) as client,
    ):
        theirs = client.with_options(api_key=api_key)
        stream = await theirs.chat.completions.create(model="m-small", messages=HELLO, stream=True)
        await anext(stream)
        await market.client.keys.revoke(spender.key.public_key)
        await outlive_hold(place, monkeypatch)
        place.model.goes_on.set()
        with pytest.raises(openai.APIError, match="hold could not be renewed"):
            _ = [part async for part in stream]


@pytest.mark.thorough
async def test_no_more_calls_are_admitted_than_open_files_allow(place, monkeypatch, caplog):
    monkeypatch.setattr("tallystick_gateway.runtime.server.raise_open_file_limit", lambda _: 12)
    place.model.stops_at = 0
    async with Gateway(place.settings()) as gateway:
        assert "allows only 3 concurrent calls" in caplog.text
        calls = [asyncio.create_task(place.chat(gateway)) for _ in range(2)]
        await until(lambda: len(place.model.asked) == 2)
        place.model.stops_at = None
        assert "The limit is 2" in (await place.chat(gateway)).text  # one is left for other keys
        place.model.goes_on.set()
        assert [each.status for each in await asyncio.gather(*calls)] == [200, 200]


def test_open_file_limit_is_raised_for_concurrent_calls() -> None:
    """Most systems default to 1,024 open files, half of what 1,000 calls need."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (1_024, before[1]))
        for count, allowed in ((2_000, 2_000), (1_500, 2_000)):
            raise_open_file_limit(count)
            assert resource.getrlimit(resource.RLIMIT_NOFILE) == (allowed, before[1])
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


async def test_concurrent_calls_are_limited_per_api_key(place: Place) -> None:
    market = place.market
    other = place.key_for(Payer(market.payer_account, market.payer.principal, market.payer), "bob")
    place.model.stops_at = 1
    settings = place.settings(max_calls_each=2)
    async with Gateway(settings) as gateway, place.client(gateway) as client:
        ask = partial(client.chat.completions.create, model="m-small", messages=HELLO)
        calls = [asyncio.create_task(ask()) for _ in range(2)]
        await until(lambda: len(place.model.asked) == 2)
        with pytest.raises(openai.RateLimitError, match="Too many"):
            await ask()
        with_bobs = client.with_options(api_key=other)
        calls.append(
            asyncio.create_task(with_bobs.chat.completions.create(model="m-small", messages=HELLO))
        )
        await until(lambda: len(place.model.asked) == 3)
        place.model.goes_on.set()
        await asyncio.gather(*calls)
        await ask()


async def test_unreachable_upstream_gives_502_and_no_charge(place: Place) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        upstream = f"http://127.0.0.1:{taken.getsockname()[1]}/v1"
    async with Gateway(place.settings({"upstream": upstream})) as gateway:
        status, answer = await post(place, gateway, ASKED)
        assert (status, answer["error"]["message"]) == (502, "The model server is unreachable.")
        await until(lambda: place.held == 0)
    assert place.earned == 0


async def test_mid_stream_error_is_not_treated_as_completion(place: Place) -> None:
    chunk = b'data: {"choices": [{"index": 0, "delta": {"content": "w"}}], "tallystick": {}}'
    place.model.raw = chunk + b'\n\ndata: {"error": {"message": "out of memory"}}\n\n'
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        stream = await client.chat.completions.create(model="m-small", messages=HELLO, stream=True)
        first = await anext(stream)
        assert "tallystick" not in first.model_dump()  # only the gateway reports charges
        with pytest.raises(openai.APIError, match=r"^The model server failed\.$"):
            await anext(stream)
    assert place.charged[0][1] == 1


@pytest.mark.thorough
async def test_prompts_and_responses_are_never_logged_or_stored(
    place: Place, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(0)
    secret = [{"role": "user", "content": "xyzzy"}]
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        ask = partial(client.chat.completions.create, model="m-small", messages=secret)
        await ask()
        for manner in ({"breaks_after": 1}, {"status": 400}, {"status": 200, "raw": b"data: {"}):
            vars(place.model).update(manner)
            with pytest.raises(openai.APIError):
                await ask()
    own = [each for each in caplog.records if not each.name.startswith(("openai", "httpc"))]
    assert own
    written = [each.getMessage() for each in own]
    written += [path.read_text("latin-1") for path in place.directory.iterdir() if path.is_file()]
    assert not [text for text in written if "xyzzy" in text or "w0 " in text]
