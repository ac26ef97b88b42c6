"""A reverse proxy that writes the request log for `tallystick reconcile`.

It runs in front of a provider's model server, and trusts nothing that the hub sends. Bodies are
relayed unchanged. The only texts that it logs are a request's ID and model. Other paths are
refused, because they could run the model without a log line.
"""

import json
import logging
import re
import time
from collections import deque
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import aiohttp
from aiohttp import web

from tallystick.environment import MACHINE
from tallystick_gateway import limits
from tallystick_gateway.apis import APIS
from tallystick_gateway.apis.base import CAP_FIELDS, CHOICE_FIELDS, generated_text, logprob_tokens
from tallystick_gateway.apis.json_codec import Json, as_object, objects_in, utf8_size
from tallystick_gateway.apis.sse import EventParser
from tallystick_gateway.problems.errors import UpstreamError
from tallystick_gateway.upstreams.client import BUFFERED_HEADER
from tallystick_proto.transport.http_settings import http_settings

_LOG: Final = logging.getLogger("tallystick.gateway")
_FREE: Final = (
    "/v1/models",
    "/health",
    "/v1/messages/count_tokens",
    "/tokenize",
    "/apply-template",
)
_HOP_BY_HOP: Final = frozenset(
    {"host", "connection", "keep-alive", "content-length", "transfer-encoding", "expect", "upgrade"}
    | {"accept-encoding", "content-encoding"}  # aiohttp decompresses, to read the usage
)
_MAX_BODY_BYTES: Final = 1 << 28  # above any that a gateway sends or accepts
_MAX_TEXT: Final = 256  # the longest name on the ledger
_LAST_EVENT: Final = re.compile(rb'^\[DONE]|"type": ?"(message_stop|response\.(in)?completed?)"')
_OUTPUT: Final = ("completion_tokens", "output_tokens", "total_tokens")
_DISCONNECTED: Final = 499  # as in nginx
_MAX_PREAMBLE_EVENTS: Final = 8  # more may be output in a form that the proxy does not know
# A hub keeps reading for `DRAIN_S` after its customer disconnects. The margin allows for delays.
_UNDELIVERED_S: Final = limits.DRAIN_S + 3
_MAX_PAUSE_S: Final = 1.0  # a longer pause may be a stall, which also delays the hub's disconnect
# Generous rates, so that an honest hub's estimate is above the lower bounds.
_EVENTS_PER_TOKEN: Final = 2
_BYTES_PER_TOKEN: Final = 8


