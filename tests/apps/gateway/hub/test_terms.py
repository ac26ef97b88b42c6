"""A hub accepts a provider's prices and addresses, and bounds what one call can cost."""

# ruff: noqa: F811 - imported fixtures

import asyncio
import socket

import pytest
from aiohttp import ThreadedResolver
from tests.apps.gateway.hub.guide_hub import guide, usd  # noqa: F401
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.apps.gateway.routing.routed_calls import LATER, served_by
from tests.apps.gateway.waiting import until
from tests.campaign.operator_actions import run

from tallystick_gateway import ApiKeys, Restrictions, limits
from tallystick_gateway.hub.terms import AcceptedPrices, bands_of
from tallystick_gateway.monitoring import expiry_scan, watchdog
from tallystick_gateway.problems.errors import NotFound
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.settings import FILE_NAME, as_toml
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.upstreams.networks import network_of
from tallystick_gateway.upstreams.server_check import check_server
from tallystick_ledger.records import Reserve

TWICE = {"input": 2_000, "output": 8_000}


async def eventually_served_by(guide, name):
    async with asyncio.timeout(60):
        while (await guide.chat(provider=name)).status != 200:  # noqa: ASYNC110 - no event
            await asyncio.sleep(0.05)


@pytest.mark.extended
async def test_a_large_price_rise_gets_no_calls_until_the_hub_accepts_it(
    guide, monkeypatch, caplog
):
    monkeypatch.setattr(expiry_scan, "EVERY_S", 0.1)
    monkeypatch.setattr(watchdog, "START_AFTER_S", 0)
    a, b = guide.hub.labs.values()
    await guide.start()
    assert served_by(await guide.chat()) == "lab-a"
    await guide.publish(a, {"input": 1_000_000, "output": 4_000_000})
    assert served_by(await guide.chat(messages=LATER)) == "lab-b"
    assert (await guide.chat(provider="lab-a")).error == (503, "no_price")
    b.model.status = 429
    assert (await guide.chat()).status == 429
    assert len(a.model.asked) == 1
    await until(lambda: "lab-a gets no calls for m-small: its price for input" in caplog.text)

    shown = await guide.admin.accept_provider("lab-a", is_dry_run=True)
    assert shown.models[0]["prices"] == [{"above": 0, "input": "1000.00", "output": "4000.00"}]
    assert (await guide.chat(provider="lab-a")).status == 503
    directory = guide.settings.directory
    (directory / FILE_NAME).write_text(as_toml(guide.settings))
    async with cured(directory, ProblemKind.PRICES_NOT_ACCEPTED) as problem:
        await asyncio.to_thread(run, *words_of(problem), "--dir", directory)
    await eventually_served_by(guide, "lab-a")
    with pytest.raises(NotFound):
        await guide.admin.accept_provider("nobody")


async def test_no_meter_or_length_escapes_the_accepted_prices(worker):
    plain = {"input": 2, "output": 8}
    accepted = AcceptedPrices(bands_of(await worker.publish(plain | {"cache_read": 1})))
    twice = {"input": 4, "output": 16, "cache_read": 2}
    assert not accepted.problem(await worker.publish(twice))
    assert AcceptedPrices(None).problem(worker.pricing)
    for prices in (
        twice | {"output": 17},
        twice | {"reasoning": 17},
        twice | {"request": 1},
        twice | {"output_above_1000000": 17},
        twice | {f"output_above_{n + 1}": 8 for n in range(limits.MAX_PRICE_BANDS)},
        twice | {"input": 5, "input_above_20": 2},
        plain | {"input": 3},  # which cache hits now cost too
    ):
        assert accepted.problem(await worker.publish(prices)), prices


def test_a_call_may_cost_a_million_input_tokens_and_a_tenth_as_much_output():
    bands = {0: {"input": 2_000, "output": 8_000, "request": 7 * 10**6}, 9: {"cache_write": 3_000}}
    assert AcceptedPrices(bands).max_call_cost == 3_000 + 800 + 14


