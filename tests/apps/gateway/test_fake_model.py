"""In every mode, the official SDKs can read the fake model server's responses."""

import anthropic
import openai
import pytest
from tests.apps.gateway import fake_model
from tests.apps.gateway.fake_model.modes import MODES

pytestmark = pytest.mark.thorough

HELLO = [{"role": "user", "content": "Hello to you"}]
CALLS = (("weather", {"city": "Oslo"}), ("tide", {"port": "Cork"}))
TEXT = "w0 w1 w2 w3 w4 "


def modes_with(api):
    return [name for name, mode in MODES.items() if api in mode.apis]


@pytest.fixture
async def model(mode):
    async with fake_model.running(mode) as model:
        model.reasoning, model.cached_tokens, model.tool_calls = 3, 2, CALLS
        yield model


@pytest.mark.parametrize("mode", MODES)
async def test_chat_usage_is_the_same_with_and_without_streaming(model):
    async with openai.AsyncOpenAI(base_url=model.url, api_key="k") as client:
        create = client.chat.completions.create
        whole = await create(model="m", messages=HELLO)
        options = {"include_usage": True}
        stream = await create(model="m", messages=HELLO, stream=True, stream_options=options)
        chunks = [chunk async for chunk in stream]
    deltas = [choice.delta for chunk in chunks for choice in chunk.choices]
    message, truth = whole.choices[0].message, model.asked[0]
    assert message.content == "".join(delta.content or "" for delta in deltas) == TEXT
    arguments = [call.function.arguments for delta in deltas for call in delta.tool_calls or ()]
    assert "".join(arguments) == "".join(call.function.arguments for call in message.tool_calls)
    assert chunks[-1].usage == whole.usage
    assert whole.usage.total_tokens == truth.prompt_tokens + truth.sent


@pytest.mark.parametrize("mode", modes_with("responses"))
async def test_responses_end_with_the_non_streaming_body(model):
    async with openai.AsyncOpenAI(base_url=model.url, api_key="k") as client:
        whole = await client.responses.create(model="m", input="Hello to you")
        stream = await client.responses.create(model="m", input="Hello to you", stream=True)
        events = [event async for event in stream]
    assert whole.output_text == TEXT
    assert whole.usage.output_tokens == model.asked[0].sent
    assert [event.item for event in events if event.type.endswith("item.done")] == whole.output
    assert events[-1].response.usage == whole.usage


@pytest.mark.parametrize("mode", modes_with("messages"))
async def test_a_messages_stream_adds_up_to_the_non_streaming_body(model):
    request = {"model": "m", "messages": HELLO, "max_tokens": 99}
    base_url = model.url.removesuffix("/v1")
    async with anthropic.AsyncAnthropic(base_url=base_url, api_key="k") as client:
        whole = await client.messages.create(**request)
        async with client.messages.stream(**request) as stream:
            streamed = await stream.get_final_message()
    for message in (whole, streamed):
        assert message.content[1].text == TEXT
        assert tuple((block.name, block.input) for block in message.content[2:]) == CALLS
    assert streamed.usage == whole.usage
    assert whole.usage.output_tokens == model.asked[0].sent


@pytest.mark.parametrize("mode", [name for name, mode in MODES.items() if mode.context_error])
async def test_a_long_prompt_is_refused(model):
    model.prompt_tokens, model.context = 5_000, 4_096
    async with openai.AsyncOpenAI(base_url=model.url, api_key="k") as client:
        with pytest.raises(openai.BadRequestError) as refusal:
            await client.chat.completions.create(model="m", messages=HELLO)
    assert "4096" in refusal.value.response.text
    assert model.sent == 0
