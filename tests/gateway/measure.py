"""Measures the gateway's cost per call, its memory, and how both grow with API keys and models.

    python -m tests.gateway.measure growth
    python -m tests.gateway.measure cost [--checkout DIR] [--litellm PROGRAM] [--database URL]

One node, the gateways and this program share the machine. This program is both the load and the
model server. The gateways take turns, and each ratio is the median over the rounds.
"""

import argparse
import asyncio
import json
import os
import random
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import median

import aiohttp
import psutil
import uvloop
from aiohttp import web
from tests.gateway.processes import ACME, MONEY, SHOP, TALLYSTICK, ledger, whose

from tallystick import Client, Signer, SigningKey
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import ApiKeys, Payer, Route, issue_api_key, open_gateway
from tallystick_gateway.api_keys import PREFIX, ApiKey, hash_of
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.store.encryption import SECRET_VARIABLE
from tallystick_gateway.store.providers import ProviderStore

CALLERS, CUSTOMERS, CACHED_KEYS = 16, 50, 10_000
CARD_NOTICE_S = 100  # until a new rate card is in effect
HELLO = {"messages": [{"role": "user", "content": "Hello!"}], "stream": True}
USAGE = {"prompt_tokens": 5, "completion_tokens": 1, "total_tokens": 6}
CHOICE = {"index": 0, "delta": {"role": "assistant", "content": "Hi"}, "finish_reason": "stop"}
HEAD = {"id": "chatcmpl-1", "object": "chat.completion.chunk", "created": 1, "model": "m"}
RESPONSE = f"data: {json.dumps(HEAD | {'choices': [CHOICE], 'usage': USAGE})}\n\ndata: [DONE]\n\n"
LITELLM_ENVIRONMENT = {"LITELLM_LOCAL_MODEL_COST_MAP": "True", "LITELLM_TELEMETRY": "False"}
Figures = dict[str, float]


@dataclass
class Server:
    """A gateway under test. Calls draw their API key and their model at random."""

    directory: Path
    address: str
    command: list[str]
    keys: list[str]
    models: list[str] = field(default_factory=lambda: ["m"])
    process: psutil.Popen | None = None
    calls: int = 0

    @property
    def family(self) -> list[psutil.Process]:
        return [self.process, *self.process.children(recursive=True)]

    @property
    def processor_s(self) -> float:
        return sum(sum(each.cpu_times()[:2]) for each in self.family)

    def stop(self) -> None:
        if self.process is not None and self.process.poll() is None:
            self.process.terminate()
            self.process.wait()

    async def restart(self) -> Figures:
        await asyncio.to_thread(self.stop)
        began, environment = time.monotonic(), os.environ | LITELLM_ENVIRONMENT
        self.process = psutil.Popen(self.command, stdout=subprocess.DEVNULL, env=environment)
        async with self._session() as session:
            while True:
                assert self.process.poll() is None, self.command
                with suppress(aiohttp.ClientConnectionError):
                    (await session.get("/")).release()  # any status will do
                    return {"processor s": self.processor_s, "s": time.monotonic() - began}
                await asyncio.sleep(0.02)

    async def fill_key_cache(self) -> None:
        async def use(keys: list[str]) -> None:
            for key in keys:
                async with session.get("/v1/models/m", headers=bearer(key)) as response:
                    assert response.ok, await response.text()

        async with self._session() as session:
            await asyncio.gather(*(use(self.keys[x:CACHED_KEYS:CALLERS]) for x in range(CALLERS)))

    async def load(self, seconds: float, keys: int | None = None) -> Figures:
        """Makes streamed calls for so long, with all API keys or only the first `keys`."""
        secrets, latencies = self.keys[:keys], []

        async def caller() -> None:
            while (sent := time.monotonic()) < began + seconds:
                body = HELLO | {"model": random.choice(self.models)}
                headers = bearer(random.choice(secrets))
                response = await session.post("/v1/chat/completions", json=body, headers=headers)
                text = await response.text()
                assert text.endswith("[DONE]\n\n"), text
                assert '"error"' not in text, text
                latencies.append(time.monotonic() - sent)

        before, began = self.processor_s, time.monotonic()
        async with self._session() as session:
            await asyncio.gather(*(caller() for _ in range(CALLERS)))
        elapsed = time.monotonic() - began
        self.calls += len(latencies)
        await asyncio.sleep(0.1)  # for the last charges
        return {
            "processor ms": 1000 * (self.processor_s - before) / len(latencies),
            "calls/s": len(latencies) / elapsed,
            "slowest ms": 1000 * max(latencies),
            "MB": max(each.memory_info().rss for each in self.family) / 1e6,
        }

    async def load_during_key_changes(self, seconds: float) -> Figures:
        """Like `load`, while a key is added and revoked four times a second."""
        keys = ApiKeys(self.directory)
        payer, load = keys.payer_of("key-0"), asyncio.create_task(self.load(seconds))
        while not (await asyncio.wait([load], timeout=0.25))[0]:
            await asyncio.to_thread(keys.make, "changing", payer)
            await asyncio.to_thread(keys.revoke, "changing")
        return load.result()

    def _session(self) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(f"http://{self.address}")


