"""How a hub chooses providers, falls back, and pays only the one that served."""

import asyncio
import json
import time
from dataclasses import replace

import pytest
from tests.apps.gateway.agents import ask, payment_for
from tests.apps.gateway.calls.x402_agent import agent  # noqa: F401 - a fixture
from tests.apps.gateway.conftest import HELLO, PRICES
from tests.apps.gateway.routing.routed_calls import LATER, chat, hub, served_by, settings, using
from tests.apps.gateway.waiting import until
from tests.tiers import first_in_ci

from tallystick import AccessDenied, NameKind, Quote, Reserve
from tallystick.environment import Environment
from tallystick.resources.accounts import Accounts
from tallystick_gateway import ApiKeys, Gateway, Restrictions, limits
from tallystick_gateway.problems.errors import NotFound
from tallystick_gateway.routing.conversations import Conversations
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.providers import ProviderStore

__all__ = ["hub"]  # fixtures

ERROR_WITH_TEXT = b'data: {"choices": [{"delta": {"content": "a"}, "finish_reason": "error"}]}\n\n'
ERROR_EVENT = b'data: {"error": {"message": "boom", "code": 500}}\n\n'


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("is_on", "flags", "sent"),
    first_in_ci(
        [
            (True, "01", True),
            (False, "01", False),
            (True, "x", False),
        ]
    ),
)
async def test_a_route_can_forward_the_trace_context(place, hub, is_on, flags, sent):
    trace = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-{flags}", "tracestate": "k=v"}
    async with Gateway(settings(place, forward_trace=is_on)) as gateway:
        reply = await place.post(gateway, "chat/completions", {"messages": HELLO}, **trace)
    headers = hub.labs["lab-a"].model.asked[0].headers
    assert {x: y for x, y in headers.items() if "trace" in x.lower()} == (trace if sent else {})
    assert reply.headers["x-request-id"] == reply.json["tallystick"]["hold"]


@pytest.mark.extended
async def test_the_cheapest_provider_for_the_request_is_paid_directly(place, hub):
    a, b = hub.labs.values()
    async with Gateway(settings(place)) as gateway:
        short = await place.chat(gateway, stream=True)
        long = await place.chat(gateway, messages=[{"role": "user", "content": "word " * 2_000}])
        (model,) = (await place.post(gateway, "models", None)).json["data"]
    assert (served_by(short), served_by(long)) == ("lab-a", "lab-b")
    assert (await hub.earned(), place.earned) == ({"lab-a": a.cost(), "lab-b": b.cost()}, 0)
    sent = {name.lower(): value for name, value in a.model.asked[0].headers.items()}
    assert (sent["x-request-id"], sent["authorization"]) == (
        short.headers["x-tallystick-hold"],
        "Bearer of-a",
    )
    assert "Authorization" not in b.model.asked[0].headers
    assert {x.terms.end_user.hex() for x in place.sent(Reserve)} == {
        ApiKeys(place.directory).get("ann").tag
    }
    listed = [(x["name"], x["region"], x["pricing"]["output"]) for x in model["providers"]]
    assert listed == [("lab-a", "eu", "4000.00"), ("lab-b", "us", "6000.00")]


@pytest.mark.parametrize(
    ("fault", "stream"),
    [
        ({"breaks_after": 0}, True),
        pytest.param({"status": 500}, True, marks=pytest.mark.thorough),
        *(
            pytest.param(fault, stream, marks=pytest.mark.extended)
            for fault, stream in [
                ({"breaks_after": 0}, False),
                ({"stops_at": 0}, True),
                ({"raw": ERROR_EVENT}, True),
                ({"raw": ERROR_WITH_TEXT}, True),
                ({"context": 1}, False),
                ({"raw": b"{"}, False),
                *(({"status": status}, True) for status in (401, 404, 429, 503)),
            ]
        ),
    ],
)
async def test_failure_before_the_first_token_falls_back_at_no_charge(
    place, hub, monkeypatch, fault, stream
):
    monkeypatch.setattr(limits, "STALE_CONNECTION_S", 0)  # the call reuses the list's connection
    a, b = hub.labs.values()
    vars(a.model).update(fault)
    timeout_s = 2 if "stops_at" in fault else 60
    async with Gateway(settings(place, first_token_timeout_s=timeout_s)) as gateway:
        reply = await place.chat(gateway, stream=stream)
    assert served_by(reply) == "lab-b"
    assert reply.text.count('"role"') == 1
    assert (len(a.model.asked), await hub.earned(), place.held) == (1, {"lab-b": b.cost()}, 0)


