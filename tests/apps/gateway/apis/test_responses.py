"""Paid calls to the Responses API, with the real `openai` package."""

from typing import Any

import openai
import pytest
from pydantic import BaseModel
from tests.apps.gateway.conftest import INPUT, OUTPUT, Place
from tests.apps.gateway.fake_model import PROMPT_TOKENS
from tests.apps.gateway.waiting import until

from tallystick_gateway import Gateway, limits
from tallystick_ledger.records import Reserve

COST = PROMPT_TOKENS * INPUT + 5 * OUTPUT
CALL = {"type": "function_call", "call_id": "c", "name": "f", "arguments": "{}"}
RESULT = {"type": "function_call_output", "call_id": "c", "output": "20 degrees"}


class Found(BaseModel):
    city: str


@pytest.mark.thorough
async def test_non_streaming_response_includes_its_cost(place: Place) -> None:
    given: Any = [{"role": "user", "content": "Hello!"}, CALL, RESULT]
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        answer = await client.responses.create(model="m-small", input=given, instructions="Be kind")
    assert answer.output_text == "w0 w1 w2 w3 w4 "
    assert answer.usage is not None
    assert (answer.usage.input_tokens, answer.usage.output_tokens) == (PROMPT_TOKENS, 5)
    assert (answer.usage.cost, answer.tallystick["cost"]) == (COST / 1_000, f"{COST / 1_000} TOKEN")
    assert (place.earned, place.held) == (COST, 0)
    (asked,) = place.model.asked
    assert (asked.body["store"], asked.body["max_output_tokens"]) == (False, 100)


@pytest.mark.thorough
async def test_stream_reports_cost_in_its_last_event(place: Place) -> None:
    async with (
        Gateway(place.settings()) as gateway,
        place.client(gateway) as client,
        client.responses.stream(model="m-small", input="Hello!") as stream,
    ):
        events = [event async for event in stream]
        answer = await stream.get_final_response()
    assert events[0].type == "response.created"
    assert sum(event.type == "response.output_text.delta" for event in events) == 5
    assert (answer.output_text, answer.tallystick["receipt"] > 0) == ("w0 w1 w2 w3 w4 ", True)
    assert place.earned == COST


@pytest.mark.thorough
async def test_conversation_continues_with_sdk_response_objects(place: Place) -> None:
    place.model.words = ('{"city": ', '"Oslo"}')
    given: list[Any] = []
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        for _ in range(2):
            given.append({"role": "user", "content": "Where?"})
            answer = await client.responses.parse(model="m-small", input=given, text_format=Found)
            assert answer.output_parsed == Found(city="Oslo")
            given += answer.output
    assert [made for _, made, _ in place.charged] == [2, 2]


@pytest.mark.thorough
async def test_disconnected_client_pays_for_generated_tokens(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "DRAIN_S", 0.1)  # the server sends nothing more
    place.model.tokens, place.model.stops_at = 100, 20
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        stream = await client.responses.create(model="m-small", input="Hello!", stream=True)
        read = 0
        async for event in stream:
            read += event.type == "response.output_text.delta"
            if read == 20:
                break
        await stream.close()
        with pytest.raises(openai.APITimeoutError):
            await client.responses.create(model="m-small", input="Hello!", timeout=0.5)
        await until(lambda: len(place.charged) == 2)
    assert [made for _, made, _ in place.charged] == [20, 0]


async def test_truncated_response_fails_and_charges_delivered_tokens(place: Place) -> None:
    place.model.breaks_after = 3
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        with pytest.raises(openai.InternalServerError, match="ended before"):
            await client.responses.create(model="m-small", input="Hello!")
        stream = await client.responses.create(model="m-small", input="Hello!", stream=True)
        with pytest.raises(openai.APIError, match="ended before"):
            _ = [event async for event in stream]
    assert [made for _, made, _ in place.charged] == [3]


async def test_failure_before_any_output_is_free(place: Place) -> None:
    created = b'data: {"type": "response.created", "response": {}}\n\ndata: '
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        for last in (b'{"type": "response.failed", "response": {"usage": null}}', b"[DONE]"):
            place.model.raw = created + last + b"\n\n"
            with pytest.raises(openai.InternalServerError) as caught:
                await client.responses.create(model="m-small", input="Hello!")
            assert caught.value.status_code == 502
    assert (place.earned, place.held) == (0, 0)


async def test_request_with_unbounded_cost_is_rejected(place: Place) -> None:
    image = {"type": "input_image", "image_url": "data:image/png;base64,AA"}
    odd: list[dict[str, Any]] = [
        {"previous_response_id": "resp_1"},
        {"conversation": "conv_1"},
        {"prompt": {"id": "p"}},
        {"background": True},
        {"service_tier": "priority"},
        {"reasoning": {"mode": "pro"}},
        {"reasoning": 5},
        {"tools": [{"type": "web_search"}], "tool_choice": "required"},
        {"max_output_tokens": 0},
        {"input": []},
        {"input": 5},
        {"input": ["x"]},
        {"input": [{"type": "item_reference", "id": "msg_1"}]},
        {"input": [{"type": [], "role": "user"}]},
        {"input": [{"content": "x"}]},
        {"input": [{"role": "user", "content": 5}]},
        {"input": [{"role": "user", "content": [{"type": "input_file", "file_id": "f"}]}]},
        {"input": [{"role": "user", "content": [{"type": "input_text"}, 5]}]},
        {"input": [{"role": "user", "content": [image]}]},
        {"input": [RESULT | {"output": [image]}]},
    ]
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        for fields in odd:
            body = {"input": "Hello!"} | fields
            with pytest.raises(openai.BadRequestError):
                await client.responses.create(model="m-small", extra_body=body)
        await client.responses.create(model="m-small", input="x", extra_body={"prompt": None})
    assert len(place.sent(Reserve)) == 1