class _DeliveredOutput:
    """The output of a stream without its last seconds, which the customer may not have received."""

    def __init__(self) -> None:
        self._recent: deque[tuple[float, int]] = deque()  # each event's time and size
        self._last_at = self._elapsed_s = 0.0
        self._events = self._size_bytes = 0

    def add(self, text: str, now: float) -> None:
        self._elapsed_s += min(now - self._last_at, _MAX_PAUSE_S)
        self._last_at = now
        self._recent.append((self._elapsed_s, utf8_size(text.strip())))
        while self._recent[0][0] < self._elapsed_s - _UNDELIVERED_S:
            _, size_bytes = self._recent.popleft()
            self._events += 1
            self._size_bytes += size_bytes

    @property
    def min_tokens(self) -> int:
        return min(self._events // _EVENTS_PER_TOKEN, self._size_bytes // _BYTES_PER_TOKEN)


@dataclass(slots=True)
class _Call:
    """What a response has shown so far. `choices` are the indexes in it, because servers read the
    request's number in many ways. `outputs` is the sum of the output counts in its `reports`.
    """

    has_several_prompts: bool = False
    is_buffered: bool = False
    status: int = _DISCONNECTED
    events: int = 0
    counted_events: int = 0
    pings: int = 0
    has_text: bool = False
    has_finished: bool = False
    is_llama: bool = False
    choices: set[str] = field(default_factory=set)
    usage: Json = field(default_factory=dict)
    guess: Json = field(default_factory=dict)
    reports: int = 0
    outputs: int = 0
    first_report: Json = field(default_factory=dict)
    delivered: _DeliveredOutput = field(default_factory=_DeliveredOutput)
    started_at: float = field(default_factory=time.monotonic)

    @property
    def has_failed_early(self) -> bool:
        """Whether the call ended before any output, so that a fallback is free."""
        is_preamble = self.events - self.pings <= _MAX_PREAMBLE_EVENTS * max(1, len(self.choices))
        return self.status != 200 and not self.has_text and (is_preamble or self.status >= 500)

    def read(self, data: bytes) -> None:
        """Reads an event or a whole body, of any API."""
        outer = _parse(data)
        choices, delta = objects_in(outer.get("choices")), outer.get("delta")
        self.choices |= {str(each.get("index", 0)) for each in choices}
        self.is_llama |= "timings" in outer
        self.pings += outer.get("type") == "ping"
        self.has_finished |= any(each.get("finish_reason") for each in choices)
        text = generated_text([choices, delta, as_object(delta).get("partial_json")], "text")
        if text := text or "".join(logprob_tokens(each.get("logprobs")) for each in choices):
            self.has_text = True
            self.delivered.add(text, time.monotonic())
        body = as_object(outer.get("response") or outer.get("message")) or outer
        if self.status == _DISCONNECTED and (body.get("error") or outer.get("type") == "error"):
            self.status = 502
        found = body.get("usage") or body.get("tokens") or as_object(body.get("meta")).get("tokens")
        usage = _numbers(found)
        if outer.get("type") == "message_start" and "cache_read_input_tokens" not in usage:
            self.guess = usage  # as at a hub, it counts only once the output is counted
        elif usage:
            if usage.get("output_tokens"):
                self.usage = self.usage or self.guess
            # Anthropic's last event leaves out the prompt, or has zeros for it.
            self.usage |= {name: x for name, x in usage.items() if x or name not in self.usage}
            self.counted_events, self.reports = self.events, self.reports + 1
            self.outputs += x if type(x := usage.get("completion_tokens")) is int else 0
            self.has_finished |= self.has_text
            self.first_report = self.first_report or usage

    def counts(self) -> Json | None:
        """Returns the call's usage, without the output if the server has counted only a part."""
        usage, has_several = self.usage, len(self.choices) > 1
        is_partial = self.status != 200 and (has_several or self.counted_events < self.events)
        if has_several and self.reports == len(self.choices):  # llama.cpp reports each by itself
            usage = self.first_report | {"completion_tokens": self.outputs, "total_tokens": None}
            is_partial |= self.has_several_prompts
        else:  # without a stream, it reports only the first
            is_partial |= has_several and self.is_llama
        if not any(usage.get(name) for name in ("prompt_tokens", "input_tokens", "total_tokens")):
            return usage if usage.get("cache_read_input_tokens") else None
        # What the server does not report, the hub cannot know either.
        usage = {"cached_tokens": 0, "reasoning_tokens": 0} | usage
        if is_partial or (self.events and self.has_failed_early):
            return {name: count for name, count in usage.items() if name not in _OUTPUT}
        return usage if "output_tokens" in usage else {"completion_tokens": 0} | usage

    def lower_bounds(self) -> Json:
        """Returns what `reconcile` needs for a stream that was stopped or not fully counted."""
        bound = {"min_output_tokens": 0 if self.is_buffered else self.delivered.min_tokens}
        if self.status == 200 and self.usage and self.counts() is None:
            # Ollama ends a repetition with zeros. llama.cpp omits `message_start` if the first
            # token is only a part of a character.
            counted = self.usage.get("output_tokens")
            return {"uncounted": "prompt"} | ({"min_output_tokens": counted} if counted else bound)
        is_short = time.monotonic() - self.started_at < limits.DRAIN_S
        is_stopped = self.events and self.has_text and not (self.status == 200 and is_short)
        return bound if is_stopped else {}


@dataclass(frozen=True, slots=True)
class _Proxy:
    session: aiohttp.ClientSession
    upstream: str
    log: Path

    async def forward(self, request: web.Request) -> web.StreamResponse:
        """Relays a call, and logs it even if the hub disconnects."""
        data, path = await request.read(), request.path
        if path in _FREE:
            return await self._relay(request, data, _Call())
        body = _parse(data)
        prompts = body.get("prompt")
        call = _Call(type(prompts) is list and len(prompts) > 1 and {*map(type, prompts)} != {int})
        call.is_buffered = BUFFERED_HEADER in request.headers
        try:
            return await self._relay(request, data, call)
        finally:
            line = {
                "time": f"{MACHINE.now_ns() // 10**6}",
                "request_id": request.headers.get("X-Request-Id", "")[:_MAX_TEXT],
                "path": path,
                "model": model[:_MAX_TEXT] if type(model := body.get("model")) is str else None,
                "max_tokens": _output_limit(path, body),
                "status": call.status,
                "events": 0 if call.has_failed_early else call.events,
                "usage": call.counts(),
                **call.lower_bounds(),
            }
            self._append(json.dumps(line))

    async def _relay(self, request: web.Request, data: bytes, call: _Call) -> web.StreamResponse:
        path, response = request.path, web.StreamResponse()
        base = self.upstream if path.startswith("/v1/") else self.upstream.removesuffix("/v1")
        try:
            async with self.session.request(
                request.method,
                base + path.removeprefix("/v1"),
                data=data or None,
                headers=_end_to_end(request.headers) | {"Accept-Encoding": "identity"},
                allow_redirects=False,
            ) as source:
                response = web.StreamResponse(
                    status=source.status, headers=_end_to_end(source.headers)
                )
                if source.status != 200:
                    call.status = source.status
                if source.content_type == "text/event-stream":
                    await _relay_stream(source, request, response, call)
                else:  # read first, so that no output leaves uncounted
                    call.read(whole := await source.read())
                    if source.status == 200 and _is_failure(whole):
                        call.status = 502
                    await response.prepare(request)
                    await response.write(whole)
                call.status = source.status if call.status == _DISCONNECTED else call.status
        except (aiohttp.ClientError, OSError, UpstreamError):
            if request.transport is not None and not request.transport.is_closing():
                call.status = 502
                if not response.prepared:
                    error = {"error": {"message": "The model server is unreachable."}}
                    return web.json_response(error, status=502)
                request.transport.close()  # a stream that broke must not look complete
        return response

    def _append(self, line: str) -> None:
        """Opens the file each time, so that it can be rotated."""
        try:
            with self.log.open("a", encoding="utf-8") as file:
                file.write(f"{line}\n")
        except OSError as error:
            _LOG.error("Failed to write to %s: %s. The line: %s", self.log, error.strerror, line)


async def _relay_stream(
    source: aiohttp.ClientResponse, request: web.Request, response: web.StreamResponse, call: _Call
) -> None:
    parser = EventParser()
    await response.prepare(request)
    async for data in source.content.iter_any():
        for event in parser.feed(data):
            call.events += 1
            call.read(event)
            if call.status == _DISCONNECTED and _LAST_EVENT.search(event):  # clients leave here
                call.status = source.status
        await response.write(data)
    if call.status == _DISCONNECTED and not call.has_finished:
        call.status = 502  # the server ended the stream too early


def _output_limit(path: str, request: Json) -> int | None:
    """Returns a request's limit on output tokens, unless another field could override the limit."""
    name = APIS[path.removeprefix("/v1/")].cap_field
    others = {*CAP_FIELDS, *CHOICE_FIELDS, "best_of", "min_tokens", "thinking_budget"} - {name}
    limit = request.get(name)
    return limit if type(limit) is int and others.isdisjoint(request) else None


def _is_failure(body: bytes) -> bool:
    """Whether a body is empty or a web page, as from a proxy in front of a failed server."""
    return body.lstrip()[:1] in {b"", b"<"}


@asynccontextmanager
async def running(upstream: str, host: str, port: int, log: Path) -> AsyncIterator[int]:
    """Runs the proxy for a server's base URL, and yields its port.

    Raises:
        OSError: The address is in use, or the log cannot be written.
    """
    log.open("a").close()
    network = http_settings(upstream)
    async with aiohttp.ClientSession(
        # llama.cpp closes a connection after a stream, which fails a request that reuses it.
        connector=aiohttp.TCPConnector(limit=0, force_close=True, ssl=network.tls or True),
        proxy=network.proxy,
        timeout=aiohttp.ClientTimeout(connect=limits.CONNECT_S),
        cookie_jar=aiohttp.DummyCookieJar(),
    ) as session:
        proxy = _Proxy(session, upstream.rstrip("/"), log)
        app = web.Application(client_max_size=_MAX_BODY_BYTES)
        app.add_routes(web.route("*", path, proxy.forward) for path in _FREE)
        app.add_routes(web.post(f"/v1/{path}", proxy.forward) for path in APIS)
        runner = web.AppRunner(app, access_log=None, handler_cancellation=True)
        await runner.setup()
        try:
            await web.TCPSite(runner, host, port).start()
            yield runner.addresses[0][1]
        finally:
            await runner.cleanup()


def _end_to_end(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name.lower() not in _HOP_BY_HOP}


def _parse(data: bytes) -> Json:
    with suppress(ValueError, RecursionError):
        return as_object(json.loads(data.decode(errors="replace")))
    return {}


def _numbers(usage: object, depth: int = 3) -> Json:
    """Returns a `usage` object without any text."""
    return {
        name: value if type(value) is int else _numbers(value, depth - 1)
        for name, value in as_object(usage).items()
        if type(value) is int or (type(value) is dict and depth > 1)
    }
