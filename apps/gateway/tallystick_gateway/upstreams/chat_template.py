"""Renders a request with a model's chat template, as a model server would.

Templates take chat messages, so requests in the other APIs are converted first.
"""

import json
import logging
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import date
from pathlib import Path
from typing import Final, Self

from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.bounded_usage import tools_of
from tallystick_gateway.apis.json_codec import Json, as_object, objects_in

_LOG: Final = logging.getLogger("tallystick.gateway")
_TRAINING_TAG: Final = re.compile(r"{%(-?)\s*(?:end)?generation\s*(-?)%}")
_ANY_DAY: Final = date(2030, 12, 28)  # all days take about as many tokens
_TEXT_PARTS: Final = ("text", "input_text", "output_text")
_OPTIONS: Final = ("add_generation_prompt", "documents", "enable_thinking", "reasoning_effort")


class ChatTemplate:
    def __init__(self, source: str, config: Json) -> None:
        from jinja2.sandbox import ImmutableSandboxedEnvironment  # noqa: PLC0415 - an extra

        environment = ImmutableSandboxedEnvironment(
            trim_blocks=True, lstrip_blocks=True, extensions=["jinja2.ext.loopcontrols"]
        )
        environment.filters["tojson"] = _to_json
        tokens = {x: config.get(x) for x in ("bos_token", "eos_token")}
        known = {x: as_object(each).get("content", each) or "" for x, each in tokens.items()}
        known["strftime_now"] = _ANY_DAY.strftime
        self._template = environment.from_string(_TRAINING_TAG.sub(r"{#\1 \2#}", source), known)

    @classmethod
    def load(cls, name: str, locate: Callable[[str], Path | str]) -> Self | None:
        """Returns the template among a tokenizer's files, or None if it has no usable one."""

        def read(file: str) -> str:
            with suppress(OSError):
                return Path(locate(file)).read_text("utf-8-sig")
            return ""

        try:
            config = as_object(json.loads(read("tokenizer_config.json") or "{}"))
            source = read("chat_template.jinja") or config.get("chat_template")
            if type(source) is list:
                source = next(x["template"] for x in source if x["name"] == "default")
            if source:
                return cls(source, config)
            _LOG.info("%s has no chat template, so a recount cannot check short chats.", name)
        except Exception as error:  # noqa: BLE001 - the tokenizer is of use without it
            _LOG.warning("The chat template of %s is unusable: %r", name, error)
        return None

    def render(self, request: Request) -> str | None:
        """Returns the prompt, or None if only the server can know it."""
        convert = _MESSAGES.get(request.api.path)
        if convert is None:
            return None
        return self._render(request.fields, convert(request.fields), tools_of(request))

    def render_fixed_prompt(self, request: Request, *, with_tools: bool) -> str | None:
        """Returns the prompt of the shortest conversation, with the request's options."""
        tools = tools_of(request) if with_tools else []
        return self._render(request.fields, [{"role": "user", "content": "?"}], tools)

    def _render(self, fields: Json, messages: Iterable[Json], tools: list[Json]) -> str | None:
        values = {"add_generation_prompt": True} | {x: fields[x] for x in _OPTIONS if x in fields}
        try:
            return self._template.render(
                values | as_object(fields.get("chat_template_kwargs")),
                messages=[*messages],
                tools=[*map(_tool, tools)] or None,
            )
        except Exception:  # noqa: BLE001 - content that the conversion or the template refuses
            return None


def _to_json(value: object, **options: object) -> str:
    return json.dumps(value, **{"ensure_ascii": False} | options)  # type: ignore[arg-type]


def _text(content: object) -> str:
    """Joins the parts of a content. Raises KeyError if one is not text."""
    if type(content) is not list:
        return str(content or "")
    return "\n".join(x["text" if x["type"] in _TEXT_PARTS else ""] for x in content)


def _tool(tool: Json) -> Json:
    function = tool.get("function") or {
        "name": tool["name"],
        "description": tool.get("description", ""),
        "parameters": tool.get("input_schema") or tool["parameters"],
    }
    return {"type": "function", "function": function}


def _call(call_id: object, name: object, arguments: object) -> Json:
    parsed = json.loads(arguments or "{}") if type(arguments) is str else arguments
    return {"id": call_id, "type": "function", "function": {"name": name, "arguments": parsed}}


def _from_chat(fields: Json) -> Iterator[Json]:
    for message in fields["messages"]:
        calls = [
            _call(x.get("id"), x["function"]["name"], x["function"]["arguments"])
            for x in objects_in(message.get("tool_calls"))
        ]
        more = {"tool_calls": calls} if calls else {}
        yield message | {"content": _text(message.get("content"))} | more


def _from_responses(fields: Json) -> Iterator[Json]:
    if "instructions" in fields:
        yield {"role": "system", "content": fields["instructions"]}
    given = fields["input"]
    for item in [{"role": "user", "content": given}] if type(given) is str else given:
        if item.get("type") == "function_call":
            call = _call(item.get("call_id"), item["name"], item["arguments"])
            yield {"role": "assistant", "content": "", "tool_calls": [call]}
        elif item.get("type") == "function_call_output":
            yield {
                "role": "tool",
                "tool_call_id": item["call_id"],
                "content": _text(item["output"]),
            }
        else:
            role = "system" if item["role"] == "developer" else item["role"]
            yield {"role": role, "content": _text(item["content"])}


def _from_messages(fields: Json) -> Iterator[Json]:
    if "system" in fields:
        yield {"role": "system", "content": _text(fields["system"])}
    for message in fields["messages"]:
        content, calls, rest = message["content"], [], []
        for block in [{"type": "text", "text": content}] if type(content) is str else content:
            if block["type"] == "tool_use":
                calls.append(_call(block["id"], block["name"], block["input"]))
            elif block["type"] == "tool_result":
                result = _text(block.get("content"))
                yield {"role": "tool", "tool_call_id": block["tool_use_id"], "content": result}
            else:
                rest.append(block)
        if calls or rest:
            more = {"tool_calls": calls} if calls else {}
            yield {"role": message["role"], "content": _text(rest)} | more


_MESSAGES: Final = {
    "chat/completions": _from_chat,
    "responses": _from_responses,
    "messages": _from_messages,
}
