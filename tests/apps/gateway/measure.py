"""Measures the gateway's cost per call, its memory, and how both grow with API keys and models.

    python -m tests.apps.gateway.measure proxy      # processor time, beside Caddy
    python -m tests.apps.gateway.measure chunks     # the same for each chunk, on a busy worker
    python -m tests.apps.gateway.measure streams    # memory with 1,000 open streams, beside Caddy
    python -m tests.apps.gateway.measure cost       # providers, workers, and the options of --help
    python -m tests.apps.gateway.measure growth     # many API keys and models
    python -m tests.apps.gateway.measure recount    # a hub with and without a tokenizer
    python -m tests.apps.gateway.measure budgets    # a member of a team of 500, beside a plain key

One node, the gateways and this program share the machine. This program is both the load and the
model server. The servers take turns, and each ratio is the median over the rounds.
"""

import argparse
import asyncio
import json
import os
import random
import resource
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

import aiohttp
import psutil
import uvloop
from aiohttp import web
from tests.apps.gateway.processes import ACME, MONEY, SHOP, TALLYSTICK, ledger, whose
from tests.earlier_clock import earlier_clock

from tallystick import AsyncClient, Client, Signer, SigningKey
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import ApiKeys, Payer, Route, Settings, issue_api_key, open_gateway
from tallystick_gateway.api_keys import PREFIX, ApiKey, hash_of
from tallystick_gateway.customers.budgets import WINDOWS
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.store.encryption import SECRET_VARIABLE
from tallystick_gateway.store.providers import ProviderStore

CALLERS, CUSTOMERS, CACHED_KEYS, OPEN_STREAMS = 16, 50, 10_000, 1_000
CARD_NOTICE_S = 100  # until a new rate card is in effect
HEAD = {"id": "chatcmpl-1", "object": "chat.completion.chunk", "created": 1, "model": "m"}
DONE = b"data: [DONE]\n\n"
LITELLM_ENVIRONMENT = {"LITELLM_LOCAL_MODEL_COST_MAP": "True", "LITELLM_TELEMETRY": "False"}
Figures = dict[str, float]


@dataclass(frozen=True)
class Shape:
    """A kind of streamed call. The model server recognizes it by its prompt."""

    prompt: str
    chunks: int = 1
    pause_s: float = 0
    callers: int = CALLERS
    has_running_usage: bool = True


ONE_CHUNK = Shape("Hello!")
PACED = Shape("Paced!", chunks=100, pause_s=0.04, callers=100)
SLOW = Shape("Slow!", chunks=20, pause_s=1)
BUSY = Shape("Busy!", chunks=120, pause_s=0.025, callers=200)
BUSY_WITH_FINAL_USAGE = replace(BUSY, prompt="Final!", has_running_usage=False)