@pytest.mark.extended
@pytest.mark.parametrize("path", ["chat/completions", "responses", "messages"])
async def test_a_keep_alive_does_not_prevent_a_fallback(place, hub, monkeypatch, path):
    monkeypatch.setattr(limits, "KEEP_ALIVE_S", 0.1)
    a, b = hub.labs.values()
    a.model.stops_at, a.model.mode, b.model.mode = 0, "vllm", "vllm"
    body = {"input": "Hi"} if path == "responses" else {"messages": HELLO, "max_tokens": 50}
    async with Gateway(settings(place, first_token_timeout_s=2)) as gateway:
        reply = await place.post(
            gateway, path, body | {"stream": True, "provider": {"order": ["lab-a"]}}
        )
    assert "x-tallystick-provider" not in reply.headers  # they were sent before it was known
    assert [
        x["tallystick"]["provider"] for x in map(_inner, reply.events) if "tallystick" in x
    ] == ["lab-b"]
    opening = {"responses": '"response.created"', "messages": '"message_start"'}.get(path, '"role"')
    assert reply.text.count(opening) == 1
    assert [*await hub.earned()] == ["lab-b"]


def _inner(event):
    return event.get("response", event)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("fault", "status", "earned"),
    [({"breaks_after": 2}, 200, 2 * 4), ({"tokens": 0}, 200, 7 * 3), ({"status": 400}, 400, 0)],
)
async def test_no_fallback_after_a_token_an_orderly_end_or_a_bad_request(
    place, hub, fault, status, earned
):
    """The server has not counted the prompt of the stream that breaks."""
    a, b = hub.labs.values()
    vars(a.model).update(fault)
    async with Gateway(settings(place)) as gateway:
        reply = await place.chat(gateway, stream=True)
    assert (reply.status, reply.headers["x-tallystick-provider"], b.model.asked) == (
        status,
        "lab-a",
        [],
    )
    assert await hub.earned() == ({"lab-a": earned} if earned else {})


@pytest.mark.extended
async def test_fallback_stops_after_three_attempts(place, hub):
    await hub.join("lab-c", (1, 7))
    for lab in hub.labs.values():
        lab.model.status = 500
    async with Gateway(settings(place, own=True)) as gateway:
        assert (await place.chat(gateway, stream=True)).error == (502, "upstream_unavailable")
        assert not place.model.asked
        assert served_by(await place.chat(gateway)) == "default"  # those failed this customer
    assert (await hub.earned(), place.held) == ({}, 0)


@pytest.mark.extended
async def test_the_upstreams_error_is_reported_if_no_other_can_be_paid(place, hub):
    a, b = hub.labs.values()
    a.model.status = 503
    async with Gateway(settings(place)) as gateway:
        await hub.client.accounts.freeze(b.file.account_id, signer=b.owner)
        assert (await place.chat(gateway, stream=True)).error == (503, "upstream_busy")
    assert place.held == 0


@pytest.mark.extended
async def test_only_failures_of_several_customers_make_a_provider_unhealthy(
    place, hub, monkeypatch
):
    a = hub.labs["lab-a"].model
    bob, carl, dora = [(await hub.customer(name))[0] for name in ("bob", "carl", "dora")]

    async def tries_a(api_key):
        before = len(a.asked)
        assert (await chat(place, gateway, api_key)).status == 200
        return len(a.asked) > before

    async with Gateway(settings(place)) as gateway:
        a.status = 429
        assert [await tries_a(x) for x in (bob, carl, dora, bob)] == [True] * 4
        a.status = 500
        assert [await tries_a(x) for x in (bob, bob, carl, dora)] == [True, False, True, False]
        a.status = 200
        monkeypatch.setattr(limits, "UNHEALTHY_S", 0)
        assert served_by(await chat(place, gateway, dora)) == "lab-a"


