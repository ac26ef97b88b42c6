"""OpenAI's text completions. Each prompt of a request gets `n` choices."""

from typing import ClassVar

from tallystick_gateway import limits
from tallystick_gateway.apis import request_allowlist
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.chat import ChatReader, ChoicesApi
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.apis.request_allowlist import Schema
from tallystick_gateway.apis.usage_tracker import UsageTracker


class Completions(ChoicesApi):
    path = "completions"
    required = ("prompt",)
    rules: ClassVar[Schema] = {
        **ChoicesApi.shared_rules,
        "prompt": request_allowlist.inputs,
        "suffix": request_allowlist.extra,
        "echo": request_allowlist.option,
    }

    def complete(self, request: Request, given: Json) -> None:
        """Finishes parsing a request, and multiplies the number of choices by the number of
        prompts.
        """
        super().complete(request, given)
        request.prompts = request.prompt.messages
        request.choices *= request.prompts
        if request.choices > limits.MAX_CHOICES:
            raise request_allowlist.expected(
                "prompt", f"at most {limits.MAX_CHOICES} choices in all"
            )

    def reader(self, request: Request, tracker: UsageTracker) -> "CompletionReader":
        return CompletionReader(request, tracker)


class CompletionReader(ChatReader):
    is_chat = False

    def _text_of(self, choice: Json, index: int) -> str:
        text = choice.get("text")
        if type(text) is not str:
            return ""
        self.has_answer = self.has_answer or bool(text)
        # With `echo`, a choice begins with the prompt, which is not output.
        if self._request.fields.get("echo") and index not in self._is_finished:
            self._tracker.add_echoed_prompt(text[:-1])
            return text[-1:]
        return text
