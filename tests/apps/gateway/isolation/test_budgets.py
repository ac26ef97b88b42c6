"""No API key and no provider can take a worker's memory or processor time."""

import asyncio
import gc
import json
import time
from contextlib import ExitStack, closing
from itertools import count
from urllib.parse import urlsplit

import pytest
from tests.apps.gateway.conftest import HELLO, MODEL
from tests.apps.gateway.routing.routed_calls import (
    chat,
    hub,  # noqa: F401 - a fixture
    served_by,
)
from tests.apps.gateway.waiting import until

from tallystick_gateway import ApiKeys, Gateway, limits
from tallystick_gateway.apis.chunk_assembly import ChunkAssembler
from tallystick_gateway.apis.request_allowlist import RequestBuilder
from tallystick_gateway.isolation import budgets as worker_budgets
from tallystick_gateway.isolation.fairness import CpuBudget, ResponseBudget
from tallystick_gateway.isolation.memory import Allocation, MemoryBudget, size_of, size_when_parsed
from tallystick_gateway.problems.errors import UpstreamError

MB = 1 << 20
ARRAYS = {"choices": [], "x": [[]] * 50_000}


@pytest.fixture
def memory(monkeypatch):
    """The gateway's budget, which gives one API key 3.5 MB."""
    budget = MemoryBudget(8 * MB)
    monkeypatch.setattr(worker_budgets, "MemoryBudget", lambda _: budget)
    yield budget
    assert budget.used_bytes == 0


async def begin(stack, gateway, key, size, path="chat/completions"):
    """Sends only the headers of a call."""
    reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(gateway.url).port)
    stack.enter_context(closing(writer))
    head = f"POST /v1/{path} HTTP/1.1\r\nHost: x\r\nx-api-key: {key}\r\n"
    writer.write(f"{head}Content-Length: {size}\r\n\r\n".encode())
    return reader, writer


def stream(events):
    return "".join(f"data: {json.dumps(each)}\n\n" for each in events).encode()


def test_greedy_parties_stay_within_the_total_and_leave_room():
    budget = MemoryBudget(256 * MB)
    for party in range(100):
        while Allocation(budget, {str(party): 1}).resize(3 * MB):
            assert budget.used_bytes < (256 if party else 128) * MB
    assert Allocation(budget, {"next": 1}).resize(MB)


@pytest.mark.parametrize("item", [[], {}, 0.5, "ab", {"a": 1}, '\\"[{,' * 9, "x" * 99 + "🦩"])
def test_the_estimate_before_parsing_is_near_the_real_size(item):
    data = json.dumps(["\\", *[item] * 20_000]).encode()
    assert 0.9 < size_when_parsed(data, 1 << 40) / size_of(json.loads(data)) < 5


