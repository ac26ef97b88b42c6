"""A vendor that streams the Responses, Messages and Chat APIs, and whose model follows a script."""

import asyncio
import json
from dataclasses import dataclass, field
from typing import NamedTuple

from aiohttp import web

TASK, SUBTASK = "Inspect the stick.", "Measure the stick."
ANSWER, SUBTASK_ANSWER, SUMMARY = "All is done.", "It is one ell long.", "We inspected a stick."
_TEXT_TOKENS = 300


class Call(NamedTuple):
    body: dict
    headers: dict
    input_tokens: int
    output_tokens: int
    cached_tokens: int = 0


@dataclass
class ScriptedVendor:
    """`script` has the main agent's next tool calls, or functions that make one from the request.

    Each call reasons for `reasoning` tokens, and waits at `barrier` if there is one.
    """

    url: str = ""
    models: list[dict] = field(default_factory=list)
    script: list = field(default_factory=list)
    reasoning: int = 200
    barrier: asyncio.Barrier | None = None
    calls: list[Call] = field(default_factory=list)

    async def handle(self, request):
        if request.path == "/v1/models":
            return web.json_response({"object": "list", "data": self.models})
        if request.path == "/v1/chat/completions":
            return self._chat(await request.json(), request.content_length // 4)
        write = {"/v1/responses": _response, "/v1/messages": _message}.get(request.path)
        if write is None:
            return web.json_response({"error": {"message": "Not found."}}, status=404)
        body = await request.json()
        if self.barrier:
            await self.barrier.wait()
        needed = self.reasoning + _TEXT_TOKENS
        cap = body.get("max_output_tokens", body.get("max_tokens", needed))
        headers = {name.lower(): value for name, value in request.headers.items()}
        self.calls.append(
            call := Call(body, headers, request.content_length // 4, min(cap, needed))
        )
        events = write(call, len(self.calls), self._next_step(body) if cap >= needed else None)
        text = "".join(f"event: {x['type']}\ndata: {json.dumps(x)}\n\n" for x in events)
        return web.Response(text=text, content_type="text/event-stream")

    def _chat(self, body, input_tokens):
        """Answers as DashScope does, whose implicit cache has the start of the previous prompt."""
        cached = min(self.calls[-1].input_tokens, input_tokens) // 256 * 256 if self.calls else 0
        self.calls.append(call := Call(body, {}, input_tokens, _TEXT_TOKENS, cached))
        if not body.get("stream"):  # a program's own side call, which is not in the script
            return web.json_response(_completion(call, len(self.calls)))
        chunks = map(json.dumps, _chunks(call, len(self.calls), self._next_step(body)))
        text = "".join(f"data: {each}\n\n" for each in (*chunks, "[DONE]"))
        return web.Response(text=text, content_type="text/event-stream")

    def _next_step(self, body):
        text = json.dumps(body)
        if SUBTASK in text and TASK not in text:
            return SUBTASK_ANSWER
        is_title = "format" in body.get("output_config", {})  # of an interactive session
        step = self.script.pop(0) if self.script and not is_title else ANSWER
        return step(text) if callable(step) else step


def _response(call, number, step):
    """A `step` of None means that the cap has cut off the reasoning."""
    items = [
        {"type": "reasoning", "id": f"rs_{number}", "summary": [], "encrypted_content": "AAAA"}
    ]
    if isinstance(step, str):
        content = [{"type": "output_text", "text": step, "annotations": []}]
        items.append(
            {"type": "message", "id": f"msg_{number}", "role": "assistant", "content": content}
        )
    elif step:
        items.append(step | {"call_id": f"call_{number}", "status": "completed"})
    head = {"id": f"resp_{number}", "object": "response", "model": call.body["model"]}
    yield {"type": "response.created", "response": head | {"status": "in_progress", "output": []}}
    for index, item in enumerate(items):
        for stage in ("added", "done"):
            yield {"type": f"response.output_item.{stage}", "output_index": index, "item": item}
    usage = {"input_tokens": call.input_tokens, "output_tokens": call.output_tokens}
    end = {
        "status": "completed" if step else "incomplete",
        "incomplete_details": None if step else {"reason": "max_output_tokens"},
        "output": items,
        "usage": usage | {"total_tokens": sum(usage.values())},
    }
    yield {"type": f"response.{end['status']}", "response": head | end}


def _message(call, number, step):
    head = {"id": f"msg_{number}", "type": "message", "role": "assistant", "content": []}
    usage = {"input_tokens": call.input_tokens, "output_tokens": 1}
    yield {"type": "message_start", "message": head | {"model": call.body["model"], "usage": usage}}
    thinking = {"type": "thinking", "thinking": "", "signature": ""}
    blocks, reason = [(thinking, {"type": "signature_delta", "signature": "AAAA"})], "max_tokens"
    if isinstance(step, str):
        blocks.append(({"type": "text", "text": ""}, {"type": "text_delta", "text": step}))
        reason = "end_turn"
    elif step:
        start = {"type": "tool_use", "id": f"toolu_{number}", "name": step["name"], "input": {}}
        blocks.append(
            (start, {"type": "input_json_delta", "partial_json": json.dumps(step["input"])})
        )
        reason = "tool_use"
    for index, (start, delta) in enumerate(blocks):
        yield {"type": "content_block_start", "index": index, "content_block": start}
        yield {"type": "content_block_delta", "index": index, "delta": delta}
        yield {"type": "content_block_stop", "index": index}
    usage = {"output_tokens": call.output_tokens}
    end = {"stop_reason": reason}
    if call.body.get("safeguards"):  # the server checks each tool call, and finds it harmless
        verdict = {"type": "evaluated", "outcome": "not_flagged"}
        verdicts = {start["id"]: verdict for start, _ in blocks if "id" in start}
        status = {"type": "available", "tool_uses": verdicts}
        end["safeguard_results"] = [{"type": "dangerous_tool_use", "status": status}]
    yield {"type": "message_delta", "delta": end, "usage": usage}
    yield {"type": "message_stop"}


def _chunks(call, number, step):
    head = {"id": f"chatcmpl-{number}", "object": "chat.completion.chunk", "usage": None}
    head["model"] = call.body["model"]
    delta, reason = {"content": step}, "stop"
    if not isinstance(step, str):
        tool_call = {"index": 0, "id": f"call_{number}", "type": "function", "function": step}
        delta, reason = {"content": None, "tool_calls": [tool_call]}, "tool_calls"
    for part, end in (({"role": "assistant", "content": ""}, None), (delta, None), ({}, reason)):
        yield head | {"choices": [{"index": 0, "delta": part, "finish_reason": end}]}
    if call.body.get("stream_options", {}).get("include_usage"):
        yield head | {"choices": [], "usage": _chat_usage(call)}


def _completion(call, number):
    head = {"id": f"chatcmpl-{number}", "object": "chat.completion", "model": call.body["model"]}
    message = {"role": "assistant", "content": ANSWER}
    choice = {"index": 0, "message": message, "finish_reason": "stop"}
    return head | {"choices": [choice], "usage": _chat_usage(call)}


def _chat_usage(call):
    usage = {"prompt_tokens": call.input_tokens, "completion_tokens": call.output_tokens}
    usage["total_tokens"] = sum(usage.values())
    return usage | {"prompt_tokens_details": {"cached_tokens": call.cached_tokens}}
