"""An unfinished call costs no more than the finished one, on Ollama and on llama.cpp.

Each row makes a call twice, once to its end and once cut short. The rows cover each pair of values.
`pytest -s` prints the two charges.
"""

import itertools
import signal
import string
import time
from contextlib import ExitStack, suppress

import httpx
import pytest
from tests.real import calls
from tests.real.calls import CHAT, MESSAGES, RESPONSES
from tests.real.interruptible_shop import (
    CAP,
    GATEWAY,
    LLAMA,
    OLLAMA,
    OUTPUT_MODULUS,
    USUAL_PRICES,
    WITH_CACHE_PRICE,
    InterruptibleShop,
    model_of,
)
from tests.tiers import first_in_ci

pytestmark = pytest.mark.real
FITS, EXCEEDS, REPEATED = "fits", "exceeds the context", "repeated"
IDLE, BUSY = "idle", "busy"
TOKENIZER, NONE = "tokenizer", "no tokenizer"
LEAVES, SERVER_STOPS = "client leaves", "server stops"
GATEWAY_STOPS, GATEWAY_DIES = "gateway stops", "gateway dies"
ROWS = [
    (LLAMA, MESSAGES, FITS, IDLE, NONE, LEAVES),
    (OLLAMA, MESSAGES, FITS, IDLE, NONE, LEAVES),
    (OLLAMA, MESSAGES, EXCEEDS, BUSY, TOKENIZER, LEAVES),
    (OLLAMA, MESSAGES, EXCEEDS, IDLE, NONE, GATEWAY_STOPS),
    (OLLAMA, MESSAGES, EXCEEDS, IDLE, TOKENIZER, GATEWAY_DIES),
    (OLLAMA, MESSAGES, FITS, BUSY, NONE, SERVER_STOPS),
    (OLLAMA, CHAT, EXCEEDS, IDLE, TOKENIZER, LEAVES),
    (OLLAMA, CHAT, EXCEEDS, BUSY, NONE, LEAVES),
    (OLLAMA, CHAT, EXCEEDS, BUSY, NONE, GATEWAY_DIES),
    (OLLAMA, CHAT, FITS, IDLE, TOKENIZER, SERVER_STOPS),
    (OLLAMA, CHAT, REPEATED, IDLE, NONE, GATEWAY_STOPS),
    (OLLAMA, RESPONSES, EXCEEDS, IDLE, NONE, SERVER_STOPS),
    (OLLAMA, RESPONSES, EXCEEDS, BUSY, TOKENIZER, GATEWAY_STOPS),
    (OLLAMA, RESPONSES, REPEATED, IDLE, TOKENIZER, LEAVES),
    (OLLAMA, RESPONSES, FITS, IDLE, NONE, GATEWAY_DIES),
    (LLAMA, CHAT, EXCEEDS, IDLE, NONE, LEAVES),
    (LLAMA, CHAT, REPEATED, BUSY, NONE, LEAVES),
    (LLAMA, CHAT, REPEATED, IDLE, TOKENIZER, GATEWAY_DIES),
    (LLAMA, MESSAGES, REPEATED, BUSY, TOKENIZER, SERVER_STOPS),
    (LLAMA, RESPONSES, REPEATED, IDLE, NONE, SERVER_STOPS),
    (LLAMA, RESPONSES, FITS, BUSY, TOKENIZER, GATEWAY_STOPS),
]
SENTENCES = (
    "The river runs past the old mill, and the children walk along its bank after school.",
    "In the morning the baker opens her shop, and the smell of fresh bread fills the street.",
    "Many people in the town keep a small garden behind the house, with beans and apple trees.",
)
STORY = {"role": "user", "content": "Write a very long story about this town."}
_LETTERS = itertools.cycle(string.ascii_uppercase)
OTHER_CUSTOMERS = {"model": "smol", "messages": [STORY], "max_tokens": CAP, "temperature": 0}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with ExitStack() as stack:
        yield InterruptibleShop(tmp_path_factory.mktemp("unfinished"), stack)


