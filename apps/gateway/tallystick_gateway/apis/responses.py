"""OpenAI's Responses API.

A hold is sized by what is in the request, so nothing may be kept on the model server: `store` is
always false, and a request that refers to an earlier response, a conversation or a file is refused.
"""

from collections.abc import Mapping
from typing import ClassVar, Final

from tallystick import Meter
from tallystick_gateway.apis import request_allowlist
from tallystick_gateway.apis.base import (
    SAMPLING,
    Api,
    ChargeReport,
    Request,
    ResponseParser,
    generated_text,
    logprob_tokens,
    truncate_text,
)
from tallystick_gateway.apis.json_codec import Json, as_object, objects_in
from tallystick_gateway.apis.request_allowlist import (
    Schema,
    option,
    text,
)
from tallystick_gateway.apis.response_items import SEND_ALL, client_tool, input_item
from tallystick_gateway.apis.sse import DONE, named_event
from tallystick_gateway.apis.upstream_errors import ABORT_REASONS, upstream_error
from tallystick_gateway.apis.usage_tracker import UsageTracker
from tallystick_gateway.problems.errors import ApiError, CallAborted, malformed_response

# Codex announces the format of its request with these flags. Its other headers identify the user's
# installation and session, or remove fields from the response.
_FORMAT_FLAGS: Final = {
    "x-openai-internal-codex-responses-lite": "true",
    "x-codex-beta-features": "remote_compaction_v2",
}
_MIN_COMPACTION_CAP: Final = 20_000  # OpenAI refuses a compaction with a lower cap
_CACHE_LIFETIMES: Final = frozenset(
    {"cache_control", "prompt_cache_options", "prompt_cache_retention"}
)
_LAST_EVENTS: Final = frozenset(
    {"response.completed", "response.incomplete", "response.failed", "response.cancelled"}
)
_USAGE_NAMES: Final = {
    "prompt_tokens": "input_tokens",
    "completion_tokens": "output_tokens",
    "total_tokens": "total_tokens",
    "prompt_tokens_details": "input_tokens_details",
    "completion_tokens_details": "output_tokens_details",
}


class Responses(Api):
    path = "responses"
    cap_field = "max_output_tokens"
    required = ("input",)
    rules: ClassVar[Schema] = {
        **SAMPLING,
        **request_allowlist.options(
            "include metadata moderation parallel_tool_calls text truncation"
        ),
        "prompt_cache_options": request_allowlist.nested(
            request_allowlist.options("mode prewarm ttl")
        ),
        **dict.fromkeys(
            ("previous_response_id", "conversation"), request_allowlist.refuse(SEND_ALL, "")
        ),
        "input": request_allowlist.text_or(request_allowlist.conversation(input_item)),
        "instructions": text,
        "image": request_allowlist.nested({"context_compression": option}),
        "tools": request_allowlist.array(client_tool),
        "reasoning": request_allowlist.nested(
            {
                **request_allowlist.options("context effort generate_summary summary"),
                "mode": request_allowlist.refuse(
                    "Only the standard mode is available. Remove the field.", "standard"
                ),
            }
        ),
        "store": lambda builder, value, path: value and builder.drop(path),
        "prompt": request_allowlist.refuse("Stored prompts are not available. Send instructions."),
        "background": request_allowlist.refuse("Use stream: true for long responses.", False),
    }

    def complete(self, request: Request, given: Json) -> None:
        """Finishes parsing a request, and tells the model server not to store the response."""
        super().complete(request, given)
        request.fields["store"] = False
        # A joined provider may report any meter.
        if not request.route.joined and _CACHE_LIFETIMES.isdisjoint(request.fields):
            request.unused_meter = Meter.CACHE_WRITE_12H
        last_items = objects_in(request.fields["input"][-1:])
        if request.is_cap_added and any(x["type"] == "compaction_trigger" for x in last_items):
            request.min_cap = min(_MIN_COMPACTION_CAP, request.route.max_output)
            request.cap = request.base_cap

    def forwarded_headers(self, headers: Mapping[str, str]) -> dict[str, str]:
        return {name: x for name, x in _FORMAT_FLAGS.items() if x in headers.get(name, "")}

    def reader(self, request: Request, tracker: UsageTracker) -> "ResponseReader":
        return ResponseReader(request, tracker)


