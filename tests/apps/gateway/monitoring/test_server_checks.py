"""A server that fails valid calls is a problem until it is cured. Bad requests are none."""

import asyncio
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio
from tests.apps.gateway.conftest import HELLO, PRICES
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.apps.gateway.monitoring.server_failures import (
    FAILURES,
    HANGS,
    FailingServer,
    Failure,
    error,
    quick_tests,
)
from tests.apps.gateway.monitoring.webhook_receiver import receiver
from tests.apps.gateway.routing.routed_calls import chat, hub, served_by, settings
from tests.apps.gateway.waiting import until

from tallystick_gateway import ApiKeys, Gateway, limits
from tallystick_gateway.monitoring.findings import Findings
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.routing.health import UpstreamHealth
from tallystick_gateway.routing.tally import Tally
from tallystick_gateway.store import status

__all__ = ["hub", "quick_tests", "receiver"]
pytestmark = [pytest.mark.usefixtures("quick_tests"), pytest.mark.extended]
POISON = [{"role": "user", "content": "poison"}]


@pytest_asyncio.fixture
async def server():
    await (server := FailingServer()).start()
    yield server
    await server.stop()


@pytest.fixture
def found(monkeypatch):
    """Collects all findings, however briefly they are listed."""
    problems, put = [], Findings.put

    def record(findings, key, problem):
        problems.extend([problem] if problem else [])
        put(findings, key, problem)

    monkeypatch.setattr(Findings, "put", record)
    return problems


@pytest.fixture
def suspects(monkeypatch):
    """Collects the health of each upstream that fails a call."""
    healths, failed = [], UpstreamHealth.failed

    def record(health, *call):
        healths.append(health)
        failed(health, *call)

    monkeypatch.setattr(UpstreamHealth, "failed", record)
    return healths


def two_models(place, url, **more):
    route = {"upstream": url, "max_output": 100, "prices": PRICES}
    return place.settings(
        routes={"m-small": route, "other": route | {"sold_as": "m-small"}}, **more
    )


@pytest.mark.parametrize("variants", ["first", "all"])
async def test_one_failed_call_lists_the_cause_for_its_model(place, server, variants):
    async with Gateway(two_models(place, server.url)) as gateway:
        for kind, failures in FAILURES.items():
            for failure in failures[:1] if variants == "first" else failures:
                server.failure = failure
                await place.chat(gateway, stream=variants == "first")
                async with cured(place.directory, kind, server.url) as problem:
                    assert problem.values["models"] == "m-small"
                    assert (await place.chat(gateway, model="other")).status == 200
                    server.failure = None
    assert place.held == 0


async def test_no_error_that_one_customer_provokes_is_a_problem(place, server, found):
    tests, server.trigger = server.model.tests, "poison"
    async with Gateway(two_models(place, server.url)) as gateway:
        for server.failure, *_ in FAILURES.values():
            tests.clear()
            await place.chat(gateway, messages=POISON)
            await until(lambda: tests)
        server.trigger, server.failure = "/v1/messages", Failure(403)  # an API that it lacks
        for _ in range(3):
            tests.clear()
            await place.post(gateway, "messages", {"messages": HELLO})
            await until(lambda: tests)
    assert found == []


@pytest.mark.parametrize(
    ("trigger", "failure"),
    [("/chat/", Failure(404)), (f":{limits.TEST_CALL_TOKENS}", error(400, "The cap is too low."))],
)
async def test_a_model_that_needs_another_test_call_is_no_problem(
    place, server, found, trigger, failure
):
    server.trigger, server.failure = trigger, failure
    async with Gateway(two_models(place, server.url)) as gateway:
        assert (await place.chat(gateway, max_tokens=limits.TEST_CALL_TOKENS)).status != 200
        await until(lambda: server.model.tests)
    assert found == []


async def test_a_test_call_streams_if_the_failed_call_did(place, server):
    async with Gateway(two_models(place, server.url)) as gateway:
        assert (await place.chat(gateway, stream=True)).status == 200
        server.trigger, server.failure = '"stream":true', Failure(200)
        await place.chat(gateway, stream=True)
        async with cured(place.directory, ProblemKind.SERVER_BAD_RESPONSES):
            server.failure = None


async def test_a_cap_that_customers_choose_is_a_problem_only_for_several(place, hub, server, found):
    bob, _ = await hub.customer("bob")
    server.trigger, server.failure = 'tokens":100', Failure(402)
    async with Gateway(two_models(place, server.url)) as gateway:
        await place.chat(gateway, model="other", max_tokens=100)
        await until(lambda: server.model.tests)
        assert found == []
        await chat(place, gateway, bob, model="other", max_tokens=100)
        async with cured(place.directory, ProblemKind.SERVER_REFUSES_CAP):
            server.failure = None


