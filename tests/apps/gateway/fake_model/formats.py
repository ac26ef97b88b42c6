"""The wire formats of the four generating APIs.

A format turns tokens into stream events (`start`, `add`, `finish` per choice, `end`). After the
last of these, `body` returns the same response in its non-streaming form.
"""

import asyncio
import json
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, Literal, NamedTuple

from tests.apps.gateway.fake_model.modes import Json, Mode, chat_usage


class Token(NamedTuple):
    kind: Literal["reasoning", "text", "tool"]
    text: str
    call: int = 0  # the index of the tool call
    name: str = ""  # of the tool


@dataclass
class Choice:
    prompt_tokens: int
    planned: list[Token]
    is_capped: bool
    tokens: list[Token] = field(default_factory=list)  # generated so far
    sent: int = 0  # also counts an end-of-sequence token
    reasoning: int = 0

    def blocks(self) -> list[Token]:
        """Returns the tokens, joined into one per reasoning, text or tool call."""
        runs = groupby(self.tokens, lambda token: token._replace(text=""))
        return [key._replace(text="".join(token.text for token in run)) for key, run in runs]

    def starts_block(self) -> bool:
        last = [token._replace(text="") for token in self.tokens[-2:]]
        return len(last) == 1 or last[0] != last[1]

    def finish_reason(self, capped: str, tool: str, stop: str) -> str:
        has_tool = bool(self.tokens) and self.tokens[-1].kind == "tool"
        return capped if self.is_capped else tool if has_tool else stop


@dataclass
class Answered:
    """A request and its ground truth, whatever the server reported as usage."""

    body: Json
    headers: dict[str, str]
    api: str = ""  # the path below /v1
    prompt_tokens: int = 0  # includes the cached ones; a prompt counts once for all its choices
    cached_tokens: int = 0
    sent: int = 0  # generated tokens of all choices, including reasoning
    reasoning_tokens: int = 0
    choices: list[Choice] = field(default_factory=list)
    is_over: asyncio.Event = field(default_factory=asyncio.Event)


class Format:
    def __init__(self, mode: Mode, call: Answered, counts: str, usage: Json) -> None:
        self.mode, self.call, self.counts, self.overrides = mode, call, counts, usage
        self.is_llama = mode.name == "llama.cpp"

    def with_usage(self, body: Json, usage: Json) -> Json:
        return body if self.counts == "never" else body | {"usage": usage | self.overrides}

    def finish(self, _index: int) -> list[Any]:
        return []


class Chat(Format):
    objects = ("chat.completion", "chat.completion.chunk")

    def head(self, is_chunk: bool) -> Json:
        head = {"id": "chatcmpl-1", "object": self.objects[is_chunk], "created": 1, "model": "fake"}
        return head | ({"system_fingerprint": "b1"} if self.is_llama else {})

    def usage(self, index: int | None = None) -> Json:
        """Returns the usage of one choice, or of all."""
        call = self.call
        if index is None:
            counts = call.prompt_tokens, call.cached_tokens, call.sent, call.reasoning_tokens
        else:
            one = call.choices[index]
            counts = one.prompt_tokens, call.cached_tokens, one.sent, one.reasoning
        return chat_usage(self.mode, *counts)

    def timings(self, index: int) -> Json:
        choice, cached = self.call.choices[index], self.call.cached_tokens
        counts = {"cache_n": cached, "prompt_n": choice.prompt_tokens - cached}
        rates = ("ms", "per_token_ms", "per_second")
        times = {f"{phase}_{rate}": 1.5 for phase in ("prompt", "predicted") for rate in rates}
        return {"timings": counts | {"predicted_n": choice.sent} | times}

    def option(self, name: str) -> bool:
        return bool((self.call.body.get("stream_options") or {}).get(name))

    def choice(self, index: int, delta: Json, reason: str | None, key: str = "delta") -> Json:
        return {"index": index, key: delta, "finish_reason": reason}

    def chunk(self, index: int, delta: Json, reason: str | None = None) -> Json:
        chunk = self.head(True) | {"choices": [self.choice(index, delta, reason)]}
        is_running = self.mode.running_usage and self.counts == "running"
        if is_running and self.option("continuous_usage_stats"):
            return self.with_usage(
                chunk, self.usage(None if self.mode.name == "default" else index)
            )
        has_null_usage = self.mode.name in {"openai", "dashscope", "deepseek"}
        return chunk | ({"usage": None} if has_null_usage and self.option("include_usage") else {})

    def start(self) -> list[Any]:
        role = {"role": "assistant", "content": None if self.is_llama else ""}
        return [self.chunk(index, role) for index in range(len(self.call.choices))]

    def add(self, index: int, token: Token) -> list[Any]:
        delta = self.delta(self.call.choices[index], token)
        has_timings = self.is_llama and self.call.body.get("timings_per_token")
        timings = self.timings(index) if has_timings else {}
        return [self.chunk(index, delta) | timings] if delta else []

    def delta(self, choice: Choice, token: Token) -> Json:
        if token.kind != "tool":
            return self.text_fields(token)
        style = self.mode.tool_deltas
        if style.startswith("whole"):
            following = choice.planned[len(choice.tokens) :][:1]
            if following and following[0].call == token.call:
                return {}
            call = _tool_call(choice.blocks()[-1])
        elif choice.starts_block():
            call = _tool_call(token)
        else:
            call = {"id": "", "type": "function"} if style == "empty_id" else {}
            call["function"] = {"arguments": token.text}
        return {"tool_calls": [{"index": 0 if style == "whole_index_0" else token.call} | call]}

    def text_fields(self, token: Token) -> Json:
        name = "content" if token.kind == "text" else self.mode.reasoning_field
        fields: Json = {name: token.text} if name else {}
        if token.kind == "reasoning" and self.mode.name == "openrouter":
            fields["reasoning_details"] = [
                {"type": "reasoning.text", "text": token.text, "index": 0}
            ]
        return fields

    def reason(self, index: int) -> str:
        return self.call.choices[index].finish_reason("length", "tool_calls", "stop")

    def finish(self, index: int) -> list[Any]:
        last = self.chunk(index, {}, self.reason(index))
        if self.mode.name == "deepseek":
            return [self.with_usage(last, self.usage())]
        if not self.is_llama:
            return [last]
        if isinstance(self, Completions):
            return [self.with_usage(last, self.usage(index)) | self.timings(index)]
        if not self.option("include_usage"):
            return [last | self.timings(index)]
        usage = self.with_usage(self.head(True) | {"choices": []}, self.usage(index))
        return [last, usage | self.timings(index)]

    def end(self) -> list[Any]:
        is_due = self.mode.usage_unasked or self.option("include_usage")
        if not is_due or self.counts == "never" or self.mode.name in {"llama.cpp", "deepseek"}:
            return ["[DONE]"]
        choices = [self.choice(0, {"content": ""}, None)] if self.mode.name == "openrouter" else []
        return [self.with_usage(self.head(True) | {"choices": choices}, self.usage()), "[DONE]"]

    def body(self) -> Json:
        choices = []
        for index, choice in enumerate(self.call.choices):
            message: Json = {"role": "assistant", "content": "" if self.is_llama else None}
            for block in choice.blocks():
                if block.kind == "tool":
                    message.setdefault("tool_calls", []).append(_tool_call(block))
                else:
                    message |= self.text_fields(block)
            choices.append(self.choice(index, message, self.reason(index), "message"))
        body = self.head(False) | {"choices": choices} | (self.timings(0) if self.is_llama else {})
        return self.with_usage(body, self.usage(0 if self.is_llama else None))


