"""Finds out what a server's models do, and tests them. No request here is billed.

A test call is validated, sent, parsed and counted by the same code as a customer's call.
"""

import asyncio
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.apis import APIS
from tallystick_gateway.apis.base import Request, generated_text
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.apis.upstream_errors import interrupted_response
from tallystick_gateway.facts.model import ModelFacts, ModelKind
from tallystick_gateway.problems.errors import ApiError, UpstreamError, malformed_response
from tallystick_gateway.settings import Route
from tallystick_gateway.upstreams.client import NETWORK_ERRORS, Attempt, Upstreams
from tallystick_gateway.upstreams.estimates import new_tracker

_CHAT: Final = "chat/completions"
_HELLO: Final = {"messages": [{"role": "user", "content": "Hello!"}]}
# By API: the fields of a test request, and the field of the response that has the result.
_TESTS: Final[dict[str, tuple[Json, str]]] = {
    _CHAT: (_HELLO, "choices"),
    "responses": ({"input": "Hello!"}, "output"),
    "messages": (_HELLO, "content"),
    "completions": ({"prompt": "Hello!"}, "choices"),
    "embeddings": ({"input": "Hello!"}, "data"),
    "rerank": ({"query": "Hello!", "documents": ["Hi!"]}, "results"),
}
_CAP_REACHED: Final = "output limit was reached"  # OpenAI's error if reasoning uses up the cap


@dataclass(frozen=True, slots=True)
class Sample:
    """The response to a test call.

    Attributes:
        text: What the model has generated.
        tokens: The tokens that a customer would pay for; None if the server reports no usage.
        api: The API that has served the call.
        needs_stream: Whether the server has refused the same call without a stream.
        refusal: Why the model's main API has refused the call, if another has served it.
    """

    text: str
    tokens: int | None
    api: str
    needs_stream: bool = False
    refusal: str = ""


async def detect_kinds(server: Route, models: Sequence[ModelFacts]) -> list[ModelFacts]:
    """Fills in each model's kind. If no list has it, the model may get two tiny requests."""
    async with Upstreams(logs_refusals=False) as upstreams:
        return await asyncio.gather(*(_detect_kind(upstreams, server, each) for each in models))


async def sample(route: Route, model: str, main_api: str = "") -> Sample:
    """Makes a short call to a route's server, or raises ApiError.

    Customers choose the API, so the other APIs are tried if the server refuses the main one.
    """
    main_api = main_api or ("rerank" if "rerank" in f"{model} {route.model}".lower() else "")
    apis = [each for each in _TESTS if APIS[each].generates is bool(route.max_output)]
    errors: list[UpstreamError] = []
    try:
        async with Upstreams() as upstreams, asyncio.timeout(limits.TEST_CALL_S):
            for api in sorted(apis, key=lambda each: each != main_api):
                try:
                    found = await _sample_api(upstreams, api, route, model)
                    return replace(found, refusal=errors[0].message if errors else "")
                except UpstreamError as error:
                    errors.append(error)
                    if error.status not in {400, 404, 422}:
                        break
    except TimeoutError:
        message = f"The model server did not respond within {limits.TEST_CALL_S:.0f} s."
        raise UpstreamError(504, "upstream_timeout", message) from None
    raise next((each for each in errors if each.status != 404), errors[0])


async def check_call(
    upstreams: Upstreams, route: Route, model: str, api: str, cap: int, attempt: Attempt
) -> None:
    """Makes one test call for a running gateway, or raises ApiError."""
    request = _request(api, route, model, cap)
    request.id = "health-check"  # `tallystick reconcile` knows this ID
    found = await _call(upstreams, request, attempt)
    if request.api.generates and not (found.text or found.tokens):
        raise malformed_response()


async def _sample_api(upstreams: Upstreams, api: str, route: Route, model: str) -> Sample:
    request = _request(api, route, model)
    try:
        return await _call(upstreams, request)
    except UpstreamError as error:
        if _CAP_REACHED in error.message:
            return await _call(upstreams, _request(api, route, model, limits.TEST_REASONING_TOKENS))
        if error.status in {400, 422} and request.api.generates and not request.streams_upstream:
            streaming = _request(api, route.model_copy(update={"stream_upstream": True}), model)
            with suppress(UpstreamError):
                return replace(await _call(upstreams, streaming), needs_stream=True)
        raise


async def _detect_kind(upstreams: Upstreams, server: Route, model: ModelFacts) -> ModelFacts:
    async def serves(api: str) -> bool:
        try:
            async with asyncio.timeout(limits.DISCOVERY_S):
                await _call(upstreams, _request(api, server, model.name))
        except (ApiError, TimeoutError):
            return False
        return True

    if not model.cost and (capabilities := await _ask_ollama(upstreams, server, model.name)):
        kind = ModelKind.EMBEDDING if "embedding" in capabilities else ModelKind.UNSUPPORTED
        kind = ModelKind.CHAT if "completion" in capabilities else kind
        return replace(model, kind=kind, takes_images="vision" in capabilities)
    if model.kind:
        return model
    is_embedding = await serves("embeddings") and not await serves(_CHAT)
    return replace(model, kind=ModelKind.EMBEDDING if is_embedding else ModelKind.CHAT)


async def _ask_ollama(upstreams: Upstreams, server: Route, model: str) -> list[object]:
    """Reads a model's capabilities, which unlike a call does not load the model."""
    if ":" not in model:  # Ollama lists each model with a tag
        return []
    request = _request(_CHAT, server, model)
    with suppress(UpstreamError, *NETWORK_ERRORS):
        async with asyncio.timeout(limits.DISCOVERY_S):
            response = await upstreams.post(request, "/api/show", {"model": model})
            with closing(upstreams.body_of(request, response)) as body:
                shown = body.parse(await body.read_all(limit=limits.MAX_EVENT_BYTES))
        if isinstance(capabilities := shown.get("capabilities"), list):
            return capabilities
    return []


def _request(path: str, route: Route, model: str, cap: int = limits.TEST_CALL_TOKENS) -> Request:
    api, cap = APIS[path], min(cap, route.max_output or cap)
    route = route.model_copy(
        update={"max_output": cap if api.generates else 0, "default_output": None}
    )
    request = api.parse({"model": model, **_TESTS[path][0]}, {model: route})
    request.headers = api.forwarded_headers({})
    return request


async def _call(upstreams: Upstreams, request: Request, attempt: Attempt | None = None) -> Sample:
    api, tracker = request.api, new_tracker(request)
    reader = api.reader(request, tracker)
    try:
        response = await upstreams.call(request, attempt or Attempt())
        with closing(upstreams.body_of(request, response)) as body:
            reader.parse = body.parse
            data = await body.read_start()
            if body.is_json:
                reader.read_body(await body.read_all(data, limits.MAX_EVENT_BYTES))
            while data and not (body.is_json or tracker.is_runaway):
                for event in body.split(data, reader.retained):
                    reader.read_event(event)
                data = b"" if reader.is_done else await body.read()
        if not reader.is_complete:
            raise interrupted_response()
        result = reader.response().get(_TESTS[api.path][1])
        text = generated_text(result) if api.generates else ""
    except RecursionError:
        raise malformed_response() from None
    except NETWORK_ERRORS as error:
        raise upstreams.unreachable(request.route, error) from None
    if request.route.secret:
        text = text.replace(request.route.secret, "[redacted]")
    tokens = tracker.prompt_tokens + tracker.output_tokens if tracker.is_exact else None
    return Sample(text[: limits.MAX_ERROR_CHARACTERS], tokens, api.path)