@pytest.mark.parametrize("code", [402, 413, 429])
async def test_a_lower_output_limit_cures_a_refused_cap(place, server, suspects, code):
    server.trigger = 'tokens":100'
    server.failure = error(code, "Request too large", code="rate_limit_exceeded")
    async with AsyncExitStack() as stack:
        await place.chat(await stack.enter_async_context(Gateway(two_models(place, server.url))))
        async with cured(place.directory, ProblemKind.SERVER_REFUSES_CAP):
            await until(lambda: len(server.model.tests) > 3)  # further tests confirm it
            assert not suspects[0].is_unhealthy
            await stack.aclose()
            lower = place.settings(
                {"upstream": server.url, "max_output": 100, "default_output": 50}
            )
            gateway = await stack.enter_async_context(Gateway(lower))
        assert (await place.chat(gateway)).status == 200


async def test_a_silent_server_may_be_busy_until_no_call_runs(
    place, hub, server, suspects, monkeypatch
):
    monkeypatch.setattr(limits, "STALLED_CALL_S", 0.1)
    monkeypatch.setattr(limits, "TEST_TIMEOUT_S", 0.3)
    bob, _ = await hub.customer("bob")
    server.trigger, server.failure = "/chat/", Failure(HANGS)
    async with Gateway(two_models(place, server.url)) as gateway:
        first = asyncio.create_task(place.chat(gateway, model="other"))
        async with cured(place.directory, ProblemKind.SERVER_STALLS):
            assert not suspects[0].is_unhealthy
            second = asyncio.create_task(chat(place, gateway, bob, model="other"))
            await until(lambda: suspects[0].is_unhealthy)
            assert first.cancel()
            assert second.cancel()
        async with cured(place.directory, ProblemKind.SERVER_HANGS):
            server.failure = None


async def test_failed_connections_are_listed_for_the_whole_server(place, server):
    async with AsyncExitStack() as stack:
        wrong = two_models(place, server.url.replace("http:", "https:"))
        await place.chat(await stack.enter_async_context(Gateway(wrong)))
        async with cured(place.directory, ProblemKind.SERVER_TLS, "m-small, other"):
            await stack.aclose()
            gateway = await stack.enter_async_context(Gateway(two_models(place, server.url)))
        await server.stop()
        await place.chat(gateway)
        async with cured(place.directory, ProblemKind.SERVER_DOWN, "m-small, other"):
            await server.start()


async def test_a_problem_reaches_the_webhook_and_survives_a_restart(place, server, receiver):
    chosen = two_models(place, server.url, webhook={"url": f"http://{receiver.address}"})
    server.failure, database = (
        error(401, "The key hunter2 is wrong."),
        ApiKeys(place.directory).database,
    )
    async with AsyncExitStack() as stack:
        receiver.is_answering.set()
        await receiver.listen(stack)
        async with Gateway(chosen) as gateway:
            await place.chat(gateway)
            await until(lambda: receiver.of("problem") and status.read_findings(database))
        (event,) = receiver.of("problem")
        assert (event["kind"], "hunter2" in str(event)) == ("server_rejects_key", False)
        status.write_problems(database, [])
        async with Gateway(chosen), cured(place.directory, ProblemKind.SERVER_REJECTS_KEY):
            server.failure = None


async def test_a_provider_that_always_answers_400_loses_its_calls(place, hub):
    model, (bob, _) = hub.labs["lab-a"].model, await hub.customer("bob")
    model.status = 400
    async with Gateway(settings(place)) as gateway:
        assert (await place.chat(gateway)).status == 400
        async with cured(place.directory, ProblemKind.PROVIDER_FAILS, "refuses even") as problem:
            assert words_of(problem) == ["gateway", "pause-provider", "lab-a"]
            assert served_by(await chat(place, gateway, bob)) == "lab-b"
            model.status = 200
        assert served_by(await chat(place, gateway, bob)) == "lab-a"


@pytest.mark.parametrize("failure", [Failure(400), Failure(200, '{"choices": []}'), Failure(HANGS)])
async def test_one_real_call_at_a_time_tries_a_demoted_server(
    place, server, suspects, monkeypatch, failure
):
    monkeypatch.setattr(limits, "TEST_PAUSE_S", 300)
    monkeypatch.setattr(limits, "TEST_TIMEOUT_S", 0.5 if failure.status == HANGS else 60)
    monkeypatch.setattr(limits, "UNHEALTHY_S", 0)
    monkeypatch.setattr(limits, "TRIAL_PAUSE_S", 0)
    spare = {"upstream": place.model.url}
    route = {"upstream": server.url, "upstreams": [spare], "order": "priority"}
    route |= {"running_usage": False, "first_token_timeout_s": 1}
    server.failure = failure
    async with Gateway(place.settings(route)) as gateway:
        await place.chat(gateway, stream=failure.status == HANGS)
        health = suspects.pop()
        await until(lambda: health.is_due_for_trial(is_stream=False))
        assert (await place.chat(gateway, provider={"allow_fallbacks": False})).status == 200
        assert suspects == []
        monkeypatch.setattr(limits, "TRIAL_PAUSE_S", 300)
        replies = await asyncio.gather(*(place.chat(gateway, max_tokens=5) for _ in range(3)))
        assert all(each.json["choices"] for each in replies)
        assert len(suspects) == 1
        server.failure = None
        monkeypatch.setattr(limits, "TRIAL_PAUSE_S", 0)
        health.postpone_trial()
        await place.chat(gateway)
        assert (health.is_unhealthy, server.model.tests) == (False, [])
    assert place.held == 0


