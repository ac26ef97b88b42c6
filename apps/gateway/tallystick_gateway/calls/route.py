"""Stage 3: applies the API key's rate limit, and orders the upstreams by this request's cost."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from tallystick import InvalidArgument, Meter, TallystickError, Unpriced, Usage
from tallystick.prices.meters import Group
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.bounded_usage import max_prompt_tokens
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.customers.rate_limits import KeyRateLimits
from tallystick_gateway.isolation.fairness import LoopMonitor
from tallystick_gateway.problems import refusals
from tallystick_gateway.routing.catalog import Upstream
from tallystick_gateway.routing.conversations import Conversations
from tallystick_gateway.routing.plan import Plan

# A provider's prices are missing or unusable. Its own choices can cause either.
NO_PRICES: Final = (Unpriced, InvalidArgument)


class Router:
    def __init__(
        self,
        rate_limits: KeyRateLimits,
        conversations: Conversations,
        monitor: LoopMonitor,
        now_ns: Callable[[], int],
    ) -> None:
        self._now_ns = now_ns
        self._monitor = monitor
        self._rate_limits = rate_limits
        self._conversations = conversations

    async def route(self, plan: Plan) -> None:
        """Raises ApiError if the caller must wait, or no upstream has an acceptable price."""
        try:
            # The member comes first, so that its refused calls do not count for the front end.
            for key in (plan.caller.key, plan.caller.front_end):
                if key and key.rate_limit and (wait_s := await self._rate_limits.count_call(key)):
                    message = f"This API key may make {key.rate_limit:,} calls per minute."
                    raise refusals.rate_limited(message, wait_s)
            await self.rank(plan)
        except TallystickError as error:
            raise refusals.for_call(error, has_lagged=self._monitor.has_lagged) from None

    async def rank(self, plan: Plan) -> None:
        """Orders a plan's upstreams, and drops those without a price or above the ceiling."""
        request, ceilings = plan.request, plan.preferences.max_prices
        if len(plan.candidates) == 1 and not ceilings:
            return
        prompt, output = request.prompt_estimate(), request.asked_cap or limits.USUAL_OUTPUT_TOKENS
        output *= request.choices if request.api.generates else 0
        usage = Usage({Meter.INPUT: prompt, Meter.OUTPUT: output})
        warm = None
        if plan.is_continued:
            warm = await self._conversations.upstream_of(plan.conversation)
        costs, is_too_high = {}, False
        for upstream in plan.candidates:
            with suppress(*NO_PRICES):
                pricing = await plan.caller.pricing_at(upstream)
                if exceeds_ceiling(pricing, request, ceilings):
                    is_too_high = True
                    continue
                price = partial(self._price, pricing)
                costs[upstream] = upstream.ratio.expected_cost(plan.caller.counted_as, usage, price)
                if upstream.joined_provider:
                    costs[upstream] += _surcharge(pricing, request)
                    if upstream.id == warm and _has_costly_prompts(plan, upstream, price):
                        warm = None
        if is_too_high and not costs:
            what = "has prices within the max_price of the request, the API key and the model"
            raise refusals.no_match("provider.max_price", what)
        if costs:  # otherwise the hold reports what is missing
            plan.rank(costs, warm)
        elif ceilings:
            raise refusals.no_price()

    def _price(self, pricing: Pricing, usage: Usage) -> int:
        return pricing.bill(usage, self._now_ns())[0]


def _has_costly_prompts(plan: Plan, upstream: Upstream, price: Callable[[Usage], int]) -> bool:
    """Whether the caller's prompts cost more than is listed, so that a warm cache saves nothing."""
    prompt = Usage({Meter.INPUT: plan.request.prompt_estimate()})
    expected = upstream.ratio.expected_cost(plan.caller.counted_as, prompt, price)
    return expected > price(prompt) * (1 + upstream.route.recount_tolerance / 100)


def exceeds_ceiling(pricing: Pricing, request: Request, ceilings: Mapping[Group, int]) -> bool:
    """Whether any meter costs more than the ceiling of its group. A quote's "free" is 1."""
    if not ceilings:
        return False
    longest = max_prompt_tokens(request) if request.route.joined else request.prompt_bound()
    bands = {x.above + 1 for x in pricing.card.lines if x.above < longest} if pricing.card else ()
    return any(
        price > max(1, ceilings.get(meter.group, price))
        for length in {longest, *bands}
        for meter, price in pricing.per_million(length).items()
    )


def _surcharge(pricing: Pricing, request: Request) -> int:
    """Returns by how much a request's hold exceeds what the plain prices can explain.

    Otherwise a provider could win each customer's first calls with low prices for input and output,
    and then report a meter or a length whose price is huge.
    """
    if pricing.is_flat:
        return 0
    prompt, output, prices = request.prompt_bound(), request.output_bound, pricing.per_million()
    counts = {Meter.INPUT: prompt, Meter.OUTPUT: output, Meter.REQUEST: 1}
    plain = sum(prices.get(meter, 0) * count for meter, count in counts.items()) // 1_000_000 + 1
    return max(0, pricing.maximum(prompt, output) - limits.MAX_HOLD_FACTOR * plain)
