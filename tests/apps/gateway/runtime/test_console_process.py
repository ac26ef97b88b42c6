"""The gateway runs the console's process, forwards requests to it, and publishes its own status."""

import asyncio
import os
import sys
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import psutil
import pytest
from tests.apps.gateway import fake_console
from tests.apps.gateway.conftest import INPUT, OUTPUT, Reply
from tests.apps.gateway.fake_model import PROMPT_TOKENS
from tests.apps.gateway.hub.real_hub import eventually
from tests.apps.gateway.routing.routed_calls import hub
from tests.apps.gateway.waiting import until
from yarl import URL

from tallystick import ConfigurationError
from tallystick_gateway import ApiKeys, Gateway, limits
from tallystick_gateway.asgi.connection_limits import IdleConnections
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.http import console_proxy
from tallystick_gateway.http.console_proxy import client_address, network_of
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.runtime import supervisor
from tallystick_gateway.runtime.supervisor import Supervisor
from tallystick_gateway.store import status, uncharged_calls
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.uncharged_calls import UnchargedCall

__all__ = ["hub"]  # a fixture


@pytest.fixture(autouse=True)
def _fake_console(monkeypatch):
    monkeypatch.setattr(
        supervisor, "_CONSOLE_COMMAND", (sys.executable, "-P", fake_console.__file__)
    )
    monkeypatch.setattr(limits, "STATUS_EVERY_S", 0.05)


@asynccontextmanager
async def browser(url):
    async with aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar()) as session:

        def open_page(path, body=None, **headers):
            address = URL(url.removesuffix("/v1") + path, encoded=True)
            method = "GET" if body is None else "POST"
            return session.request(
                method, address, data=body, headers=headers, allow_redirects=False
            )

        async def send(*arguments, **headers):
            async with open_page(*arguments, **headers) as got:
                return Reply(got.status, got.headers, await got.text())

        send.open = open_page
        yield send


@pytest.mark.extended
async def test_requests_and_responses_are_forwarded_unchanged(place, monkeypatch):
    long = place.directory / ("x" * 110)
    long.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(long))
    async with Gateway(place.settings(console={})) as gateway, browser(gateway.url) as send:
        passed = {"host": "ai.example.com", "origin": "https://a.example", "stripe-signature": "t"}
        path = "/console/a%2Fb/../%E4%B8%AD?q=%26+%7e"
        reply = await send(path, b"\xff\0", **passed, **{"x-tallystick-client": "192.0.2.1"})
        seen = reply.json
        assert (seen["path"], seen["body"]) == (path, "ff00")
        assert passed.items() <= dict(seen["headers"]).items()
        assert [x for name, x in seen["headers"] if name == "x-tallystick-client"] == ["127.0.0.1"]
        assert reply.headers.getall("set-cookie") == ["a=1", "b=2"]
        assert "access-control-allow-origin" not in reply.headers
        assert "cookie" not in dict((await send("/console")).json["headers"])

        assert gateway.url == f"http://{seen['listen']}/v1"
        assert seen["nice"] == min(19, os.nice(0) + 5)
        folder = Path(seen["socket"]).parent
        assert folder.stat().st_mode & 0o777 == 0o700
        assert (await send("/")).headers["location"] == "/console/"
        statuses = [(await send(x)).status for x in ("/console/redirect", "/consoles")]
        assert statuses == [303, 404]
        assert (await send("/console/", bytes(limits.MAX_CONSOLE_BODY_BYTES + 1))).status == 413
        with pytest.raises(aiohttp.ClientPayloadError):
            await send("/console/broken")
    assert not psutil.pid_exists(seen["pid"])
    assert not folder.exists()


