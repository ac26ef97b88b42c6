"""Measures how much the gateway adds to an LLM request's time to first token.

Usage:

    python -m tallystick_loadtests.gateway [--calls 200] [--rate 50] [--rtt-ms 150]

Each round makes a streaming call directly to a model server, the same call through a gateway, and a
transfer through the SDK. Alternating them gives all three the same machine conditions. The model
responds immediately. The gateway runs in its own process against three nodes.
"""

import argparse
import asyncio
import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import quantiles
from typing import Final

import aiohttp
from rich.console import Console
from rich.table import Table

from tallystick import AccountId, AsyncClient, Client, Signer, SigningKey
from tallystick.texts.address_book import UnitEntry, load_book
from tallystick_cluster.interrupts import run_interruptible
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import Route, demo_model, issue_api_key, open_gateway
from tallystick_loadtests.options import MAX_RTT_MS
from tallystick_loadtests.session import running_cluster
from tallystick_loadtests.work_directory import working_directory

CALLS: Final = 200
_WARM_UP: Final = 20
_PROGRAM: Final = """
from tallystick_gateway import Settings, run
run(Settings.load("gateway"), ready=lambda url: print(url, flush=True))
"""
_MONEY: Final = 10**15
_ASKED: Final = {
    "model": "m",
    "messages": [{"role": "user", "content": "Hello!"}],
    "max_tokens": 4,
    "stream": True,
}


@dataclass(frozen=True, slots=True)
class PayingCustomer:
    """The API key, signer and accounts of the benchmark's paying customer.

    `accounts` holds the customer's account and the provider's.
    """

    api_key: str
    payer: Signer
    accounts: tuple[AccountId, AccountId]


@dataclass(slots=True)
class Latencies:
    """The latencies in seconds of direct calls, gateway calls and plain transfers."""

    direct: list[float] = field(default_factory=list)
    paid: list[float] = field(default_factory=list)
    transfer: list[float] = field(default_factory=list)


def set_up(home: Path, model: str) -> PayingCustomer:
    """Creates the payer, the seller and a gateway that routes to the address `model`."""
    with Client.from_profile(home) as client:
        keys = SigningKey(os.urandom(32)), SigningKey(os.urandom(32))
        shop, payer = (Signer(key, client.principals.register(key).id) for key in keys)
        unit = client.units.create("USD", exponent=9, issuer=shop.principal).id
        mine, theirs = (client.accounts.open(unit, signer=who).id for who in (payer, shop))
        client.units.issue(unit, mine, _MONEY, signer=shop)
        book = load_book(home)
        book.units["USD"] = UnitEntry(unit, 9)
        book.save()
        route = Route(
            upstream=f"http://{model}/v1",
            max_output=100,
            running_usage=True,
            prices={"input": "0.15", "output": "0.60"},
        )
        open_gateway(
            client,
            home / "gateway",
            unit="USD",
            owner=shop,
            routes={"m": route},
            profile=home,
            listen="127.0.0.1:0",
        )
        api_key = issue_api_key(client, home / "gateway", "payer", mine, owner=payer)
    return PayingCustomer(api_key, payer, (mine, theirs))


@contextmanager
def running_gateway(home: Path) -> Iterator[str]:
    """Runs the gateway in a subprocess and yields its URL."""
    command = [sys.executable, "-c", _PROGRAM]
    with subprocess.Popen(command, cwd=home, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield "" if process.stdout is None else process.stdout.readline().strip()
        finally:
            process.terminate()


async def first_token_s(session: aiohttp.ClientSession, url: str, api_key: str) -> float:
    """Sends a streaming chat request and returns the seconds until its first chunk."""
    headers = {"Authorization": f"Bearer {api_key}"}
    began = time.perf_counter()
    async with session.post(f"{url}/chat/completions", json=_ASKED, headers=headers) as answer:
        answer.raise_for_status()
        await answer.content.readany()
        took = time.perf_counter() - began
        await answer.read()
    return took


async def measure(home: Path, calls: int, calls_per_s: int = 0) -> Latencies:
    """Times `calls` rounds of a direct call, a gateway call and a transfer.

    Rounds start at random times, `calls_per_s` on average, or with 0 one after the other.
    """
    (model,) = free_addresses(1)

    async def run_round(found: Latencies) -> None:
        direct_s = await first_token_s(session, f"http://{model}/v1", "")
        paid_s = await first_token_s(session, url, paid.api_key)
        began = time.perf_counter()
        await client.payments.transfer(*paid.accounts, 1)
        found.transfer.append(time.perf_counter() - began)
        found.direct.append(direct_s)
        found.paid.append(paid_s)

    async def run_rounds(count: int) -> Latencies:
        found = Latencies()
        async with asyncio.TaskGroup() as rounds:
            due_s = time.perf_counter()
            for _ in range(count):
                started = rounds.create_task(run_round(found))
                if calls_per_s:
                    due_s += random.expovariate(calls_per_s)
                    await asyncio.sleep(due_s - time.perf_counter())
                else:
                    await started
        return found

    connector = aiohttp.TCPConnector(limit=0)
    async with demo_model.running(model), aiohttp.ClientSession(connector=connector) as session:
        paid = await asyncio.to_thread(set_up, home, model)
        with running_gateway(home) as url:
            async with AsyncClient.from_profile(home, key=paid.payer) as client:
                await run_rounds(_WARM_UP)
                return await run_rounds(calls)


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        description="Measure how much the gateway adds to the time to first token."
    )
    parser.add_argument("--calls", type=int, default=CALLS)
    parser.add_argument("--directory", type=Path, help="directory in which to create the cluster")
    parser.add_argument("--rate", type=int, default=0, help="calls a second; 0 for one at a time")
    parser.add_argument("--rtt-ms", type=int, default=0, help="round trip between the nodes")
    given = parser.parse_args(arguments)
    if given.rate < 0:
        parser.error(f"invalid --rate: {given.rate}; expected 0 or more")
    if not 0 <= given.rtt_ms <= MAX_RTT_MS:
        parser.error(f"invalid --rtt-ms: {given.rtt_ms}; expected 0 to {MAX_RTT_MS}")
    with (
        working_directory("gateway", given.directory) as directory,
        running_cluster(directory / "cluster", nodes=3, rtt_ms=given.rtt_ms) as layout,
    ):
        found = run_interruptible(measure(layout.directory, given.calls, given.rate))
    added = [paid - direct for paid, direct in zip(found.paid, found.direct, strict=True)]
    pace = f"{given.rate} a second" if given.rate else "one call at a time"
    table = Table("milliseconds", "p50", "p99", title=f"{given.calls} rounds, {pace}")
    for name, times in (
        ("first token, direct", found.direct),
        ("first token, paid", found.paid),
        ("added", added),
        ("a transfer", found.transfer),
    ):
        cuts = quantiles(times, n=100)
        table.add_row(name, f"{cuts[49] * 1_000:.1f}", f"{cuts[98] * 1_000:.1f}")
    Console().print(table)
    return 0


if __name__ == "__main__":
    sys.exit(main())