@pytest.mark.extended
async def test_dropping_a_discount_and_doubling_twice_are_price_rises(guide):
    a = guide.hub.labs["lab-a"]
    await guide.publish(a, {"input": 1_000, "cache_read": 100, "output": 4_000})
    await guide.admin.accept_provider("lab-a")
    await guide.start()
    for prices, status in (
        ({"input": 1_000, "output": 4_000}, 503),
        (TWICE | {"cache_read": 200}, 200),
        ({"input": 4_000, "cache_read": 200, "output": 8_000}, 503),
    ):
        await guide.publish(a, prices)
        assert (await guide.chat(provider="lab-a")).status == status


@pytest.mark.extended
async def test_what_an_older_provider_offers_at_the_upgrade_is_accepted(guide):
    a, store = guide.hub.labs["lab-a"], ProviderStore(ApiKeys(guide.place.directory).database)
    await guide.publish(a, {"input": 9_000, "output": 9_000})
    store.update_terms(a.file.account, lambda _: None)
    await guide.start()
    assert served_by(await guide.chat(provider="lab-a")) == "lab-a"
    await guide.publish(a, {"input": 9_000, "output": 18_001})
    assert (await guide.chat(provider="lab-a")).status == 503
    assert (await guide.admin.add_provider(a.file)).hidden_reasoning
    assert not (await guide.admin.accept_provider("lab-a", hidden_reasoning=False)).hidden_reasoning
    assert not store.all()[0].terms["is_inherited"]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("stored", "settings", "limit"),
    [
        (None, {}, 65_536),
        ({"prices": {}, "networks": {}, "is_inherited": True}, {}, 65_536),  # from 0.5.0
        (None, {"max_provider_output": 32_768}, 32_768),
    ],
)
async def test_an_older_provider_keeps_its_output_limit_unless_the_hub_sets_one(
    guide, stored, settings, limit
):
    big = await guide.join("big", (990, 3_990), {"max_output": 65_536})
    await guide.admin.add_provider(big.file)
    store = ProviderStore(ApiKeys(guide.place.directory).database)
    store.update_terms(big.file.account, lambda _: stored)
    await guide.admin.set_hidden_reasoning("big", is_paid=False)
    raised = big.file.routes["m-small"].model_copy(update={"max_output": 99_000})
    await guide.admin.add_provider(big.file.model_copy(update={"routes": {"m-small": raised}}))
    await guide.start(**settings)
    assert served_by(await guide.chat(max_tokens=99_000)) == "big"
    assert big.model.asked[-1].body["max_tokens"] == limit


@pytest.mark.extended
@pytest.mark.parametrize("where", ["route", "key"])
async def test_a_route_and_an_api_key_can_have_a_price_ceiling(guide, where):
    ceiling = {"input": "1.9999999999999"}
    if where == "key":
        ApiKeys(guide.place.directory).restrict("sales", Restrictions(max_price=ceiling))
    route = {"max_output": 4096, "max_price": ceiling if where == "route" else {}}
    await guide.start(routes={"m-small": route})
    assert served_by(await guide.chat()) == "lab-a"
    higher = {"only": "lab-b", "max_price": {"input": "9"}}
    assert (await guide.chat(provider=higher)).error == (400, "no_matching_provider")
    guide.hub.labs["lab-a"].model.status = 429
    assert (await guide.chat()).status == 429
    # The hold is sized for a longer prompt than the one that is charged.
    short = {"input": 2_000, ("input", 20): 1_000, "output": 4_000}
    await guide.publish(guide.hub.labs["lab-a"], short)
    assert (await guide.chat()).status == 400


async def test_a_chunk_that_exceeds_the_hold_is_neither_relayed_nor_paid(guide):
    model = guide.hub.labs["lab-a"].model
    model.prompt_tokens, model.words = 10, ("Good", " day", "x" * 100_000)
    await guide.start(max_call_cost="0.02")
    reply = await guide.chat(stream=True, max_tokens=100)
    assert (" day" in reply.text, "xxx" in reply.text) == (True, False)
    assert await guide.spent() == 10 * 1_000 + 2 * 4_000


