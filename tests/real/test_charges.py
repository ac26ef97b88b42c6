"""The ledger charges what llama-server's log says that it processed, times the price."""

import json
import socket
from itertools import islice
from urllib.parse import urlsplit

import pytest
from tests.real import calls
from tests.real.calls import APIS, CHAT, COMPLETIONS, COUNTING, MESSAGES, documents, find
from tests.real.llama import CONTEXT_TOKENS, Usage, total_usage, wait_for
from tests.real.shop import MAX_OUTPUT, cost_nano

pytestmark = pytest.mark.real
streamed_or_not = pytest.mark.parametrize("stream", [False, True], ids=["json", "stream"])


def buy(shop, llama, api, body, task_count=1):
    """Makes a call, checks that its charge is exact, and returns its events and true usage."""
    response = calls.post(shop.url, api, body, shop.api_key)
    assert response.status_code == 200, response.text
    events, charge = documents(response), shop.take_charge()
    assert not find(events, "error")
    tasks = llama.take_tasks(task_count)
    assert len(tasks) == task_count
    usage = total_usage(tasks)
    assert charge == cost_nano(usage), usage
    return events, usage


@streamed_or_not
@pytest.mark.parametrize("api", APIS)
def test_cold_and_cached_prompts_are_charged_exactly(shop, llama, api, stream):
    body = calls.text_request(api, f"{stream} {api}. {COUNTING}", 6, stream=stream)
    events, cold = buy(shop, llama, api, body)
    assert calls.output_text(events)
    assert cold.uncached > 4 * cold.cached  # the start of the chat template may be cached
    _, cached = buy(shop, llama, api, body)
    assert (cached.uncached, cached.prompt) == (1, cold.prompt)


@pytest.mark.parametrize("api", [CHAT, COMPLETIONS])
def test_stream_without_usage_option_is_charged_exactly(shop, llama, api):
    body = calls.text_request(api, COUNTING, 4, stream=True)
    del body["stream_options"]
    buy(shop, llama, api, body)


@pytest.mark.extended
@streamed_or_not
@pytest.mark.parametrize("api", calls.CONVERSATION_APIS)
def test_tool_call_is_charged_exactly(shop, llama, api, stream):
    events, _ = buy(shop, llama, api, calls.tool_request(api, stream=stream))
    assert set(find(events, "name")) == {"get_weather"}
    assert json.loads(calls.output_text(events)) == calls.CITY


@pytest.mark.extended
@streamed_or_not
@pytest.mark.parametrize("api", [CHAT, COMPLETIONS])
def test_two_choices_are_both_charged(shop, llama, api, stream):
    body = calls.text_request(api, COUNTING, 5, stream=stream, n=2)
    events, usage = buy(shop, llama, api, body, task_count=2)
    assert {choice["index"] for each in find(events, "choices") for choice in each} == {0, 1}
    assert usage.output == 10


@pytest.mark.extended
@streamed_or_not
def test_two_choices_ending_before_the_cap_are_charged_exactly(shop, llama, stream):
    """Their lengths cannot be inferred from the cap, from each other or from the chunks."""
    sampling = {"temperature": 2, "seed": 1, "grammar": 'root ::= [a-z]{2,12} " 🦩"'}
    body = calls.text_request(CHAT, "Say a word.", MAX_OUTPUT, stream=stream, n=2, **sampling)
    events, _ = buy(shop, llama, CHAT, body, task_count=2)
    assert find(events, "finish_reason") == ["stop", "stop"]


@pytest.mark.extended
@streamed_or_not
def test_two_prompts_in_one_request_are_both_charged(shop, llama, stream):
    body = calls.text_request(COMPLETIONS, [COUNTING, "Once upon"], 3, stream=stream)
    buy(shop, llama, COMPLETIONS, body, task_count=2)


def stop(shop, llama, api, body, event_count):
    """Disconnects after `event_count` events with output, or for 0 once the model has started."""
    content = json.dumps(body).encode()
    url = urlsplit(shop.url)
    head = (
        f"POST {url.path}/{api} HTTP/1.1\r\nHost: {url.netloc}\r\n"
        f"Authorization: Bearer {shop.api_key}\r\nContent-Type: application/json\r\n"
        f"Content-Length: {len(content)}\r\n\r\n"
    )
    with socket.create_connection((url.hostname, url.port), timeout=60) as connection:
        connection.sendall(head.encode() + content)
        if event_count:
            with connection.makefile(encoding="utf-8") as lines:
                events = map(calls.parse_event, lines)
                deltas = (event for event in events if find(event, "delta", "text"))
                assert len(list(islice(deltas, event_count))) == event_count
        else:
            wait_for(llama.has_new_task, "the model to start")


