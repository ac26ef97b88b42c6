"""Agents pay by x402 at two gateway processes that share one real node."""

import asyncio
from contextlib import ExitStack
from pathlib import Path

import aiohttp
import openai
import pytest
from tests.apps.gateway import fake_model
from tests.apps.gateway.agents import ASKED, ask, payment_for
from tests.apps.gateway.fake_model import PROMPT_TOKENS, FakeModel
from tests.apps.gateway.processes import ACME, MONEY, gateway, ledger, sell, whose
from x402 import x402Client
from x402.http.clients.httpx import x402HttpxClient

from tallystick import AsyncClient, Client, Signer, X402Scheme

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

M = {"model": "m"}


def open_to_all(home: Path, model: FakeModel, name: str) -> None:
    sell(home, model.url, name)
    settings = home / name / "gateway.toml"
    settings.write_text("x402 = true\n" + settings.read_text())


async def test_a_payment_is_served_once_at_one_of_two_gateways_and_after_a_kill(
    tmp_path: Path,
) -> None:
    home = tmp_path / "ledger"
    async with fake_model.running() as model:
        with ExitStack() as stack:
            await asyncio.to_thread(stack.enter_context, ledger(home, 1))
            for name in ("a", "b"):
                await asyncio.to_thread(open_to_all, home, model, name)
            await check(home, model, stack)


async def check(home: Path, model: FakeModel, stack: ExitStack) -> None:
    process, url = stack.enter_context(gateway(home, "a"))
    _, other = stack.enter_context(gateway(home, "b"))
    signer = Signer(ACME, whose(home, "acme"))
    scheme = X402Scheme(Client.from_profile(home, key=signer), "acme.usd")
    wallet, key = x402Client().register("tally:*", scheme), scheme.api_key
    http = x402HttpxClient(wallet)
    async with openai.AsyncOpenAI(base_url=url, api_key=key, http_client=http) as client:
        stream = await client.chat.completions.create(**ASKED | M, stream=True)
        assert sum([bool(each.choices[0].delta.content) async for each in stream]) == 5

    payment = await payment_for(url, wallet, api_key=key, **M)
    answers = await asyncio.gather(*(ask(each, payment, **M) for each in (url, other) * 3))
    assert sorted(status for status, *_ in answers) == [200] + [402] * 5
    assert len(model.asked) == 2

    model.stops_at = 3
    payment = await payment_for(url, wallet, api_key=key, **M)
    body, headers = ASKED | M | {"stream": True}, {"PAYMENT-SIGNATURE": payment}
    async with (
        aiohttp.ClientSession() as session,
        session.post(f"{url}/chat/completions", json=body, headers=headers) as answer,
    ):
        async for line in answer.content:
            if b"w2 " in line:
                break
        process.kill()
        process.wait()
    _, url = stack.enter_context(gateway(home, "a"))
    async with AsyncClient.from_profile(home, key=signer) as acme:
        async with asyncio.timeout(60):
            while await acme.holds.list_open("acme.usd"):
                assert (await ask(url, payment, **M))[0] == 402
        assert (await ask(url, payment, **M))[0] == 402
        spent = MONEY - await acme.accounts.balance("acme.usd")
    assert len(model.asked) == 3
    assert spent == 3 * PROMPT_TOKENS * 1_000 + (5 + 5 + 3) * 2_000
