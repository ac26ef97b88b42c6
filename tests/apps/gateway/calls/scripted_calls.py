"""A model server and a client that end a call in any way, and know what it really used.

A token is a word. The server pauses where the client leaves, until the gateway has noticed that.
"""

import asyncio
import json
import random
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import aiohttp
from aiohttp import web
from tests.apps.gateway.waiting import until

CHAT, COMPLETIONS, RESPONSES, MESSAGES = "chat/completions", "completions", "responses", "messages"
FINISHES, BREAKS, ERRS, ERRS_AND_COUNTS = "finishes", "breaks", "errs", "errs and counts"
REPEATS, HANGS, STALLS = "repeats", "hangs", "stalls"
ENDINGS = (FINISHES, BREAKS, ERRS, ERRS_AND_COUNTS, REPEATS, HANGS, STALLS)
STALL_S = 0.05


@dataclass
class Script:
    """One call. `ending` happens after `cut` tokens, and the client leaves there if it `leaves`.

    A server that has dropped text reports fewer `prompt` tokens than there are `words`. It ends a
    repetition with zeros and without a reason, and guesses the prompt at the start of a message.
    """

    api: str = CHAT
    is_stream: bool = True
    words: int = 1_000
    prompt: int = 1_000
    cached: int = 0
    hidden: int = 0
    output: int = 20
    cut: int = 10
    ending: str = FINISHES
    leaves: bool = False
    is_busy: bool = False
    has_tokenize: bool = False
    hold: str = ""
    has_completed: bool = False
    generations: int = 0
    running: int = 0
    received: int = 0

    @classmethod
    def draw(cls, seed):
        draw = random.Random(seed)
        words, output = draw.choice([30, 1_000]), draw.choice([5, 40, 300])
        drops, ending = draw.random() < 0.3, ENDINGS[seed % len(ENDINGS)]
        prompt = 12 if drops else words
        return cls(
            api=draw.choice([CHAT, CHAT, COMPLETIONS, RESPONSES, MESSAGES]),
            is_stream=draw.random() < 0.8,
            words=words,
            prompt=prompt,
            cached=draw.choice([0, prompt - 1]),
            hidden=draw.choice([0, 200]),
            output=output,
            cut=draw.choice([0, 1, 3, output]),
            ending=ending,
            leaves=ending in {HANGS, STALLS} or draw.random() < 0.4,
            is_busy=draw.random() < 0.5,
            has_tokenize=not drops and draw.random() < 0.5,
        )

    @property
    def body(self):
        text = "word " * self.words
        field = {COMPLETIONS: "prompt", RESPONSES: "input"}.get(self.api, "messages")
        given = [{"role": "user", "content": text}] if field == "messages" else text
        return {"model": "m-small", "stream": self.is_stream, field: given}

    def start(self):
        guess = {"type": "message_start", "message": {"usage": {"input_tokens": 2 * self.words}}}
        return [guess] * (self.api == MESSAGES and self.prompt < self.words)

    def token(self):
        return {
            RESPONSES: {"type": "response.output_text.delta", "delta": " tok"},
            MESSAGES: {"type": "content_block_delta", "delta": {"text": " tok"}},
        }.get(self.api, {"choices": [{"text": " tok", "delta": {"content": " tok"}}]})

    def usage(self, output):
        """An `output` of None gives zeros."""
        prompt, cached = (0, 0) if output is None else (self.prompt, self.cached)
        if self.api == MESSAGES:
            counts = {"input_tokens": prompt - cached, "cache_read_input_tokens": cached}
            return counts | {"output_tokens": output or 0}
        if self.api == RESPONSES:
            details = {"input_tokens_details": {"cached_tokens": cached}}
            return {"input_tokens": prompt, "output_tokens": output or 0} | details
        details = {"prompt_tokens_details": {"cached_tokens": cached} if cached else None}
        return {"prompt_tokens": prompt, "completion_tokens": output or 0} | details

    def end(self, output):
        usage = {"usage": self.usage(output)}
        if self.api == RESPONSES:
            return [{"type": "response.completed", "response": {"status": "completed"} | usage}]
        if self.api == MESSAGES:
            delta = {"type": "message_delta", "delta": {"stop_reason": output and "end_turn"}}
            return [delta | usage, {"type": "message_stop"}]
        return [{"choices": [{"finish_reason": output and "stop"}]}, usage, "[DONE]"]

    def whole(self, tokens, output):
        text, reason = " tok" * tokens, output and "stop"
        content = [{"type": "text", "text": text}]
        choice = {"text": text, "message": {"content": text}, "finish_reason": reason}
        return {"usage": self.usage(output)} | {
            RESPONSES: {"status": "completed", "output": [{"type": "message", "content": content}]},
            MESSAGES: {"content": content, "stop_reason": output and "end_turn"},
        }.get(self.api, {"choices": [choice]})


