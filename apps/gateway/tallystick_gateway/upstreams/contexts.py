"""Remembers the context of each server's model, which no prompt that it has read can exceed.

Most servers refuse a longer prompt, but Ollama drops its old messages in silence. Ollama's list of
models has no context. `/api/ps` has that of each loaded model, and also identifies the server.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.json_codec import Json, objects_in
from tallystick_gateway.settings import Route
from tallystick_gateway.upstreams.model_list import context_length

LOADED_MODELS_PATH: Final = "/api/ps"
# Returns the response's status and its JSON object. The status is 0 if the response has failed, and
# None if the server could not even be reached.
ReadLoaded = Callable[[Route], Awaitable[tuple[int | None, Json]]]


@dataclass(slots=True)
class _Report:
    """What a server last said about one model. `has_answered` is about the latest request, and
    `length` is 0 until the model was seen loaded.
    """

    has_answered: bool = False
    is_ollama: bool = False
    length: int = 0
    expires_at: float = -inf
    reading: asyncio.Task[None] | None = None


class Contexts:
    def __init__(self, read_loaded: ReadLoaded) -> None:
        self._read_loaded = read_loaded
        self._reports: dict[tuple[str, str], _Report] = {}  # by address and model
        self._listed: dict[str, tuple[float, Mapping[str, int]]] = {}  # with the time of expiry

    def close(self) -> None:
        for report in self._reports.values():
            if report.reading:
                report.reading.cancel()

    def note_listed(self, address: str, lengths: Mapping[str, int]) -> None:
        """Takes the contexts in a server's list of models. They expire, as nothing renews them."""
        expires_at = asyncio.get_running_loop().time() + limits.MODEL_FACTS_CACHE_S
        self._listed[address] = expires_at, lengths

    def length(self, request: Request) -> int | None:
        """Returns the last context that the server reported for a request's model, if any."""
        address, model = key = _key(request)
        if (report := self._reports.get(key)) and report.length:
            return report.length
        expires_at, listed = self._listed.get(address, (-inf, {}))
        if asyncio.get_running_loop().time() >= expires_at:
            return None
        return listed.get(model, listed.get(""))

    async def update(self, request: Request, *, needs_latest: bool = False) -> None:
        """Asks a request's server again if that is due, and sets `request.is_for_ollama`.

        It waits for the answer the first time, and while Ollama's context is unknown or
        `needs_latest`. A call to the Messages API, where Ollama guesses the prompt, also waits
        after failures. Otherwise the answer serves later calls.
        """
        report = self._reports.setdefault(_key(request), _Report())
        if report.reading is None and asyncio.get_running_loop().time() >= report.expires_at:
            report.reading = asyncio.create_task(self._read(request.route, _key(request)))
        is_first = report.expires_at == -inf
        may_guess = request.api.path == "messages" and not report.has_answered
        lacks_length = report.is_ollama and (needs_latest or not report.length)
        if report.reading and (is_first or may_guess or lacks_length):
            await asyncio.wait([report.reading])  # which a cancelled call leaves running
        request.is_for_ollama = report.is_ollama

    async def _read(self, route: Route, key: tuple[str, str]) -> None:
        report = self._reports[key]
        try:
            async with asyncio.timeout(limits.UPSTREAM_CHECK_S):
                status, body = await self._read_loaded(route)
        except TimeoutError:
            status, body = 0, {}
        finally:
            report.reading = None
        if status is None:  # so the first call after the server's start asks again
            return
        report.has_answered = 0 < status < 500
        if status in {200, 404}:  # a failure changes nothing
            # llama.cpp's lists have `models` too, but beside `data`.
            report.is_ollama = type(body.get("models")) is list and "data" not in body
            loaded = _loaded_length(body, key[1])
            report.length = (loaded or report.length) if report.is_ollama else 0
        if report.is_ollama and status == 200:
            life_s = limits.UPSTREAM_CHECK_CACHE_S if report.length else 0
        else:
            is_another = report.has_answered and not report.is_ollama
            life_s = limits.MODEL_FACTS_CACHE_S if is_another else limits.CONTEXT_RETRY_S
        report.expires_at = asyncio.get_running_loop().time() + life_s


def _key(request: Request) -> tuple[str, str]:
    return request.route.upstream, request.fields["model"]


def _loaded_length(body: Json, model: str) -> int:
    """Returns a loaded model's context, or 0. Ollama adds a tag to names, and ignores case."""
    names = {model.lower(), f"{model.lower()}:latest"}
    loaded = (x for x in objects_in(body.get("models")) if str(x.get("name")).lower() in names)
    return next(map(context_length, loaded), 0)
