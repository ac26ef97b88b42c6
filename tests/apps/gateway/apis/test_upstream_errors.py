"""Errors keep their meaning in each API's format, and the gateway's own cap causes none."""

import asyncio
import os
import socket
import time

import pytest
from tests.apps.gateway.calls.balances import leave_only
from tests.apps.gateway.conftest import HELLO, INPUT, OUTPUT, PRICES
from tests.apps.gateway.waiting import until

from tallystick import LimitOf, Meter, Scope, Signer, SigningKey
from tallystick_gateway import Gateway, Payer, Route, limits
from tallystick_gateway.apis.upstream_errors import upstream_error
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.problems import refusals

SECRET = "upstream-0123456789abcdef"
AT_END = {"running_usage": False}


def journaled_output(place):
    holds = Journal(place.directory / "journal").open_holds.values()
    return [each.used.usage[Meter.OUTPUT] for each in holds if each.used]


def error(message="No.", **more):
    return {"error": {"message": message} | more}


@pytest.mark.thorough
async def test_upstream_errors_keep_their_meaning_and_leak_nothing(place, monkeypatch, caplog):
    monkeypatch.setenv("MODEL_KEY", SECRET)
    model = place.model
    async with Gateway(place.settings({"secret_variable": "MODEL_KEY"})) as gateway:
        for model.status, model.refusal, expected in (
            (400, error(code="context_length_exceeded"), (400, "context_length_exceeded")),
            (400, error(type="exceed_context_size_error"), (400, "context_length_exceeded")),
            (
                500,
                error("input (702 tokens) is too large to process"),
                (400, "context_length_exceeded"),
            ),
            (422, error(f"Bad {SECRET}", code="bad_tool"), (422, "bad_tool")),
            (400, error(code=SECRET, param=SECRET), (400, "refused_upstream")),
            (401, error(SECRET), (502, "upstream_unavailable")),
            (429, error(code="insufficient_quota"), (502, "upstream_unavailable")),
            (302, {}, (502, "upstream_unavailable")),
            (404, {}, (404, "unsupported_endpoint")),
            (503, {}, (503, "upstream_busy")),
            (429, {}, (429, "upstream_busy")),
        ):
            model.refusal_headers = {"Retry-After": "30"}
            reply = await place.chat(gateway, stream=True, max_tokens=5)
            assert reply.error == expected
            assert SECRET not in reply.text
        assert reply.headers["retry-after"] == "30"
        reply = await place.post(gateway, "messages", {"messages": HELLO})
        assert (reply.json["type"], reply.json["error"]["type"]) == ("error", "rate_limit_error")
        model.status = 200
        model.raw = (
            b'data: {"error": {"message": "Longer than the context length.", "code": 400}}\n\n'
        )
        assert (await place.chat(gateway)).error == (400, "context_length_exceeded")
    assert place.earned == 0
    assert SECRET not in caplog.text


@pytest.mark.thorough
async def test_a_response_that_is_not_http_leaks_no_secret(place, monkeypatch, caplog):
    async def garble(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"\x15\x03\x01" + SECRET.encode() + b"\r\n\r\n")
        writer.close()

    monkeypatch.setenv("MODEL_KEY", SECRET)
    async with await asyncio.start_server(garble, "127.0.0.1", 0) as server:
        upstream = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/v1"
        route = {"secret_variable": "MODEL_KEY", "upstream": upstream}
        async with Gateway(place.settings(route)) as gateway:
            reply = await place.chat(gateway)
    assert reply.error == (502, "upstream_unavailable")
    assert "failed" in caplog.text
    assert SECRET not in caplog.text + reply.text


@pytest.mark.extended
async def test_gateway_token_cap_never_fails_a_valid_request(place):
    model = place.model
    async with Gateway(place.settings(AT_END)) as gateway:
        model.context = 50
        for model.mode in ("vllm", "sglang", "deepseek"):
            assert (await place.chat(gateway)).status == 200
            assert (await place.chat(gateway, max_tokens=99)).error[1] == "context_length_exceeded"
        model.mode, model.asked = "llama.cpp", []
        long = [{"role": "user", "content": "word " * 60}]
        assert (await place.chat(gateway, messages=long)).error[1] == "context_length_exceeded"
        assert len(model.asked) == 1
        model.mode, model.asked = "openai", []
        for _ in range(2):
            assert (await place.chat(gateway)).status == 200
        assert ["max_tokens" in each.body for each in model.asked] == [True, False, False]
    model.mode, model.asked = "vllm", []
    async with Gateway(place.settings({"context_length": 40})) as gateway:
        assert (await place.chat(gateway)).status == 200
        assert len(model.asked) == 1