@pytest.mark.extended
@pytest.mark.usefixtures("hub")
async def test_conversation_sticks_to_its_provider_while_the_cache_is_warm(place, monkeypatch):
    async with Gateway(settings(place)) as gateway:
        assert served_by(await place.chat(gateway, provider="lab-b")) == "lab-b"
        monkeypatch.setattr(limits, "PROMPT_CACHE_S", -1)
        assert served_by(await place.chat(gateway, messages=LATER)) == "lab-b"
        assert served_by(await place.chat(gateway, messages=LATER)) == "lab-a"


@pytest.mark.extended
@pytest.mark.parametrize(
    ("order", "expected"), [("priority", "default"), (["lab-b"], "lab-b"), ("latency", "lab-b")]
)
async def test_a_route_can_choose_by_priority_or_latency(place, hub, order, expected):
    place.model.pause_s = hub.labs["lab-a"].model.pause_s = 1
    place.model.tokens = hub.labs["lab-a"].model.tokens = 2
    async with Gateway(settings(place, own=True, order=order, running_usage=False)) as gateway:
        replies = [await place.chat(gateway) for _ in range(4 if order == "latency" else 1)]
    assert served_by(replies[-1]) == expected


@pytest.mark.extended
async def test_a_request_can_name_providers_a_region_and_a_ceiling(place, hub):
    async with Gateway(settings(place)) as gateway:
        for wish in (
            "lab-b",
            {"ignore": "lab-a"},
            {"region": "us"},
            {"max_price": {"input": 1000}},
        ):
            assert served_by(await place.chat(gateway, provider=wish)) == "lab-b"
        body, header = {"messages": HELLO}, {"x-tallystick-region": "us"}
        assert served_by(await place.post(gateway, "chat/completions", body, **header)) == "lab-b"
        for wish, param in (
            ({"only": ["nobody"]}, "provider"),
            ({"only": []}, "provider"),
            ({"max_price": {"output": "3999"}}, "provider.max_price"),
            ({"max_price": {"output": -1}}, "provider.max_price.output"),
            ({"max_price": 3}, "provider.max_price"),
            ({"region": 7}, "provider.region"),
            ({"sort": {}}, "provider.sort"),
            ({"zdr": True}, "provider.zdr"),
            (7, "provider"),
        ):
            reply = await place.chat(gateway, provider=wish)
            assert (reply.status, reply.json["error"]["param"]) == (400, param)
        hub.labs["lab-a"].model.status = 500
        assert (await place.chat(gateway, provider={"allow_fallbacks": False})).status == 502
    assert not any("provider" in each.body for each in hub.labs["lab-b"].model.asked)


@pytest.mark.extended
async def test_a_key_is_never_served_outside_its_region(place, hub):
    api_key, _ = await hub.customer("bob", regions=["us"])
    a, b = hub.labs.values()
    b.model.status, b.model.mode = 500, "vllm"
    async with Gateway(settings(place, own=True)) as gateway:
        assert (await chat(place, gateway, api_key)).status == 502
        assert (await chat(place, gateway, api_key, provider={"region": "eu"})).status == 400
        await place.post(gateway, "messages/count_tokens", {"messages": HELLO}, **using(api_key))
        (model,) = (await place.post(gateway, "models", None, **using(api_key))).json["data"]
    assert [each["name"] for each in model["providers"]] == ["lab-b"]
    assert not a.model.asked + place.model.asked
    assert {*a.model.probes, *place.model.probes} <= {"/v1/models"}


