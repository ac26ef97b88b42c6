"""Streams that end without `[DONE]`."""

import asyncio
import json

import openai
import pytest
from tests.apps.gateway.conftest import HELLO, INPUT, OUTPUT

from tallystick_gateway import Gateway
from tallystick_gateway.apis.upstream_errors import interrupted_response

CHOICE = {"index": 0, "delta": {"content": "Hi"}}
USAGE = {"prompt_tokens": 7, "completion_tokens": 3, "total_tokens": 10}


def event(**fields):
    return b"data: %s\n\n" % json.dumps(fields).encode()


async def test_a_malformed_http_chunk_ends_the_call_at_once(place):
    async def garble(reader, writer):
        if (await reader.readuntil(b"\r\n\r\n")).startswith(b"POST /v1/chat"):
            data = event(choices=[CHOICE])
            writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
            writer.write(b"%x\r\n%s\r\n" % (len(data), data))
            await has_output.wait()
            writer.write(b"no size\r\n")
            await reader.read()
        writer.close()

    has_output = asyncio.Event()
    async with await asyncio.start_server(garble, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/v1"
        async with Gateway(place.settings({"upstream": url, "answer_timeout_s": 20})) as gateway:
            body = {"model": "m-small", "messages": HELLO, "stream": True}
            async with place.client(gateway) as client:
                stream = await client.chat.completions.create(**body)
                await anext(stream)
                has_output.set()
                with pytest.raises(openai.APIError) as caught:
                    await anext(stream)
    assert caught.value.code == interrupted_response().code


async def test_a_server_that_ignores_n_is_paid_for_its_one_choice(place):
    """`transformers serve` does so."""
    last = {"index": 0, "delta": {}, "finish_reason": "stop"}
    place.model.raw = event(choices=[CHOICE]) + event(choices=[last], usage=USAGE)
    async with Gateway(place.settings()) as gateway:
        reply = await place.chat(gateway, n=2)
    assert [each["message"]["content"] for each in reply.json["choices"]] == ["Hi"]
    assert place.earned == 7 * INPUT + 3 * OUTPUT


@pytest.mark.parametrize(
    ("prompts", "reason", "usage"), [(1, None, USAGE), (1, "stop", None), (2, "stop", USAGE)]
)
async def test_a_missing_finish_reason_count_or_prompt_is_a_failure(place, prompts, reason, usage):
    choice = {"index": 0, "text": "Hi", "finish_reason": reason}
    place.model.raw = event(choices=[choice], usage=usage)
    async with Gateway(place.settings()) as gateway:
        reply = await place.post(gateway, "completions", {"prompt": ["Hello"] * prompts, "n": 2})
    assert (reply.json["error"]["code"], place.earned) == (interrupted_response().code, 0)
