"""Each customer has its own part of the prompt cache of each server that can separate them."""

import asyncio
import re
from types import SimpleNamespace

import pytest
from tests.apps.gateway.calls.prompts import PROMPTS
from tests.apps.gateway.customers.conftest import seller  # noqa: F401 - a fixture
from tests.apps.gateway.fake_model.modes import MODES

from tallystick_gateway import Gateway, Route, limits
from tallystick_gateway.apis import APIS, CHAT
from tallystick_gateway.upstreams.cache_salts import CacheSalts
from tallystick_gateway.upstreams.model_list import ServerStatus

pytestmark = pytest.mark.asyncio


@pytest.mark.parametrize("mode", ["vllm", "sglang"])
async def test_a_salt_depends_on_the_customer_and_its_own_salt(seller, mode):  # noqa: F811
    model, ann, (_, bob) = seller.place.model, seller.place.api_key, await seller.team()
    model.mode = mode

    async def salt_of(gateway, key, **fields):
        assert (await seller.chat(gateway, key, **fields)).status == 200
        return model.asked[-1].body["cache_salt"]

    async with Gateway(seller.settings) as gateway:
        first = await salt_of(gateway, ann)
        others = [await salt_of(gateway, bob)]
        others += [await salt_of(gateway, key, cache_salt=first) for key in (ann, bob)]
    assert re.fullmatch("[0-9a-f]{64}", first)
    assert len({first, *others}) == 4
    async with Gateway(seller.settings) as gateway:
        assert await salt_of(gateway, ann) == first
        for path in PROMPTS.keys() & set(MODES[mode].apis):
            assert (await seller.place.post(gateway, path, PROMPTS[path])).status == 200
            assert model.asked[-1].body["cache_salt"] == first
    assert model.probes.count("/v1/models") == 2


async def test_another_server_gets_only_the_customers_own_salt(place):
    place.model.mode = "llama.cpp"
    async with Gateway(place.settings()) as gateway:
        await place.chat(gateway)
        await place.chat(gateway, cache_salt="own")
    assert [each.body.get("cache_salt") for each in place.model.asked] == [None, "own"]


@pytest.mark.parametrize(
    ("host", "api", "fields"),
    [
        ("api.openai.com", CHAT, ["prompt_cache_key"]),
        ("api.openai.com", APIS["responses"], ["prompt_cache_key"]),
        ("api.openai.com", APIS["embeddings"], []),
        ("API.OpenAI.com:443", CHAT, ["prompt_cache_key"]),
        ("eu.api.openai.com", CHAT, ["prompt_cache_key"]),
        ("myapi.openai.com", CHAT, []),
        ("api.deepseek.com", CHAT, ["user_id"]),
        ("api.openai.com.test", CHAT, []),
    ],
)
async def test_a_vendor_gets_the_salt_in_its_own_field(host, api, fields):
    route, salts = Route(upstream=f"https://{host}/v1", max_output=1), CacheSalts(None)
    bodies = {b"ann": {}, b"bob": {}}
    for customer, body in bodies.items():
        salts.add_to(body, SimpleNamespace(customer=customer, route=route, api=api))
    assert [*bodies[b"ann"]] == fields
    assert all(bodies[b"ann"][name] != bodies[b"bob"][name] for name in fields)


async def test_a_server_is_identified_after_an_outage_and_stays_so_in_the_next(monkeypatch):
    monkeypatch.setattr(limits, "UPSTREAM_CHECK_CACHE_S", 0)
    route, vllm = Route(upstream="http://a.test/v1", max_output=1), {"vllm"}
    lists = [ServerStatus(503), ServerStatus(200, {"m"}, owners=vllm), ServerStatus()]
    lists.append(ServerStatus(200, {"m"}, owners={"llamacpp"}))
    salts, found = CacheSalts(lambda _: asyncio.create_task(asyncio.sleep(0, lists.pop(0)))), []
    for believed_s in (600, 0, 600, 600):
        monkeypatch.setattr(limits, "SERVER_KIND_S", believed_s)
        await salts.identify(request := SimpleNamespace(customer=b"ann", route=route, api=CHAT))
        await asyncio.sleep(0.01)
        salts.add_to(body := {}, request)
        found.append(bool(body))
    assert found == [False, True, True, False]