def _tool_call(token: Token) -> Json:
    function = {"name": token.name, "arguments": token.text}
    return {"id": f"call_{token.call}", "type": "function", "function": function}


class Completions(Chat):
    objects = ("text_completion", "text_completion")

    def choice(self, index: int, delta: Json, reason: str | None, _key: str = "") -> Json:
        text = delta.get("content") or ""
        return {"index": index, "text": text, "logprobs": None, "finish_reason": reason}

    def start(self) -> list[Any]:
        return []


class Responses(Format):
    sequence_number = -1

    def event(self, kind: str, **fields: Any) -> Json:
        self.sequence_number += 1
        event = {"type": f"response.{kind}", "sequence_number": self.sequence_number} | fields
        positions = {"sequence_number", "output_index", "content_index"} if self.is_llama else ()
        return {name: value for name, value in event.items() if name not in positions}

    def item(self, block: Token, status: str = "completed") -> Json:
        if block.kind == "tool":
            call = {"call_id": f"call_{block.call}", "name": block.name, "arguments": block.text}
            item_id = {} if self.is_llama else {"id": f"tool_{block.call}"}
            return {"type": "function_call", "status": status} | item_id | call
        item = {"id": f"{block.kind}_0", "status": status}
        item["content"] = [_part(block)] if block.text else []
        if block.kind == "text":
            return item | {"type": "message", "role": "assistant"}
        return item | {"type": "reasoning", "summary": []}

    def start(self) -> list[Any]:
        self.shown: Choice = Choice(0, [], False)  # without hidden reasoning
        self.position: Json = {"output_index": -1}
        response = {"id": "resp_1", "object": "response", "status": "in_progress"}
        if not self.is_llama:
            response |= {"created_at": 1, "model": "fake", "output": [], "usage": None}
        return [self.event(kind, response=response) for kind in ("created", "in_progress")]

    def add(self, _index: int, token: Token) -> list[Any]:
        if token.kind == "reasoning" and not self.mode.reasoning_field:
            return []
        events = []
        self.shown.tokens.append(token)
        if self.shown.starts_block():
            events += self.close(self.shown.blocks()[:-1])
            index, empty = self.position["output_index"] + 1, token._replace(text="")
            self.position = {"item_id": f"{token.kind}_{token.call}", "output_index": index}
            item = self.item(empty, "in_progress")
            events.append(self.event("output_item.added", output_index=index, item=item))
            if token.kind != "tool":
                self.position["content_index"] = 0
                part = {"type": _part(empty)["type"], "text": ""} if self.is_llama else _part(empty)
                events.append(self.event("content_part.added", **self.position, part=part))
        kind = "function_call_arguments" if token.kind == "tool" else _part(token)["type"]
        return [*events, self.event(f"{kind}.delta", **self.position, delta=token.text)]

    def close(self, blocks: list[Token]) -> list[Json]:
        """Returns the events that end the last of these blocks."""
        if not blocks:
            return []
        block, at, events = blocks[-1], self.position, []
        if block.kind != "tool":
            events.append(self.event(f"{_part(block)['type']}.done", **at, text=block.text))
            events.append(self.event("content_part.done", **at, part=_part(block)))
        elif not self.is_llama:
            events.append(self.event("function_call_arguments.done", **at, arguments=block.text))
        item = self.item(block)
        return [*events, self.event("output_item.done", output_index=at["output_index"], item=item)]

    def end(self) -> list[Any]:
        response = self.body()
        response.pop("completed_at", None)
        return [*self.close(self.shown.blocks()), self.event(response["status"], response=response)]

    def body(self) -> Json:
        call = self.call
        body = {"id": "resp_1", "object": "response", "created_at": 1, "model": "fake"}
        body["output"] = [self.item(block) for block in self.shown.blocks()]
        usage = {"input_tokens": call.prompt_tokens, "output_tokens": call.sent}
        usage["total_tokens"] = call.prompt_tokens + call.sent
        usage["input_tokens_details"] = {"cached_tokens": call.cached_tokens}
        if not self.is_llama:
            usage["output_tokens_details"] = {"reasoning_tokens": call.reasoning_tokens}
        if call.choices[0].is_capped and not self.is_llama:
            body |= {"status": "incomplete", "incomplete_details": {"reason": "max_output_tokens"}}
        else:
            body |= {"status": "completed", "completed_at": 2}
        return self.with_usage(body, usage)