@pytest.mark.extended
@pytest.mark.parametrize("api", APIS)
def test_a_cached_call_that_is_stopped_at_any_point_costs_no_more_than_the_whole(shop, llama, api):
    text = "We count sheep. " * 40 + COUNTING
    buy(shop, llama, api, calls.text_request(api, text, 1))
    _, whole = buy(shop, llama, api, calls.text_request(api, text, 16))
    assert cost_nano(Usage(whole.prompt)) > 2 * cost_nano(whole)  # the discount matters
    for stream, event_count in ((False, 0), (True, 0), (True, 1), (True, 8), (True, 15)):
        stop(shop, llama, api, calls.text_request(api, text, 16, stream=stream), event_count)
        assert event_count <= shop.take_charge() <= cost_nano(whole), (stream, event_count)
        llama.take_tasks()


@pytest.mark.extended
@streamed_or_not
@pytest.mark.parametrize("api", APIS)
def test_cancelled_call_costs_at_most_prompt_plus_generated_tokens(shop, llama, api, stream):
    text = f"Task for {api}, {stream}: write a long essay on the history of Rome.\n\nRome was"
    stop(
        shop,
        llama,
        api,
        calls.text_request(api, text, 1_000, stream=stream, model="long"),
        5 * stream,
    )
    charge = shop.take_charge()
    cancelled = llama.take_tasks()[0]  # later ones are the gateway's, to count the prompt
    assert cancelled.output is None, "The server was not stopped."

    calls.post(llama.url, api, calls.text_request(api, text, 1))
    prompt = total_usage(llama.take_tasks()).prompt
    generated = max(0, cancelled.context + 1 - prompt)
    assert charge <= cost_nano(Usage(prompt, 0, generated)), (prompt, generated)
    assert bool(charge) == stream


@pytest.mark.extended
@streamed_or_not
@pytest.mark.parametrize("api", APIS)
def test_a_prompt_that_is_too_long_is_refused_and_free(shop, api, stream):
    body = calls.text_request(api, "cat " * CONTEXT_TOKENS, 3, stream=stream)
    response = calls.post(shop.url, api, body, shop.api_key)
    assert response.status_code == 400, response.text
    if api == MESSAGES:
        assert find(response.json(), "type") == ["error", "invalid_request_error"]
    else:
        assert response.json()["error"]["code"] == "context_length_exceeded"
    assert shop.take_charge() == 0


def test_counting_tokens_is_free_and_agrees_with_the_charge(shop, llama):
    body = calls.tool_request(MESSAGES, stream=False)
    request = {name: body[name] for name in ("model", "messages", "tools")}
    response = calls.post(shop.url, f"{MESSAGES}/count_tokens", request, shop.api_key)
    assert shop.take_charge() == 0
    _, usage = buy(shop, llama, MESSAGES, body | {"max_tokens": 1})
    assert response.json()["input_tokens"] == usage.prompt


@pytest.mark.parametrize("encoding", ["float", "base64"])
def test_embeddings_are_charged_by_input_tokens(shop, embedding_server, encoding):
    embedding_server.take_tasks(0)
    body = {"model": "mini", "input": ["a cat", "the law of taxes"], "encoding_format": encoding}
    response = calls.post(shop.url, "embeddings", body, shop.api_key)
    assert response.status_code == 200, response.text
    tokens = sum(task.context for task in embedding_server.take_tasks(2))
    assert shop.take_charge() == cost_nano(Usage(tokens))
    direct = calls.post(embedding_server.url, "embeddings", body)
    sizes = [list(map(len, find(each.json(), "embedding"))) for each in (response, direct)]
    assert sizes[0] == sizes[1]


def test_an_embedding_input_that_is_too_long_is_the_clients_error_and_free(shop):
    body = {"model": "mini", "input": "cat " * 700}
    response = calls.post(shop.url, "embeddings", body, shop.api_key)
    assert response.status_code == 400, response.text  # llama-server says 500, which clients retry
    assert shop.take_charge() == 0
