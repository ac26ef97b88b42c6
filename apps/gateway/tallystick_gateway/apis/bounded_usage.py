"""Bounds the token counts of a provider that has joined a hub, without a tokenizer.

A token has at least one byte. So a count is lowered to the bytes that were forwarded or received,
plus an allowance for what a server adds to a prompt or removes from a response. Hidden reasoning
has no bytes, and is paid only if the route allows it.
"""

from typing import Final

from tallystick import CaptureSource, Meter, Usage
from tallystick.prices._server_usage import Counts
from tallystick.prices.meters import Group
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.json_codec import Json, dumps, objects_in, utf8_size
from tallystick_gateway.apis.usage_tracker import UsageTracker
from tallystick_gateway.billing.hold_journal import RecordedUsage

_REASONING: Final = frozenset(
    {"reasoning", "reasoning_content", "reasoning_details", "thinking", "thinking_blocks"}
)
_TEXTS: Final = frozenset({"content", "text", *_REASONING})
_SUMMARIES: Final = ("summary_text", "reasoning.summary")
_MAX_DEPTH: Final = 8
# The gateway forwards and relays neither audio nor video, and relays no images.
_IMPOSSIBLE: Final = {
    **dict.fromkeys((Meter.INPUT_AUDIO, Meter.INPUT_VIDEO), Meter.INPUT),
    **dict.fromkeys((Meter.OUTPUT_AUDIO, Meter.OUTPUT_IMAGE, Meter.OUTPUT_VIDEO), Meter.OUTPUT),
}
_WITHOUT_MEDIA: Final = _IMPOSSIBLE | {Meter.INPUT_IMAGE: Meter.INPUT}


def tools_of(request: Request) -> list[Json]:
    listed = objects_in(request.fields.get("tools")) + objects_in(request.fields.get("functions"))
    return listed + request.prompt.added_tools


def max_prompt_tokens(request: Request) -> int:
    """Returns the most prompt tokens that a joined provider is paid for."""
    tokens = request.prompt_bound() + request.route.template_tokens
    if tools_of(request):  # templates indent them, so they count twice
        tokens += utf8_size(request.extras_json) + limits.TOOL_TEMPLATE_TOKENS
    if request.api.path == "rerank":
        tokens += limits.RERANK_TEMPLATE_TOKENS * request.prompt.messages
    return tokens


def stop_bytes(request: Request) -> int:
    """Returns a bound on the stop sequence, which the model generates but the server removes."""
    stop = request.fields.get("stop") or request.fields.get("stop_sequences") or []
    return max((len(dumps(x)) for x in (stop if type(stop) is list else [stop])), default=0)


def tokens_in(counts: Counts, group: Group) -> int:
    return sum(count for meter, count in counts.items() if meter.group is group)


def lowered(counts: Counts, group: Group, most: int) -> Counts:
    """Returns counts with at most `most` tokens in a group. Cache hits are the last to go."""
    excess = tokens_in(counts, group) - most
    if excess <= 0:
        return counts
    found = dict(counts)
    for meter in sorted(counts, key=lambda x: (x is Meter.CACHE_READ, -x)):
        if meter.group is group:
            cut = min(excess, found[meter])
            found[meter], excess = found[meter] - cut, excess - cut
    return found