@pytest.mark.extended
async def test_a_key_can_expire_and_have_models_providers_and_a_rate_limit(place, hub):
    async def outcomes(name, count=1, **restrictions):
        api_key, _ = await hub.customer(name, **restrictions)
        replies = [await chat(place, gateway, api_key) for _ in range(count)]
        return [served_by(x) if x.status == 200 else x.error for x in replies]

    async with Gateway(settings(place)) as gateway:
        assert await outcomes("a", expires_at=int(time.time())) == [(401, "invalid_api_key")]
        assert await outcomes("b", models=["other"]) == [(403, "model_not_allowed")]
        assert await outcomes("c", providers=["lab-b"], models=["m-small"]) == ["lab-b"]
        assert await outcomes("d", providers=["gone"]) == [(403, "provider_not_allowed")]
        assert await outcomes("e", 3, rate_limit=2) == [
            "lab-a",
            "lab-a",
            (429, "rate_limit_exceeded"),
        ]
        assert (await place.chat(gateway)).status == 200
        ApiKeys(place.directory).restrict("ann", Restrictions(models=["other"]))
        async with asyncio.timeout(60):
            while (await place.chat(gateway)).status != 403:
                pass


@pytest.mark.extended
async def test_a_mandate_key_reaches_only_providers_with_a_mandate(place, hub):
    a, b = hub.labs.values()
    _, payer = await hub.customer("bob")
    given = await hub.client.mandates.give(
        payer.account, b.owner.principal, 50_000, expires_in_s=3_600, signer=payer.signer
    )
    mandated = replace(payer, signer=None, mandates=((b.owner.principal, given.id),))
    api_key = ApiKeys(place.directory).make("mandated", mandated)
    async with Gateway(settings(place, own=True)) as gateway:
        assert served_by(await chat(place, gateway, api_key)) == "lab-b"
        balance = (await place.post(gateway, "balance", None, **using(api_key))).json
        b.model.status = 500
        assert (await chat(place, gateway, api_key)).status == 502
    assert (await hub.earned(), a.model.asked) == ({"lab-b": b.cost()}, [])
    (mandate,) = balance["mandates"]
    assert (balance["available"], mandate["provider"], mandate["remaining"]) == (
        None,
        "lab-b",
        "49.963",
    )


@pytest.mark.extended
async def test_an_x402_call_is_bound_to_the_provider_in_its_offer(place, hub, agent):  # noqa: F811
    a, b = hub.labs.values()
    claim = {"api_key": f"x402-{agent.signer.principal.hex()}"}
    async with Gateway(settings(place)) as gateway:
        payment = await payment_for(gateway.url, agent.wallet(), provider="lab-b", **claim)
        assert (await ask(gateway.url, payment, provider="lab-a"))[0] == 402
        status, headers, _ = await ask(gateway.url, payment)
        assert (status, headers["x-tallystick-provider"]) == (200, "lab-b")
        b.model.status = 500
        payment = await payment_for(gateway.url, agent.wallet(), provider="lab-b", **claim)
        assert (await ask(gateway.url, payment))[0] == 502
    assert (await hub.earned(), a.model.asked) == ({"lab-b": b.cost()}, [])


