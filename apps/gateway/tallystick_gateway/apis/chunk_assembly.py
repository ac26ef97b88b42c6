"""Assembles the chunks of a chat or text completion into the response of a non-streaming call.

Servers stream in many ways, and these rules cover them:

- Generated text is appended. Any other value replaces the earlier one, unless it is empty.
- A tool call with a new id and a name starts a new call, even under the same index. Other fragments
  continue the latest call with their id or index.
- Adjacent content parts, and reasoning details with one index, merge if they have the same type.
"""

from typing import Any, Final

from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import Json, as_object, objects_in
from tallystick_gateway.problems.errors import malformed_response

_APPENDED: Final = frozenset(
    """
    arguments content input reasoning reasoning_content refusal summary text thinking transcript
    """.split()  # noqa: SIM905 - one name per line would hide the code
)
_MERGED_PARTS: Final = frozenset({"content", "thinking", "reasoning_details"})
_CHUNK_ONLY: Final = frozenset({"choices", "usage", "obfuscation", "prompt_progress"})


class StreamedText(bytearray):
    """A string that grows in place. A list of its fragments would take ten times the memory."""

    def add(self, text: str) -> None:
        self.extend(text.encode("utf-8", "surrogatepass"))

    def __str__(self) -> str:
        return self.decode("utf-8", "surrogatepass")


class ChunkAssembler:
    def __init__(self) -> None:
        self._head: Json = {}
        self._choices: dict[int, Json] = {}
        self._comparisons = 0  # of tool calls, for the latest chunk

    def add(self, chunk: Json) -> None:
        """Merges a stream chunk into the response. The chunk's choices must have valid indexes."""
        self._comparisons = 0
        for name, value in chunk.items():
            if name not in _CHUNK_ONLY and (not self._head.get(name) or type(value) is dict):
                self._head[name] = value
        for part in chunk.get("choices") or ():
            choice = self._choices.setdefault(part.get("index") or 0, {})
            self._merge(choice, {name: value for name, value in part.items() if name != "usage"})

    def response(self, *, is_chat: bool) -> Json:
        """Returns the assembled response, without its `usage` object."""
        choices = []
        for index, parts in sorted(self._choices.items()):
            choice = {
                "logprobs": None,
                "finish_reason": None,
                **_join_streamed_text(parts),
                "index": index,
            }
            delta = as_object(choice.pop("delta", None))
            if is_chat:
                # Some servers repeat the whole message in the last chunk, and some send only that.
                message = {"content": None, **(delta or as_object(choice.get("message")))}
                message["role"] = message.get("role") or "assistant"
                for each in (message, *objects_in(message.get("tool_calls"))):
                    each.pop("index", None)
                choice["message"] = message
            choices.append(choice)
        kind = "chat.completion" if is_chat else "text_completion"
        return {**self._head, "object": kind, "choices": choices}

    def _merge(self, whole: Json, part: Json) -> None:
        for name, value in part.items():
            old = whole.get(name)
            if not value and value != 0:
                if old is None:
                    whole[name] = value.copy() if isinstance(value, list | dict) else value
            elif type(value) is dict:
                whole[name] = as_object(old)
                self._merge(whole[name], value)
            elif type(value) is list or (type(old) is list and old and name == "content"):
                items = value if type(value) is list else [{"type": "text", "text": value}]
                if type(old) is StreamedText:
                    old = [{"type": "text", "text": old}]
                whole[name] = self._append_delta(old if type(old) is list else [], items, name)
            elif type(value) is str and name in _APPENDED:
                if type(old) is not StreamedText:
                    old = whole[name] = StreamedText()
                old.add(value)
            else:
                whole[name] = value

    def _append_delta(self, items: list[Any], parts: list[Any], name: str) -> list[Any]:
        for part in parts:
            if type(part) is not dict:
                items.append(part)
                continue
            target = None
            if name == "tool_calls":
                self._comparisons += len(items)
                if self._comparisons > limits.MAX_TOOL_CALL_COMPARISONS:
                    raise malformed_response()
                target = _continued_call(items, part)
            last = as_object(items[-1]) if items else {}
            is_same = all(last.get(key) == part.get(key) for key in ("type", "index"))
            if name in _MERGED_PARTS and is_same and _is_text_part(part):
                target = last
            if target is None:
                items.append(target := {})
            elif target.get("id"):
                part = {**part, "id": target["id"]}  # noqa: PLW2901 - the first id stands
            self._merge(target, part)
        return items


def _is_text_part(part: Json) -> bool:
    return part.get("type") in ("text", "thinking", "reasoning.text", "reasoning.summary")


def _continued_call(calls: list[Any], part: Json) -> Json | None:
    """Returns the tool call that a streamed fragment continues, or None if the fragment starts a
    new call.
    """
    call_id, index, name = part.get("id"), part.get("index"), _tool_name(part)
    for call in reversed(objects_in(calls)):
        if index is not None and call.get("index") not in (index, None):
            continue
        if not call_id or not call.get("id"):
            return None if name and _tool_name(call) not in (name, None, "") else call
        if call["id"] == call_id:
            return call
    is_known = not name and any(call.get("index") == index for call in objects_in(calls))
    return _continued_call(calls, {"index": index}) if call_id and is_known else None


def _tool_name(call: Json) -> object:
    return as_object(call.get("function") or call.get("custom")).get("name")


def _join_streamed_text(value: Any) -> Any:  # noqa: ANN401 - any JSON
    if type(value) is StreamedText:
        return str(value)
    if type(value) is list:
        return [_join_streamed_text(each) for each in value]
    if type(value) is dict:
        return {name: _join_streamed_text(each) for name, each in value.items()}
    return value