class Market:
    """Creates gateways on one ledger, all in front of one model server."""

    def __init__(self, stack: ExitStack, home: Path, upstream: str) -> None:
        stack.enter_context(ledger(home, 1))
        self.stack, self.home, self.upstream = stack, home, upstream
        self.client = stack.enter_context(Client.from_profile(home))
        self.shop, self.acme = Signer(SHOP, whose(home, "shop")), Signer(ACME, whose(home, "acme"))
        self.client.units.issue("USD", "acme.usd", 100 * MONEY, signer=self.shop)
        prices = {"input": "1", "output": "2"}
        self.route = Route(upstream=upstream, max_output=200, running_usage=True, prices=prices)
        self.payers = [self._customer() for _ in range(CUSTOMERS)]

    def gateway(
        self, name: str, keys: int = 1, models: int = 1, workers: int = 1, database: str = ""
    ) -> Server:
        """Creates a gateway. One without models is a hub that three providers have joined."""
        directory, names = self.home / name, ["m", *(f"m-{x}" for x in range(1, models))]
        routes, commission = (dict.fromkeys(names, self.route), None) if models else ({}, "2")
        terms = {"unit": "USD", "commission": commission}
        open_gateway(
            self.client, directory, owner=self.shop, routes=routes, profile=self.home, **terms
        )
        if database:
            file = directory / "gateway.toml"
            file.write_text(f"database = {json.dumps(database)}\n{file.read_text()}")
        store, secrets = ApiKeys(directory), [PREFIX + os.urandom(32).hex() for _ in range(keys)]
        with store.database.change() as change:
            store._insert(change, self._rows(secrets))
        for lab in () if models else ("lab-a", "lab-b", "lab-c"):
            hub, owner = self.shop.principal, self._register()
            file = join_hub(self.client, lab, hub, {"m": self.route}, owner=owner, **terms)
            ProviderStore(store.database).add(file)
        (address,) = free_addresses(1)
        command = [TALLYSTICK, "gateway", "run", "--dir", str(directory), "--listen", address]
        command += ["--workers", str(workers)]
        return self._own(Server(directory, address, command, secrets, names))

    def gateway_of(self, checkout: Path) -> Server:
        """Creates a gateway with the code of another built checkout."""
        program = (
            "import pathlib, sys; from tests.gateway.processes import sell; "
            "print(sell(pathlib.Path(sys.argv[1]), sys.argv[2], 'other'))"
        )
        programs, directory = checkout.absolute() / ".venv/bin", self.home / "other"
        command = [programs / "python", "-c", program, self.home, self.upstream]
        key = subprocess.check_output(command, cwd=checkout, text=True).strip()
        file, (address,) = directory / "gateway.toml", free_addresses(1)
        file.write_text(file.read_text().replace('"127.0.0.1:0"', f'"{address}"'))
        command = [str(programs / "tallystick"), "gateway", "run", "--dir", str(directory)]
        return self._own(Server(directory, address, command, [key]))

    def litellm(self, program: str, workers: int) -> Server:
        """Creates a LiteLLM proxy. It has no database, so it bills nothing."""
        file, (address,) = self.home / "litellm.yaml", free_addresses(1)
        key = f"sk-{self.shop.principal.hex()}"
        upstream = {"model": "openai/m", "api_base": self.upstream, "api_key": "none"}
        models = [{"model_name": "m", "litellm_params": upstream}]
        file.write_text(json.dumps({"model_list": models, "general_settings": {"master_key": key}}))
        command = [program, "--config", str(file), "--num_workers", str(workers)]
        command += ["--host", "127.0.0.1", "--port", address.rpartition(":")[2]]
        return self._own(Server(self.home, address, command, [key]))

    def add_keys(self, server: Server, count: int = 5) -> Figures:
        """Times `issue_api_key`, which also registers a SPEND key on the ledger."""
        before, began = time.process_time(), time.monotonic()
        for name in (f"new-{os.urandom(8).hex()}" for _ in range(count)):
            issue_api_key(self.client, server.directory, name, "acme.usd", owner=self.acme)
        used = {"processor ms": time.process_time() - before, "ms": time.monotonic() - began}
        return {name: 1000 * seconds / count for name, seconds in used.items()}

    def _rows(self, secrets: list[str]) -> Iterator[tuple[ApiKey, Signer | None]]:
        for index, secret in enumerate(secrets):
            payer = self.payers[index % CUSTOMERS]
            ids = payer.account.hex(), payer.principal.hex()
            yield ApiKey(f"key-{index}", hash_of(secret), *ids), payer.signer

    def _own(self, server: Server) -> Server:
        self.stack.callback(server.stop)
        return server

    def _register(self) -> Signer:
        key = SigningKey(os.urandom(32))
        return Signer(key, self.client.principals.register(key).id)

    def _customer(self) -> Payer:
        owner = self._register()
        account = self.client.accounts.open("USD", signer=owner).id
        self.client.units.issue("USD", account, 100 * MONEY, signer=self.shop)
        return Payer(account, owner.principal, owner)