@dataclass
class Server:
    """A gateway or proxy under test. Calls draw their API key and their model at random."""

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

    @property
    def resident_mb(self) -> float:
        return max(each.memory_info().rss for each in self.family) / 1e6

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

    async def load(
        self,
        seconds: float,
        keys: int | None = None,
        shape: Shape = ONE_CHUNK,
        min_processor_s: float = 0,
    ) -> Figures:
        """Makes streamed calls with all API keys, or only the first `keys`.

        It starts calls until `seconds` have passed and the server has used `min_processor_s`.
        """
        secrets, latencies = self.keys[:keys], []

        async def wait_for_end() -> None:
            await asyncio.sleep(seconds)
            while self.processor_s - before < min_processor_s:  # noqa: ASYNC110
                await asyncio.sleep(0.2)

        async def caller() -> None:
            # Chunks that arrived together would share a wake-up, and so cost less.
            await asyncio.sleep(random.uniform(0, shape.chunks * shape.pause_s))
            while not end.done():
                sent = time.monotonic()
                await read_to_end(await self._call(session, random.choice(secrets), shape))
                latencies.append(time.monotonic() - sent)

        before, began = self.processor_s, time.monotonic()
        end = asyncio.create_task(wait_for_end())
        async with self._session() as session:
            await asyncio.gather(*(caller() for _ in range(shape.callers)))
        elapsed = time.monotonic() - began
        self.calls += len(latencies)
        await asyncio.sleep(0.1)  # for the last charges
        return {
            "processor ms": 1000 * (self.processor_s - before) / len(latencies),
            "calls/s": len(latencies) / elapsed,
            "slowest ms": 1000 * max(latencies),
            "MB": self.resident_mb,
        }

    async def relay_chunks(self, shape: Shape) -> Figures:
        """Runs one stream for each caller. Only the middle counts, without the cost of a call."""
        total, received, marks = shape.callers * shape.chunks, 0, []

        async def caller() -> None:
            nonlocal received
            await asyncio.sleep(random.uniform(0, 4 * shape.pause_s))
            response, body = await self._call(session, random.choice(self.keys), shape), bytearray()
            async for data in response.content.iter_any():
                body += data
                received += data.count(b"data:")
                if len(marks) < 2 and received >= total * (0.2, 0.8)[len(marks)]:
                    marks.append((received, self.processor_s, time.monotonic()))
            require_complete(body)

        async with self._session() as session:
            await asyncio.gather(*(caller() for _ in range(shape.callers)))
        chunks, used_s, elapsed_s = (last - first for first, last in zip(*marks, strict=True))
        return {"processor µs": 1e6 * used_s / chunks, "chunks/s": chunks / elapsed_s}

    async def hold_streams(self) -> Figures:
        """Returns the memory of a new process after a warm-up, and with `OPEN_STREAMS` open."""
        await self.restart()
        idle_mb, responses = (await self.load(1))["MB"], []

        async def open_streams(first: int) -> None:
            for index in range(first, OPEN_STREAMS, CALLERS):
                response = await self._call(session, self.keys[index % len(self.keys)], SLOW)
                responses.append(response)

        async with self._session() as session:
            await asyncio.gather(*map(open_streams, range(CALLERS)))
            await asyncio.sleep(2 * SLOW.pause_s)
            open_mb = self.resident_mb
            assert not any(x.content.is_eof() for x in responses), "A stream ended too early."
            await asyncio.gather(*map(read_to_end, responses))
        return {"MB idle": idle_mb, "MB with streams": open_mb}

    async def load_during_key_changes(self, seconds: float) -> Figures:
        """Like `load`, while a key is added and revoked four times a second."""
        keys = ApiKeys(self.directory)
        payer, load = keys.payer_of("key-0"), asyncio.create_task(self.load(seconds))
        while not (await asyncio.wait([load], timeout=0.25))[0]:
            await asyncio.to_thread(keys.make, "changing", payer)
            await asyncio.to_thread(keys.revoke, "changing")
        return load.result()

    async def _call(
        self, session: aiohttp.ClientSession, key: str, shape: Shape
    ) -> aiohttp.ClientResponse:
        messages = [{"role": "user", "content": shape.prompt}]
        body = {"model": random.choice(self.models), "messages": messages, "stream": True}
        response = await session.post("/v1/chat/completions", json=body, headers=bearer(key))
        assert response.ok, await response.text()
        return response

    def _session(self) -> aiohttp.ClientSession:
        connector = aiohttp.TCPConnector(limit=0)
        return aiohttp.ClientSession(f"http://{self.address}", connector=connector)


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
            store.insert(change, self._rows(secrets))
        for lab in () if models else ("lab-a", "lab-b", "lab-c"):
            hub, owner = self.shop.principal, self._register()
            file = join_hub(self.client, lab, hub, {"m": self.route}, owner=owner, **terms)
            ProviderStore(store.database).add(file)
        (address,) = free_addresses(1)
        command = [TALLYSTICK, "gateway", "run", "--dir", str(directory), "--listen", address]
        command += ["--workers", str(workers)]
        return self._own(Server(directory, address, command, secrets, names))

    async def team(self, server: Server, size: int = 500) -> tuple[str, list[str]]:
        """Adds a managed team in which each key has all budgets. Returns its account and keys."""
        settings, budget = Settings.load(server.directory), dict.fromkeys(WINDOWS, 50 * MONEY)
        async with AsyncClient.from_profile(self.home, key=settings.file(settings.key)) as client:
            service = Customers(client, ApiKeys(server.directory), settings)
            team, main = await service.create(
                CustomerDetails("team", limit=budget), self.client.signer
            )
            await client.units.issue("USD", team.id, 100 * MONEY, signer=self.shop)
            began = time.monotonic()
            keys = await service.add(team, [NewMember(f"m{x}@x.org", budget) for x in range(size)])
        print(f"Adding {size} members: {time.monotonic() - began:.1f} s")
        return team.account, [main, *(secret for _, secret in keys)]

    def gateway_of(self, checkout: Path) -> Server:
        """Creates a gateway with the code of another built checkout."""
        program = (
            "import pathlib, sys; from tests.apps.gateway.processes import sell; "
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

    def caddy(self) -> Server:
        """Creates a bare reverse proxy: no TLS, access log or admin endpoint."""
        file, (address,) = self.home / "caddy.json", free_addresses(1)
        upstreams = [{"dial": urlsplit(self.upstream).netloc}]
        # Without the buffer, Caddy can abort a stream that starts while it still reads the request.
        handler = {"handler": "reverse_proxy", "upstreams": upstreams, "buffer_requests": True}
        routes = [{"handle": [handler]}]
        server = {"listen": [address], "routes": routes, "automatic_https": {"disable": True}}
        settings = {
            "admin": {"disabled": True, "config": {"persist": False}},
            "logging": {"logs": {"default": {"level": "ERROR"}}},
            "storage": {"module": "file_system", "root": str(self.home / "caddy")},
            "apps": {"http": {"servers": {"proxy": server}}},
        }
        file.write_text(json.dumps(settings))
        command = ["caddy", "run", "--config", str(file)]
        return self._own(Server(self.home, address, command, ["unused"]))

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


async def read_to_end(response: aiohttp.ClientResponse) -> None:
    require_complete(await response.read())


def require_complete(body: bytes) -> None:
    assert body.endswith(DONE), body
    assert b'"error"' not in body, body


def events_of(shape: Shape) -> list[bytes]:
    """Returns a response's chunks. Each has one token, and the usage so far if it is running."""
    events = []
    for count in range(1, shape.chunks + 1):
        delta = {"content": "Hi"} | ({"role": "assistant"} if count == 1 else {})
        reason = "stop" if count == shape.chunks else None
        usage = {"prompt_tokens": 5, "completion_tokens": count, "total_tokens": 5 + count}
        chunk = {"choices": [{"index": 0, "delta": delta, "finish_reason": reason}]}
        chunk |= {"usage": usage} if shape.has_running_usage or reason else {}
        events.append(f"data: {json.dumps(HEAD | chunk)}\n\n".encode())
    return [*events[:-1], events[-1] + DONE]


async def start_model_server() -> str:
    """Starts a server that responds in the shape that the prompt selects, and returns its URL."""
    events = {
        shape: events_of(shape) for shape in (ONE_CHUNK, PACED, SLOW, BUSY, BUSY_WITH_FINAL_USAGE)
    }

    async def complete(request: web.BaseRequest) -> web.StreamResponse:
        body = await request.read()
        shape = next((x for x in events if x.prompt.encode() in body), ONE_CHUNK)
        *first, last = events[shape]
        if not first:
            return web.Response(body=last, content_type="text/event-stream")
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        for event in first:
            await response.write(event)
            await asyncio.sleep(shape.pause_s)
        await response.write_eof(last)
        return response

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


async def beside_caddy(market: Market) -> dict[str, Server]:
    gateway = await asyncio.to_thread(market.gateway, "one", keys=CUSTOMERS)
    return {"Caddy": market.caddy(), "gateway": gateway}


async def proxy(market: Market, options: argparse.Namespace) -> None:
    servers = await beside_caddy(market)
    for server in servers.values():
        await server.restart()
        await server.load(1)  # warm-up
    for title, shape in (("One chunk", ONE_CHUNK), ("100 chunks, 25 a second", PACED)):
        seconds = max(options.seconds, shape.chunks * shape.pause_s)  # until all callers have begun
        run = partial(Server.load, seconds=seconds, shape=shape, min_processor_s=options.seconds)
        await compare(servers, options.rounds, title, run)


async def chunks(market: Market, options: argparse.Namespace) -> None:
    servers = await beside_caddy(market)
    for server in servers.values():
        await server.restart()
        await server.load(1)  # warm-up
    for title, shape in (("Usage at the end", BUSY_WITH_FINAL_USAGE), ("Running usage", BUSY)):
        await compare(servers, options.rounds, title, partial(Server.relay_chunks, shape=shape))


async def streams(market: Market, options: argparse.Namespace) -> None:
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))  # two for each stream
    title = f"{OPEN_STREAMS:,} open streams"
    await compare(await beside_caddy(market), options.rounds, title, Server.hold_streams)