@pytest.mark.thorough
async def test_a_cap_above_the_servers_maximum_is_lowered(place):
    place.model.status = 400
    place.model.refusal = error("max_tokens is too large: 1000. This model supports at most 512.")
    async with Gateway(place.settings({"max_output": 1_000})) as gateway:
        assert (await place.chat(gateway)).status == 400  # the fake refuses everything
    assert [each.body["max_tokens"] for each in place.model.asked] == [1_000, 512]


@pytest.mark.extended
async def test_402_reports_affordable_tokens_and_default_cap_shrinks_to_fit(place):
    await leave_only(place, 500)
    async with Gateway(place.settings()) as gateway:
        reply = await place.chat(gateway, max_tokens=100)
        message = reply.json["error"]["message"]
        assert reply.error == (402, "insufficient_funds")
        assert "can cost up to 1.0" in message
        assert "available balance is 0.5" in message
        fit = int(message.partition("max_tokens=")[2].split()[0])
        assert (await place.chat(gateway, max_tokens=fit + 1)).status == 402
        assert (await place.chat(gateway)).status == 200
        assert place.model.asked[0].body["max_tokens"] == fit
        replies = await asyncio.gather(*(place.chat(gateway) for _ in range(3)))
        assert [each.status for each in replies] == [200] * 3
        long = [{"role": "user", "content": "x" * 999}]
        assert "prompt alone" in (await place.chat(gateway, messages=long)).text


async def test_the_cap_shrinks_to_a_limit_or_a_mandate(place):
    market, spender = place.market, SigningKey(b"\x78" * 32)
    account, customer = market.payer_account, market.payer.principal
    await market.client.keys.add(spender, Scope.SPEND)
    await market.client.limits.set(LimitOf.key(spender.public_key), market.unit, 500)
    mandate = await market.client.mandates.give(
        account, market.payee.principal, 500, expires_in_s=3_600
    )
    keys = {
        "rest of this API key's daily limit": place.key_for(
            Payer(account, customer, Signer(spender, customer)), "a"
        ),
        "mandate": place.key_for(Payer(account, customer, mandate=mandate.id), "b"),
    }
    async with Gateway(place.settings()) as gateway:
        for bound, place.api_key in keys.items():
            assert bound in (await place.chat(gateway, max_tokens=100)).text
            assert (await place.chat(gateway)).status == 200
            assert 20 < place.model.asked[-1].body["max_tokens"] < 500 / OUTPUT


@pytest.mark.extended
@pytest.mark.parametrize(
    ("path", "keep_alive", "failure"),
    [("chat/completions", ": keep-alive", '{"error"'), ("messages", "event: ping", "event: error")],
)
async def test_a_slow_start_gets_keep_alives_and_then_errors_as_events(
    place, monkeypatch, path, keep_alive, failure
):
    place.model.stops_at, body = 0, {"messages": HELLO, "stream": True}
    async with Gateway(place.settings({"answer_timeout_s": 0.3})) as gateway:
        assert (await place.post(gateway, path, body)).error == (504, "upstream_timeout")
        monkeypatch.setattr(limits, "KEEP_ALIVE_S", 0.05)
        reply = await place.post(gateway, path, body)
    assert (reply.status, place.earned) == (200, 0)
    assert reply.text.index(keep_alive) < reply.text.index(failure)


async def test_a_full_journal_is_reported_and_serves_nothing_unrecorded(place, monkeypatch):
    def write(file, data):
        if os.fstat(file).st_ino == (place.directory / "journal").stat().st_ino:
            raise OSError(28, "No space left on device")
        return real_write(file, data)

    real_write, place.model.stops_at = os.write, 2
    async with Gateway(place.settings()) as gateway:
        stream = asyncio.create_task(place.chat(gateway, stream=True))
        await until(lambda: journaled_output(place) == [2])
        with monkeypatch.context() as full:
            full.setattr(os, "write", write)
            place.model.goes_on.set()
            reply = await stream
            assert (reply.events[-1]["error"]["code"], "w2" in reply.text) == (
                "journal_full",
                False,
            )
            assert (await place.chat(gateway)).error == (503, "journal_full")
            health = await place.post(gateway, "/health", None)
            assert (health.status, health.json["journal"]) == (503, "full")
        assert (place.earned, place.held) == (7 * INPUT + 2 * OUTPUT, 0)
        assert (await place.post(gateway, "/health", None)).status == 200
        assert (await place.chat(gateway)).status == 200