class BoundedTracker(UsageTracker):
    """The usage of a call to a joined provider. No method returns more than the bounds allow.

    Attributes:
        texts: The output of each choice, if the route has a tokenizer to recount it.
        tool_calls: The ids of the tool calls in the output.
        shows_reasoning: Whether the output includes the text of reasoning.
        reasoning_bytes: The size of that text; None if the server does not separate it.
    """

    def bound(self, request: Request, max_output: int) -> None:
        """Sets the bounds. `max_output` is the hub's limit for one choice."""
        self.texts: dict[int, bytearray] | None = {} if request.route.tokenizer else None
        self.tool_calls: set[str] = set()
        self.shows_reasoning = False
        self.reasoning_bytes: int | None = 0
        self._is_prompt_lowered = self._is_reasoning_reported = False
        self._pays_hidden = bool(request.route.hidden_reasoning)
        self._has_tools = bool(tools_of(request))
        self._folded = _IMPOSSIBLE if request.prompt.media_bytes else _WITHOUT_MEDIA
        self._prompt_limit = max_prompt_tokens(request)
        choices = request.choices if request.api.generates else 0
        self._output_limit = (max_output + request.thinking_tokens) * choices
        self._sendable_tokens = (limits.UNSENT_TOKENS + stop_bytes(request)) * choices

    def add_output(self, text: str, choice: int = 0) -> None:
        super().add_output(text, choice)
        data = text.encode("utf-8", "surrogatepass")
        self._sendable_tokens += len(data)
        if "think>" in text:  # a server that does not separate it
            self.shows_reasoning, self.reasoning_bytes = True, None
        if self.texts is not None:
            self.texts.setdefault(choice % self._choice_count, bytearray()).extend(data)
            if self._sendable_tokens > limits.MAX_ENCODED_BYTES:
                self.texts = None

    def add_echoed_prompt(self, text: str) -> None:
        self._sendable_tokens += utf8_size(text)

    def observe(self, part: object, name: str = "", depth: int = 0) -> None:
        """Notes the tool calls and the reasoning in a part of a response."""
        if type(part) is list and depth < _MAX_DEPTH:
            for each in part:
                self.observe(each, name, depth + 1)
        elif type(part) is dict and depth < _MAX_DEPTH:
            self._observe_object(part, name, depth)

    def _observe_object(self, part: Json, name: str, depth: int) -> None:
        kind = str(part.get("type"))
        if name in {"tool_calls", "function_call"} or kind.endswith(("_call", "tool_use")):
            call = part.get("call_id") or part.get("id") or f"at {part.get('index', 0)}"
            is_first = "name" in part or "id" in part or not self.tool_calls
            if self._has_tools and is_first and len(self.tool_calls) < limits.MAX_TOOL_CALLS:
                self.tool_calls.add(str(call)[:100])
            return
        is_reasoning = name in _REASONING or "reasoning" in kind or "thinking" in kind
        for key, value in part.items():
            if type(value) is not str:
                self.observe(value, "reasoning" if is_reasoning else key, depth + 1)
            elif value and key in (_TEXTS if is_reasoning else _REASONING):
                self.shows_reasoning |= kind not in _SUMMARIES
                if self.reasoning_bytes is not None:
                    self.reasoning_bytes += utf8_size(value)

    def _parse_usage(
        self, usage: Json, choice: int | None, *, excludes_cache: bool, prompt_only: bool
    ) -> None:
        super()._parse_usage(usage, choice, excludes_cache=excludes_cache, prompt_only=prompt_only)
        self._is_reasoning_reported = Meter.REASONING in super().output(None)
        if self.prompt is not None:
            prompt = lowered(self._fold(self.prompt), Group.INPUT_TOKENS, self._prompt_limit)
            self._is_prompt_lowered |= prompt != self.prompt
            self.prompt, self.prompt_tokens = prompt, sum(prompt.values())

    def has_only_counted_since(self, parsed_usages: int) -> bool:
        return super().has_only_counted_since(parsed_usages) and not self.is_lowered

    @property
    def output_tokens(self) -> int:
        tokens = super().output_tokens  # this runs for each chunk, so the usual case is short
        if tokens > self._sendable_tokens or self._is_reasoning_reported:
            return sum(self.output(None).values())
        return min(tokens, self._output_limit)

    @property
    def is_runaway(self) -> bool:
        return super().output_tokens > self._max_output

    @property
    def is_lowered(self) -> bool:
        """Whether the server has reported more than it is paid for."""
        return self._is_prompt_lowered or super().output(None) != self.output(None)

    @property
    def is_single_report(self) -> bool:
        return super().is_single_report and not self.is_lowered

    def retained(self) -> list[object]:
        return [*super().retained(), self.texts]

    def used(
        self, prompt_tokens: int | None = None, uncounted_tokens: int | None = None
    ) -> RecordedUsage:
        used = super().used(self._bounded_prompt(prompt_tokens), uncounted_tokens)
        return RecordedUsage(used.usage, CaptureSource.GATEWAY_COUNTED) if self.is_lowered else used

    def prompt_only(self, prompt_tokens: int | None = None) -> RecordedUsage:
        return super().prompt_only(self._bounded_prompt(prompt_tokens))

    def output(self, uncounted_tokens: int | None) -> Counts:
        counts, most = self._fold(super().output(uncounted_tokens)), self._output_limit
        if not self._pays_hidden:
            most = min(most, self._sendable_tokens + limits.TOOL_CALL_TOKENS * len(self.tool_calls))
            if counts.get(Meter.REASONING) and not self.shows_reasoning:
                counts = counts | {Meter.REASONING: 0}
        return lowered(counts, Group.OUTPUT_TOKENS, most)

    def _bounded_prompt(self, tokens: int | None) -> int | None:
        return tokens and min(tokens, self._prompt_limit)

    def _fold(self, counts: Counts) -> Counts:
        """Moves the tokens of meters that the call cannot have used to the plain ones."""
        if self._folded.keys().isdisjoint(counts):
            return counts
        return dict(sum((Usage({self._folded.get(x, x): n}) for x, n in counts.items()), Usage({})))
