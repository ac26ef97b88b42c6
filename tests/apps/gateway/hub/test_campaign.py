"""A hub keeps its accounts exact while providers, workers, the leader and the database are killed.

Three providers sell through two replicas with two workers each, PostgreSQL and three nodes. Each
fault meets many running streams, which the model servers pause at a chosen token so that no check
depends on speed. The expected amounts come from the model servers' records and the prices here.
"""

import asyncio
import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from tests.apps.gateway import postgresql
from tests.apps.gateway.fake_model import PROMPT_TOKENS, FakeModel
from tests.apps.gateway.postgresql import PostgreSQL
from tests.apps.gateway.processes import MONEY, SHOP, ledger, whose
from tests.apps.gateway.replica_processes import (
    SECRET,
    TIMEOUT_S,
    Replica,
    replica,
    until,
    until_settled,
)
from tests.earlier_clock import earlier_clock

from tallystick import AccountId, AsyncClient, Client, HoldId, Signer, SigningKey
from tallystick_cluster.layout import ClusterLayout, free_addresses
from tallystick_cluster.manage import kill_node, start_node, wait_ready
from tallystick_gateway import Route, issue_api_key, open_gateway
from tallystick_gateway.cli.shared import serve_providers
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.store.database import URL_VARIABLE
from tallystick_gateway.store.encryption import SECRET_VARIABLE

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(1_200), pytest.mark.extended]

CUSTOMERS = 4
TOKENS, PAUSED_AT = 12, 4
COMMISSION, BASIS_POINTS = "2.37", 237
# Per input and output token, in minor units. The last provider sells by rate card.
PRICES = {"lab-a": (1_001, 2_003), "lab-b": (1_103, 2_207), "lab-c": (1_301, 2_411)}
RELEASED_S = 60
# The gateway's own refusals, after which a client tries again.
RETRYABLE = {"gateway_overloaded", "payments_unavailable", "database_unavailable"}


@dataclass
class Party:
    owner: Signer
    account: AccountId
    api_key: str = ""


