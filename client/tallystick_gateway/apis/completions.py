"""OpenAI's text completions. Each prompt of a request gets `n` choices."""

from typing import ClassVar

from tallystick_gateway import limits
from tallystick_gateway.apis import schema
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.chat import ChatReader, ChoicesApi
from tallystick_gateway.apis.schema import Schema
from tallystick_gateway.billing.tracker import UsageTracker
from tallystick_gateway.json_codec import Json


class Completions(ChoicesApi):
    path = "completions"
    required = ("prompt",)
    rules: ClassVar[Schema] = {
        **ChoicesApi.shared_rules,
        "prompt": schema.inputs,
        "suffix": schema.extra,
        "echo": schema.option,
    }

    def complete(self, request: Request, given: Json) -> None:
        """Also multiplies the choices by the prompts."""
        super().complete(request, given)
        request.prompts = request.prompt.messages
        request.choices *= request.prompts
        if request.choices > limits.MAX_CHOICES:
            raise schema.expected("prompt", f"at most {limits.MAX_CHOICES} choices in all")

    def reader(self, request: Request, tracker: UsageTracker) -> "CompletionReader":
        return CompletionReader(request, tracker)


class CompletionReader(ChatReader):
    is_chat = False

    def _text_of(self, choice: Json, index: int) -> str:
        text = choice.get("text")
        if type(text) is not str:
            return ""
        # With `echo`, a choice begins with the prompt, which is not output.
        is_echo = self._request.fields.get("echo") and index not in self._is_finished
        return text[-1:] if is_echo else text
