"""One caller cannot use up connections, the event loop or the ledger client for the others."""

import asyncio
import time
from contextlib import suppress
from urllib.parse import urlsplit

import pytest
from tests.apps.gateway.waiting import until

from tallystick import Scope, Signer, SigningKey
from tallystick_gateway import Gateway, Payer, limits
from tallystick_gateway.isolation.fairness import CpuBudget
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope

pytestmark = pytest.mark.thorough


async def connect(gateway, data=b""):
    reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(gateway.url).port)
    writer.write(data)
    return reader, writer


async def read_to_end(connection):
    reader, writer = connection
    with suppress(ConnectionError):
        async with asyncio.timeout(30):
            data = await reader.read()
        writer.close()
        return data
    return b""


async def test_oversized_headers_and_pipelines_end_their_connection(place):
    head = b"GET /v1/models HTTP/1.1\r\nHost: a\r\n"
    async with Gateway(place.settings()) as gateway:
        long = await connect(gateway, head + b"X: " + b"a" * limits.MAX_HEADER_BYTES)
        assert (await read_to_end(long)).startswith(b"HTTP/1.1 431")
        many = await connect(gateway, head + b"X: a\r\n" * limits.MAX_HEADERS + b"\r\n")
        assert (await read_to_end(many)).startswith(b"HTTP/1.1 431")
        assert await read_to_end(await connect(gateway, (head + b"\r\n") * 1_000)) == b""
        fine = await place.post(gateway, "models", None, X="a" * (limits.MAX_HEADER_BYTES - 999))
        assert fine.status == 200


async def test_idle_connections_are_bounded_and_never_displace_a_call(place, monkeypatch):
    monkeypatch.setattr(limits, "MAX_IDLE_CONNECTIONS", 8)
    place.model.stops_at = 1
    async with Gateway(place.settings()) as gateway:
        running = asyncio.create_task(place.chat(gateway, stream=True))
        await until(lambda: place.model.sent == 1)
        silent = [await connect(gateway, b"GET /" * (number % 2)) for number in range(30)]
        for connection in silent[:22]:
            assert await read_to_end(connection) == b""
        place.model.goes_on.set()
        assert "w4" in (await running).text
        assert (await place.chat(gateway)).status == 200
        for _, writer in silent:
            writer.close()


async def test_a_connection_without_a_request_times_out(place, monkeypatch):
    monkeypatch.setattr(limits, "IDLE_TIMEOUT_S", 0.3)
    async with Gateway(place.settings()) as gateway:
        assert await read_to_end(await connect(gateway, b"POST /v1/mess")) == b""


async def test_callers_without_a_key_get_smaller_limits(place):
    async with Gateway(place.settings(x402=True, max_x402_body_bytes=200_000)) as gateway:
        for body, refusal in (
            (
                {"messages": [{"role": "user", "content": "x" * 200_000}]},
                (413, "request_too_large"),
            ),
            ({"messages": [[]] * 20_000}, (400, "invalid_json")),
        ):
            assert (await place.post(gateway, "messages", body, Authorization="")).error == refusal
        reply = await place.post(gateway, "messages", {}, **{"Payment-Signature": "A" * 20_000})
        assert reply.error == (400, "invalid_payment")
        reply = await place.post(gateway, "messages/count_tokens", {}, Authorization="")
        assert reply.status == 401


async def test_expensive_requests_delay_only_their_sender(monkeypatch):
    budget, clock = CpuBudget(), iter([0, 100])
    monkeypatch.setattr(time, "perf_counter", lambda: next(clock, 100))
    with budget.spend("eve"):
        pass
    eve, ann = (asyncio.create_task(budget.wait(name)) for name in ("eve", "ann"))
    await ann
    assert not eve.done()
    eve.cancel()


async def test_quota_429_affects_only_the_principal_over_quota(place, monkeypatch, caplog):
    monkeypatch.setattr(limits, "RESERVE_DEADLINE_S", 1.5)
    market, eve = place.market, SigningKey(b"\x79" * 32)
    await market.client.keys.add(eve, Scope.SPEND)
    # The fake ledger rejects this key's envelopes, as a node does for a principal over its quota.
    signer = Signer(eve, market.payer.principal)
    key = place.key_for(Payer(market.payer_account, market.payee.principal, signer), "eve")
    ledger, refusals = market.cluster.ledger, []
    admit = ledger.admit

    def refuse_eve(envelope):
        if Envelope.parse(envelope).header.signer != eve.public_key:
            return admit(envelope)
        refusals.append(envelope)
        return Code.OVERLOADED

    def as_eve():
        body = {"messages": [{"role": "user", "content": "Hi"}], "max_tokens": 1}
        return place.post(gateway, "chat/completions", body, Authorization=f"Bearer {key}")

    monkeypatch.setattr(ledger, "admit", refuse_eve)
    async with Gateway(place.settings()) as gateway:
        calls = []
        for _ in range(5):  # one message each, above the in-flight limit
            calls.append(asyncio.create_task(as_eve()))
            await asyncio.sleep(0.02)
        assert (await place.chat(gateway)).status == 200
        assert not any(each.done() for each in calls)
        assert 429 in {each.status for each in await asyncio.gather(*calls)}
        count = len(refusals)
        assert (await as_eve()).error == (429, "rate_limit_exceeded")
        assert len(refusals) == count
        assert (await place.post(gateway, "/health", None)).status == 200
    assert "does not answer" not in caplog.text