class ResponseReader(ResponseParser):
    """Reads a Responses API response. The last event repeats the whole response, and is held back
    until the call is charged. So is a compaction's result, which has no text to count.
    """

    def __init__(self, request: Request, tracker: UsageTracker) -> None:
        super().__init__(request, tracker)
        self._last_event: Json = {}
        self._items: list[object] = []
        self._compaction_events = bytearray()
        self._item_has_deltas = False
        self._sequence_number = -1

    def read_event(self, data: bytes) -> bytes:
        if data == DONE:
            self.is_done = True
            return b""
        event = self._parse_without_cost(data)
        kind = event.get("type")
        if kind == "error" or event.get("error") or {"code", "message"} <= event.keys():
            raise upstream_error(self._request.route, self._request.model, event)
        if type(kind) is not str:
            raise malformed_response()
        if type(event.get("sequence_number")) is int:
            self._sequence_number = event["sequence_number"]
        if kind in {"ping", "keepalive"}:
            self.pings += 1
            return b""
        if kind in _LAST_EVENTS:
            self._end(event)
            return b""
        self._count(kind, event)
        if "model" in (response := as_object(event.get("response"))):
            response["model"] = self._request.model
        if "item" in event and _is_compaction(event["item"]):
            self._compaction_events += named_event(event)
            return b""
        return named_event(event) if self._request.is_stream else b""

    def _count(self, kind: str, event: Json) -> None:
        self.has_begun = (
            self.has_begun
            or kind.startswith("response.reasoning")
            or as_object(event.get("item")).get("type") in ("reasoning", "compaction")
        )
        if kind.endswith(".delta"):
            delta = event.get("delta") or logprob_tokens(event.get("logprobs"))
            if delta and type(delta) is str:
                self._item_has_deltas = True
                if kind == "response.reasoning_text.delta":
                    self._tracker.observe({"reasoning": delta})
                self._tracker.add_output(delta)
        elif kind == "response.output_item.done":
            self._tracker.observe(event.get("item"))
            self._note_answer([event.get("item")])
            if not self._request.is_stream:
                self._items.append(event.get("item"))
            if not self._item_has_deltas and (text := generated_text(event.get("item"))):
                self._tracker.add_output(text)
            self._item_has_deltas = False

    def read_body(self, data: bytes) -> bytes:
        body = self._parse_without_cost(data)
        if type(body.get("output")) is not list and not body.get("error"):
            raise malformed_response()
        status = "failed" if body.get("error") else body.get("status")
        kind = f"response.{status}"
        self._end(
            {"type": kind if kind in _LAST_EVENTS else "response.completed", "response": body}
        )
        return b""

    @property
    def ends_with_output(self) -> bool:
        items = objects_in(self._body.get("output"))
        return bool(self._compaction_events) or any(map(_is_compaction, items))

    def end_stream(self, summary: ChargeReport) -> bytes:
        own = {"usage": self._final_usage(summary), "tallystick": summary.details}
        response = {**self._body, "model": self._request.model, **own}
        last = named_event({**self._last_event, "response": response})
        return bytes(self._compaction_events) + last

    def fail_stream(self, error: ApiError, details: Json) -> bytes:
        reason = {"code": error.code, "message": error.message}
        if self.failed_in_stream:
            own: Json = {"error": reason, "output": [], "usage": None, "tallystick": details}
            response = {**self._body, "model": self._request.model, **own}
            return named_event({**self._last_event, "response": response})
        # The reference puts the fields at the top, and SDKs look for them under `error`.
        event = {"type": "error", "sequence_number": self._sequence_number + 1, **reason}
        return named_event({**event, "param": error.param, **error.body, "tallystick": details})

    def response(self) -> Json:
        return {**self._body, "output": self._body.get("output") or self._items}

    def _end(self, event: Json) -> None:
        if type(event.get("response")) is not dict:
            raise malformed_response()
        self._last_event, self._body, self.is_done = event, event["response"], True
        has_failed = event["type"] == "response.failed"
        reason = as_object(self._body.get("incomplete_details")).get("reason")
        endings = event["type"].removeprefix("response."), self._body.get("status"), reason
        is_aborted = any(each in ABORT_REASONS for each in endings)
        self._tracker.observe(self._body.get("output"))
        is_counted = has_failed or is_aborted or self._tracker.has_output
        if not is_counted and (text := generated_text(self._body.get("output"))):
            self._tracker.add_output(text)
        if usage := as_object(self._body.get("usage")):
            self._usage = usage
            self._tracker.add_usage(usage)
        if is_aborted:
            raise CallAborted
        if has_failed:
            self.failed_in_stream = True
            raise upstream_error(self._request.route, self._request.model, self._body)
        self._note_reason(reason or self._body.get("status"))
        # Ollama calls a repetition `completed` too, but counts nothing in its usage.
        self.has_finish_reason = bool(reason) or not usage
        items = objects_in(self._body.get("output"))
        has_given_up = self._has_given_up or self._has_generated_nothing(reason, usage)
        if has_given_up and all(each.get("type") == "message" for each in items):
            raise CallAborted
        self.is_complete, self.has_reached_cap = True, reason == "max_output_tokens"
        self._note_answer(self._body.get("output"))

    def _has_generated_nothing(self, reason: object, usage: Json) -> bool:
        """Whether an orderly status hides an abort, as vLLM's does. An empty answer would count its
        end-of-sequence token. A content filter and a request to warm the cache need no output.
        """
        is_prewarm = as_object(self._request.fields.get("prompt_cache_options")).get("prewarm")
        if is_prewarm or reason not in (None, "max_output_tokens"):
            return False
        has_signs = self._tracker.has_output or self._tracker.output_tokens or self.has_begun
        return usage.get("output_tokens") == 0 and not has_signs

    def _add_prompt_usage(self, event: Json) -> None:
        if usage := as_object(as_object(event.get("response")).get("usage")):
            self._tracker.add_usage(usage, prompt_only=True)

    def _note_answer(self, items: object) -> None:
        self.has_answer = self.has_answer or any(
            each.get("type") != "reasoning" and generated_text(each) for each in objects_in(items)
        )

    def _truncate_output(self, body: Json, share: float) -> Json:
        shorter: Json = {
            x: truncate_text(body[x], share, "text") for x in ("output", "output_text") if x in body
        }
        shorter["output"] = [x for x in objects_in(shorter.get("output")) if not _is_compaction(x)]
        reason = {"reason": "max_output_tokens"}
        return {**body, **shorter, "status": "incomplete", "incomplete_details": reason}

    def _usage_object(self, summary: ChargeReport) -> Json:
        return {_USAGE_NAMES[name]: each for name, each in super()._usage_object(summary).items()}


def _is_compaction(item: object) -> bool:
    return as_object(item).get("type") in ("compaction", "context_compaction")