async def cost(market: Market, options: argparse.Namespace, hub: Server) -> None:
    create = partial(asyncio.to_thread, market.gateway)
    servers = {"other checkout": market.gateway_of(options.checkout)} if options.checkout else {}
    servers |= {"one provider": await create("one"), "three providers": hub}
    servers["two workers"] = await create("two", workers=2)
    if options.database:
        servers["PostgreSQL"] = await create("remote", database=options.database)
    for workers in (1, 2) if options.litellm else ():
        servers[f"LiteLLM, {workers} worker(s)"] = market.litellm(options.litellm, workers)
    await asyncio.gather(*(each.restart() for each in servers.values()))
    for server in servers.values():
        await server.load(1)  # warm-up
    run = partial(Server.load, seconds=options.seconds, min_processor_s=options.seconds)
    await compare(servers, options.rounds, "Calls", run)


async def budgets(market: Market, options: argparse.Namespace) -> None:
    servers = {x: await asyncio.to_thread(market.gateway, x) for x in ("plain", "budgets")}
    servers["budgets"].keys = (await market.team(servers["budgets"]))[1][1:2]
    await asyncio.gather(*(each.restart() for each in servers.values()))
    for server in servers.values():
        await server.load(1)  # warm-up
    nodes = [x for x in psutil.Process().children() if "gateway" not in x.cmdline()]

    async def run(server: Server) -> Figures:
        before, calls = sum(sum(x.cpu_times()[:2]) for x in nodes), server.calls
        figures = await server.load(options.seconds, min_processor_s=options.seconds / 2)
        used_s = sum(sum(x.cpu_times()[:2]) for x in nodes) - before
        return figures | {"node ms": 1000 * used_s / (server.calls - calls)}

    await compare(servers, options.rounds, "Calls", run)


