"""Checks a provider's token counts, and records what its call has cost.

A prompt or an output has too many tokens if its count exceeds the bound of
`upstreams/token_bounds.py` by more than the route's tolerance. The fair count is then the bound.
The charge, the ratio and the alert all follow from that. A count without a bound is unchecked: it
stands, within the bytes of `apis/bounded_usage.py`, and is no part of the ratio.
"""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass

from tallystick import CaptureSource, Meter, TallystickError, Usage
from tallystick.prices._server_usage import Counts
from tallystick.prices.meters import Group
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.bounded_usage import BoundedTracker, lowered, tokens_in
from tallystick_gateway.apis.usage_tracker import UsageTracker
from tallystick_gateway.billing.hold import Hold, NoHold
from tallystick_gateway.billing.hold_journal import RecordedUsage
from tallystick_gateway.routing.count_ratio import CallCost, CountRatio
from tallystick_gateway.upstreams.token_bounds import (
    Bound,
    allows_output_check,
    output_bound,
    prompt_bound,
)
from tallystick_gateway.upstreams.tokenizer import Tokenizer


@dataclass(frozen=True, slots=True)
class Recount:
    """The recount of one call.

    Attributes:
        request: The call's request.
        tracker: Its usage and output.
        tokenizer: The route's tokenizer. Without one, the call is recorded as unchecked.
        ratio: Takes the result.
        customer: Whose call it is.
        turn: Held while counting, so that one API key occupies one thread.
    """

    request: Request
    tracker: UsageTracker
    tokenizer: Tokenizer | None
    ratio: CountRatio
    customer: bytes
    turn: asyncio.Lock

    async def check(self, used: RecordedUsage, hold: Hold | NoHold) -> RecordedUsage:
        """Records how the usage compares with the hub's bounds, and returns what to charge."""
        fair, checked, obscured = used.usage, set[Group](), set[Group]()
        if self.tokenizer is not None and isinstance(self.tracker, BoundedTracker):
            async with self.turn:
                fair, checked = await asyncio.to_thread(
                    self._judge, dict(used.usage), self.tracker, self.tokenizer
                )
            if allows_output_check(self.request, self.tracker):
                obscured = {Group.OUTPUT_TOKENS} - checked
        try:
            reported = hold.cost(used.usage)
            excess = 0 if fair == used.usage else max(0, reported - hold.cost(fair))
            cost = CallCost(
                reported,
                _cost_of_groups(used.usage, checked, hold),
                excess,
                _cost_of_groups(used.usage, obscured, hold),
            )
        except TallystickError:  # a rate card with a gap; the charge reports it
            return used
        self.ratio.add(self.customer, cost, fair)
        return RecordedUsage(fair, CaptureSource.GATEWAY_COUNTED) if excess else used

    def _judge(
        self, counts: Counts, tracker: BoundedTracker, tokenizer: Tokenizer
    ) -> tuple[Usage, set[Group]]:
        """Returns the fair usage, and the groups of meters that were checked."""
        prompt = prompt_bound(self.request, tokenizer)
        if prompt and self._is_too_many(tokens_in(counts, Group.INPUT_TOKENS), prompt.tokens):
            # No allowance fits every template, and what the model's own template writes is honest.
            rendered = tokenizer.count_prompt(self.request) or 0
            prompt = Bound(max(prompt.counted, rendered), prompt.assumed)
        output = output_bound(self.request, tracker, tokenizer)

        checked = set()
        for group, bound in ((Group.INPUT_TOKENS, prompt), (Group.OUTPUT_TOKENS, output)):
            if bound and self._is_too_many(tokens_in(counts, group), bound.tokens):
                counts = lowered(counts, group, bound.tokens)
                checked.add(group)
            elif bound and bound.is_tight:
                checked.add(group)
        if output and tracker.reasoning_bytes is not None:
            counts = self._without_false_reasoning(counts, tracker.reasoning_bytes)
        return Usage(counts), checked

    def _without_false_reasoning(self, counts: Counts, reasoning_bytes: int) -> Counts:
        """Moves the tokens that the reasoning's text cannot have had to the plain output."""
        bound = reasoning_bytes + 2 * limits.OUTPUT_MARKUP_TOKENS * self.request.choices
        reasoning = counts.get(Meter.REASONING, 0)
        if not self._is_too_many(reasoning, bound):
            return counts
        plain = counts.get(Meter.OUTPUT, 0) + reasoning - bound
        return counts | {Meter.REASONING: bound, Meter.OUTPUT: plain}

    def _is_too_many(self, tokens: int, bound: int) -> bool:
        return tokens * 100 > bound * (100 + self.request.route.recount_tolerance)


def _cost_of_groups(usage: Usage, groups: Collection[Group], hold: Hold | NoHold) -> int:
    """Returns what the prompt, the output or both contribute to the cost of a usage."""
    if not groups:
        return 0
    # The output is not priced alone, because the prompt's length can select its price.
    prompt = hold.cost(Usage({x: count for x, count in usage if x.group is Group.INPUT_TOKENS}))
    costs = {Group.INPUT_TOKENS: prompt, Group.OUTPUT_TOKENS: hold.cost(usage) - prompt}
    return sum(costs[group] for group in groups)