@pytest.mark.extended
async def test_uploads_count_against_a_key_and_its_children_only(place, hub, memory):  # noqa: F811
    keys, (other, _) = ApiKeys(place.directory), await hub.customer("bob")
    child, large = keys.make_child(keys.get("ann"), "child"), {"unused": "x" * (MB // 2)}
    async with Gateway(place.settings()) as gateway:
        with ExitStack() as stack:
            await begin(stack, gateway, place.api_key, 3 * MB // 2)
            await until(lambda: memory.used_bytes)
            assert (await chat(place, gateway, child, **large)).error == (429, "too_many_bytes")
            assert (await chat(place, gateway, child, unused=[{}] * 20_000)).status == 429
            assert (await chat(place, gateway, other, **large)).status == 200
        await until(lambda: not memory.used_bytes)
        assert (await chat(place, gateway, child, **large)).status == 200


async def test_connections_serve_again_after_their_refused_uploads_are_discarded(place):
    async def upload():
        reader, writer = await begin(stack, gateway, "wrong", MB)
        writer.write(b" " * (MB - 1))
        await reader.readuntil(b"invalid_api_key")
        writer.write(b" GET /none HTTP/1.1\r\nHost: x\r\n\r\n")
        await reader.readuntil(b"unknown_url")

    async with Gateway(place.settings()) as gateway, asyncio.timeout(60):
        with ExitStack() as stack:
            await asyncio.gather(upload(), upload(), upload())


@pytest.mark.extended
async def test_a_key_that_is_revoked_before_the_body_arrives_gets_401(place, memory):
    body = json.dumps(MODEL | {"messages": HELLO}).encode()
    async with Gateway(place.settings()) as gateway:
        with ExitStack() as stack:
            reader, writer = await begin(stack, gateway, place.api_key, len(body))
            await until(lambda: memory.used_bytes)
            ApiKeys(place.directory).revoke("ann")
            while (await place.post(gateway, "models", None)).status != 401:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            writer.write(body)
            assert b" 401 " in await reader.readline()


@pytest.mark.extended
@pytest.mark.usefixtures("memory")
async def test_an_oversized_response_of_a_provider_causes_a_fallback(place, hub):  # noqa: F811
    async with Gateway(place.settings()) as gateway:
        for index, raw in enumerate(
            [
                json.dumps(ARRAYS).encode(),
                stream([ARRAYS, {"choices": [{"finish_reason": "stop"}]}]),
                stream(
                    {"choices": [{f"x{i}": "x" * 50_000, "finish_reason": "stop"}]}
                    for i in range(120)
                ),
            ]
        ):
            model = hub.labs["lab-a"].model
            model.raw = raw
            assert served_by(await place.chat(gateway)) == "lab-b", index
            model.raw = b""  # a success makes it healthy again
            assert served_by(await place.chat(gateway, provider="lab-a")) == "lab-a"


@pytest.mark.extended
@pytest.mark.usefixtures("memory")
async def test_a_stream_may_be_longer_than_the_budget(place):
    chunk = {"choices": [{"delta": {"content": "a"}, "finish_reason": "stop"}], "x": "x" * 100_000}
    place.model.raw = stream([chunk] * 90)
    async with Gateway(place.settings()) as gateway:
        assert (await place.chat(gateway, stream=True)).text.endswith("[DONE]\n\n")


@pytest.mark.extended
@pytest.mark.parametrize(("party", "status"), [("responses to {}", 429), ("from lab-a", 200)])
async def test_only_a_providers_full_budget_causes_a_fallback(
    place,
    hub,  # noqa: F811
    memory,
    party,
    status,
):
    party = party.format(ApiKeys(place.directory).get("ann").family)
    hub.labs["lab-a"].model.words = ("x" * 100_000,)
    async with Gateway(place.settings(max_abandoned=1)) as gateway:
        memory.adjust_usage([party], 5 * MB)
        assert (await place.chat(gateway)).status == status
        memory.adjust_usage([party], -5 * MB)
        assert (await place.chat(gateway, provider="lab-b")).status == status  # if abandoned


@pytest.mark.extended
async def test_a_response_counts_until_its_client_has_read_it(place):
    place.model.raw = b'{"data": ["%s"], "usage": {"total_tokens": 1}}' % (b"x" * 30 * MB)
    body = json.dumps(MODEL | {"input": "a"}).encode()
    async with Gateway(place.settings({"max_output": 0}, max_calls_each=1)) as gateway:
        with ExitStack() as stack:
            reader, writer = await begin(stack, gateway, place.api_key, len(body), "embeddings")
            writer.write(body)
            assert b" 200 " in await reader.readline()
            assert (await place.post(gateway, "embeddings", body)).status == 429


@pytest.mark.extended
async def test_a_request_is_freed_without_the_cycle_collector(place, hub):  # noqa: F811
    def count_requests():
        return sum(type(each) is RequestBuilder for each in gc.get_objects())

    unfunded, _ = await hub.customer("bob", 0)
    hub.labs["lab-a"].model.status = 500
    async with Gateway(place.settings()) as gateway:
        gc.disable()
        try:
            before = count_requests()
            assert (await chat(place, gateway, unfunded)).status == 402
            assert (await place.chat(gateway, n=0)).status == 400
            assert (await place.chat(gateway, provider="lab-a")).status == 502
            assert (await place.chat(gateway, stream=True)).status == 200
            await place.post(gateway, "balance", None)  # lets the last call's tasks end
            assert count_requests() == before
        finally:
            gc.enable()


def test_a_chunk_with_thousands_of_tool_calls_is_refused():
    calls = [{"index": index} for index in range(2_000)]
    with pytest.raises(UpstreamError):
        ChunkAssembler().add({"choices": [{"delta": {"tool_calls": calls}}]})


async def receive(share, size_bytes):
    if share.must_wait(size_bytes):
        await share.wait()


async def test_an_expensive_response_delays_only_large_reads_of_its_parties(monkeypatch):
    budgets = MemoryBudget(MB), CpuBudget()
    for clock in ("thread_time", "perf_counter"):
        monkeypatch.setattr(time, clock, count(step=100).__next__)
    await ResponseBudget(*budgets, "eve", "lab-a").run(asyncio.sleep(0))
    monkeypatch.undo()
    same_key, same_provider, neither = (
        asyncio.create_task(receive(ResponseBudget(*budgets, *parties), limits.BULK_BYTES))
        for parties in (("eve", "lab-b"), ("ann", "lab-a"), ("bob", "lab-b"))
    )
    await neither

    async def read(has_output):
        share = ResponseBudget(*budgets, "eve", "lab-a")
        for _ in range(100):
            await receive(share, 300)
            if has_output:
                share.note_output()

    padding, tokens = (asyncio.create_task(read(x)) for x in (False, True))
    await tokens
    assert padding.cancel()
    assert same_key.cancel()
    assert same_provider.cancel()
