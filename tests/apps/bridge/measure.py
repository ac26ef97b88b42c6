"""Compares cross-ledger and local payments by latency, throughput and log size.

    python -m tests.apps.bridge.measure [--payments 10000]

Six nodes, a relayer and this program share the machine. Latency runs from the payer's call to the
first read that shows the payee's money. The payee polls continuously.
"""

import argparse
import asyncio
import os
import random
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from tests.apps.bridge.machines import AgentProcess, Cluster
from tests.apps.bridge.world import Company, Party, Side, make_ledger, until

from tallystick import AsyncClient, NoRoute, Scope, SigningKey
from tallystick_cluster.layout import free_addresses
from tallystick_ledger.encoding.block import Block

CALLERS, ALONE, AMOUNT = 64, 100, 700
Pay = Callable[[], Awaitable[object]]


class Log:
    """Measures the growth of a ledger's log."""

    def __init__(self, client: AsyncClient) -> None:
        self.client, self.key, self.sequence = client, SigningKey(os.urandom(32)), 0

    async def grown(self) -> int:
        """Returns the bytes of blocks added since the last call."""
        if not self.sequence:
            await self.client.keys.add(self.key, Scope.AUDIT)
        first, size = self.sequence, 0
        self.sequence = (await self.client.status(linearizable=True)).next_sequence
        while first and (blocks := await self.client.proofs.blocks(first, signer=self.key)):
            for block, _ in blocks:
                size += len(block)
                first = Block.parse(block).header.next_sequence
        return size


async def alone(pay: Pay, side: Side, payee: Party) -> tuple[list[float], list[float]]:
    """Milliseconds until the payee has each payment, and until the payer's call returns."""
    arrivals, calls = [], []

    async def call(began_s: float) -> None:
        await pay()
        calls.append(1_000 * (time.perf_counter() - began_s))

    for _ in range(ALONE):
        # start at a random point in the watch's polling interval
        await asyncio.sleep(random.uniform(0, 0.2))
        before, began_s = await side.balance(payee), time.perf_counter()
        paying = asyncio.create_task(call(began_s))
        while await side.balance(payee) == before:
            pass
        arrivals.append(1_000 * (time.perf_counter() - began_s))
        await paying
    return arrivals, calls


async def together(pay: Pay, count: int, is_over: Pay) -> float:
    """Returns payments per second for concurrent callers, until all are paid and captured."""
    numbers, began_s = iter(range(count)), time.perf_counter()

    async def caller() -> None:
        for _ in numbers:
            await pay()

    await asyncio.gather(*(caller() for _ in range(CALLERS)))
    await until(is_over, 600)
    return count / (time.perf_counter() - began_s)


async def measure(clusters: list[Cluster], count: int) -> None:
    south, north = [
        await Side.open(each.layout.directory, symbol)
        for each, symbol in zip(clusters, ("USD", "CNY"), strict=True)
    ]
    company, (address,) = await Company.open(south, north), free_addresses(1)
    payer, near, far = await south.party("payer"), await south.party("b"), await north.party("c")
    inbox, bridges, own = company.parties[0], south.client.bridges, {"signer": payer.signer}
    url = f"http://{address}"
    await bridges.introduce(
        await bridges.introduction(inbox.account, url=url, signer=inbox.signer), "agent"
    )
    await bridges.introduce(
        await north.client.bridges.introduction(far.account, signer=far.signer), "c@north"
    )
    agent = AgentProcess(company.write(company.lines() | {"listen": address}), clusters[0])
    logs = Log(south.client), Log(north.client)

    async def has_route() -> bool:
        with suppress(NoRoute):
            return bool(await bridges.routes("c@north", AMOUNT, payer.account, **own))
        return False

    async def is_over() -> bool:
        return not (await south.client.accounts.get(payer.account, **own)).debits_pending

    async def sizes(count: int) -> str:
        return " + ".join([f"{await log.grown() / count:,.0f}" for log in logs])

    local = partial(south.client.payments.transfer, payer.account, near.account, AMOUNT, **own)
    send, begin = (
        partial(method, "c@north", AMOUNT, from_account=payer.account, at_most=AMOUNT, **own)
        for method in (bridges.send, bridges.begin)
    )
    agent.start()
    try:
        await until(has_route)
        await sizes(1)
        for name, one, many, side, payee in (
            ("local", local, local, south, near),
            ("between ledgers", send, begin, north, far),
        ):
            print(name)
            for what, times in zip(
                ("payee has it", "call returns"), await alone(one, side, payee), strict=True
            ):
                cuts = statistics.quantiles(times, n=10)
                print(f"  {what}: p50 {cuts[4]:.1f} ms, p90 {cuts[8]:.1f} ms")
            print(f"  bytes of log, one at a time: {await sizes(ALONE)}")
            print(f"  {CALLERS} callers: {await together(many, count, is_over):,.0f}/s")
            print(f"  bytes of log, {CALLERS} callers: {await sizes(count)}")
    finally:
        agent.kill()
        await asyncio.gather(south.client.close(), north.client.close())


async def main(count: int) -> None:
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        clusters = [Cluster(make_ledger(home, each, 3), 0) for each in ("south", "north")]
        try:
            await asyncio.gather(*(each.start() for each in clusters))
            await measure(clusters, count)
        finally:
            await asyncio.gather(*(each.stop() for each in clusters))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--payments", type=int, default=10_000)
    asyncio.run(main(parser.parse_args().payments))
