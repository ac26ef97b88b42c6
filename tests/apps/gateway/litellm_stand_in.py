"""Calls the hook as LiteLLM does, with plain objects."""

import hashlib
import importlib
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest
from tests.apps.gateway.conftest import Place

from tallystick_gateway.settings import as_toml

HELLO = [{"role": "user", "content": "Hello!"}]


@pytest.fixture(scope="module")
def hook() -> Iterator[ModuleType]:
    """The hook module, imported without LiteLLM."""
    with pytest.MonkeyPatch.context() as patch:
        for name in ("litellm", "litellm.integrations", "litellm.integrations.custom_logger"):
            patch.setitem(sys.modules, name, ModuleType(name))
        sys.modules["litellm.integrations.custom_logger"].CustomLogger = type(
            "CustomLogger", (), {}
        )
        yield importlib.import_module("tallystick_gateway.litellm_hook")
        del sys.modules["tallystick_gateway.litellm_hook"]


@dataclass
class Part:
    """A response or a streamed chunk."""

    choices: list[dict[str, Any]]
    usage: dict[str, Any] | None = None

    def model_dump(self) -> dict[str, Any]:
        return {"choices": self.choices, "usage": self.usage}


def answer(text: str = "w " * 5, usage: dict[str, Any] | None = None) -> Part:
    return Part([{"index": 0, "message": {"role": "assistant", "content": text}}], usage)


class Proxy:
    """Calls the hook in LiteLLM's order, for one virtual key."""

    def __init__(self, hook: ModuleType, place: Place) -> None:
        (place.directory / "gateway.toml").write_text(as_toml(place.settings()))
        self.budgets = hook.Budgets(place.directory)
        self.user = SimpleNamespace(api_key=hashlib.sha256(place.api_key.encode()).hexdigest())

    async def ask(self, call_type: str = "acompletion", **body: Any) -> dict[str, Any]:
        body = {"model": "m-small", "messages": HELLO, "max_tokens": 10} | body
        data = body | {"proxy_server_request": {"body": dict(body)}, "litellm_call_id": "same"}
        return await self.budgets.async_pre_call_hook(self.user, None, data, call_type)

    async def answer(self, data: dict[str, Any], said: Part) -> dict[str, str]:
        await self.budgets.async_post_call_success_hook(data, self.user, said)
        found = await self.budgets.async_post_call_response_headers_hook(data, self.user, said)
        return dict(found or {})

    async def fail(self, data: dict[str, Any]) -> None:
        await self.budgets.async_post_call_failure_hook(data, ValueError(), self.user)

    def stream(self, data: dict[str, Any], tokens: int, *, breaks: bool = False) -> Any:
        async def parts() -> AsyncIterator[Part]:
            for number in range(tokens):
                yield Part([{"index": 0, "delta": {"content": f"w{number} "}}])
            if breaks:
                raise ConnectionError("the model server broke off")
            yield Part([], {"prompt_tokens": 7, "completion_tokens": tokens})

        return self.budgets.async_post_call_streaming_iterator_hook(self.user, parts(), data)


@asynccontextmanager
async def running(hook: ModuleType, place: Place) -> AsyncIterator[Proxy]:
    proxy = Proxy(hook, place)
    await proxy.budgets.async_setup_proxy()
    try:
        yield proxy
    finally:
        await proxy.budgets.async_close_proxy()