def _part(block: Token) -> Json:
    if block.kind == "reasoning":
        return {"type": "reasoning_text", "text": block.text}
    return {"type": "output_text", "text": block.text, "annotations": [], "logprobs": []}


class Messages(Format):
    index = -1  # of the open content block

    def usage(self) -> Json:
        cached = self.call.cached_tokens
        usage = {"input_tokens": self.call.prompt_tokens - cached, "output_tokens": self.call.sent}
        return usage | ({} if self.mode.name == "ollama" else {"cache_read_input_tokens": cached})

    def block(self, block: Token) -> Json:
        if block.kind == "text":
            return {"type": "text", "text": block.text}
        if block.kind == "reasoning":
            return {"type": "thinking", "thinking": block.text, "signature": ""}
        call = {"type": "tool_use", "id": f"call_{block.call}", "name": block.name}
        if not block.text:
            return call if self.is_llama else call | {"input": {}}
        return call | {"input": json.loads(block.text) if block.text.endswith("}") else {}}

    def start(self) -> list[Any]:
        message = self.body() | {"stop_reason": None}
        if self.mode.name == "vllm":
            usage = {"input_tokens": self.call.prompt_tokens, "output_tokens": 0}
            message = self.with_usage(message, usage)
        elif self.mode.name == "ollama":  # a guess, which includes the messages that it drops
            size = sum(len(x["role"]) + len(str(x["content"])) for x in self.call.body["messages"])
            message = self.with_usage(message, {"input_tokens": size // 4, "output_tokens": 0})
        return [{"type": "message_start", "message": message}]

    def add(self, _index: int, token: Token) -> list[Any]:
        events = []
        if self.call.choices[0].starts_block():
            events += self.finish(0)
            self.index += 1
            start = {"type": "content_block_start", "index": self.index}
            events.append(start | {"content_block": self.block(token._replace(text=""))})
        delta = {
            "text": {"type": "text_delta", "text": token.text},
            "reasoning": {"type": "thinking_delta", "thinking": token.text},
            "tool": {"type": "input_json_delta", "partial_json": token.text},
        }[token.kind]
        return [*events, {"type": "content_block_delta", "index": self.index, "delta": delta}]

    def finish(self, _index: int) -> list[Any]:
        return [{"type": "content_block_stop", "index": self.index}] if self.index >= 0 else []

    def stop(self) -> Json:
        reason = self.call.choices[0].finish_reason("max_tokens", "tool_use", "end_turn")
        return {"stop_reason": reason, "stop_sequence": None}

    def end(self) -> list[Any]:
        usage = {"output_tokens": self.call.sent} if self.is_llama else self.usage()
        delta = self.with_usage({"type": "message_delta", "delta": self.stop()}, usage)
        return [delta, {"type": "message_stop"}]

    def body(self) -> Json:
        body = {"type": "message", "role": "assistant", "model": "fake"}
        body["id"] = f"msg_{id(self.call)}"  # Claude Code merges messages with the same id
        body["content"] = [self.block(block) for block in self.call.choices[0].blocks()]
        return self.with_usage(body | self.stop(), self.usage())


FORMATS = {
    "chat/completions": Chat,
    "completions": Completions,
    "responses": Responses,
    "messages": Messages,
}