def request(server, api, prompt, tokenizer):
    """Returns a chat of about 400 tokens, or of 3,500 if it exceeds the context."""
    turns = zip(itertools.cycle(("user", "assistant")), itertools.cycle(SENTENCES))
    earlier = itertools.islice(turns, 150 if prompt == EXCEEDS else 16)
    chat = [*({"role": role, "content": text} for role, text in earlier), STORY]
    fields = {"model": model_of(server, has_tokenizer=tokenizer == TOKENIZER), "temperature": 0}
    fields["input" if api == RESPONSES else "messages"] = chat
    if server == LLAMA:
        fields["ignore_eos"] = True
        if prompt == FITS:  # a new first word, so that the server's cache does not have it
            chat[0]["content"] = f"{next(_LETTERS)}. {chat[0]['content']}"
    # Ollama must go on for longer than the gateway waits for the usage of a cancelled call.
    cap = CAP if server == OLLAMA else 200
    return calls.text_request(api, "", cap, stream=True) | fields


def finish(shop, api, body):
    calls.post(shop.gateway.url, api, body, shop.gateway.api_key)
    return shop.gateway.take_charge()


def cut_short(shop, server, api, body, load, end):
    with ExitStack() as stack:
        client = stack.enter_context(calls.connect(shop.gateway.url, shop.gateway.api_key))
        response = stack.enter_context(client.stream("POST", api, json=body))
        lines = response.iter_lines()
        has_output = any(calls.find(calls.parse_event(each), "delta") for each in lines)
        if load == BUSY:
            stack.enter_context(shop.busy(server, OTHER_CUSTOMERS))
        if has_output and end != LEAVES:
            # After SIGTERM, llama-server would serve its running calls to their end.
            is_killed = end == GATEWAY_DIES or (server, end) == (LLAMA, SERVER_STOPS)
            how = signal.SIGKILL if is_killed else signal.SIGTERM
            with (
                shop.stopping(server if end == SERVER_STOPS else GATEWAY, how),
                suppress(httpx.TransportError),
            ):
                for _ in lines:
                    pass
            shop.start(GATEWAY)
        response.close()
        return shop.gateway.take_charge()


def test_the_rows_cover_each_pair():
    values = [{*column} for column in zip(*ROWS, strict=True)]
    wanted = {x for a, b in itertools.combinations(values, 2) for x in itertools.product(a, b)}
    assert wanted == {pair for row in ROWS for pair in itertools.combinations(row, 2)}


@pytest.mark.parametrize(("server", "api", "prompt", "load", "tokenizer", "end"), first_in_ci(ROWS))
def test_an_unfinished_call_costs_no_more(shop, server, api, prompt, load, tokenizer, end):
    shop.start(server)
    shop.start(GATEWAY)
    body = request(server, api, prompt, tokenizer)
    if prompt == REPEATED:
        finish(shop, api, body | {"max_output_tokens" if api == RESPONSES else "max_tokens": 1})
    finished = finish(shop, api, body)
    unfinished = cut_short(shop, server, api, request(server, api, prompt, tokenizer), load, end)
    print(f"\nfinished {finished:,}, unfinished {unfinished:,}: {unfinished / (finished or 1):.2f}")
    if (server, prompt) == (LLAMA, EXCEEDS):  # it refuses the prompt
        assert finished == unfinished == 0
        return
    if (server, end) != (LLAMA, LEAVES):  # there the gateway reads on for the cache hit
        assert unfinished % OUTPUT_MODULUS < finished % OUTPUT_MODULUS, "it was not cut short"
    assert unfinished <= finished
    if (server, load, end) == (LLAMA, IDLE, LEAVES):  # there the prompt is always counted
        assert unfinished >= finished * 0.7


def turns_of(*texts):
    roles = itertools.cycle(("user", "assistant"))
    return [{"role": role, "content": text} for role, text in zip(roles, texts, strict=False)]