class ScriptedServer:
    """Set `has_left` once the gateway has seen the client's disconnect."""

    def __init__(self):
        self.url, self.script = "", Script()
        self.is_at_cut, self.has_left = False, asyncio.Event()

    @asynccontextmanager
    async def running(self):
        server = web.Server(self._handle, handler_cancellation=True)
        runner = web.ServerRunner(server, shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        self.url = f"http://127.0.0.1:{runner.addresses[0][1]}/v1"
        try:
            yield self
        finally:
            await runner.cleanup()

    async def call(self, session, url, script):
        """Makes a call, and sets `script.received`."""
        self.script = script
        self.is_at_cut = False
        self.has_left.clear()
        posting = asyncio.ensure_future(session.post(f"{url}/{script.api}", json=script.body))
        if not script.leaves:
            async with await posting as response:
                with suppress(aiohttp.ClientError):
                    async for line in response.content:
                        is_repeat = script.api in {CHAT, COMPLETIONS}
                        script.received += line.count(b" tok") // (1 + is_repeat)
            return
        await until(lambda: self.is_at_cut or posting.done())
        assert self.is_at_cut, await posting.result().text()
        while script.is_stream and script.received < script.cut:
            line = await (await posting).content.readline()
            assert line, script
            script.received += b" tok" in line
        if posting.done():
            posting.result().close()
        posting.cancel()

    async def _handle(self, request):
        script, body = self.script, await request.json() if request.body_exists else {}
        if request.path in {"/tokenize", "/v1/messages/count_tokens"} and script.has_tokenize:
            count = script.prompt if "messages" in body else len(body["prompt"].split())
            return web.json_response({"count": count})
        request_id = request.headers.get("X-Request-Id", "")
        if request.path != f"/v1/{script.api}" or request_id == "health-check":
            return web.Response(status=404)
        script.generations += 1
        if request_id.endswith("-probe"):
            return web.json_response(script.whole(1, 1), status=503 if script.is_busy else 200)
        script.hold, script.running = request_id, script.running + 1
        try:
            return await self._generate(request, script, is_stream=body.get("stream"))
        finally:
            script.running -= 1

    async def _generate(self, request, script, *, is_stream):
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})

        async def send(*events):
            if is_stream:
                await response.prepare(request)
                data = (x if x == "[DONE]" else json.dumps(x) for x in events)
                await response.write("".join(f"data: {x}\n\n" for x in data).encode())

        await send(*script.start(), *[script.token()] * script.cut)
        self.is_at_cut = True
        if script.leaves:
            await self.has_left.wait()
        await asyncio.sleep({HANGS: 3_600, STALLS: STALL_S}.get(script.ending, 0))
        if script.ending in {BREAKS, ERRS, ERRS_AND_COUNTS}:
            if script.ending != BREAKS:
                await send({"error": {"message": "Failed."}})
            if script.ending == ERRS_AND_COUNTS:
                await send(*script.end(script.cut + script.hidden))
            return response if is_stream else web.Response(status=500)
        script.has_completed = True
        is_repetition = script.ending == REPEATS
        tokens = script.cut if is_repetition else script.output
        output = None if is_repetition else script.output + script.hidden
        await send(*[script.token()] * (tokens - script.cut), *script.end(output))
        return response if is_stream else web.json_response(script.whole(tokens, output))
