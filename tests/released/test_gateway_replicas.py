"""The current release takes over the PostgreSQL database of gateways of earlier releases."""

import asyncio
import json
import subprocess
import sys
from contextlib import closing

import aiohttp
import psycopg
import pytest
from tests.apps.gateway.agents import payment_for
from tests.apps.gateway.processes import ACME, SHOP, TALLYSTICK, ledger, whose
from tests.apps.gateway.replica_processes import TIMEOUT_S, replica, until
from tests.apps.gateway.runtime.worker_shop import (
    CALL,  # noqa: F401 - fixtures
    cost,
    database,  # noqa: F401 - fixtures
    server,  # noqa: F401 - fixtures
    shop,  # noqa: F401 - fixtures
)
from tests.apps.gateway.store.old_database import drop_tables
from tests.released.programs import RELEASES, python_sources
from x402 import x402Client

from tallystick import Client, ConfigurationError, Signer, X402Scheme
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_gateway import ApiKeys, Gateway, Settings, limits
from tallystick_gateway.cli.database import upgrade_database
from tallystick_gateway.runtime.replicas import prepare
from tallystick_gateway.store.database import URL_VARIABLE
from tallystick_gateway.store.engine import DatabaseEngine
from tallystick_gateway.store.upgrade import upgrade

pytestmark = [
    pytest.mark.install,
    pytest.mark.cluster,
    pytest.mark.timeout(600),
    pytest.mark.extended,
]


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    """A ledger with the newest rules that those releases know."""
    directory = tmp_path_factory.mktemp("workers") / "ledger"
    with ledger(directory, 1, rules_version=3):
        yield directory


def program_of(release):
    environment = "env", f"PYTHONPATH={python_sources(RELEASES[release])}"
    show = "import tallystick_gateway as a, tallystick_console as b; print(a, b)"
    shown = subprocess.check_output([*environment, sys.executable, "-c", show], text=True)
    assert shown.count(RELEASES[release]) == 2
    return *environment, TALLYSTICK


async def command(program, directory, *arguments):
    line = [*program, "gateway", *arguments, "--json", "--dir", directory]
    return json.loads(await asyncio.to_thread(subprocess.check_output, line))


def query(url, text):
    with psycopg.connect(url) as connection:
        return connection.execute(text).fetchall()


async def create_with(old_program, shop):  # noqa: F811
    """Creates a gateway whose database and API key come from an earlier release."""
    await shop.create()
    empty_database(shop.directory)
    (shop.directory / "gateway.bound").unlink()
    shop.edit("publish_prices = true\n", "")  # unknown to them
    owner = shop.directory.with_name("acme.key")
    write_key_file(owner, KeyFile(ACME, whose(shop.home, "acme")))
    new_key = "new-key", "acme", "--account", "acme.usd", "-k", owner, "--profile", shop.home
    shop.api_key = (await command(old_program, shop.directory, *new_key))["api_key"]


def empty_database(directory):
    with closing(DatabaseEngine(directory)) as engine:
        drop_tables(engine)


async def until_database_is(state, session):
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            response = await session.get("/ready")
            if (await response.json())["database"] == state:
                return response.status
            await asyncio.sleep(0.1)


async def test_an_upgrade_beside_0_5_0_and_the_way_back(shop, database, monkeypatch):  # noqa: F811
    monkeypatch.setenv("TALLYSTICK_GATEWAY_ADMIN_TOKEN", token := "t" * 40)
    old_program = program_of("0.5.0")
    await create_with(old_program, shop)
    elsewhere = shop.directory.with_name("elsewhere")
    async with (
        replica(shop.directory, 1, old_program) as old,
        aiohttp.ClientSession(f"{old.url}/") as to_old,
    ):
        assert not query(database, "SELECT name FROM worker_status")  # it has no console
        monkeypatch.setattr(limits, "UPGRADE_WATCH_S", TIMEOUT_S)
        with pytest.raises(ConfigurationError, match="earlier release use it"):
            upgrade_database(elsewhere)
        assert (await shop.post(to_old)).status == 200

        monkeypatch.setattr(limits, "UPGRADE_WATCH_S", 0)  # as if the worker were cut off
        with closing(DatabaseEngine(elsewhere)) as engine:
            copy = await asyncio.to_thread(upgrade, engine, is_visitor=True, is_explicit=True)
        assert await until_database_is("away", to_old) == 503
        admin = {"Authorization": f"Bearer {token}"}
        changed = await to_old.patch("/admin/v1/keys/acme", json={"discount": "10"}, headers=admin)
        assert changed.status == 503

    async with (
        Gateway(Settings.load(shop.directory)) as new,
        aiohttp.ClientSession(f"{new.url}/") as to_new,
    ):
        assert (await shop.post(to_new)).status == 200
        query(database, "UPDATE gateway_state SET schema_version = 99 RETURNING 1")
        assert await until_database_is("incompatible", to_new) == 503
    assert await shop.spent() == 2 * cost(5)

    empty_database(shop.directory)
    await command(old_program, shop.directory, "restore", copy)
    later = await command(old_program, shop.directory, "new-key", "later", "--like", "acme")
    with pytest.raises(ConfigurationError, match="went back to that release"):
        ApiKeys(shop.directory)
    upgrade_database(shop.directory)
    keys = ApiKeys(shop.directory)
    assert [keys.payer(x)[0] for x in (shop.api_key, later["api_key"])] == ["acme", "later"]


async def test_the_first_gateway_upgrades_the_database_of_0_4_0(
    shop,  # noqa: F811
    database,  # noqa: F811
    monkeypatch,
):
    old_program = program_of("0.4.0")
    await create_with(old_program, shop)
    like = "new-key", "limited", "--like", "acme", "--rate-limit", "3"
    limited = (await command(old_program, shop.directory, *like))["api_key"]
    shop.edit("unit =", "x402 = true\nunit =")
    shop.edit("[routes", "[console]\n[routes")
    second = shop.directory.with_name("second")
    async with (
        replica(shop.directory, 1, old_program) as old,
        aiohttp.ClientSession(f"{old.url}/") as to_old,
    ):
        hold = await serve_uncharged(shop, to_old, database)
        with pytest.raises(ConfigurationError, match="earlier release is running"):
            ApiKeys(shop.directory)
        with pytest.raises(ConfigurationError, match=r"earlier release use it: '.* #0'"):
            prepare(second)
    await command(old_program, shop.directory, "backup", shop.directory / "old.db")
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