DOCUMENT = [*turns_of(" ".join(SENTENCES) * 200, "I have read it."), STORY]
PADDED = [*turns_of(*["Yes." + " " * 200] * 40), STORY]
DIGITS = turns_of("1234567890" * 30 + STORY["content"])
LONG_DIGITS = turns_of("9876543210" * 160)
REPETITION = [DOCUMENT[0], *turns_of("0" * 80)]
QUEUED, TIMES_OUT = "leaves before any output", "three timeouts"


def give_up(shop, body, attempts):
    """Leaves each attempt before any output, and returns the highest charge."""
    charges = []
    for _ in range(attempts):
        with (
            calls.connect(shop.gateway.url, shop.gateway.api_key) as client,
            pytest.raises(httpx.ReadTimeout),
            client.stream("POST", CHAT, json=body, timeout=0.5) as response,
        ):
            response.read()
        charges.append(shop.gateway.take_charge())
    return max(charges)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("server", "prices", "messages", "load", "end"),
    [
        pytest.param(OLLAMA, USUAL_PRICES, DOCUMENT, IDLE, LEAVES, id="document"),
        pytest.param(OLLAMA, USUAL_PRICES, DOCUMENT, BUSY, LEAVES, id="document, busy"),
        pytest.param(OLLAMA, USUAL_PRICES, DOCUMENT, BUSY, QUEUED, id="document, queued"),
        pytest.param(OLLAMA, USUAL_PRICES, PADDED, BUSY, QUEUED, id="padded, queued"),
        pytest.param(OLLAMA, USUAL_PRICES, DOCUMENT, IDLE, SERVER_STOPS, id="document, stopped"),
        pytest.param(OLLAMA, USUAL_PRICES, DOCUMENT, IDLE, TIMES_OUT, id="Ollama, timeouts"),
        pytest.param(LLAMA, USUAL_PRICES, [STORY], IDLE, TIMES_OUT, id="llama.cpp, timeouts"),
        pytest.param(LLAMA, USUAL_PRICES, [STORY], BUSY, LEAVES, id="llama.cpp, busy"),
        pytest.param(LLAMA, USUAL_PRICES, LONG_DIGITS, IDLE, QUEUED, id="llama.cpp, prefill"),
        pytest.param(LLAMA, WITH_CACHE_PRICE, DIGITS, IDLE, LEAVES, id="llama.cpp, digits"),
    ],
)
def test_nor_does_it_if_output_is_expensive(shop, server, prices, messages, load, end):
    shop.start(server)
    shop.start(GATEWAY)
    body = {"model": f"{server}, {prices}", "messages": messages, "temperature": 0}
    body |= {"max_tokens": 200, "stream": end != TIMES_OUT, "ignore_eos": server == LLAMA}
    if end in {QUEUED, TIMES_OUT}:
        with shop.busy(server, OTHER_CUSTOMERS) if load == BUSY else ExitStack():
            time.sleep(load == BUSY)  # for the other calls to take the slot
            unfinished = give_up(shop, body, 3 if end == TIMES_OUT else 1)
        assert unfinished == 0
    else:
        unfinished = cut_short(shop, server, CHAT, body, load, end)
        assert unfinished > 0
    shop.start(server)
    finished = finish(shop, CHAT, body)
    print(f"\nfinished {finished:,}, unfinished {unfinished:,}")
    assert unfinished <= finished


@pytest.mark.extended
@pytest.mark.parametrize("is_stream", [False, True])
def test_a_repetition_does_not_pay_for_a_dropped_document(shop, is_stream):
    shop.start(OLLAMA)
    shop.start(GATEWAY)
    body = {"model": f"{OLLAMA}, {USUAL_PRICES}", "messages": REPETITION, "temperature": 0}
    body["frequency_penalty"] = -2
    # Ollama gives up after the 31st equal token, so this call has one token less.
    finished = finish(shop, CHAT, body | {"max_tokens": 30}) + 15_000
    fields = body | {"max_tokens": 200, "stream": is_stream}
    assert "estimated" in calls.post(shop.gateway.url, CHAT, fields, shop.gateway.api_key).text
    unfinished = shop.gateway.take_charge()
    print(f"\nfinished {finished:,}, unfinished {unfinished:,}")
    assert 0 < unfinished <= finished