@pytest.mark.extended
async def test_download_occupies_a_console_slot_until_the_client_disconnects(place, monkeypatch):
    monkeypatch.setattr(limits, "MAX_CONSOLE_REQUESTS", 1)
    monkeypatch.setattr(console_proxy, "BODY_TIMEOUT_S", 0.5)
    settings, served, add = place.settings(console={}, max_calls=1), set(), IdleConnections.add

    def add_idle(idle, connection, *, has_served):
        served.add(has_served)
        add(idle, connection, has_served=has_served)

    monkeypatch.setattr(IdleConnections, "add", add_idle)
    async with Gateway(settings) as gateway, browser(gateway.url) as send:
        reader, writer = await asyncio.open_connection("127.0.0.1", URL(gateway.url).port)
        writer.write(b"POST /console/ HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\n")
        assert (await send("/console/")).status == 200  # a request without its body has no slot
        assert b" 408 " in await reader.readline()
        writer.close()
        assert served == {False}
        async with send.open("/console/endless") as download:
            assert await download.content.readline() == b"first\n"
            assert (await send("/console/")).status == 429
            assert (await place.chat(gateway)).status == 200

        async def is_free():
            return (await send("/console/")).status == 200

        async with asyncio.timeout(limits.CONSOLE_TIMEOUT_S / 2):
            await eventually(is_free)


@pytest.mark.extended
async def test_workers_share_one_console_which_is_restarted(place, monkeypatch):
    monkeypatch.setattr(limits, "CONSOLE_RESTART_S", 0.2)
    parent = Supervisor(place.settings(console={}), 2, releases_strangers=False)
    stop, urls, database = asyncio.Event(), [], ApiKeys(place.directory).database
    running = asyncio.create_task(parent.run(urls.append, stop))
    try:
        await until(lambda: urls or running.done())
        async with browser(urls[0]) as send:
            first = (await send("/console/")).json
            assert urls == [f"http://{first['listen']}/v1"]
            down = await send("/console/exit", b"")
            assert (down.status, down.headers["content-type"][:10]) == (503, "text/plain")

            async def is_back():
                return (await send("/console/")).status == 200

            await eventually(is_back)
            second = (await send("/console/")).json["pid"]
        await until(lambda: len(status.read_workers(database)) == 2)
    finally:
        stop.set()
        await running
    assert not any(map(psutil.pid_exists, (first["pid"], second)))
    assert status.read_workers(database) == []


@pytest.mark.extended
async def test_a_missing_package_or_secret_prevents_the_start(place, monkeypatch):
    link = {"id": "plink_1", "url": "https://pay.example/1", "label": "1"}
    stripe = {"currency": "usd", "links": [link], "secret_variable": "ABSENT_SECRET"}
    settings = place.settings(console={}, top_up={"account": "0" * 32, "stripe": stripe})
    with pytest.raises(ConfigurationError, match="ABSENT_SECRET is empty"):
        await Gateway(settings).__aenter__()
    monkeypatch.setattr(supervisor, "_CONSOLE_PACKAGES", ("json", "absent_package"))
    with pytest.raises(ConfigurationError, match=r"needs absent_package.*the console extra"):
        await Gateway(place.settings(console={})).__aenter__()


@pytest.mark.parametrize(
    ("peer", "forwarded", "expected"),
    [
        ("127.0.0.1", ["1.1.1.1", "2.2.2.2, 3.3.3.3"], "3.3.3.3"),
        ("::ffff:172.18.0.2", ["2001:DB8::1"], "2001:db8::1"),
        ("::ffff:4.4.4.4", ["1.1.1.1"], "4.4.4.4"),
        ("10.0.0.1", ["1.1.1.1, unknown"], "10.0.0.1"),
    ],
)
def test_only_a_private_peer_is_trusted_as_a_proxy(peer, forwarded, expected):
    scope = {"client": (peer, 1), "headers": [(b"x-forwarded-for", x.encode()) for x in forwarded]}
    assert client_address(Exchange(scope, None, None)) == expected


def test_an_ipv6_network_counts_as_one_client():
    addresses = "2001:db8::1", "2001:db8::f:0:0:2", "2001:db8:0:1::1", "1.1.1.1", "1.1.1.2", ""
    first, second, *others = map(network_of, addresses)
    assert (first, len({first, *others})) == (second, 5)