class Lab:
    """A provider's model server. Its records survive a kill, as a request log would."""

    party: Party

    def __init__(self, name: str) -> None:
        self.name = name
        (self._address,) = free_addresses(1)
        self.model = FakeModel(f"http://{self._address}/v1", tokens=TOKENS, pause_s=0.05)
        self._handler = web.Server(self.model.handle, handler_cancellation=True)
        self._listener: asyncio.Server | None = None

    async def start(self) -> None:
        if self._listener is None:
            host, _, port = self._address.rpartition(":")
            loop = asyncio.get_running_loop()
            self._listener = await loop.create_server(self._handler, host, int(port), backlog=512)

    def kill(self) -> None:
        """Closes the port and all connections, as the death of a process does."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None
        for connection in self._handler.connections:
            if connection.transport is not None:
                connection.transport.abort()

    def pause_at(self, tokens: int) -> None:
        self.model.stops_at, self.model.goes_on = tokens, asyncio.Event()

    def resume(self) -> None:
        self.model.stops_at = None
        self.model.goes_on.set()

    def cost(self, output_tokens: int) -> int:
        each_input, each_output = PRICES[self.name]
        return PROMPT_TOKENS * each_input + output_tokens * each_output


@dataclass
class Request:
    """One HTTP request, as its client saw it. `error` is a code, or "disconnected"."""

    customer: int
    hold: str = ""
    provider: str = ""
    read: int = 0
    is_complete: bool = False
    error: str = ""


@dataclass
class Stream:
    """A client that retries until a request is not refused. `request` is its latest."""

    request: Request
    task: asyncio.Task[None] = field(init=False)


@dataclass
class Hub:
    client: AsyncClient
    session: aiohttp.ClientSession
    layout: ClusterLayout
    database: PostgreSQL
    labs: list[Lab]
    own: Party
    customers: list[Party]
    replicas: list[Replica] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    size: int = 128  # the streams that each fault meets

    @property
    def late(self) -> int:
        """The number of further streams, whose holds are being placed as a fault begins."""
        return self.size // 4

    def start(self, count: int, labs: list[Lab]) -> list[Stream]:
        """Starts streams that prefer each of these providers in turn."""
        streams = []
        for number in range(count):
            stream = Stream(Request(number // 2 % CUSTOMERS))
            gateway, lab = self.replicas[number % 2], labs[number // 8 % len(labs)]
            stream.task = asyncio.create_task(self._retry(stream, gateway, lab))
            streams.append(stream)
        return streams

    async def start_paused(self, labs: list[Lab]) -> list[Stream]:
        """Starts `size` streams, and waits until all have paused in the middle."""
        for lab in self.labs:
            lab.pause_at(PAUSED_AT)
        streams = self.start(self.size, labs)
        await until(lambda: all(x.request.read == PAUSED_AT or x.task.done() for x in streams))
        assert [each.request for each in streams if each.task.done()] == []
        return streams

    def resume(self) -> None:
        for lab in self.labs:
            lab.resume()

    async def finish(self, fault: str, streams: list[Stream]) -> Counter[str]:
        """Lets the streams end, checks that no hold stays open, and returns their outcomes."""
        self.resume()
        async with asyncio.timeout(TIMEOUT_S):
            await asyncio.gather(*(each.task for each in streams))
        began = time.monotonic()
        async with asyncio.timeout(RELEASED_S):
            for customer in self.customers:
                await until_settled(self.client, customer.account, customer.owner)
        outcomes = Counter(each.request.error or "complete" for each in streams)
        print(f"{fault}: {dict(outcomes)}; no open hold after {time.monotonic() - began:.1f} s")
        return outcomes

    async def balance(self, party: Party) -> int:
        row = await self.client.accounts.get(party.account, signer=party.owner)
        assert row is not None
        return int(row.credits_posted - row.debits_posted)

    async def ledger_delays(self) -> float:
        """Counts the signs that the ledger was too slow to place a hold."""
        count = 0.0
        for each in self.replicas:
            count += each.log.count("The ledger does not answer")
            count += await each.metric("hold_seconds_count")
            count -= await each.metric("hold_seconds_bucket", le="5.0")
        return count

    async def _retry(self, stream: Stream, gateway: Replica, lab: Lab) -> None:
        while True:
            await self.send(stream.request, gateway, lab)
            if stream.request.error not in RETRYABLE:
                return
            stream.request = Request(stream.request.customer)
            await asyncio.sleep(1)

    async def send(self, request: Request, gateway: Replica, lab: Lab) -> int:
        """Reads one response into `request`, and returns its status; 0 if the connection broke."""
        body = {
            "model": "m",
            "messages": [{"role": "user", "content": "Hello!"}],
            "stream": True,
            "user": str(len(self.requests)),
            "provider": {"order": [lab.name]},
        }
        self.requests.append(request)
        url, key = f"{gateway.url}/chat/completions", self.customers[request.customer].api_key
        status = 0
        try:
            async with self.session.post(url, json=body, headers={"x-api-key": key}) as response:
                request.hold = response.headers.get("x-tallystick-hold", "")
                request.provider = response.headers.get("x-tallystick-provider", "")
                if response.status != 200:
                    request.error = (await response.json())["error"]["code"]
                async for line in response.content:
                    if line.startswith(b"data: {"):
                        event = json.loads(line[6:])
                        request.error = event.get("error", {}).get("code", request.error)
                        if not request.provider:  # a keep-alive came before the last fallback
                            request.provider = event.get("tallystick", {}).get("provider", "")
                        deltas = (each["delta"] for each in event.get("choices", ()))
                        request.read += any(each.get("content") for each in deltas)
                    request.is_complete |= line.startswith(b"data: [DONE]") and not request.error
                status = response.status
        except (aiohttp.ClientError, ConnectionError):
            pass
        if not (request.is_complete or request.error):
            request.error = "disconnected"
        return status


def open_hub(home: Path, labs: list[Lab]) -> tuple[Party, list[Party]]:
    """Creates the hub with its providers, and returns its own account and its customers."""
    shop, directory, customers = Signer(SHOP, whose(home, "shop")), home / "first", []
    with Client.from_profile(home) as client:

        def register(number: int) -> Signer:
            key = SigningKey(bytes([number]) * 32)
            return Signer(key, client.principals.register(key).id)

        settings = open_gateway(
            client,
            directory,
            unit="USD",
            owner=shop,
            routes={},
            profile=home,
            commission=COMMISSION,
        )
        for number, lab in enumerate(labs, 1):
            owner = register(number)
            prices = dict(zip(("input", "output"), PRICES[lab.name], strict=True))
            route = Route(
                upstream=lab.model.url,
                max_output=100,
                running_usage=True,
                prices={meter: f"{x // 1_000}.{x % 1_000:03}" for meter, x in prices.items()},
            )
            file = join_hub(
                client,
                lab.name,
                shop.principal,
                {"m": route},
                unit="USD",
                commission=COMMISSION,
                owner=owner,
                shares_price_key=lab is not labs[-1],
            )
            serve_providers(directory, lambda each, file=file: each.add_provider(file))
            lab.party = Party(owner, file.account_id)
        for number in range(CUSTOMERS):
            owner = register(10 + number)
            account = client.accounts.open("USD", signer=owner).id
            client.units.issue("USD", account, MONEY, signer=shop)
            key = issue_api_key(client, directory, f"customer-{number}", account, owner=owner)
            customers.append(Party(owner, account, key))
    return Party(shop, AccountId(bytes.fromhex(settings.account))), customers


@asynccontextmanager
async def running_hub(directory: Path, patch: pytest.MonkeyPatch) -> AsyncIterator[Hub]:
    """Yields a hub that has its providers and customers, but whose replicas have not started."""
    home = directory / "ledger"
    async with AsyncExitStack() as stack:
        database = await asyncio.to_thread(stack.enter_context, postgresql.running())
        patch.setenv(URL_VARIABLE, database.create_database())
        patch.setenv(SECRET_VARIABLE, SECRET)
        labs = [Lab(name) for name in PRICES]
        for lab in labs:
            await lab.start()
            stack.callback(lab.kill)
        with earlier_clock():
            layout = await asyncio.to_thread(stack.enter_context, ledger(home, 3))
            own, customers = await asyncio.to_thread(open_hub, home, labs)
        client = await stack.enter_async_context(AsyncClient.from_profile(home))
        connector = aiohttp.TCPConnector(limit=0, force_close=True)
        session = await stack.enter_async_context(aiohttp.ClientSession(connector=connector))
        yield Hub(client, session, layout, database, labs, own, customers)


@pytest.mark.parametrize("size", [32, 128])
async def test_a_hub_charges_exactly_through_kills(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    async with (
        running_hub(tmp_path, monkeypatch) as hub,
        replica(tmp_path / "ledger/first") as first,
        replica(tmp_path / "second") as second,
    ):
        hub.replicas, hub.size = [first, second], size
        quoted = hub.labs[:2]
        await kill_one_worker_of_each_replica(hub, quoted)
        await kill_the_leader(hub, quoted)
        await kill_the_database(hub, quoted)
        await kill_a_provider_after_the_first_token(hub)
        await kill_providers_before_the_first_token(hub)
        await kill_all_workers_while_they_charge(hub)
        earned = await check_calls(hub)
        await check_commission(hub, earned)
        assert [await each.metric("uncharged") for each in hub.replicas] == [0, 0]


async def kill_one_worker_of_each_replica(hub: Hub, labs: list[Lab]) -> None:
    streams = await hub.start_paused(labs)
    streams += hub.start(hub.late, labs)
    await until(lambda: any(each.request.read for each in streams[hub.size :]))
    await asyncio.gather(hub.replicas[0].kill_workers(0), hub.replicas[1].kill_workers(1))
    outcomes = await hub.finish("Two workers killed", streams)
    assert outcomes.keys() <= {"complete", "disconnected"}


async def kill_the_leader(hub: Hub, labs: list[Lab]) -> None:
    streams = await hub.start_paused(labs)
    leader = await asyncio.to_thread(wait_ready, hub.layout, TIMEOUT_S)
    hub.resume()
    await until(lambda: any(each.request.read == TOKENS for each in streams))
    streams += hub.start(hub.late, labs)
    await asyncio.to_thread(kill_node, hub.layout, leader)
    outcomes = await hub.finish("Leader killed", streams)
    assert outcomes.keys() == {"complete"}
    await asyncio.to_thread(start_node, hub.layout, leader)
    await asyncio.to_thread(wait_ready, hub.layout, TIMEOUT_S)


async def kill_the_database(hub: Hub, labs: list[Lab]) -> None:
    async def has_noticed(worker: aiohttp.ClientSession) -> bool:
        async with worker.get("/health") as response:
            return (await response.json())["database"] != "ok"

    streams = await hub.start_paused(labs)
    await asyncio.to_thread(hub.database.kill)
    for gateway, index in product(hub.replicas, range(2)):  # each notices at its next poll
        async with asyncio.timeout(TIMEOUT_S), gateway.connection_to(index) as worker:
            while not await has_noticed(worker):  # noqa: ASYNC110
                await asyncio.sleep(0.2)
    refused = [
        (Request(number % CUSTOMERS), hub.replicas[number % 2]) for number in range(hub.late)
    ]
    statuses = await asyncio.gather(*(hub.send(*each, labs[0]) for each in refused))
    assert {*statuses} == {503}
    assert {request.error for request, _ in refused} == {"database_unavailable"}
    assert await hub.finish("Database killed", streams) == {"complete": hub.size}

    gateway = hub.replicas[1]  # a worker that starts now must wait for the database
    replaced = asyncio.create_task(gateway.kill_workers(0))
    await until(lambda: "waits for the database" in gateway.log)
    await asyncio.to_thread(hub.database.start)
    await replaced
    assert await hub.finish("Database restarted", hub.start(hub.late, labs)) == {
        "complete": hub.late
    }


async def kill_providers_before_the_first_token(hub: Hub) -> None:
    """Kills the two cheaper providers in turn, so that most calls need all three attempts."""

    def waiting(labs: Iterable[Lab]) -> int:
        return sum(not x.is_over.is_set() for lab in labs for x in lab.model.asked)

    delays = await hub.ledger_delays()
    for lab in hub.labs:
        lab.pause_at(0)
    streams = hub.start(hub.size, hub.labs[:1])
    for number, lab in enumerate(hub.labs[:2]):
        alive = hub.labs[number:]
        await until(lambda x=alive: waiting(x) + sum(y.task.done() for y in streams) >= hub.size)
        assert waiting([lab])
        lab.kill()
    outcomes = await hub.finish("Two providers killed before the first token", streams)
    # A fallback needs a new hold. Without one in time, the client gets the provider's error.
    assert outcomes == {"complete": hub.size} or await hub.ledger_delays() > delays
    assert {x.request.provider for x in streams if x.request.is_complete} <= {"lab-c"}
    for lab in hub.labs:
        await lab.start()


async def kill_a_provider_after_the_first_token(hub: Hub) -> None:
    streams = await hub.start_paused(hub.labs)
    lab = hub.labs[-1]
    cut = sum(not each.is_over.is_set() for each in lab.model.asked)
    attempts = sum(len(each.model.asked) for each in hub.labs)
    lab.kill()
    outcomes = await hub.finish("A provider killed after the first token", streams)
    assert outcomes["complete"] == hub.size - cut < hub.size
    assert "disconnected" not in outcomes  # each client got an error event
    assert sum(len(each.model.asked) for each in hub.labs) == attempts
    await lab.start()


async def kill_all_workers_while_they_charge(hub: Hub) -> None:
    """Both replicas' new first workers then collect the commission at the same time."""
    async with asyncio.timeout(TIMEOUT_S):
        while not await hub.balance(hub.own):  # noqa: ASYNC110 - until the first collection
            await asyncio.sleep(0.5)
    streams = await hub.start_paused(hub.labs)
    busiest = max(hub.labs, key=lambda x: sum(y.request.provider == x.name for y in streams))
    busiest.resume()
    await until(lambda: any(each.request.read == TOKENS for each in streams))
    await asyncio.gather(*(each.kill_workers(0, 1) for each in hub.replicas))
    outcomes = await hub.finish("All workers killed", streams)
    assert outcomes.keys() <= {"complete", "disconnected"}