async def test_served_calls_do_not_hide_other_customers_failures(place, hub, server, suspects):
    bob, _ = await hub.customer("bob")
    server.trigger, server.failure = "poison", Failure(402)
    kind = {"model": "other", "max_tokens": 5}
    async with Gateway(two_models(place, server.url)) as gateway:
        for _ in range(3):
            await place.chat(gateway, messages=POISON, **kind)
            await chat(place, gateway, bob, messages=POISON, **kind)
            assert (await place.chat(gateway, **kind)).status == 200
        async with cured(place.directory, ProblemKind.MANY_CALLS_FAIL, "too little credit"):
            assert not suspects[0].is_unhealthy
            for _ in range(limits.TALLY_CALLS):
                await chat(place, gateway, bob, **kind)
        for _ in range(limits.MANY_FAILURES):
            await place.chat(gateway, model="other", messages=POISON)
        async with cured(place.directory, ProblemKind.MANY_UNCAPPED_CALLS_FAIL, "100 tokens"):
            for _ in range(limits.TALLY_CALLS):
                await place.chat(gateway, **kind)


@pytest.mark.parametrize("failure", [Failure(HANGS), Failure(503)])
async def test_a_server_whose_calls_succeed_is_up(place, server, monkeypatch, failure):
    monkeypatch.setattr(limits, "UPSTREAM_CHECK_S", 0.1)
    server.trigger, server.failure = "/models", failure
    async with Gateway(two_models(place, server.url)) as gateway:
        assert (await place.chat(gateway)).status == 200
        assert (await place.post(gateway, "/ready", None)).json["upstreams"] == "ok"
        await server.stop()
        await place.chat(gateway)
        async with cured(place.directory, ProblemKind.SERVER_DOWN):
            assert (await place.post(gateway, "/ready", None)).json["upstreams"] == "down"
            reply = await place.post(gateway, "/ready/gateway", None)
            assert (reply.status, [*reply.json]) == (200, ["ledger", "journal", "database"])
            await server.start()


async def test_a_server_that_scales_to_zero_gets_only_customers_calls(place, server):
    place.model.status, server.failure = 503, error(503, "Starting")
    route = {"scales_to_zero": True, "listed_as": "gpt-4o"}
    route["upstreams"] = [{"upstream": server.url}]
    async with Gateway(place.settings(route)) as gateway:
        for path in ("models", "/health", "/ready"):
            assert (await place.post(gateway, path, None)).status == 200
        await place.chat(gateway)
        async with cured(place.directory, ProblemKind.SERVER_FAILS, server.url):
            server.failure = None
    assert (len(place.model.asked), place.model.tests, place.model.probes) == (
        1,
        [],
        ["/v1/models"],
    )


@pytest.mark.parametrize("is_stream", [False, True])
@pytest.mark.parametrize("api", ["chat/completions", "responses", "messages"])
async def test_a_cap_that_leaves_no_answer_is_listed_until_it_is_raised(
    place, api, is_stream, monkeypatch
):
    cut_off, add = [], Tally.add_uncapped
    monkeypatch.setattr(Tally, "add_uncapped", lambda x, y: cut_off.append(bool(y)) or add(x, y))
    place.model.mode, body = "vllm", {"messages": HELLO, "input": "Hi", "stream": is_stream}
    async with AsyncExitStack() as stack:
        low = place.settings({"default_output": 10, "running_usage": False})
        gateway = await stack.enter_async_context(Gateway(low))
        for place.model.reasoning, cap in ((8, None), (20, 10), (20, None)):
            await place.post(gateway, api, body | {"max_tokens": cap})
        assert cut_off == [False, True]
        async with cured(place.directory, ProblemKind.CAP_BEFORE_ANSWER, "10 tokens"):
            await stack.aclose()
            await stack.enter_async_context(Gateway(place.settings({"default_output": "auto"})))


async def test_a_queued_test_ends_once_the_slow_call_has_output(place, monkeypatch):
    monkeypatch.setattr(limits, "STALLED_CALL_S", 0.05)
    model = place.model
    vars(model).update(stops_at=0, tokens=100, pause_s=0.5)
    async with Gateway(place.settings()) as gateway:
        call = asyncio.create_task(place.chat(gateway, stream=True))
        await until(lambda: model.asked)
        first_token, model.goes_on, model.is_busy = model.goes_on, asyncio.Event(), True
        await until(lambda: model.tests)
        monkeypatch.setattr(limits, "STALLED_CALL_S", 0.6)
        first_token.set()
        await until(model.tests[0].is_over.is_set)
        assert (call.done(), model.tests[0].sent) == (False, 0)
        call.cancel()
