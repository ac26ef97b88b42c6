"""A seeded property of unfinished calls, for the customer, the seller and a hub."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace

import aiohttp
import pytest
from tests.apps.gateway.calls.scripted_calls import (
    BREAKS,
    CHAT,
    ERRS_AND_COUNTS,
    FINISHES,
    HANGS,
    REPEATS,
    STALL_S,
    STALLS,
    Script,
    ScriptedServer,
)
from tests.apps.gateway.conftest import INPUT, OUTPUT, PRICES
from tests.apps.gateway.fake_hub import Hub
from tests.apps.gateway.routing.routed_calls import settings
from tests.apps.gateway.waiting import until
from tests.tiers import first_in_ci

from tallystick import AsyncClient, Client, NameKind
from tallystick.statements.reconciliation.comparison import Status, reconcile_calls
from tallystick.statements.reconciliation.evidence import Collector, read_history
from tallystick.statements.reconciliation.period_log import PeriodLog
from tallystick.statements.reconciliation.request_log import read_request_log
from tallystick_gateway import Gateway, limits, log_proxy
from tallystick_gateway.calls.pipeline import Pipeline
from tallystick_gateway.calls.relay import Relay

OWN, VENDOR, JOINED = "own", "vendor", "joined"
CACHE_READ = 1


@pytest.fixture
def selling(place, monkeypatch):
    """Starts a gateway, and yields a function that makes a call and returns its cost."""
    server, on_client_disconnect = ScriptedServer(), Relay.on_client_disconnect

    def observed(relay):
        on_client_disconnect(relay)
        server.has_left.set()

    monkeypatch.setattr(Relay, "on_client_disconnect", observed)
    monkeypatch.setattr(limits, "DRAIN_S", STALL_S / 2)
    monkeypatch.setenv("VENDOR_KEY", "key")

    @asynccontextmanager
    async def start(kind, *, has_cache_price):
        market = place.market
        await market.client.names.ensure([(NameKind.METER, "cache_read")], signer=market.payee)
        await market.client.units.issue(market.unit, market.payer_account, 10**8)
        account, raced = market.payer_account, set()

        async def cost(script):
            before = market.cluster.ledger.state.accounts[account].debits_posted
            await server.call(session, gateway.url, script)
            await until(lambda: not place.held and not script.running)  # the slot is free again
            paid = market.cluster.ledger.state.accounts[account].debits_posted - before
            if script.leaves and script.has_completed and paid < script.prompt * INPUT:
                raced.add(script.hold)  # the usage may have crossed the hub's disconnect
            return paid

        async with AsyncExitStack() as stack:
            await stack.enter_async_context(server.running())
            prices = PRICES | ({"cache_read": "1000"} if has_cache_price else {})
            route = {"upstream": server.url, "max_output": 600, "running_usage": False}
            route |= {"prices": prices, "secret_variable": "VENDOR_KEY" * (kind == VENDOR)}
            chosen = place.settings(route | {"answer_timeout_s": 1})
            if kind == JOINED:
                home, seller = place.directory.parent, market.payee.principal
                client = await stack.enter_async_context(AsyncClient.from_profile(home))
                hub = Hub(home, place.directory, "TOKEN", client, seller, market.payer, stack)
                log = home / "requests.jsonl"
                proxy = log_proxy.running(server.url, "127.0.0.1", 0, log)
                route["upstream"] = f"http://127.0.0.1:{await stack.enter_async_context(proxy)}/v1"
                lab = await hub.join("lab-c", (INPUT, OUTPUT), route)
                chosen = settings(place, order=["lab-c"], max_output=600, hidden_reasoning=True)
            gateway = Gateway(chosen.model_copy(update={"max_abandoned": 10_000}))
            await stack.enter_async_context(gateway)
            connector = aiohttp.TCPConnector(force_close=True)  # skipped time ends idle connections
            session = aiohttp.ClientSession(
                connector=connector, headers={"x-api-key": place.api_key}
            )
            await stack.enter_async_context(session)
            yield cost
            if kind == JOINED:
                faults = await asyncio.to_thread(unreconciled, home, lab, log, raced)
                assert not faults, "\n".join(map(str, faults))

    return start


def unreconciled(home, lab, log, raced):
    """Returns the calls that `reconcile` does not accept, except those with a `raced` hold."""
    with (
        Client.from_profile(home, key=lab.owner) as client,
        closing(PeriodLog(range(2**63))) as requests,
    ):
        requests.add(read_request_log(log))
        collector = Collector(client, lab.file.account_id, "TOKEN", 3, requests.needs)
        for entry in read_history(client, lab.file.account_id):
            collector.add(entry)
        calls = reconcile_calls(collector.finish(), requests)
    assert any(call.paid for call in calls)
    accepted = Status.MATCHED, Status.STOPPED, Status.NOT_OWED
    return [call for call in calls if call.status not in accepted and call.hold.hex() not in raced]


def violations(script, paid, kind, *, has_cache_price):
    """Yields the invariants that a charge breaks."""
    cache_price = CACHE_READ if has_cache_price else INPUT
    prompt = (script.prompt - script.cached) * INPUT + script.cached * cache_price
    finished = prompt + (script.output + script.hidden) * OUTPUT
    finishes_anyway = kind == VENDOR and not script.is_stream
    if paid > finished:
        yield "it costs more than the finished call"
    if script.ending == FINISHES and not script.leaves and paid != finished:
        yield "a finished call does not cost its usage"
    is_in_time = script.ending == FINISHES and script.received
    if script.leaves and not (is_in_time or finishes_anyway):
        # Without a count, the gateway knows only the size of the request.
        is_counted = script.ending in {FINISHES, STALLS} and not script.is_stream
        uncached = script.prompt if is_counted else script.words * 1.2 + 25
        if paid > uncached * INPUT + script.received * OUTPUT:
            yield "a client that left pays for more than its prompt and its output"
    if script.ending == HANGS and not script.cut and paid:
        yield "an unread prompt is not free"
    if script.is_stream and paid < script.received * OUTPUT:
        yield "delivered output is unpaid"
    if script.ending == STALLS and finishes_anyway and paid != finished:
        yield "the vendor bills a call that the customer does not pay"
    if kind != OWN and script.generations != 1:
        yield "a server that bills got a second request"


@pytest.mark.parametrize("count", first_in_ci([7, 42, 280]))
@pytest.mark.parametrize("has_cache_price", [False, True])
@pytest.mark.parametrize("kind", [OWN, VENDOR, JOINED])
async def test_no_ending_breaks_an_invariant(selling, monkeypatch, kind, has_cache_price, count):
    monkeypatch.setattr(limits, "MAX_READ_ON_S", 2 * STALL_S)
    first, broken = 1_000 * (count + len(kind) + 10 * has_cache_price), []
    async with selling(kind, has_cache_price=has_cache_price) as cost:
        for seed in range(first, first + count):
            paid = await cost(script := Script.draw(seed))
            found = violations(script, paid, kind, has_cache_price=has_cache_price)
            broken += [f"{each}: {paid} for seed {seed}, {script}" for each in found]
    assert not broken, "\n".join(broken)


async def test_each_ending_costs_what_the_server_has_confirmed(selling):
    cached, uncached, delivered = 1_000 * CACHE_READ, 1_000 * INPUT, 10 * OUTPUT
    async with selling(OWN, has_cache_price=True) as cost:
        for script, expected in (
            (Script(ending=BREAKS, is_busy=True), delivered),
            (Script(ending=BREAKS), cached + delivered),
            (Script(ending=BREAKS, is_busy=True, has_tokenize=True), cached + delivered),
            (Script(ending=REPEATS, is_busy=True), delivered),
            (Script(ending=ERRS_AND_COUNTS, cached=900), 900 + 100 * INPUT + delivered),
            (Script("responses", ending=ERRS_AND_COUNTS), uncached + delivered),
            (Script("messages", ending=ERRS_AND_COUNTS), uncached + delivered),
            (Script(ending=STALLS, leaves=True), uncached + delivered),
            (Script(ending=STALLS, leaves=True, cached=900), 900 + 100 * INPUT + 20 * OUTPUT),
            (Script(ending=STALLS, leaves=True, hidden=300, cut=0), uncached),
        ):
            assert await cost(script) == expected, script


@pytest.mark.parametrize("kind", [VENDOR, JOINED])
async def test_leaving_does_not_save_a_prompt_that_only_the_usage_counts(selling, kind):
    async with selling(kind, has_cache_price=False) as cost:
        assert await cost(Script(ending=STALLS, leaves=True)) == 1_000 * INPUT + 10 * OUTPUT


@pytest.mark.parametrize(
    "trick",
    [
        Script(ending=BREAKS, is_busy=True),
        Script(ending=REPEATS, is_busy=True),
        Script(ending=REPEATS, is_busy=True, is_stream=False),
    ],
)
async def test_savings_end_at_the_allowance_and_streaming_returns(
    selling, place, monkeypatch, trick
):
    monkeypatch.setattr(limits, "ALLOWANCE_TOKENS", 2_500)

    async def is_delivered():
        paid = await cost(script := replace(trick))
        assert bool(paid) == bool(script.received)
        return bool(paid)

    async with selling(OWN, has_cache_price=False) as cost:
        assert [await is_delivered() for _ in range(5)] == [True, True, True, False, False]
        assert await cost(whole := Script()) == 1_000 * INPUT + 20 * OUTPUT
        assert whole.received == 20
        place.market.cluster.loop_clock.advance_s(1_800)
        assert [await is_delivered() for _ in range(2)] == [True, False]


async def test_a_call_that_is_accepted_after_the_stop_signal_gains_nothing(selling, monkeypatch):
    pipelines, serve = [], Pipeline.serve
    monkeypatch.setattr(Pipeline, "serve", lambda x, *more: pipelines.append(x) or serve(x, *more))
    async with selling(OWN, has_cache_price=True) as cost:
        assert await cost(Script(CHAT, ending=BREAKS, is_busy=True)) == 10 * OUTPUT
        pipelines[0].buffer_streams()
        assert (await cost(cut := Script(ending=BREAKS)), cut.received) == (0, 0)
        assert (await cost(whole := Script()), whole.received) == (1_000 * INPUT + 20 * OUTPUT, 20)
