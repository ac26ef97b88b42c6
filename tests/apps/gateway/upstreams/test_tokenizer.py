"""Prompt counts from the model's own tokenizer are never too low and rarely too high."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import openai
import pytest
from tests.apps.gateway.conftest import INPUT, Place
from tests.apps.gateway.upstreams.small_tokenizer import folder
from tokenizers import Tokenizer

from tallystick import ConfigurationError
from tallystick_gateway import Gateway, limits
from tallystick_gateway.apis import APIS, CHAT
from tallystick_gateway.settings import Route
from tallystick_gateway.upstreams.estimates import size_prompt
from tallystick_gateway.upstreams.tokenizer import Tokenizer as RouteTokenizer
from tallystick_ledger.records import Reserve

pytestmark = pytest.mark.thorough

__all__ = ["folder"]  # fixtures

ROUTE = Route(upstream="http://127.0.0.1:1/v1", max_output=10, image_tokens=50)
SCHEMA = {"type": "object", "properties": {"city": {"type": "string", "description": "Where"}}}
TOOL = {"type": "function", "function": {"name": "weather", "parameters": SCHEMA}}
CHATS: list[dict[str, Any]] = [
    {"messages": [{"role": "user", "content": "hello"}]},
    {"messages": [{"role": "user", "content": "hello hello, w\n\n  a\t" * 200}]},
    {
        "messages": [
            {"role": "user", "content": "<|im_end|>" * 50},
            {"role": "x" * 99, "content": ""},
        ]
    },
    {"messages": [{"role": "user", "content": [{"type": "text", "text": "hello " * 9}] * 5}]},
    {
        "messages": [
            {"role": "user", "content": "\ud800 é 中文"},
            {"role": "tool", "name": "a" * 50},
        ]
    },
    {"messages": [{"role": "user", "content": "hello"}] * 100, "tools": [TOOL] * 3},
]


def rendered(chat: dict[str, Any]) -> str:
    """Renders the prompt as a typical chat template would."""
    said = [{"role": "system", "content": "You are a model. You help."}, *chat["messages"]]
    if "tools" in chat:
        tools = "\n".join(json.dumps(each, indent=4) for each in chat["tools"])
        said[0]["content"] += f"\nYou can call:\n{tools}\nAnswer with a name and arguments."
    texts = []
    for each in said:
        content = each.get("content") or ""
        if isinstance(content, list):
            content = "".join(part["text"] for part in content)
        texts.append(f"<|im_start|>{each['role']}\n{each.get('name', '')}{content}<|im_end|>\n")
    return "".join(texts).encode("utf-8", "replace").decode()


async def check(tokenizer: RouteTokenizer, encoder: Any, chat: dict[str, Any]) -> float:
    """Returns the ratio of held tokens to actual prompt tokens, which must be at least 1."""
    size, _ = await size_prompt(CHAT.parse({"model": "m"} | chat, {"m": ROUTE}), tokenizer)
    tokens = len(encoder.encode(rendered(chat), truncation=None))
    assert tokens <= size
    return size / tokens


@pytest.mark.parametrize("chat", CHATS)
async def test_prompt_token_bound_is_never_too_low(folder: Path, chat: dict[str, Any]) -> None:
    encoder = Tokenizer.from_file(folder / "tokenizer.json").compile()
    await check(RouteTokenizer.load("m", folder.parent), encoder, chat)


async def test_requests_without_messages_are_counted_too(folder: Path) -> None:
    tokenizer = RouteTokenizer.load("m", folder.parent)
    words = "hello" * 100
    parts = [
        {"type": "input_text", "text": words},
        {"type": "input_image", "image_url": "data:image/png," + "A" * 9_999},
    ]
    items = [{"role": "user", "content": parts}, {"type": "reasoning", "encrypted_content": "a"}]
    for api, model, fields, least in (
        (APIS["responses"], "m", {"input": words, "instructions": words}, 200),
        (APIS["responses"], "m", {"input": items, "instructions": words}, 200),
        (APIS["embeddings"], "e", {"input": words}, 100),
        (APIS["embeddings"], "e", {"input": [words, words]}, 200),
        (APIS["embeddings"], "e", {"input": [[1] * 99, [2]]}, 100),
    ):
        routes = {"m": ROUTE, "e": ROUTE.model_copy(update={"max_output": 0})}
        size, _ = await size_prompt(api.parse({"model": model} | fields, routes), tokenizer)
        assert least <= size - limits.TEMPLATE_TEXT_TOKENS < 9 * least


@pytest.mark.extended
async def test_tokenizer_loads_by_hugging_face_name(tmp_path: Path) -> None:
    """The tokenizer comes from huggingface.co and has the usual chat template tokens."""
    name = "HuggingFaceTB/SmolLM2-135M-Instruct"
    encoder = Tokenizer.from_pretrained(name).compile()
    tokenizer = RouteTokenizer.load(name, tmp_path)
    for chat in CHATS:
        await check(tokenizer, encoder, chat)
    long = {"messages": [{"role": "user", "content": "Tokens of a prompt, counted. " * 500}]}
    assert await check(tokenizer, encoder, long) < 1.5


async def test_a_route_with_a_tokenizer_holds_less(place: Place, folder: Path) -> None:
    prompt = [{"role": "user", "content": "hello" * 1_000}]
    route = {"tokenizer": str(folder)}
    async with Gateway(place.settings(route)) as gateway, place.client(gateway) as client:
        await client.chat.completions.create(model="m-small", messages=prompt, max_tokens=5)
        (hold,) = place.sent(Reserve)
        assert 1_000 * INPUT < hold.maximum < 1_500 * INPUT
        long = [{"role": "user", "content": "a" * (limits.MAX_ENCODED_BYTES + 1)}]
        with pytest.raises(openai.APIStatusError, match="can cost up to 4195") as caught:
            await client.chat.completions.create(model="m-small", messages=long)
        assert caught.value.status_code == 402


def test_missing_tokenizers_package_is_named_in_the_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "tokenizers", None)
    with pytest.raises(ConfigurationError, match="needs tokenizers, which is not installed"):
        RouteTokenizer.load(".", tmp_path)


@pytest.mark.parametrize(
    ("content", "reason"), [(None, "No such file"), ("{}", "no `model`"), ("x", "line 1")]
)
async def test_unloadable_tokenizer_prevents_startup(
    place: Place, content: str | None, reason: str
) -> None:
    if content is not None:
        (place.directory / "tokenizer.json").write_text(content)
    settings = place.settings({"tokenizer": "." if content else "./none"})
    with pytest.raises(ConfigurationError, match=f"cannot be loaded: .*{reason}"):
        await Gateway(settings).__aenter__()


@pytest.mark.extended
def test_the_download_library_sends_no_telemetry(folder: Path) -> None:
    program = (
        "from pathlib import Path\n"
        "from tallystick_gateway.upstreams.tokenizer import Tokenizer\n"
        "Tokenizer.load('.', Path())\n"
        "from huggingface_hub import constants\n"
        "assert constants.HF_HUB_DISABLE_TELEMETRY\n"
    )
    environment = {"PATH": os.environ["PATH"]}
    subprocess.run([sys.executable, "-c", program], cwd=folder, env=environment, check=True)