@pytest.mark.extended
async def test_the_hub_bounds_the_output_limit_and_the_cost_of_a_call(guide):
    big = await guide.join("big", (990, 3_990), {"max_output": 10_000_000})
    assert (
        "32,768 output tokens, not 10,000,000"
        in (await guide.admin.add_provider(big.file)).warnings[0]
    )
    await guide.start()
    assert served_by(await guide.chat(max_tokens=10**6)) == "big"
    assert big.model.asked[-1].body["max_tokens"] == 32_768
    long = [{"role": "user", "content": "x" * 1_350_000}]
    assert served_by(await guide.chat(messages=long, provider="big")) == "big"
    assert big.model.asked[-1].body["max_tokens"] < 32_768
    assert 0 <= usd("1.389") - guide.place.sent(Reserve)[-1].maximum < 3_990
    refused = await guide.chat(messages=long, provider="big", max_tokens=30_000)
    assert refused.error == (400, "max_call_cost_exceeded")
    assert "max_call_cost is 1.389 USD. max_tokens=13" in refused.text


@pytest.mark.extended
async def test_a_host_name_that_moves_into_another_network_is_not_called(
    guide, monkeypatch, caplog
):
    a, addresses = guide.hub.labs["lab-a"], []

    async def resolve(_, host, port=0, family=socket.AF_INET):  # noqa: ARG001
        """Only ever leads to the fake model server."""
        if not addresses:
            raise socket.gaierror
        found = {"hostname": host, "host": addresses[0], "port": port}
        return [found | {"family": socket.AF_INET, "proto": 0, "flags": 0}]

    monkeypatch.setattr(ThreadedResolver, "resolve", resolve)
    monkeypatch.setenv("no_proxy", "*")
    url = a.model.url.replace("127.0.0.1", "lab.invalid")
    routes = {"m-small": a.file.routes["m-small"].model_copy(update={"upstream": url})}
    shown = await guide.admin.add_provider(a.file.model_copy(update={"routes": routes}))
    assert (shown.models[0]["networks"], shown.warnings) == (
        ["public"],
        [f"The server {url} does not respond."],
    )
    addresses.append("127.0.0.1")
    a.model.probes.clear()
    await guide.start()
    assert served_by(await guide.chat()) == "lab-b"
    await guide.place.post(guide.gateway, "/health", None)
    assert a.model.asked + a.model.probes == []
    assert "a kind of network that the gateway has not accepted" in caplog.text
    assert (await guide.admin.accept_provider("lab-a")).models[0]["networks"] == ["loopback"]
    await eventually_served_by(guide, "lab-a")


@pytest.mark.parametrize(
    ("network", "addresses"),
    [
        ("loopback", "127.9.9.9 0.0.0.0 ::1 :: ::ffff:127.0.0.1 64:ff9b::7f00:1"),
        ("private", "10.0.0.1 192.168.0.1 100.64.0.1 fd00::1 2002:a00:1:: 224.0.0.1"),
        ("link-local", "169.254.0.1 fe80::1%1 ::ffff:169.254.0.1"),
        ("public", "1.2.3.4 2a00::1 64:ff9b::102:304"),
    ],
)
def test_addresses_are_classified_without_a_connection(network, addresses):
    assert {*map(network_of, addresses.split())} == {network}


async def test_a_server_is_tested_without_a_paid_call(place):
    assert await check_server(place.model.url, "", ["any"]) == []
    named = place.model.url.replace("127.0.0.1", "localhost")
    assert await check_server(named, "", [], frozenset({"loopback"})) == []
    assert "does not respond" in (await check_server(named, "", [], frozenset({"public"})))[0]
    first, second = await check_server(place.model.url.removesuffix("/v1"), "", [])
    assert ("/v1" in first, "lists no models (status 404)" in second) == (True, True)
    assert not place.model.asked
