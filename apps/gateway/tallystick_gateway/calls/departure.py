"""Decides what a client's disconnect changes: how long the call goes on, and what it can cost.

Most servers count the prompt and its cache hit only at the end, and an unconfirmed prompt costs its
lowest price. So that leaving saves nothing, the response is read on while the charge can still
rise. The *ceiling* of that charge is the uncached prompt plus the output that the client received.
"""

from copy import deepcopy

from tallystick import CaptureSource, Usage
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.billing.hold_journal import RecordedUsage
from tallystick_gateway.calls.paid_call import PaidCall


def finishes_without_client(request: Request) -> bool:
    """Whether the call goes on and is charged whole, because its server bills all of it anyway."""
    route = request.route
    is_vendor = route.has_secret and route.joined is None
    return route.finish_abandoned or (is_vendor and not request.streams_upstream)


class Departure:
    """A call from the moment at which its client disconnected.

    A final usage that arrives before the loop time `usage_due_at` is charged whole. Otherwise a
    client could save all hidden reasoning by leaving at the last word.
    """

    def __init__(self, call: PaidCall, last_output_at: float | None) -> None:
        """`last_output_at` is the loop time of the last delivered output, if there was any."""
        self.usage_due_at = 0.0 if last_output_at is None else last_output_at + limits.DRAIN_S
        self._call = call
        self._delivered = None if last_output_at is None else deepcopy(call.tracker)
        self._output: Usage | None = None
        self._possible_prompt = call.possible_prompt_tokens

    @property
    def needs_usage(self) -> bool:
        """Whether the charge for the prompt depends on the rest of the response."""
        call, tracker = self._call, self._call.tracker
        if tracker.knows_cache_hit or not call.request.api.generates:
            return False
        has_no_count = self._delivered is not None and tracker.prompt is None
        if has_no_count and not call.estimator.may_repeat_request:
            return True
        return call.has_cache_discount(call.request.prompt_bound())

    @property
    def timeout_s(self) -> float:
        """How long to read on at most."""
        reading_s = self._possible_prompt / limits.READ_ON_TOKENS_PER_S
        return min(limits.DRAIN_S + reading_s, limits.MAX_READ_ON_S)

    async def is_charge_final(self) -> bool:
        """Whether the server has reported the cache hit, or the charge has reached its ceiling."""
        call, tracker = self._call, self._call.tracker
        if tracker.knows_cache_hit:
            return True
        counted = await call.estimator.count_prompt(tracker, may_repeat=False)
        lowest = call.lowest(tracker.used(counted), is_counted=counted is not None)
        return call.cost(lowest.usage) >= call.cost((await self.ceiling(counted)).usage)

    async def ceiling(self, counted: int | None) -> RecordedUsage:
        """Returns the most expensive usage to charge. `counted` is the server's count of the
        prompt, if it has given one.
        """
        prompt = self._call.tracker.uncached_prompt(counted or self._possible_prompt)
        if self._output is None and self._delivered is not None:
            tokens = await self._call.estimator.output(self._delivered)
            self._output = Usage(self._delivered.output(tokens))
        usage = Usage(prompt) if self._output is None else Usage(prompt) + self._output
        return RecordedUsage(usage, CaptureSource.GATEWAY_COUNTED)
