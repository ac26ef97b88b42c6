"""Two gateways share a budget while clients disconnect, prices change and processes are killed.

Each call must be charged, at its starting prices, for at least what its client read and at most
what the model server sent. Balances must add up, and finished calls must release their holds within
10 seconds of the ledger's return. GATEWAY_STREAMS=128 runs a larger test, and LEDGER_AWAY_S=60
keeps the nodes down for a minute.
"""

import asyncio
import os
import signal
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import openai
import pytest
from tests.apps.gateway import fake_model
from tests.apps.gateway.fake_model import PROMPT_TOKENS, FakeModel
from tests.apps.gateway.processes import ACME, MONEY, gateway, ledger, sell, whose

from tallystick import AsyncClient, HoldId, Signer, TallystickError
from tallystick_cluster.manage import kill_node, start_node
from tallystick_gateway.settings import FILE_NAME

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

STREAMS = int(os.environ.get("GATEWAY_STREAMS", "24"))  # across both gateways
LATE = STREAMS // 4  # streams that start as the nodes are killed
AWAY_S = float(os.environ.get("LEDGER_AWAY_S", "0"))
TOKENS, PAUSE_S = 60, 0.1
RELEASED_S = 10
# On a slow machine, the timeout is extended to allow this many reads.
RELEASED_READS = 50
HELLO = [{"role": "user", "content": "Hello!"}]


@dataclass
class Call:
    """One stream, as its client saw it."""

    number: int
    hold: HoldId | None = None
    read: int = 0
    is_whole: bool = False

    async def run(self, client: openai.AsyncOpenAI) -> None:
        """Reads the response. Every third client disconnects partway."""
        leaves_after = 10 + self.number if self.number % 3 == 0 else TOKENS + 1
        try:
            answer = await client.chat.completions.with_raw_response.create(
                model="m", messages=HELLO, stream=True, user=str(self.number)
            )
            self.hold = HoldId(bytes.fromhex(answer.headers["x-tallystick-hold"]))
            async for chunk in answer.parse():
                self.read += bool(chunk.choices[0].delta.content)
                if self.read == leaves_after:
                    await answer.http_response.aclose()
                    return
            self.is_whole = True
        except openai.APIError:
            pass  # the gateway was killed


async def test_calls_are_charged_for_delivered_tokens_under_faults(tmp_path: Path) -> None:
    home = tmp_path / "ledger"
    async with fake_model.running() as model:
        model.tokens, model.pause_s = TOKENS, PAUSE_S
        with ExitStack() as stack:
            layout = await asyncio.to_thread(stack.enter_context, ledger(home, 3))
            keys = [await asyncio.to_thread(sell, home, model.url, name) for name in ("a", "b")]
            killed, url = stack.enter_context(gateway(home, "a"))
            _, other = stack.enter_context(gateway(home, "b"))
            clients = [
                openai.AsyncOpenAI(base_url=each, api_key=key, max_retries=0)
                for each, key in zip((url, other), keys, strict=True)
            ]
            calls = [Call(number) for number in range(STREAMS + LATE)]

            def begin(some: list[Call]) -> list[asyncio.Task[None]]:
                return [asyncio.create_task(each.run(clients[each.number % 2])) for each in some]

            running = begin(calls[:STREAMS])
            await until_sent(model, STREAMS * TOKENS // 4)
            running += begin(calls[STREAMS:])  # their holds are in flight when the nodes die
            for node in (1, 2):
                await asyncio.to_thread(kill_node, layout, node)
            await until_sent(model, STREAMS * TOKENS // 2)
            os.kill(killed.pid, signal.SIGKILL)
            settings = home / "a" / FILE_NAME  # for the calls after its restart
            raised = settings.read_text().replace('output = "2"', 'output = "4"')
            assert raised != settings.read_text()
            settings.write_text(raised)
            await asyncio.sleep(AWAY_S)
            for node in (1, 2):
                await asyncio.to_thread(start_node, layout, node)
            signer = Signer(ACME, whose(home, "acme"))
            async with AsyncClient.from_profile(home, key=signer) as acme:
                starting = asyncio.to_thread(stack.enter_context, gateway(home, "a"))
                answered, _ = await asyncio.gather(answers(acme), starting)
                await check_holds(acme, calls, running, answered)
                await asyncio.gather(*running)
                await check(acme, model, calls)
            for client in clients:
                await client.close()


async def until_sent(model: FakeModel, tokens: int) -> None:
    async with asyncio.timeout(120):
        while model.sent < tokens:  # noqa: ASYNC110 - counted in the handlers of a server
            await asyncio.sleep(0.05)


async def answers(acme: AsyncClient) -> float:
    """Waits until the ledger responds again and returns that time."""
    async with asyncio.timeout(120):
        while True:
            with suppress(TallystickError):
                await acme.status(linearizable=True, deadline_s=1)
                return time.monotonic()


async def check_holds(
    acme: AsyncClient, calls: list[Call], running: list[asyncio.Task[None]], began: float
) -> None:
    """Waits until only running calls have open holds, and fails on timeout."""
    reads = 0
    while True:
        going_on = {call.hold for call, task in zip(calls, running, strict=True) if not task.done()}
        left = {row.hold for row in await acme.holds.list_open("acme.usd")} - going_on
        took_s = time.monotonic() - began
        if not left:
            print(f"Nothing else was on hold after {took_s:.1f} s and {reads} reads.")
            return
        assert took_s < RELEASED_S or reads < RELEASED_READS, f"{len(left)} holds are open"
        reads += 1


async def check(acme: AsyncClient, model: FakeModel, calls: list[Call]) -> None:
    """Compares what was charged with what the model server has sent."""
    sent = {int(each.body["user"]): each.sent for each in model.asked}
    async with asyncio.timeout(120):
        while await acme.holds.list_open("acme.usd"):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    made = [each for each in calls if each.hold is not None]
    rows = await acme.holds.get([each.hold for each in made if each.hold])
    charged = [0 if row is None else int(row.captured) for row in rows]
    paid = {
        call.number: (amount - PROMPT_TOKENS * 1_000) // 2_000
        for call, amount in zip(made, charged, strict=True)
    }
    assert await acme.accounts.balance("acme.usd") == MONEY - sum(charged)
    assert len(made) >= STREAMS
    assert any(each.is_whole for each in calls)
    assert any(not each.is_whole for each in calls)
    behind = [sent[number] - tokens for number, tokens in paid.items()]
    print(f"{STREAMS} calls, charged less than sent by: {sorted(behind, reverse=True)[:10]} tokens")
    assert min(behind) >= 0  # nobody pays for ungenerated tokens
    assert all(each.read <= paid[each.number] for each in made)  # or reads unpaid ones
    assert all(paid[each.number] == TOKENS for each in made if each.is_whole)
