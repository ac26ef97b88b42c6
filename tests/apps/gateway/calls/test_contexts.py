"""Nobody pays for messages that a server has dropped.

The chat has 41 messages of 11 words with their roles, of which the fake Ollama reads the last nine.
"""

import aiohttp
import pytest
from tests.apps.gateway.conftest import MODEL
from tests.apps.gateway.upstreams.small_tokenizer import write_tokenizer
from tests.apps.gateway.waiting import until

from tallystick import Meter
from tallystick_gateway import Gateway, Route, limits
from tallystick_gateway.apis import APIS
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.upstreams.estimates import Estimator, new_tracker

CHAT, RESPONSES, MESSAGES = "chat/completions", "responses", "messages"
CONTEXT, READ, WORDS = 105, 99, 451
TURNS = [{"role": ("user", "assistant")[x % 2], "content": "rivers " * 10} for x in range(41)]
GUESS = 783  # Ollama's: a quarter of 2,870 bytes of text and 264 of roles


async def cancelled_prompt(place, api, route=(), *, is_busy):
    """Returns the prompt in the journal during a stream, and the one charged after a disconnect."""
    place.model.stops_at = 3
    body = {"input" if api == RESPONSES else "messages": TURNS, "max_tokens": 50, "stream": True}
    settings = place.settings({"running_usage": False, **dict(route)})
    async with (
        Gateway(settings) as gateway,
        aiohttp.ClientSession(headers={"x-api-key": place.api_key}) as http,
    ):
        response = await http.post(f"{gateway.url}/{api}", json=MODEL | body)
        while b"w2" not in await response.content.readline():
            pass
        (journaled,) = Journal(place.directory / "journal").open_holds.values()
        place.model.is_busy = is_busy
        response.close()
        await until(lambda: not place.held)
    return journaled.used.usage[Meter.INPUT], place.charged[-1][0]


@pytest.fixture
def ollama(place, monkeypatch):
    monkeypatch.setattr(limits, "DRAIN_S", 0)
    vars(place.model).update(mode="ollama", context=CONTEXT)
    return place


@pytest.mark.parametrize(
    ("api", "has_tokenizer", "is_busy", "charged"),
    [
        (CHAT, True, False, READ),
        (MESSAGES, False, False, READ),
        (MESSAGES, True, True, 0),
        (RESPONSES, False, True, 0),
    ],
)
async def test_ollama_is_not_paid_for_dropped_messages(
    ollama, monkeypatch, tmp_path, api, has_tokenizer, is_busy, charged
):
    monkeypatch.setattr(limits, "MAX_COUNT_TIMEOUT_S", 0.02 if is_busy else 60)
    monkeypatch.setattr(limits, "COUNT_TIMEOUT_S", 60)
    write_tokenizer(tmp_path)
    route = {"tokenizer": str(tmp_path)} if has_tokenizer else {}
    assert await cancelled_prompt(ollama, api, route, is_busy=is_busy) == (0, charged)


async def test_ollama_counts_a_prompt_that_fits_better_than_the_tokenizer(ollama, tmp_path):
    ollama.model.context = 9_999
    write_tokenizer(tmp_path)
    route = {"tokenizer": str(tmp_path)}
    assert (await cancelled_prompt(ollama, MESSAGES, route, is_busy=False))[1] == WORDS


async def test_ollamas_guess_reaches_the_client_but_not_the_bill(ollama):
    async with Gateway(ollama.settings()) as gateway:
        body = {"messages": TURNS, "max_tokens": 50, "stream": True}
        events = (await ollama.post(gateway, MESSAGES, body)).events
    assert events[0]["message"]["usage"]["input_tokens"] == GUESS
    assert (events[-2]["usage"]["input_tokens"], ollama.charged[0][0]) == (READ, READ)


async def test_ollama_is_asked_for_a_prompt_that_its_response_leaves_out(ollama):
    ollama.model.usage = dict.fromkeys(("prompt_tokens", "completion_tokens", "total_tokens"), 0)
    generate = ollama.model._generate

    def only_once(*arguments):
        ollama.model.usage = {} if len(ollama.model.asked) > 1 else ollama.model.usage
        return generate(*arguments)

    ollama.model._generate = only_once
    async with Gateway(ollama.settings({"running_usage": False})) as gateway:
        await ollama.chat(gateway, messages=TURNS, stream=True)
    assert ollama.charged[0][0] == READ


def request_for(api=CHAT, context=None, **fields):
    route = Route(upstream="http://127.0.0.1:1/v1", max_output=9 * APIS[api].generates)
    route = route.model_copy(update={"context_length": context})
    return APIS[api].parse({"model": "m"} | (fields or {"messages": TURNS}), {"m": route})


@pytest.mark.parametrize(
    ("api", "fields", "tokens", "capped"),
    [
        ("embeddings", {"input": ["x" * 360] * 3}, 240, 240),
        ("completions", {"prompt": [[1] * 150, [1] * 150]}, 300, 200),
        ("rerank", {"query": "x", "documents": ["x" * 900] * 2}, 400, 200),
        (CHAT, {"messages": TURNS, "n": 3}, 700, 100),
    ],
)
async def test_each_prompt_of_a_request_has_its_own_context(api, fields, tokens, capped):
    request = request_for(api, 100, **fields)
    estimator = Estimator(request, None, None)
    assert await estimator.estimate_prompt(new_tracker(request, tokens)) == capped