async def recount(_: Market, options: argparse.Namespace, hubs: list[Server]) -> None:
    with (hubs[1].directory / "gateway.toml").open("a") as file:
        file.write(f'\n[routes.m]\nmax_output = 200\ntokenizer = "{options.tokenizer}"\n')
    await asyncio.gather(*(each.restart() for each in hubs))
    prose = PACED.prompt + (Path(__file__).parents[3] / "README.md").read_text()[:4_000]
    prose = prose.replace(ONE_CHUNK.prompt, "Howdy!")
    run = partial(Server.load, seconds=options.seconds, shape=replace(PACED, prompt=prose))
    servers = dict(zip(("no tokenizer", "recounting"), hubs, strict=True))
    await compare(servers, options.rounds, "Paced calls with 4 kB of prompt", run)


def main(options: argparse.Namespace) -> None:
    os.environ.setdefault(SECRET_VARIABLE, os.urandom(32).hex())
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
        with earlier_clock():  # so that the providers' rate cards are in effect afterwards
            market = Market(stack, home, runner.run(start_model_server()))
            hub = market.gateway("hub", models=0)
            other = market.gateway("other", models=0) if options.part == "recount" else hub
        parts = {"proxy": proxy, "streams": streams, "growth": growth, "budgets": budgets}
        parts |= {"chunks": chunks, "recount": partial(recount, hubs=[hub, other])}
        runner.run((parts | {"cost": partial(cost, hub=hub)})[options.part](market, options))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument(
        "part", choices=("proxy", "chunks", "streams", "cost", "growth", "recount", "budgets")
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="Minimum length of one turn.")
    parser.add_argument("--checkout", type=Path, help="Another built checkout to compare with.")
    parser.add_argument("--litellm", help="The path of the `litellm` program.")
    parser.add_argument("--database", help="The URL of an empty PostgreSQL database.")
    parser.add_argument("--tokenizer", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    main(parser.parse_args())
