"""The fake model server responds as the real llama-server does, and counts prompts as Ollama."""

import asyncio
from itertools import groupby

import pytest
from tests.apps.gateway import fake_model
from tests.real import calls, ollama
from tests.real.calls import APIS, CHAT, COMPLETIONS, COUNTING, MESSAGES, documents, find
from tests.real.llama import CONTEXT_TOKENS, total_usage

from tallystick_cluster.layout import free_addresses

pytestmark = [pytest.mark.real, pytest.mark.extended]
streamed_or_not = pytest.mark.parametrize("stream", [False, True], ids=["json", "stream"])


@pytest.fixture
async def fake():
    async with fake_model.running("llama.cpp") as model:
        model.tokens, model.context = 100, CONTEXT_TOKENS
        yield model


def shape(value):
    """Replaces each value by its type, except for those that name a kind of object."""
    if isinstance(value, dict):
        kinds = {"type", "object", "role"}
        return {key: each if key in kinds else shape(each) for key, each in sorted(value.items())}
    if isinstance(value, list):
        return [each for each, _ in groupby(map(shape, value))]
    return type(value).__name__


def accounting(events):
    """Returns everything that says how many tokens there were, and why generation ended."""
    return find(
        events, "usage", "cache_n", "prompt_n", "predicted_n", "finish_reason", "stop_reason"
    )


async def ask(server, api, body):
    response = await asyncio.to_thread(calls.post, server.url, api, body)
    assert response.headers["Server"] == "llama.cpp"
    return [response.status_code, *documents(response)]


async def ask_both(llama, fake, api, body, task_count=1):
    """Returns both responses, after giving the fake the prompt counts in the real server's log."""
    real = await ask(llama, api, body)
    usage = total_usage(llama.take_tasks(task_count))
    fake.prompt_tokens, fake.cached_tokens = usage.prompt, usage.cached
    return real, await ask(fake, api, body), usage


@streamed_or_not
@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("options", [{}, {"timings_per_token": True}], ids=["default", "timings"])
async def test_fake_matches_real_server_at_the_token_cap(llama, fake, api, stream, options):
    body = calls.text_request(api, COUNTING, 3, stream=stream, **options)
    real, faked, usage = await ask_both(llama, fake, api, body)
    assert shape(faked) == shape(real)
    assert accounting(faked) == accounting(real)
    assert find(faked, "status") == find(real, "status")
    assert fake.sent == usage.output == 3


@pytest.mark.parametrize("api", [CHAT, COMPLETIONS])
async def test_fake_matches_real_server_for_stream_without_usage_option(llama, fake, api):
    body = calls.text_request(api, COUNTING, 2, stream=True)
    body["stream_options"] = {"continuous_usage_stats": True}
    real, faked, _ = await ask_both(llama, fake, api, body)
    assert shape(faked) == shape(real)
    assert accounting(faked) == accounting(real)


@streamed_or_not
async def test_the_end_of_sequence_token_is_counted(llama, fake, stream):
    fake.words = ("Yes",)
    body = calls.text_request(CHAT, "Is ice cold?", 9, stream=stream, grammar='root ::= "Yes"')
    real, faked, usage = await ask_both(llama, fake, CHAT, body)
    assert accounting(faked) == accounting(real)
    assert fake.sent == usage.output == 2


@streamed_or_not
@pytest.mark.parametrize("api", [CHAT, COMPLETIONS])
async def test_fake_and_real_server_report_usage_of_one_choice(llama, fake, api, stream):
    body = calls.text_request(api, COUNTING, 3, stream=stream, n=2)
    real, faked, usage = await ask_both(llama, fake, api, body, task_count=2)
    # The order in which the choices take turns varies.
    assert sorted(map(str, map(shape, faked))) == sorted(map(str, map(shape, real)))
    assert find(faked, "usage") == find(real, "usage")
    assert find(real, "completion_tokens") == ([3, 3] if stream else [3])
    assert fake.sent == usage.output == 6