@pytest.mark.thorough
async def test_health_reports_dead_upstreams(place):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        dead = {"upstream": f"http://127.0.0.1:{taken.getsockname()[1]}/v1", "max_output": 9}
    both = {"m-small": dead | {"prices": PRICES}, "alive": dead | {"upstream": place.model.url}}
    for settings, expected in (
        (place.settings(dead), (503, "down")),
        (place.settings(routes=both), (200, "degraded")),
    ):
        async with Gateway(settings) as gateway:
            reply = await place.post(gateway, "/health", None)
            ready = await place.post(gateway, "/ready", None)
        assert (reply.status, reply.json["upstreams"]) == expected
        assert (ready.status, ready.json["upstreams"]) == expected


@pytest.mark.thorough
async def test_an_idle_gateway_is_not_ready_without_the_ledger(place, monkeypatch):
    monkeypatch.setattr(limits, "PROBE_EVERY_S", 0)
    async with Gateway(place.settings()) as gateway:
        reply = await place.post(gateway, "/ready", None)
        assert reply.status == 200
        assert reply.json == dict.fromkeys(("ledger", "journal", "database", "upstreams"), "ok")
        monkeypatch.setattr(limits, "PROBE_DEADLINE_S", 0.1)
        await place.market.cluster.nodes[0].stop()
        reply = await place.post(gateway, "/ready", None)
        assert (reply.status, reply.json["ledger"]) == (503, "away")


@pytest.mark.thorough
def test_status_counters_start_at_zero():
    metrics = Metrics()

    def counts():
        samples = (each for family in metrics.registry.collect() for each in family.samples)
        return {it.labels["status"]: it.value for it in samples if "answers_total" in it.name}

    before = counts()
    for status in (405, 422, 499, 529):
        metrics.responded(status)
    assert counts() == before | {"405": 1, "422": 1, "400": 1, "529": 1}


@pytest.mark.extended
async def test_a_lagging_event_loop_is_reported_as_overload(place, monkeypatch):
    async def hog():
        while True:
            time.sleep(0.02)  # noqa: ASYNC251 - this is the overload
            await asyncio.sleep(0)

    monkeypatch.setattr(limits, "LAG_SAMPLE_S", 0.001)
    monkeypatch.setattr(limits, "MAX_LAG_S", 0.01)
    async with Gateway(place.settings()) as gateway:
        hogging = asyncio.create_task(hog())
        await asyncio.sleep(0.4)
        assert (await place.chat(gateway)).error == (429, "gateway_overloaded")
        health = await place.post(gateway, "/health", None)
        hogging.cancel()
    assert (health.status, health.json["load"]) == (503, "overloaded")


async def test_a_flagged_prompt_is_the_clients_error_and_a_brief_402_keeps_its_header(place):
    model, metadata = place.model, {"reasons": ["violence"], "flagged_input": "Hello!"}
    async with Gateway(place.settings()) as gateway:
        model.status, model.refusal = 403, {"error": {"message": "Flagged", "metadata": metadata}}
        assert (await place.chat(gateway)).error == (400, "refused_upstream")
        model.status, model.refusal, model.refusal_headers = 402, {}, {"Retry-After": "7"}
        reply = await place.chat(gateway)
        assert (reply.status, reply.headers["Retry-After"]) == (502, "7")


@pytest.mark.parametrize("status", [402, 429, 500])
@pytest.mark.parametrize(
    ("sent", "relayed"),
    [
        ("7", "7"),
        ("1.5", "2"),
        ("60", "59"),
        ("999999999", "59"),
        ("Fri, 01 Jan 2100 00:00:00 GMT", "59"),
    ],
)
def test_a_relayed_retry_after_stays_below_a_minute(status, sent, relayed):
    route = Route(upstream="http://127.0.0.1:1/v1", max_output=1)
    assert upstream_error(route, "m", {}, status, sent).headers == {"Retry-After": relayed}


def test_the_gateways_own_retry_after_stays_below_a_minute():
    errors = refusals.quote_limit(), refusals.too_many_abandoned(60), refusals.card_pending(None)
    assert [each.headers["Retry-After"] for each in errors] == ["59"] * 3
