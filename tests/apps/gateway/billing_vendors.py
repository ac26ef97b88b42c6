"""Mocks of Anthropic, OpenAI and OpenRouter that follow their API references, and keep their bills.

They share no code or data with the gateway. A word is one token, and an image is 1,500.
"""

import asyncio
import json
from dataclasses import dataclass, field
from decimal import Decimal

from aiohttp import web
from tests.apps.gateway.fake_vendor import KEY

CLAUDE, GPT, CODEX = "claude-sonnet-4-6", "gpt-5.6", "gpt-5-codex"
ROUTED, SEARCHING, LONG_OUTPUT = "lab/open-weights", "lab/searching", "lab/long-output"


def refusal(status, message):
    error = {"type": "invalid_request_error", "message": message}
    return web.json_response({"type": "error", "error": error}, status=status)


def count_tokens(content):
    if isinstance(content, str):
        return len(content.split())
    return sum(1_500 if "image" in x["type"] else count_tokens(x["text"]) for x in content)


@dataclass
class BillingVendor:
    url: str = ""
    bill: list[Decimal] = field(default_factory=list)  # each call's cost in USD
    cache: set[str] = field(default_factory=set)

    def charge(self, *lines):
        self.bill.append(sum(count * Decimal(price) for count, price in lines) / 10**6)

    def use_cache(self, prefix):
        """Returns the tokens that are read from the cache, and those that are written to it."""
        tokens, is_hit = count_tokens(prefix), str(prefix) in self.cache
        self.cache.add(str(prefix))
        return (tokens, 0) if is_hit else (0, tokens)


class Anthropic(BillingVendor):
    async def handle(self, request):
        if request.headers.get("x-api-key") != KEY:
            return refusal(401, "invalid x-api-key")
        if "anthropic-version" not in request.headers:
            return refusal(400, "anthropic-version: header is required")
        if request.path == "/v1/models":
            return web.json_response(self._page(request.query))
        if request.path != "/v1/messages":
            return refusal(404, "Not found")
        return web.json_response(self._message(json.loads(await request.content.read())))

    def _page(self, query):
        names = [*(f"claude-other-{number}" for number in range(22)), CLAUDE]
        if "after_id" in query:
            names = names[names.index(query["after_id"]) + 1 :]
        page = names[: int(query.get("limit", 20))]
        facts = {"type": "model", "max_input_tokens": 1_000_000, "max_tokens": 64_000}
        facts["capabilities"] = {"image_input": {"supported": True}}
        data = [{"id": name, **facts} for name in page]
        return {"data": data, "has_more": page != names, "first_id": page[0], "last_id": page[-1]}

    def _message(self, body):
        system, plain = body.get("system", []), count_tokens(body["messages"][0]["content"])
        read, written = self.use_cache(system)
        hour = written if system and system[-1]["cache_control"].get("ttl") == "1h" else 0
        self.charge((plain, 3), (read, "0.3"), (written - hour, "3.75"), (hour, 6), (2, 15))
        lifetimes = {"ephemeral_5m_input_tokens": written - hour, "ephemeral_1h_input_tokens": hour}
        usage = {"input_tokens": plain, "output_tokens": 2, "cache_read_input_tokens": read}
        usage |= {"cache_creation_input_tokens": written, "cache_creation": lifetimes}
        message = {"id": "msg_1", "type": "message", "role": "assistant", "stop_reason": "end_turn"}
        return message | {"content": [{"type": "text", "text": "Good day"}], "usage": usage}


@dataclass
class OpenAi(BillingVendor):
    """With other `lists`, it is a compatible vendor. Qwen needs a stream, as at DashScope."""

    lists: dict = field(default_factory=lambda: {"models": {"data": [{"id": GPT}, {"id": CODEX}]}})

    async def handle(self, request):
        path = request.path.removeprefix("/v1/")
        if request.headers.get("Authorization") != f"Bearer {KEY}":
            return refusal(401, "Incorrect API key provided.")
        if request.method == "GET":
            return web.json_response(self.lists[path]) if path in self.lists else refusal(404, "")
        body = json.loads(await request.content.read())
        if path != ("responses" if "codex" in body["model"] else "chat/completions"):
            return refusal(404, f"This model is not supported in v1/{path}.")
        return self._response() if path == "responses" else self._chat(body)

    def _response(self):
        self.charge((1, "1.25"), (2, 10))
        content = [{"type": "output_text", "text": "Good day"}]
        output = [{"type": "message", "role": "assistant", "content": content}]
        usage = {"input_tokens": 1, "output_tokens": 2, "total_tokens": 3}
        return web.json_response({"status": "completed", "output": output, "usage": usage})

    def _chat(self, body):
        if "max_tokens" in body:
            return refusal(400, "Unsupported: 'max_tokens'. Use 'max_completion_tokens' instead.")
        if body["model"] == "o3" and body["max_completion_tokens"] < 100:
            return refusal(400, "Could not finish because max_tokens or output limit was reached.")
        if "qwen" in body["model"] and not body.get("stream"):
            return refusal(400, "enable_thinking must be set to false for non-streaming calls")
        *earlier, last = (each["content"] for each in body["messages"])
        plain, (read, written) = count_tokens(last), self.use_cache(" ".join(earlier))
        half_day = written if body.get("prompt_cache_options") == {"ttl": "12h"} else 0
        total = plain + read + written
        prices = (8, "0.8", 10, 20, 30) if total > 272_000 else (4, "0.4", 5, 10, 20)
        self.charge(*zip((plain, read, written - half_day, half_day, 2), prices, strict=True))
        details = {"cached_tokens": read, "cache_write_tokens": written}
        details["cache_write_tokens_details"] = {"ttl_12h_tokens": half_day}
        usage = {"prompt_tokens": total, "completion_tokens": 2, "prompt_tokens_details": details}
        message = {"delta" if body.get("stream") else "message": {"content": "Good day"}}
        reply = {"choices": [{"index": 0, "finish_reason": "stop", **message}], "usage": usage}
        if not body.get("stream"):
            return web.json_response(reply)
        events = f"data: {json.dumps(reply)}\n\ndata: [DONE]\n\n"
        return web.Response(text=events, content_type="text/event-stream")


@dataclass
class OpenRouter(BillingVendor):
    """Bills more than it lists for two models, and answers the third only six calls at a time."""

    overlap: asyncio.Barrier = field(default_factory=lambda: asyncio.Barrier(6))

    async def handle(self, request):
        if request.path == "/v1/models":
            return web.json_response({"data": [*self._entries()]})
        model = (await request.json())["model"]
        if model == LONG_OUTPUT:
            await asyncio.wait_for(self.overlap.wait(), 60)
        lines = {
            ROUTED: [(320, 1 + len(self.bill) % 2)],
            SEARCHING: [(320, 1), (1, 5_000)],
            LONG_OUTPUT: [(20, 1), (300, 30)],
        }
        self.charge(*lines[model])
        usage = {"prompt_tokens": 20, "completion_tokens": 300, "cost": float(self.bill[-1])}
        choice = {"message": {"role": "assistant", "content": "Good day"}, "finish_reason": "stop"}
        return web.json_response({"choices": [choice], "usage": usage})

    def _entries(self):
        prices = {
            ROUTED: {},
            SEARCHING: {"web_search": "0.005"},
            LONG_OUTPUT: {"completion": "0.00003"},
        }
        for model, own in prices.items():
            yield {
                "id": model,
                "architecture": {"input_modalities": ["text"], "output_modalities": ["text"]},
                "pricing": {"prompt": "0.000001", "completion": "0.000001"} | own,
                "top_provider": {"max_completion_tokens": 128_000},
            }