@streamed_or_not
@pytest.mark.parametrize("api", calls.CONVERSATION_APIS)
async def test_fake_matches_real_server_for_a_tool_call(llama, fake, api, stream):
    fake.tokens, fake.tool_calls = 0, (("get_weather", calls.CITY),)
    real, faked, _ = await ask_both(llama, fake, api, calls.tool_request(api, stream=stream))
    assert shape(faked) == shape(real)
    assert calls.output_text(faked[1:]) == calls.output_text(real[1:])


@pytest.mark.parametrize("field", ["max_completion_tokens", "max_output_tokens", "n_predict"])
async def test_fake_matches_real_server_on_token_cap_field_precedence(llama, fake, field):
    body = calls.text_request(CHAT, COUNTING, 2, **{field: 4})
    _, _, usage = await ask_both(llama, fake, CHAT, body)
    assert fake.sent == usage.output


@streamed_or_not
@pytest.mark.parametrize("api", APIS)
async def test_fake_matches_real_server_for_an_oversized_prompt(llama, fake, api, stream):
    body = calls.text_request(api, "cat " * CONTEXT_TOKENS, 3, stream=stream)
    real = await ask(llama, api, body)
    (fake.prompt_tokens,) = find(real, "n_prompt_tokens")
    assert await ask(fake, api, body) == real


@pytest.mark.parametrize("kind", ["real", "fake"])
async def test_counting_a_prompt_agrees_with_usage(llama, fake, kind):
    server, body = llama if kind == "real" else fake, calls.text_request(CHAT, COUNTING, 1)
    root = server.url.removesuffix("/v1")
    (prompt_tokens,) = find(await ask(server, CHAT, body), "prompt_tokens")
    counted = await ask(server, f"{MESSAGES}/count_tokens", body)
    assert counted == [200, {"input_tokens": prompt_tokens}]
    _, rendered = await ask(server, f"{root}/apply-template", body)
    text = {"content": rendered["prompt"], "add_special": True}
    assert len((await ask(server, f"{root}/tokenize", text))[1]["tokens"]) == prompt_tokens
    assert await ask(server, f"{root}/tokenize", body) == [200, {"tokens": []}]


@pytest.mark.parametrize("path", ["/v1/models", "/props"])
async def test_the_context_length_is_published(llama, fake, path):
    for server in (llama, fake):
        with calls.connect(server.url.removesuffix("/v1")) as client:
            response = await asyncio.to_thread(client.get, path)
        assert find(response.json(), "n_ctx") == [CONTEXT_TOKENS]


async def test_fake_matches_real_server_for_embeddings(embedding_server, fake):
    body = {"model": "mini", "input": ["a cat", "tax law"]}
    real = await ask(embedding_server, "embeddings", body)
    assert shape(await ask(fake, "embeddings", body)) == shape(real)
    body["input"], fake.prompt_tokens, fake.context = "cat " * 700, 702, 512
    assert await ask(fake, "embeddings", body) == await ask(embedding_server, "embeddings", body)


async def test_fake_matches_ollama_for_a_chat_that_exceeds_its_context(tmp_path):
    def observe(server):
        with calls.connect(server.url.removesuffix("/v1")) as client:
            events = documents(client.post("/v1/messages", json=body))
            counters = "/tokenize", "/v1/messages/count_tokens"
            statuses = [client.post(path, json=body).status_code for path in counters]
        guess, counted = find(events, "input_tokens")
        assert 0.9 * context < counted <= context
        return guess, statuses

    turns = [{"role": each, "content": "cat " * 10} for each in ("user", "assistant")] * 100
    body = calls.text_request(MESSAGES, "", 2, stream=True, messages=turns[:-1])
    context = ollama.CONTEXT_TOKENS
    with ollama.ollama_server(tmp_path, *free_addresses(1)) as server:
        real = observe(server)
    async with fake_model.running("ollama") as fake:
        fake.context = context
        assert await asyncio.to_thread(observe, fake) == real
