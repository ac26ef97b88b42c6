"""Runs a gateway as a separate process against one real node."""

import asyncio
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import openai
import pytest
from tests.apps.gateway import fake_model
from tests.apps.gateway.processes import ACME, MONEY, gateway, ledger, sell, whose

from tallystick import AsyncClient, Signer

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

HELLO = [{"role": "user", "content": "Hello!"}]


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("gateway") / "ledger"
    with ledger(directory, 1):
        yield directory


async def test_usage_served_before_a_kill_is_charged_on_restart(
    home: Path,
) -> None:
    async with fake_model.running() as model:
        model.tokens, model.stops_at = 100, 20
        key = await asyncio.to_thread(sell, home, model.url)
        with gateway(home) as (process, url):
            client = openai.AsyncOpenAI(base_url=url, api_key=key, max_retries=0)
            stream = await client.chat.completions.create(model="m", messages=HELLO, stream=True)
            read = 0
            async for chunk in stream:
                read += bool(chunk.choices[0].delta.content)
                if read == 20:
                    break
            os.kill(process.pid, signal.SIGKILL)
            process.wait()
            await client.close()
        async with AsyncClient.from_profile(home, key=Signer(ACME, whose(home, "acme"))) as acme:
            assert await acme.holds.list_open("acme.usd")
            with gateway(home):
                async with asyncio.timeout(60):
                    while await acme.holds.list_open("acme.usd"):  # noqa: ASYNC110
                        await asyncio.sleep(0.05)
            spent = MONEY - await acme.accounts.balance("acme.usd")
    assert spent == fake_model.PROMPT_TOKENS * 1_000 + 20 * 2_000
