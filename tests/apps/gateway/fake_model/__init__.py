"""A fake model server that behaves like one of nine real ones, and knows what it generated.

`FakeModel.mode` names the server (`modes.py`). The other fields set the response and inject faults;
all can change between calls. `FakeModel.asked` has each inference request with its true counts.

A token is a word. A prompt has one token per word of its text, and `/tokenize` agrees with that.
"""

import asyncio
import base64
import json
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any

from aiohttp import web
from tests.apps.gateway.fake_model.formats import FORMATS, Answered, Choice, Format, Token
from tests.apps.gateway.fake_model.modes import MODES, Json, Mode, error_body, model_entry

PROMPT_TOKENS = 7  # of every prompt in the default mode
_PROMPT_FIELDS = "system instructions tools messages input prompt query documents"
_VECTOR = (0.25, -1.5)
_LONGEST_TEXT_TOKENS = 200_000  # stands for an endless response


@dataclass
class FakeModel:
    url: str = ""
    mode: str = "default"  # a key of MODES
    prompt_tokens: int | None = None  # replaces the count of every prompt
    cached_tokens: int = 0
    context: int = 1 << 30
    reasoning: int = 0  # tokens before the text
    tokens: int = 5  # of text per choice, unless the cap allows fewer
    words: tuple[str, ...] = ()  # replaces the text, one token each
    longer_choices: int = 0  # each choice has this many more tokens than the one before
    tool_calls: tuple[tuple[str, Json], ...] = ()  # names and arguments, after the text
    pieces: int = 1  # chunks per token of text
    pause_s: float = 0.0  # after each token
    counts: str = "running"  # when it reports usage: also "end" or "never"
    usage: Json = field(default_factory=dict)  # replaces fields of the reported usage
    ignores_cap: bool = False
    status: int = 200  # any other is sent with `refusal` and `refusal_headers`
    refusal: Json = field(default_factory=dict)
    refusal_headers: dict[str, str] = field(default_factory=dict)
    raw: bytes = b""  # replaces the body; sent as an event stream unless it looks like JSON
    raw_headers: dict[str, str] | None = None
    breaks_after: int | None = None  # fails after this many tokens per choice
    stops_at: int | None = None  # waits for `goes_on` after this many tokens per choice
    is_busy: bool = False  # new calls wait for `goes_on`, as behind other customers' calls
    goes_on: asyncio.Event = field(default_factory=asyncio.Event)
    asked: list[Answered] = field(default_factory=list)
    tests: list[Answered] = field(default_factory=list)  # a gateway's own, which come at any time
    probes: list[str] = field(default_factory=list)  # paths of all other requests

    @property
    def sent(self) -> int:
        """Generated tokens of all requests."""
        return sum(call.sent for call in self.asked)

    @property
    def _mode(self) -> Mode:
        return MODES[self.mode]

    async def handle(self, request: web.Request) -> web.StreamResponse:
        api = request.path.removeprefix("/v1/")
        body = await request.json() if request.body_exists else {}
        if api not in self._mode.apis or api == "messages/count_tokens":
            self.probes.append(request.path)
            return self._probe(request.path, body)
        call = Answered(body, dict(request.headers), api)
        is_test = request.headers.get("X-Request-Id") == "health-check"
        (self.tests if is_test else self.asked).append(call)
        try:
            if self.is_busy:
                await self.goes_on.wait()
            if self.status != 200:
                headers = self.refusal_headers
                return web.json_response(self.refusal, status=self.status, headers=headers)
            if self.raw:
                kind = "application/json" if self.raw[:1] in b"{[" else "text/event-stream"
                return web.Response(body=self.raw, content_type=kind, headers=self.raw_headers)
            if api in FORMATS:
                refusal = self._plan(call)
                return await self._generate(request, call) if refusal is None else refusal
            return self._encode(call)
        finally:
            call.is_over.set()

    def _count(self, body: Json) -> int:
        if self.prompt_tokens is not None:
            return self.prompt_tokens
        words = _words([body.get(name) for name in _PROMPT_FIELDS.split()])
        return PROMPT_TOKENS if self.mode == "default" else len(words)

    def _count_what_fits(self, body: Json) -> int:
        """Drops the oldest messages until a prompt fits, and cuts a last one that does not."""
        name = "input" if isinstance(body.get("input"), list) else "messages"
        while self._count(body) > self.context and len(body.get(name, ())) > 1:
            body = body | {name: body[name][1:]}
        return min(self._count(body), self.context)

    def _probe(self, path: str, body: Json) -> web.Response:
        """Serves the requests that run no model."""
        mode, is_llama = self._mode, self.mode == "llama.cpp"
        if path == "/v1/models":
            found: Json = {"object": "list", "data": [model_entry(mode, self.context)]}
        elif path == "/v1/messages/count_tokens" and "messages/count_tokens" in mode.apis:
            found = {"input_tokens": self._count(body)}
        elif path == "/health" and mode.has_tokenize:
            found = {"status": "ok"}
        elif path == "/props" and is_llama:
            found = {"default_generation_settings": {"n_ctx": self.context}}
        elif path == "/apply-template" and is_llama:
            if "messages" not in body:
                return self._error("", "'messages' is required", "missing_required_parameter")
            found = {"prompt": "word " * self._count(body)}
        elif path == "/tokenize" and is_llama:  # ignores `prompt` and `messages`
            found = {"tokens": [1] * len(_words(body.get("content")))}
        elif path == "/tokenize" and mode.has_tokenize:
            if not {"messages", "prompt"} & body.keys():
                return self._error("", "Field required: prompt", "missing_required_parameter")
            size = self._count(body) if "messages" in body else len(_words(body["prompt"]))
            found = {"count": size, "max_model_len": self.context, "tokens": [1] * size}
        else:
            return self._error("", "File Not Found", "not_found", 404)
        return self._json(found)

    def _json(self, body: Any, status: int = 200) -> web.Response:
        return web.json_response(body, status=status, headers=self._headers())

    def _headers(self) -> dict[str, str]:
        return {"Server": "llama.cpp"} if self.mode == "llama.cpp" else {}

    def _error(self, api: str, message: str, code: str, status: int = 400) -> web.Response:
        return self._json(error_body(self._mode, api, message, code, status), status)

    def _plan(self, call: Answered) -> web.Response | None:
        """Sets the call's prompt counts and choices, or returns the server's refusal."""
        mode, body, api = self._mode, call.body, call.api
        if mode.name == "openai" and api == "chat/completions" and "max_tokens" in body:
            message = "Unsupported parameter: 'max_tokens' is not supported with this model. "
            message += "Use 'max_completion_tokens' instead."
            refusal = error_body(mode, api, message, "unsupported_parameter")
            refusal["error"]["param"] = "max_tokens"
            return self._json(refusal, 400)
        n = body.get("n", 1) if "completions" in api and mode.choices != "ignored" else 1
        if n > 1 and mode.choices == "refused":
            return self._error(api, "Invalid n value (currently only n = 1 is supported)", "n")
        fields = {"responses": ("max_output_tokens",), "messages": ("max_tokens",)}
        cap_field = next((name for name in fields.get(api, mode.cap_fields) if name in body), "")
        cap = None if self.ignores_cap else body.get(cap_field)
        prompts = [self._count(body | {"prompt": each}) for each in _batch(body.get("prompt"))]
        if mode.name == "ollama":
            prompts = [self._count_what_fits(body)]
        total = max(prompts) + ((cap or 0) if mode.context_includes_cap else 0)
        if total > self.context and mode.context_error:
            sizes = {"context": self.context, "prompt": max(prompts), "cap": cap, "total": total}
            message = mode.context_error.format(**sizes)
            refusal = error_body(mode, api, message, "context_length_exceeded")
            if mode.name == "llama.cpp":
                refusal["error"] |= {"n_prompt_tokens": total, "n_ctx": self.context}
            return self._json(refusal, 400)
        if cap is not None and not mode.cap_covers_reasoning and cap_field == "max_tokens":
            cap += self.reasoning
        call.prompt_tokens = sum(prompts)
        call.cached_tokens = 0 if mode.name == "ollama" else min(self.cached_tokens, *prompts)
        for index in range(n * len(prompts)):
            tokens = self._tokens(index, cap)
            needed = len(tokens) + (mode.name == "llama.cpp")  # its end-of-sequence token
            is_capped = cap is not None and needed > cap and mode.name != "default"
            call.choices.append(Choice(prompts[index // n], tokens[:cap], is_capped))
        return None

    def _tokens(self, index: int, cap: int | None) -> list[Token]:
        longest = _LONGEST_TEXT_TOKENS if cap is None else cap + 1
        length = min(self.tokens + index * self.longer_choices, longest)
        tokens = [Token("reasoning", f"r{number} ") for number in range(self.reasoning)]
        words = self.words or (f"w{number} " for number in range(length))
        tokens += [Token("text", word) for word in words]
        for call, (name, arguments) in enumerate(self.tool_calls):
            text = json.dumps(arguments)
            tokens += [Token("tool", text[i : i + 4], call, name) for i in range(0, len(text), 4)]
        return tokens

    async def _generate(self, request: web.Request, call: Answered) -> web.StreamResponse:
        wire = FORMATS[call.api](self._mode, call, self.counts, self.usage)
        stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"} | self._headers())
        send = partial(self._send, request, call, stream)
        opening = wire.start()
        if self.mode != "llama.cpp":  # which sends no headers before its first token
            await send(opening)
            opening = []
        for step in count():
            is_generating = any(step < len(choice.planned) for choice in call.choices)
            if is_generating and step == self.breaks_after:
                return await self._fail(request, call, stream)
            if is_generating and step == self.stops_at:
                await self.goes_on.wait()
            for index in range(len(call.choices)):
                await send(opening + self._advance(wire, index, step))
                opening = []
            if not is_generating:
                break
            await asyncio.sleep(self.pause_s)
        await send(wire.end())
        return stream if stream.prepared else self._json(wire.body())

    async def _send(
        self, request: web.Request, call: Answered, stream: web.StreamResponse, events: list[Any]
    ) -> None:
        if not call.body.get("stream"):
            return
        if not stream.prepared:
            await stream.prepare(request)
            if self._mode.comment:
                await stream.write(f": {self._mode.comment}\n\n".encode())
        for event in events:
            await stream.write(_event(event))

    def _advance(self, wire: Format, index: int, step: int) -> list[Any]:
        """Generates the next token of a choice or finishes it, and returns the events."""
        call, choice = wire.call, wire.call.choices[index]
        if step > len(choice.planned):
            return []
        if step == len(choice.planned):
            if self.mode == "llama.cpp" and not choice.is_capped:
                call.sent, choice.sent = call.sent + 1, choice.sent + 1
            return wire.finish(index)
        token, events = choice.planned[step], []
        call.sent, choice.sent = call.sent + 1, choice.sent + 1
        call.reasoning_tokens += token.kind == "reasoning"
        choice.reasoning += token.kind == "reasoning"
        if token.kind == "text":
            piece = token._replace(text="-")
            for _ in range(self.pieces - 1):
                choice.tokens.append(piece)
                events += wire.add(index, piece)
        choice.tokens.append(token)
        return events + wire.add(index, token)

    async def _fail(
        self, request: web.Request, call: Answered, stream: web.StreamResponse
    ) -> web.StreamResponse:
        """Fails in mid-response: most servers drop the connection."""
        if stream.prepared and self.mode == "openrouter" and "completions" in call.api:
            choice = {"index": 0, "delta": {"content": ""}, "finish_reason": "error"}
            error = {"code": 502, "message": "Provider disconnected"}
            await stream.write(_event({"error": error, "choices": [choice]}))
        elif not stream.prepared or (self.mode != "ollama" and call.api != "responses"):
            request.transport.close()
        return stream

    def _encode(self, call: Answered) -> web.Response:
        """Serves embeddings and reranking."""
        body, size = call.body, self._count(call.body)
        if size > self.context and self.mode == "llama.cpp":
            message = f"input ({size} tokens) is too large to process. increase the physical "
            message += f"batch size (current batch size: {self.context})"
            return self._error(call.api, message, "", 500)
        call.prompt_tokens = size
        found: Json = {"object": "list", "model": "fake"}
        if call.api == "rerank":
            ranks = range(len(body["documents"]))[: body.get("top_n")]
            found["results"] = [{"index": i, "relevance_score": 1 / (i + 1)} for i in ranks]
        else:
            vector: Any = _VECTOR
            if body.get("encoding_format") == "base64":
                vector = base64.b64encode(struct.pack("<2f", *_VECTOR)).decode()
            inputs = range(len(_batch(body["input"])))
            found["data"] = [
                {"object": "embedding", "index": i, "embedding": vector} for i in inputs
            ]
        if self.counts != "never":
            found["usage"] = {"prompt_tokens": size, "total_tokens": size} | self.usage
        if call.api == "rerank" and self.mode == "sglang":  # no usage: sgl-project/sglang#16403
            scores = [(each["index"], each["relevance_score"]) for each in found["results"]]
            return self._json([{"index": i, "score": x, "meta_info": None} for i, x in scores])
        return self._json(found)


def _batch(value: Any) -> list[Any]:
    """Returns the inputs of a field that takes text, token ids, or a list of either."""
    return value if isinstance(value, list) and value and not isinstance(value[0], int) else [value]


def _words(value: Any) -> list[Any]:
    if isinstance(value, dict):
        return _words(list(value.values()))
    if isinstance(value, list):
        return [word for each in value for word in _words(each)]
    return value.split() if isinstance(value, str) else [] if value is None else [value]


def _event(event: Json | str) -> bytes:
    if isinstance(event, str):
        return f"data: {event}\n\n".encode()
    name = f"event: {event['type']}\n" if "type" in event else ""
    return f"{name}data: {json.dumps(event)}\n\n".encode()


@asynccontextmanager
async def running(mode: str = "default", port: int = 0) -> AsyncIterator[FakeModel]:
    """Serves a fake model on a loopback port, by default a free one."""
    model = FakeModel(mode=mode)
    app = web.Application(client_max_size=1 << 30)
    app.router.add_route("*", "/{path:.*}", model.handle)
    runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    model.url = f"http://127.0.0.1:{runner.addresses[0][1]}/v1"
    try:
        yield model
    finally:
        model.goes_on.set()
        await runner.cleanup()