def bearer(key: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {key}"}


async def start_model_server() -> str:
    """Starts a server that responds to every request with one chunk, and returns its URL."""

    async def complete(request: web.BaseRequest) -> web.Response:
        await request.read()
        return web.Response(text=RESPONSE, content_type="text/event-stream")

    server = await asyncio.get_running_loop().create_server(web.Server(complete), "127.0.0.1", 0)
    return f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/v1"


async def compare(
    servers: dict[str, Server], rounds: int, title: str, run: Callable[[Server], Awaitable[Figures]]
) -> None:
    """Prints each server's median figures, and their ratios to those of the first server."""
    samples: dict[str, list[Figures]] = defaultdict(list)
    for _ in range(rounds):
        for name in random.sample([*servers], len(servers)):
            samples[name].append(await run(servers[name]))
    print(f"{title} (load average {os.getloadavg()[0]:.1f})")
    for name in servers:
        pairs, cells = [*zip(samples[name], samples[next(iter(servers))], strict=True)], []
        for figure in samples[name][0]:
            ratio = median(own[figure] / first[figure] for own, first in pairs)
            cells.append(f"{median(x[figure] for x, _ in pairs):8.2f} {figure} ({ratio:.2f})")
        print(f"  {name:20}", *cells, flush=True)


async def growth(market: Market, options: argparse.Namespace) -> None:
    create = partial(asyncio.to_thread, market.gateway)
    many_models = await create("models", keys=1_000, models=1_000)
    await many_models.restart()  # publishes its rate card
    ready = time.monotonic() + CARD_NOTICE_S
    servers = {f"{x:,} keys": await create(f"keys-{x}", x) for x in (1_000, 10_000, 100_000)}
    servers["1,000 models"] = many_models
    report, seconds = partial(compare, servers, options.rounds), options.seconds
    await report("Start", Server.restart)
    await report("Adding a key", partial(asyncio.to_thread, market.add_keys))
    await asyncio.gather(*(each.fill_key_cache() for each in servers.values()))
    await asyncio.sleep(ready - time.monotonic())
    await report("Calls with one key", lambda x: x.load(seconds, keys=1))
    await report("Calls with random keys", lambda x: x.load(seconds))
    await report("The same during key changes", lambda x: x.load_during_key_changes(seconds))


async def cost(market: Market, options: argparse.Namespace) -> None:
    create = partial(asyncio.to_thread, market.gateway)
    hub, ready = await create("hub", models=0), time.monotonic() + CARD_NOTICE_S
    servers = {"other checkout": market.gateway_of(options.checkout)} if options.checkout else {}
    servers |= {"one provider": await create("one"), "three providers": hub}
    servers["two workers"] = await create("two", workers=2)
    if options.database:
        servers["PostgreSQL"] = await create("remote", database=options.database)
    for workers in (1, 2) if options.litellm else ():
        servers[f"LiteLLM, {workers} worker(s)"] = market.litellm(options.litellm, workers)
    await asyncio.gather(*(each.restart() for each in servers.values()))
    await asyncio.sleep(ready - time.monotonic())
    for server in servers.values():
        await server.load(1)  # warm-up
    await compare(servers, options.rounds, "Calls", lambda x: x.load(options.seconds))


def main(options: argparse.Namespace) -> None:
    os.environ.setdefault(SECRET_VARIABLE, os.urandom(32).hex())
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
        market = Market(stack, home, runner.run(start_model_server()))
        runner.run({"growth": growth, "cost": cost}[options.part](market, options))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("part", choices=("growth", "cost"))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="Length of one gateway's turn.")
    parser.add_argument("--checkout", type=Path, help="Another built checkout to compare with.")
    parser.add_argument("--litellm", help="The path of the `litellm` program.")
    parser.add_argument("--database", help="The URL of an empty PostgreSQL database.")
    main(parser.parse_args())