async def check_calls(hub: Hub) -> dict[str, int]:
    """Compares each attempt's charge with its server's record, and returns what each earned."""
    earned, spent, kinds, unpaid = Counter[str](), Counter[int](), Counter[str](), 0
    paid: set[int] = set()
    for lab in hub.labs:
        ids = [
            {k.lower(): v for k, v in x.headers.items()}["x-request-id"] for x in lab.model.asked
        ]
        assert len({*ids}) == len(ids)
        holds = [HoldId(bytes.fromhex(each)) for each in ids]
        rows = await hub.client.holds.get(holds, signer=lab.party.owner)
        for hold, record, row in zip(ids, lab.model.asked, rows, strict=True):
            number = int(record.body["user"])
            request = hub.requests[number]
            assert row is not None
            assert not row.is_open
            assert row.payee_account == lab.party.account
            assert row.payer_account == hub.customers[request.customer].account
            if not record.sent or request.hold not in {"", hold}:
                kind, allowed = "failed attempts", [0]
            elif request.is_complete:
                assert request.read == record.sent == TOKENS
                kind, allowed = "completed", [lab.cost(TOKENS)]
            else:
                kind = "cut"
                allowed = [lab.cost(x) for x in range(request.read, record.sent + 1) if x]
                allowed += [] if request.read else [0]
                unpaid += (lab.cost(record.sent) - max(row.captured, lab.cost(0))) // PRICES[
                    lab.name
                ][1]
            assert row.captured in allowed, (lab.name, hold, request, record.sent)
            if row.captured:
                assert number not in paid
                paid.add(number)
            kinds[kind] += 1
            earned[lab.name] += row.captured
            spent[request.customer] += row.captured
    assert paid >= {number for number, each in enumerate(hub.requests) if each.read}
    for number, customer in enumerate(hub.customers):  # so no other hold was charged
        assert await hub.balance(customer) == MONEY - spent[number]
    refusals = Counter(each.error for each in hub.requests if each.error in RETRYABLE)
    print(f"{len(hub.requests)} requests: {dict(kinds)}; refused: {dict(refusals)}")
    print(f"Cut calls were charged for {unpaid} tokens less than were sent.")
    assert len(kinds) == 3
    assert all(earned[name] for name in PRICES)
    return earned


async def check_commission(hub: Hub, earned: dict[str, int]) -> None:
    due = {name: (amount * BASIS_POINTS + 5_000) // 10_000 for name, amount in earned.items()}
    async with asyncio.timeout(TIMEOUT_S):
        while await hub.balance(hub.own) < sum(due.values()):  # noqa: ASYNC110
            await asyncio.sleep(0.5)
    print(f"Earned: {dict(earned)}; commission: {due}")
    assert await hub.balance(hub.own) == sum(due.values())
    for lab in hub.labs:
        assert await hub.balance(lab.party) == earned[lab.name] - due[lab.name]