@pytest.mark.extended
async def test_a_discount_that_cannot_apply_is_refused(place, hub):
    ApiKeys(place.directory).set_discount("ann", 5_000)
    async with Gateway(settings(place, own=True, prices=None)) as gateway:
        assert (await place.chat(gateway, provider="default")).error == (
            403,
            "discount_not_applicable",
        )
        assert (
            served_by(await place.chat(gateway, provider={"order": ["default", "lab-b"]}))
            == "lab-b"
        )
    assert await hub.earned() == {"lab-b": (hub.labs["lab-b"].cost() + 1) // 2}


@pytest.mark.extended
async def test_provider_with_a_revoked_key_is_skipped(place, hub, monkeypatch):
    monkeypatch.setattr(limits, "PROVIDER_CHECK_S", 0.05)
    a = hub.labs["lab-a"]
    async with Gateway(settings(place)) as gateway:
        await hub.client.keys.revoke(a.file.signer(a.file.meter_key).public_key, signer=a.owner)
        async with asyncio.timeout(60):
            while "lab-a" in (await place.post(gateway, "models", None)).text:
                pass
        assert served_by(await place.chat(gateway)) == "lab-b"
    async with Gateway(settings(place)) as gateway:
        assert served_by(await place.chat(gateway)) == "lab-b"
    assert (a.model.asked, place.held) == ([], 0)


@pytest.mark.extended
async def test_streams_finish_and_new_calls_get_503_without_the_database(place, hub):
    a = hub.labs["lab-a"]
    a.model.stops_at = 2
    database = ApiKeys(place.directory).database
    async with Gateway(settings(place)) as gateway:
        running = asyncio.create_task(place.chat(gateway, stream=True))
        await until(lambda: a.model.sent == 2)
        with database.connect() as connection:
            connection.exec_driver_sql("ALTER TABLE gateway_state RENAME TO gone")
        async with asyncio.timeout(60):
            while (await place.post(gateway, "/health", None)).json["database"] == "ok":
                pass
        assert (await place.chat(gateway)).error == (503, "database_unavailable")
        a.model.goes_on.set()
        assert served_by(await running) == "lab-a"
    assert await hub.earned() == {"lab-a": a.cost()}


@pytest.mark.extended
async def test_a_long_price_list_is_sold_by_a_card_at_the_same_prices(place, monkeypatch):
    monkeypatch.setattr(limits, "QUOTE_LINES", 2)
    models = [f"m-{number}" for number in range(66)]
    names = [(NameKind.MODEL, each) for each in models]
    await place.market.client.names.ensure(names, signer=place.market.payee)
    route = {"upstream": place.model.url, "max_output": 100, "prices": PRICES}
    settings = place.settings(routes=dict.fromkeys(models, route))
    clock = Environment(lambda: time.time_ns() + place.ahead_ns)
    async with Gateway(settings, environment=clock) as gateway:
        replies = [await place.chat(gateway, model=each) for each in models[:65]]
        assert [each.status for each in replies] == [200] * 64 + [429]
        assert "64 quotes" in replies[-1].text
        place.ahead_ns = 100 * 10**9
        last = await place.chat(gateway, model=models[65])
    assert json.loads(last.text)["usage"]["cost"] == replies[0].json["usage"]["cost"]
    assert any(place.sent(Reserve)[-1].terms.card)


@pytest.mark.extended
async def test_silence_after_the_headers_of_a_non_streaming_response_falls_back(place, hub):
    async def stall(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n")
        await reader.read()
        writer.close()

    async with await asyncio.start_server(stall, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/v1"
        route = {"upstream": url, "order": "priority", "running_usage": False}
        async with Gateway(settings(place, own=True, first_token_timeout_s=2, **route)) as gateway:
            assert served_by(await place.chat(gateway)) == "lab-a"
    assert (place.earned, [*await hub.earned()]) == (0, ["lab-a"])


@pytest.mark.extended
@pytest.mark.parametrize("breaks_after", [0, None])
async def test_a_provider_that_captures_a_hold_itself_is_removed(
    place, hub, monkeypatch, breaks_after
):
    monkeypatch.setattr(limits, "PROVIDER_CHECK_S", 0.05)
    a, members = hub.labs["lab-a"], ProviderStore(ApiKeys(place.directory).database)
    a.model.stops_at = 0
    async with Gateway(settings(place)) as gateway:
        running = asyncio.create_task(place.chat(gateway, stream=True))
        await until(lambda: a.model.asked)
        (hold,) = await hub.client.holds.list_open(a.file.account_id, signer=a.owner)
        quote = Quote(hub.client.ledger_id, place.sent(Reserve)[0].quote)
        await hub.client.holds.capture_usage(
            hold.hold, "output=90", quote=quote, cap=True, signer=a.owner
        )
        a.model.breaks_after = None if breaks_after is None else 1
        a.model.goes_on.set()
        await running
        await until(lambda: members.all()[0].is_removed)
        assert served_by(await place.chat(gateway)) == "lab-b"


@pytest.mark.extended
async def test_inflated_submeter_price_loses_routing_and_hold_growth_is_capped(place, hub):
    prices = {"input": "1", "output": "1", "reasoning": "900000"}
    await hub.join("bait", (0, 0), {"prices": prices})
    a = hub.labs["lab-a"]
    a.model.usage = {"completion_tokens": 150_000}
    hidden = {"max_output": 200_000, "hidden_reasoning": True, "template_tokens": 0}
    async with Gateway(settings(place, **hidden)) as gateway:
        assert served_by(await place.chat(gateway)) == "lab-a"
    first = place.sent(Reserve)[0].maximum
    assert (await hub.earned())["lab-a"] == limits.MAX_HOLD_FACTOR * first


@pytest.mark.extended
async def test_a_frozen_provider_gets_no_holds(place, hub):
    a = hub.labs["lab-a"]
    await hub.client.accounts.freeze(a.file.account_id, signer=a.owner)
    async with Gateway(settings(place)) as gateway:
        assert served_by(await place.chat(gateway)) == "lab-b"
    assert len(place.sent(Reserve)) == 1


@pytest.mark.extended
async def test_a_forwarded_provider_field_reaches_only_upstreams_that_read_it(place, hub):
    async with Gateway(settings(place, own=True, fields=["provider"])) as gateway:
        assert served_by(await place.chat(gateway, provider={"zdr": True})) == "default"
        assert served_by(await place.chat(gateway)) in hub.labs
    assert place.model.asked[0].body["provider"] == {"zdr": True}


@pytest.mark.extended
async def test_a_ledger_outage_during_a_fallback_is_reported_as_such(place, hub, monkeypatch):
    a = hub.labs["lab-a"].model
    a.stops_at = 0
    for name in ("RESERVE_DEADLINE_S", "END_DEADLINE_S", "RECEIPT_WAIT_S", "CLOSE_WAIT_S"):
        monkeypatch.setattr(limits, name, 2.0)
    async with Gateway(settings(place, first_token_timeout_s=3)) as gateway:
        running = asyncio.create_task(place.chat(gateway, stream=True))
        await until(lambda: a.asked)
        await place.market.cluster.nodes[0].stop()
        assert (await running).error == (503, "payments_unavailable")


@pytest.mark.extended
async def test_workers_share_conversation_affinity(place):
    databases = [AsyncDatabase(ApiKeys(place.directory).database, is_shared=True) for _ in range(2)]
    first, second = map(Conversations, databases)
    writer = asyncio.create_task(first.write_batch())
    first.note("one", "lab-b")
    async with asyncio.timeout(60):
        while await second.upstream_of("one") != "lab-b":
            pass
    assert await second.upstream_of("two") is None
    writer.cancel()
    for each in databases:
        each.close()


@pytest.mark.extended
async def test_one_denied_read_does_not_remove_a_provider(place, hub, monkeypatch):
    get, denied = Accounts.get, []

    async def deny_once(accounts, account, **options):
        if account == hub.labs["lab-a"].file.account_id and not denied:
            denied.append(account)
            raise AccessDenied("The read token has expired.")
        return await get(accounts, account, **options)

    monkeypatch.setattr(Accounts, "get", deny_once)
    async with Gateway(settings(place)) as gateway:
        assert (served_by(await place.chat(gateway)), len(denied)) == ("lab-a", 1)


@pytest.mark.extended
async def test_a_worker_with_an_old_key_does_not_remove_the_new_one(place, hub):
    members, old = ProviderStore(ApiKeys(place.directory).database), hub.labs["lab-a"].file
    new = old.model_copy(update={"meter_key": "1" * 64})
    members.add(new)
    with pytest.raises(NotFound):
        members.remove("lab-a", old)
    members.remove("lab-a", members.all()[0].file)
    assert [each.is_removed for each in members.all()] == [True, False]
