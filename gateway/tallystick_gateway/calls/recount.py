"""Counts a joined provider's call again, with the route's tokenizer and chat template.

The prompt and the output are judged separately. Where the hub cannot know a count, as with images
or hidden reasoning, the provider's count stands, within the bounds of `apis/bounded_usage.py`.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

from tallystick import CaptureSource, Meter, TallystickError, Usage
from tallystick.prices.meters import Group
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.bounded_usage import BoundedTracker, has_tools, lowered, stop_bytes
from tallystick_gateway.billing.hold import Hold, NoHold
from tallystick_gateway.billing.hold_journal import RecordedUsage
from tallystick_gateway.routing.count_ratio import CountRatio
from tallystick_gateway.upstreams.tokenizer import Tokenizer

_SPECIAL_TOKENS: Final = 2  # around each input without a chat template
_REASONING_TAGS: Final = 4
# These make a server force tokens, and some servers add them to the prompt.
_CONSTRAINTS: Final = frozenset(
    """
    ebnf grammar guided_choice guided_grammar guided_json guided_regex json_schema output_config
    output_format regex response_format structured_outputs text
    """.split()  # noqa: SIM905 - one name per line would hide the code
)


@dataclass(frozen=True, slots=True)
class Recount:
    """The recount of one call.

    Attributes:
        request: The call's request.
        tracker: Its usage and output.
        tokenizer: The route's tokenizer.
        content_tokens: The prompt's tokens without a template.
        ratio: Takes the result.
        customer: Whose call it is.
        turn: Held while counting, so that one API key occupies one thread.
    """

    request: Request
    tracker: BoundedTracker
    tokenizer: Tokenizer
    content_tokens: int
    ratio: CountRatio
    customer: bytes
    turn: asyncio.Lock

    async def check(self, used: RecordedUsage, hold: Hold | NoHold) -> RecordedUsage:
        """Records how the usage compares with the hub's count, and returns what to charge."""
        route, reported = self.request.route, dict(used.usage)
        async with self.turn:
            counted = await asyncio.to_thread(self._count, reported)
        if not counted:
            return used
        recounted = charged = reported
        for group, tokens in counted.items():
            recounted = lowered(recounted, group, tokens)
            if lowered(reported, group, self._tolerated(group, tokens)) is not reported:
                charged = lowered(charged, group, tokens)
        try:
            self.ratio.add(self.customer, hold.cost(used.usage), hold.cost(Usage(recounted)))
        except TallystickError:  # a rate card with a gap; the charge reports it
            return used
        if route.recount == "charge" and charged is not reported:
            return RecordedUsage(Usage(charged), CaptureSource.GATEWAY_COUNTED)
        return used

    def _tolerated(self, group: Group, tokens: int) -> int:
        """Returns the highest count of the provider that is charged, given the hub's."""
        request = self.request
        is_structured = has_tools(request) or not _CONSTRAINTS.isdisjoint(request.fields)
        slack = limits.STRUCTURED_SLACK_TOKENS if is_structured else limits.RECOUNT_SLACK_TOKENS
        if group is Group.INPUT_TOKENS:
            slack *= request.prompts
        elif request.route.hidden_reasoning:  # not all servers show a sign of it
            return limits.MAX_OVERRUN_TOKENS + request.output_bound
        else:
            slack = (slack + stop_bytes(request)) * request.choices
        return int(tokens * (1 + request.route.recount_tolerance / 100)) + slack

    def _count(self, reported: dict[Meter, int]) -> dict[Group, int]:
        counted = {
            Group.INPUT_TOKENS: self._count_prompt(),
            Group.OUTPUT_TOKENS: self._count_output(has_reasoning=Meter.REASONING in reported),
        }
        return {group: tokens for group, tokens in counted.items() if tokens is not None}

    def _count_prompt(self) -> int | None:
        request, prompt = self.request, self.request.prompt
        if prompt.images or prompt.files or request.size_bytes > limits.MAX_ENCODED_BYTES:
            return None
        if request.api.path in {"completions", "embeddings"}:
            return self.content_tokens + _SPECIAL_TOKENS * prompt.messages
        tokens = self.tokenizer.count_prompt(request)
        # A server may escape the names of special tokens, or render tools that the template omits.
        return tokens and max(tokens, self.content_tokens)

    def _count_output(self, *, has_reasoning: bool) -> int | None:
        request, tracker = self.request, self.tracker
        may_hide = request.route.hidden_reasoning and (has_reasoning or tracker.has_reasoning)
        if tracker.texts is None or may_hide or not request.api.generates:
            return None
        texts = [each.decode("utf-8", "replace") for each in tracker.texts.values()]
        tokens = sum(map(self.tokenizer.count_one, texts))
        tokens += request.choices * (tokens != request.output_bound)  # the end token
        tokens += request.choices * _REASONING_TAGS * tracker.shows_reasoning
        if tracker.tool_calls:
            tokens += limits.TOOL_CALL_TOKENS * len(tracker.tool_calls)
            tokens += limits.ARGUMENT_TOKENS * sum(each.count('":') for each in texts)
        return tokens
