"""Calls through the real `openai` package are charged for what the model server sent."""

import pytest
from tests.apps.gateway.calls.prompts import HELLO
from tests.apps.gateway.conftest import INPUT, OUTPUT, Place
from tests.apps.gateway.fake_model import PROMPT_TOKENS

from tallystick_gateway import Gateway, limits


async def test_stream_is_charged_for_its_usage(place: Place) -> None:
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        stream = await client.chat.completions.create(
            model="m-small", messages=HELLO, stream=True, stream_options={"include_usage": True}
        )
        chunks = [chunk async for chunk in stream]
    text = "".join(each.choices[0].delta.content or "" for each in chunks if each.choices)
    assert text == "w0 w1 w2 w3 w4 "
    last = chunks[-1]
    cost = PROMPT_TOKENS * INPUT + 5 * OUTPUT
    assert last.usage is not None
    assert (last.usage.prompt_tokens, last.usage.completion_tokens) == (PROMPT_TOKENS, 5)
    assert last.usage.cost == cost / 1_000
    assert place.earned == cost
    assert place.held == 0


async def test_non_streaming_response_is_assembled_with_its_cost(place: Place) -> None:
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        answer = await client.chat.completions.create(model="m-small", messages=HELLO, n=2)
        assert [each.id for each in (await client.models.list()).data] == ["m-small"]
    assert [each.message.content for each in answer.choices] == ["w0 w1 w2 w3 w4 "] * 2
    assert answer.choices[0].finish_reason == "stop"
    assert place.earned == PROMPT_TOKENS * INPUT + 10 * OUTPUT
    assert answer.tallystick["cost"] == "0.094 TOKEN"


@pytest.mark.thorough
async def test_receipt_header_is_omitted_until_the_receipt_arrives(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "RECEIPT_WAIT_S", 0)
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        raw = client.chat.completions.with_raw_response
        answer = await raw.create(model="m-small", messages=HELLO)
    assert answer.headers["x-tallystick-cost"] == "0.054 TOKEN"
    assert "x-tallystick-receipt" not in answer.headers