@pytest.mark.extended
async def test_offers_health_and_attempts_are_published(place):
    keys, account = ApiKeys(place.directory), place.market.payee_account.hex()
    database = keys.database
    keys.set_discount("ann", 5_000)
    settings = place.settings({"context_length": 900, "region": "eu"}, console={}, name="shop")
    async with Gateway(settings) as gateway:
        await place.chat(gateway, stream=True)
        served = {"shop": {"served": 1, "refused": 0, "failed": 0}}
        await until(lambda: status.read_attempts(database) == served)
        await until(lambda: any(x.latency_s for x in status.read_upstreams(database)))
        (server,), (worker,) = (
            status.read_upstreams(database),
            status.read_workers(database),
        )
    assert (server.account, server.url, server.models) == (account, place.model.url, ("m-small",))
    assert (server.is_up, server.is_unhealthy, worker.is_ledger_unreachable) == (True, False, False)
    prices = {"input": INPUT * 10**6, "output": OUTPUT * 10**6}
    offer = status.Offer("m-small", "shop", account, "eu", 900, 100, prices)
    assert status.read_offers(database) == [offer]


@pytest.mark.extended
async def test_published_offers_update_when_providers_change(place, hub):
    database = ApiKeys(place.directory).database

    def sellers():
        return [each.provider for each in status.read_offers(database)]

    async with Gateway(place.settings(console={})):
        await until(lambda: sellers() == ["lab-a", "lab-b", "default"])
        ProviderStore(database).remove("lab-a")
        await hub.join("lab-c", (9, 9))
        await until(lambda: sellers() == ["lab-b", "default", "lab-c"])


def test_the_latest_uncharged_calls_are_listed_first(tmp_path):
    database = ApiKeys(tmp_path).database
    calls = [UnchargedCall(x, f"hold {x}", "account", None, None, "reason") for x in range(3)]
    uncharged_calls.add(database, calls)
    assert [each.time for each in uncharged_calls.latest(database, 2)] == [2, 1]


@pytest.mark.extended
@pytest.mark.parametrize("options", [{}, {"console": {}}])
async def test_uncharged_call_record_persists_after_shutdown(place, options):
    place.model.tokens, place.model.stops_at = 5, 2
    async with Gateway(place.settings(**options)) as gateway:
        call = asyncio.create_task(place.chat(gateway, stream=True))
        await until(lambda: place.model.sent)
        client, payee = place.market.client, place.market.payee
        (hold,) = await client.holds.list_open(place.market.payee_account, signer=payee)
        await client.holds.release(hold.hold, signer=payee)
        place.model.goes_on.set()
        await call
    (lost,) = uncharged_calls.latest(ApiKeys(place.directory).database, 9)
    assert (lost.hold, lost.account) == (hold.hold.hex(), place.market.payee_account.hex())
    assert (lost.model, lost.amount) == ("m-small", PROMPT_TOKENS * INPUT + 5 * OUTPUT)
    assert lost.reason


@pytest.mark.extended
async def test_an_uncharged_call_is_stored_after_a_database_outage_and_a_restart(
    place, monkeypatch
):
    def fail(*_):
        raise DatabaseUnavailable("Gone.")

    place.model.tokens, place.model.stops_at = 5, 2
    database, client, payee = (
        ApiKeys(place.directory).database,
        place.market.client,
        place.market.payee,
    )
    with monkeypatch.context() as outage:
        outage.setattr(uncharged_calls, "add", fail)
        outage.setattr(limits, "CLOSE_WAIT_S", 0.1)
        async with Gateway(place.settings()) as gateway:
            call = asyncio.create_task(place.chat(gateway, stream=True))
            await until(lambda: place.model.sent)
            (hold,) = await client.holds.list_open(place.market.payee_account, signer=payee)
            await client.holds.release(hold.hold, signer=payee)
            place.model.goes_on.set()
            await call
    assert uncharged_calls.latest(database, 9) == []
    async with Gateway(place.settings()):
        await until(lambda: uncharged_calls.latest(database, 9))
    assert [each.hold for each in uncharged_calls.latest(database, 9)] == [hold.hold.hex()]
