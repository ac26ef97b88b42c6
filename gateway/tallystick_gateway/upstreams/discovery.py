"""Finds out what a server's models do, and tests them. No request here is billed."""

import asyncio
import re
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from aiohttp import ClientResponse

from tallystick_gateway import limits
from tallystick_gateway.apis import APIS
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.json_codec import Json, as_object, objects_in
from tallystick_gateway.errors import ApiError, UpstreamError
from tallystick_gateway.settings import Route
from tallystick_gateway.upstreams.client import NETWORK_ERRORS, Attempt, Upstreams

_EMBEDDING_NAME: Final = re.compile(r"embed|rerank|minilm|\b(bge|gte|e5)\b", re.IGNORECASE)
_UNSUPPORTED_NAME: Final = re.compile(
    r"\b(whisper|tts|transcribe|realtime|dall-e|gpt-image|imagen|sora|moderation)\b", re.IGNORECASE
)
_CHAT: Final = "chat/completions"
# By API: the fields of a test request, and the field of a valid response.
_TESTS: Final[dict[str, tuple[Json, str]]] = {
    _CHAT: ({"messages": [{"role": "user", "content": "Hello!"}]}, "choices"),
    "embeddings": ({"input": "Hello!"}, "data"),
    "rerank": ({"query": "Hello!", "documents": ["Hi!"]}, "results"),
}


class ModelKind(StrEnum):
    CHAT = "chat"
    EMBEDDING = "embedding"  # or reranking: only input is priced
    UNSUPPORTED = "unsupported"  # speech, images and the like


@dataclass(frozen=True, slots=True)
class Sample:
    """The response to a test call. `tokens` is None if the server reports no usage."""

    text: str
    tokens: int | None


def kind_by_name(model: str) -> ModelKind | None:
    if _EMBEDDING_NAME.search(model):
        return ModelKind.EMBEDDING
    return ModelKind.UNSUPPORTED if _UNSUPPORTED_NAME.search(model) else None


async def detect_kinds(server: Route, models: Sequence[str]) -> dict[str, ModelKind]:
    """Returns each model's kind. Model lists lack it, so a model may get two tiny requests."""
    async with Upstreams(logs_refusals=False) as upstreams:
        kinds = await asyncio.gather(*(_detect_kind(upstreams, server, each) for each in models))
    return dict(zip(models, kinds, strict=True))


async def sample(route: Route, model: str) -> Sample:
    """Makes a short call to a route's server, or raises ApiError."""
    is_reranker = "rerank" in f"{model} {route.model}".lower()
    api = _CHAT if route.max_output else "rerank" if is_reranker else "embeddings"
    async with Upstreams() as upstreams:
        body = await _call(upstreams, _request(api, route, model), limits.TEST_CALL_S)
    messages = [as_object(each.get("message")) for each in objects_in(body.get("choices"))]
    text = "".join(str(each.get("content") or "") for each in messages)
    if route.secret:
        text = text.replace(route.secret, "[redacted]")
    tokens = as_object(body.get("usage")).get("total_tokens")
    return Sample(text[: limits.MAX_ERROR_CHARACTERS], tokens if type(tokens) is int else None)


async def _detect_kind(upstreams: Upstreams, server: Route, model: str) -> ModelKind:
    async def serves(api: str) -> bool:
        try:
            await _call(upstreams, _request(api, server, model), limits.DISCOVERY_S)
        except ApiError:
            return False
        return True

    if kind := await _ask_ollama(upstreams, server, model) or kind_by_name(model):
        return kind
    is_embedding = await serves("embeddings") and not await serves(_CHAT)
    return ModelKind.EMBEDDING if is_embedding else ModelKind.CHAT


async def _ask_ollama(upstreams: Upstreams, server: Route, model: str) -> ModelKind | None:
    """Reads a model's capabilities, which unlike a call does not load the model."""
    if ":" not in model:  # Ollama lists each model with a tag
        return None
    request = _request(_CHAT, server, model)
    with suppress(UpstreamError, *NETWORK_ERRORS):
        async with asyncio.timeout(limits.DISCOVERY_S):
            response = await upstreams.post(request, "/api/show", {"model": model})
            capabilities = (await _read(upstreams, request, response)).get("capabilities")
        if isinstance(capabilities, list) and capabilities:
            if "completion" in capabilities:
                return ModelKind.CHAT
            return ModelKind.EMBEDDING if "embedding" in capabilities else ModelKind.UNSUPPORTED
    return None


def _request(api: str, route: Route, model: str) -> Request:
    max_output = limits.TEST_CALL_TOKENS if api == _CHAT else 0
    route = route.model_copy(update={"max_output": max_output, "stream_upstream": False})
    return APIS[api].parse({"model": model, **_TESTS[api][0]}, {model: route})


async def _call(upstreams: Upstreams, request: Request, timeout_s: float) -> Json:
    try:
        async with asyncio.timeout(timeout_s):
            body = await _read(upstreams, request, await upstreams.call(request, Attempt()))
    except TimeoutError:
        message = f"The model server did not respond within {timeout_s:.0f} s."
        raise UpstreamError(504, "upstream_timeout", message) from None
    except NETWORK_ERRORS as error:
        raise upstreams.unreachable(request.route, error) from None
    if not objects_in(body.get(field := _TESTS[request.api.path][1])):
        raise UpstreamError(502, "bad_upstream", f"The model server's response has no {field}.")
    return body


async def _read(upstreams: Upstreams, request: Request, response: ClientResponse) -> Json:
    with closing(upstreams.body_of(request, response)) as body:
        return body.parse(await body.read_all(limit=limits.MAX_EVENT_BYTES))
