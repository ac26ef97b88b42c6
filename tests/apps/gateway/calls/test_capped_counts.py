"""Neither a customer nor a joined provider gains from the cap on estimates, or from `/api/ps`."""

import pytest
from aiohttp import web
from tests.apps.gateway import fake_model
from tests.apps.gateway.upstreams.small_tokenizer import write_tokenizer
from tests.apps.gateway.waiting import until

from tallystick_gateway import Gateway, Route, limits
from tallystick_gateway.apis import APIS
from tallystick_gateway.settings import JoinedLimits
from tallystick_gateway.upstreams.client import Upstreams
from tallystick_gateway.upstreams.estimates import Estimator
from tallystick_gateway.upstreams.tokenizer import Tokenizer

CHAT, MESSAGES, CONTEXT = "chat/completions", "messages", 100
TURNS = [{"role": "user", "content": "rivers " * 500}]


@pytest.fixture(autouse=True)
def _patience(monkeypatch):
    for name in ("UPSTREAM_CHECK_S", "COUNT_TIMEOUT_S", "MAX_COUNT_TIMEOUT_S"):
        monkeypatch.setattr(limits, name, 60)


def request_for(route, api=CHAT, **fields):
    return APIS[api].parse({"model": "m"} | fields, {"m": route})


async def test_a_dense_prompt_beyond_a_wrong_context_pays_the_servers_count():
    """At the fixed rate, its 400 bytes would fit into the context."""
    async with fake_model.running("vllm") as model, Upstreams() as upstreams:
        route = Route(upstream=model.url, max_output=9, context_length=100)
        request = request_for(route, messages=[{"role": "user", "content": "a " * 200}])
        assert await Estimator(request, None, upstreams).prompt(may_probe=True) == 201
        assert await Estimator(request, None, upstreams).prompt(may_probe=False) == 100
        assert len(model.asked) == 1


@pytest.mark.parametrize(
    ("mode", "sparse", "expected"),
    [
        ("openai", "hello" * 100, 100 + 3 * 90),
        ("openai", "hello" * 900, 100 + 3 * 90),  # only the first input is too long
        ("vllm", "x" * 9_000 + " ", 1 + 3 * 45),
    ],
    ids=["fits", "too long", "counted by the server"],
)
async def test_a_long_input_with_few_tokens_does_not_lower_the_others(
    tmp_path, mode, sparse, expected
):
    write_tokenizer(tmp_path)
    tokenizer = None if mode == "vllm" else Tokenizer.load(".", tmp_path)
    async with fake_model.running(mode) as model, Upstreams() as upstreams:
        route = Route(upstream=model.url, max_output=9, context_length=100, probe_usage=False)
        request = request_for(route, "completions", prompt=[sparse, *["a " * 45] * 3])
        assert await Estimator(request, tokenizer, upstreams).prompt(may_probe=True) == expected


async def test_a_provider_that_poses_as_ollama_is_paid_no_more_than_it_could_report():
    async with fake_model.running("ollama") as model, Upstreams() as upstreams:
        model.prompt_tokens = 100_000
        route = Route(upstream=model.url, max_output=9).with_limits(JoinedLimits(5_000), {})
        request = request_for(route, messages=TURNS)
        tokens = await Estimator(request, None, upstreams).prompt(may_probe=True)
    assert request.is_for_ollama
    assert tokens == request.prompt_bound() + route.template_tokens < 10_000


async def test_a_padded_list_of_loaded_models_is_not_read():
    """The lists of all servers share one budget, and a provider's calls each request this one."""
    async with fake_model.running("ollama") as model, Upstreams() as upstreams:
        model._loaded_models = lambda: web.json_response({"models": [], "x": " " * 100_000})
        request = request_for(Route(upstream=model.url, max_output=9), messages=TURNS)
        for _ in range(3):
            await upstreams.contexts.update(request)
    assert (request.is_for_ollama, model.probes) == (False, ["/api/ps"])


async def test_a_call_identifies_ollama_after_an_earlier_attempt_has_failed(place, monkeypatch):
    monkeypatch.setattr(limits, "CONTEXT_RETRY_S", 0)
    model, body = place.model, {"messages": TURNS, "max_tokens": 50, "stream": True}
    vars(model).update(mode="ollama", context=CONTEXT, _loaded_models=web.HTTPBadGateway)
    settings = place.settings({"running_usage": False, "probe_usage": False})
    async with Gateway(settings) as gateway:
        await place.post(gateway, MESSAGES, body)
        del model._loaded_models
        model.breaks_after = 3
        await place.post(gateway, MESSAGES, body)
        await until(lambda: not place.held)
    assert place.charged[-1][0] == CONTEXT
