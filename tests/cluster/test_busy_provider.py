"""A provider outruns a small quota on real nodes, and every call that it serves is paid.

`MeteredDriver.run` raises unless the provider's balance has grown by the cost of the served calls.
"""

import asyncio
import math
from collections import Counter
from dataclasses import replace

import aiohttp
import pytest
from tests.apps.gateway import fake_model, processes
from tests.cluster.market import EVENTS, market
from tests.tiers import first_in_ci

import tallystick as ts
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_loadtests.drivers.metered import MeteredDriver
from tallystick_loadtests.send_schedule import Pacer
from tallystick_loadtests.setup import cluster_target

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def with_quota(envelope_count):
    class SmallQuota(GenesisParameters):
        def genesis(self, *arguments):
            genesis = GenesisParameters.genesis(self, *arguments)
            return replace(genesis, caps=replace(genesis.caps, live_ids=envelope_count))

    return SmallQuota()


@pytest.mark.extended
@pytest.mark.timeout(300)
def test_calls_are_paid_through_a_kill_a_restart_and_a_join(tmp_path):
    async def serve(layout, population):
        driver = MeteredDriver(cluster_target(layout), population, 16)
        pacer = Pacer(seconds=math.inf, interval_s=0.01)
        load = asyncio.create_task(driver.run(pacer))
        for event in EVENTS:
            await asyncio.to_thread(event, layout)
            enough = driver.outcome.ok_records + 50
            while driver.outcome.ok_records < enough and not load.done():
                await asyncio.wait([load], timeout=0.1)
        pacer.seconds = 0
        await load

    with market(tmp_path, 100, 3, with_quota(20_000)) as running:
        asyncio.run(serve(*running))


@pytest.mark.parametrize("way", first_in_ci(["shared envelopes", "single envelopes", "mandates"]))
def test_calls_are_paid_or_refused_at_the_quota(tmp_path, way):
    quota, calls = 600, 800
    with market(tmp_path, 8, 1, with_quota(quota)) as (layout, population):
        driver = MeteredDriver(cluster_target(layout), population, 32, way != "single envelopes")
        if way == "mandates":
            driver.mandates = give_mandates(layout, population)
        asyncio.run(driver.run(Pacer(seconds=math.inf, limit=calls)))
    if way == "shared envelopes":
        assert driver.outcome.ok_records == calls
    else:
        assert quota // 3 < driver.outcome.ok_records < quota


def give_mandates(layout, population):
    *consumers, provider = population.parties
    with ts.Client(layout.endpoints, layout.genesis, tls=layout.ca_pem) as client:
        return [
            client.mandates.give(
                x.account_ids[0], provider.principal, 10**12, expires_in_s=3_600, signer=x.signer
            ).id
            for x in consumers
        ]


@pytest.fixture
def small_ledger(tmp_path, monkeypatch):
    """A ledger on which the shop has used most of its quota, so that it is full before acme's."""
    monkeypatch.setattr(processes, "GenesisParameters", lambda **_: with_quota(200))
    with processes.ledger(tmp_path, 1), ts.Client.from_profile(tmp_path, valid_for_s=500) as client:
        shop = ts.Signer(processes.SHOP, processes.whose(tmp_path, "shop"))
        for _ in range(130):
            client.units.issue("USD", "acme.usd", 1, signer=shop)
        yield tmp_path


@pytest.mark.extended
async def test_the_gateway_refuses_calls_at_the_quota_and_reports_no_outage(small_ledger, capfd):
    seen = Counter()

    async def call_until_refused(session, url):
        body = {"model": "m", "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 3}
        while True:
            async with session.post(f"{url}/chat/completions", json=body) as response:
                reply = await response.json()
            if response.status != 200:
                seen[response.status, reply["error"]["code"], response.headers["Retry-After"]] += 1
                return
            seen["paid" if reply["tallystick"]["receipt"] else "unpaid"] += 1

    async with fake_model.running() as model:
        api_key = await asyncio.to_thread(processes.sell, small_ledger, model.url)
        with processes.gateway(small_ledger, makes_test_calls=False) as (_, url):
            headers = {"Authorization": f"Bearer {api_key}"}
            async with aiohttp.ClientSession(headers=headers) as session:
                await asyncio.gather(*(call_until_refused(session, url) for _ in range(3)))
    assert seen.keys() == {"paid", (429, "provider_quota_reached", "1")}
    assert "does not answer" not in capfd.readouterr().err


@pytest.mark.extended
def test_only_a_given_cap_lowers_the_quota_of_idempotency_keys(small_ledger):
    with ts.Client.from_profile(small_ledger) as client:
        for days, cap, in_force in (
            (200, None, 200_000_000),
            (30, None, 200_000_000),
            (1, None, 200_000_000),
            (1, 3_000_000, 3_000_000),
            (2, None, 3_000_000),
        ):
            client.rules.remember_references(days, cap=cap)
            assert client.principals.quotas().idempotency_keys.limit == in_force
