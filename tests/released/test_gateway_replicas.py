"""The current release takes over the PostgreSQL database of a gateway of release 0.4.0."""

import asyncio
import json
import subprocess
import sys

import aiohttp
import psycopg
import pytest
from tests.gateway.agents import payment_for
from tests.gateway.processes import SHOP, TALLYSTICK, whose
from tests.gateway.replica_processes import replica, until
from tests.gateway.runtime.test_workers import (  # noqa: F401 - fixtures
    CALL,
    cost,
    database,
    home,
    server,
    shop,
)
from tests.gateway.store.old_database import make_old
from tests.released.programs import RELEASES, python_sources
from x402 import x402Client

from tallystick import Client, ConfigurationError, Signer, X402Scheme
from tallystick_gateway import ApiKeys, Restrictions
from tallystick_gateway.customers.administration import copy_key
from tallystick_gateway.runtime.replicas import prepare
from tallystick_gateway.store.database import SQLITE_FILE, URL_VARIABLE

pytestmark = [pytest.mark.install, pytest.mark.cluster, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def old_program():
    environment = "env", f"PYTHONPATH={python_sources(RELEASES['0.4.0'])}"
    show = "import tallystick_gateway as a, tallystick_console as b; print(a, b)"
    shown = subprocess.check_output([*environment, sys.executable, "-c", show], text=True)
    assert shown.count(RELEASES["0.4.0"]) == 2
    return *environment, TALLYSTICK


async def command(program, directory, *arguments):
    line = [*program, "gateway", *arguments, "--json", "--dir", directory]
    return json.loads(await asyncio.to_thread(subprocess.check_output, line))


def query(url, text):
    with psycopg.connect(url) as connection:
        return connection.execute(text).fetchall()


async def test_the_first_gateway_upgrades_the_database_of_0_4_0(
    shop,  # noqa: F811
    database,  # noqa: F811
    old_program,
    monkeypatch,
):
    with monkeypatch.context() as patch:  # in SQLite, so that 0.4.0 creates PostgreSQL's tables
        patch.delenv(URL_VARIABLE)
        await shop.create()
        limited = copy_key(ApiKeys(shop.directory), "limited", "acme", Restrictions(rate_limit=3))
        make_old(ApiKeys(shop.directory).database)
    shop.edit("publish_prices = true\n", "")  # unknown to 0.4.0
    shop.edit("unit =", "x402 = true\nunit =")
    shop.edit("[routes", "[console]\n[routes")
    await command(old_program, shop.directory, "restore", shop.directory / SQLITE_FILE)
    async with (
        replica(shop.directory, 1, old_program) as old,
        aiohttp.ClientSession(f"{old.url}/") as to_old,
    ):
        hold = await serve_uncharged(shop, to_old, database)
        with pytest.raises(ConfigurationError, match="earlier release is running"):
            ApiKeys(shop.directory)
    await command(old_program, shop.directory, "backup", shop.directory / "old.db")
    second = shop.directory.with_name("second")
    with pytest.raises(ConfigurationError, match="start the first gateway"):
        prepare(second)
    async with (
        replica(shop.directory, 1) as first,
        aiohttp.ClientSession(f"{first.url}/") as to_first,
        replica(second, 1) as new,
        aiohttp.ClientSession(f"{new.url}/") as to_new,
    ):
        await check_x402(shop, first.url, [to_first, to_new])
        calls = [shop.post(x, Authorization=f"Bearer {limited}") for x in [to_first, to_new] * 3]
        statuses = sorted(each.status for each in await asyncio.gather(*calls))
        assert statuses == [200] * 3 + [429] * 3
    listed = await command([TALLYSTICK], shop.directory, "uncharged")
    assert [(x["hold"], x["amount"]) for x in listed["calls"]] == [(hold, str(cost(5)))]

    monkeypatch.delenv(URL_VARIABLE)
    restored = shop.directory.with_name("restored")
    await command([TALLYSTICK], restored, "restore", shop.directory / "old.db")
    assert ApiKeys(restored).payer(limited)[0] == "limited"


async def serve_uncharged(shop, session, url):  # noqa: F811
    """Releases the hold of a running call, and returns its id once 0.4.0 has recorded it."""
    await shop.spent()
    shop.model.goes_on.clear()
    response = await shop.start_stream(session)
    (row,) = await shop.acme.holds.list_open("acme.usd")
    await shop.acme.holds.release(row.hold, signer=Signer(SHOP, whose(shop.home, "shop")))
    shop.model.goes_on.set()
    await response.read()
    name = f"status uncharged {row.hold.hex()}"
    await until(lambda: (name,) in query(url, "SELECT name FROM leases"))
    return row.hold.hex()


async def check_x402(shop, url, sessions):  # noqa: F811
    """Sends each payment to both gateways at once, with a head start for one or the other."""

    async def send(session, delay_s):
        await asyncio.sleep(max(0, delay_s))
        response = await shop.post(session, Authorization="Bearer x402", **signature)
        return response.status

    client = Client.from_profile(shop.home, key=shop.acme.signer)
    scheme, spent, served = (
        X402Scheme(client, "acme.usd"),
        await shop.spent(),
        len(shop.model.asked),
    )
    wallet, results = x402Client().register("tally:*", scheme), []
    for head_start_s in (-0.2, -0.01, -0.003, 0, 0, 0.003, 0.01, 0.2) * 3:
        payment = await payment_for(url, wallet, api_key=scheme.api_key, model="m")
        signature = {"PAYMENT-SIGNATURE": payment}
        both = map(send, sessions, (-head_start_s, head_start_s))
        results.append(tuple(await asyncio.gather(*both)))
    await asyncio.to_thread(client.close)
    assert {*results} == {(200, 402), (402, 200)}
    assert len(shop.model.asked) - served == len(results)
    assert await shop.spent() - spent == len(results) * cost(5)
