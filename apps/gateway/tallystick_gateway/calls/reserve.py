"""Stage 4: places a hold for a call's maximum cost, at the best upstream that can be paid."""

import asyncio
from functools import partial
from weakref import WeakValueDictionary

from tallystick import (
    CardNotFound,
    CardRefused,
    CardRow,
    FundsRefused,
    PayeeOverloaded,
    RecordRefused,
    TallystickError,
    UnknownKey,
)
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.bounded_usage import max_prompt_tokens
from tallystick_gateway.billing.hold import Hold, NoHold
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.calls.funds import HoldSizer
from tallystick_gateway.calls.paid_call import PaidCall
from tallystick_gateway.calls.recount import Recount
from tallystick_gateway.calls.route import NO_PRICES, exceeds_ceiling
from tallystick_gateway.calls.x402 import X402
from tallystick_gateway.isolation.fairness import LoopMonitor
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError, FundsBusy, PaymentRequired, drop_frames
from tallystick_gateway.routing.plan import Caller, Plan
from tallystick_gateway.upstreams.client import Upstreams
from tallystick_gateway.upstreams.estimates import Estimator, new_tracker, size_prompt
from tallystick_gateway.upstreams.prompt_limit import require_within_limit
from tallystick_gateway.upstreams.tokenizer import Tokenizer


class Reserver:
    """`upstreams` is None if another program calls the model servers, and `x402` if that is off."""

    def __init__(
        self,
        funds: HoldSizer,
        x402: X402 | None,
        upstreams: Upstreams | None,
        monitor: LoopMonitor,
        metrics: Metrics,
    ) -> None:
        self._funds = funds
        self._x402 = x402
        self._upstreams = upstreams
        self._monitor = monitor
        self._metrics = metrics
        self._encoding: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def reserve(self, plan: Plan) -> PaidCall:
        """Returns the call with its hold. May lower the output token limit if the client set none.

        Raises:
            ApiError: The caller cannot pay, or no hold can be created now.
        """
        try:
            return await self._reserve_best(plan)
        except TallystickError as error:
            is_x402, has_lagged = plan.caller.payer is None, self._monitor.has_lagged
            refusal = refusals.for_call(error, is_x402=is_x402, has_lagged=has_lagged)
        if refusal.status == 402:
            raise PaymentRequired(refusal, await self._x402.offers(plan) if self._x402 else [])
        raise refusal from None

    async def _reserve_best(self, plan: Plan) -> PaidCall:
        """Tries the candidates until one has a hold. If none has, raises the first one's error."""
        if self._x402 is not None and plan.caller.payment is not None:
            await self._x402.keep_paid_upstreams(plan, plan.caller.payment)
        errors: list[TallystickError] = []
        while plan.candidates and len(errors) < limits.MAX_ATTEMPTS:
            try:
                return await self._reserve_next(plan)
            except TallystickError as error:
                drop_frames(error)
                errors.append(error)
                if plan.caller.payer is None or not _may_differ_by_provider(error):
                    break
        raise errors[0]

    async def _reserve_next(self, plan: Plan) -> PaidCall:
        request = plan.take()
        tokenizer = plan.upstream.tokenizer
        bound, estimate = await self._size_prompt(request, tokenizer, plan.caller)
        request.add_cap(request.base_cap, estimate)  # as in an x402 offer
        plan.first = plan.first or (plan.upstream, bound, request.output_bound)
        if plan.caller.payer is not None:  # `HoldSizer` lowers it to the funds
            request.add_cap(request.route.default_cap, estimate)
        hold = await self._hold(plan, bound)
        request.id, plan.attempts = hold.id.hex(), plan.attempts + 1
        request.customer = plan.caller.customer
        if request.prompt.files and plan.upstream.provider.payee.is_own:
            request.max_file_tokens = request.route.context_length or limits.MAX_FILE_TOKENS
        estimator = Estimator(request, tokenizer, self._upstreams)
        tracker = new_tracker(request, estimate)
        recount = None
        if request.route.joined or plan.has_choice:
            result = plan.upstream.ratio, plan.caller.counted_as, self._turn_of(plan.caller)
            recount = Recount(request, tracker, tokenizer, *result)
        return PaidCall(request, hold, tracker, estimator, self._metrics, bound, recount)

    def _turn_of(self, caller: Caller) -> asyncio.Lock:
        """Returns the lock that gives each API key one thread for its tokenizer."""
        return self._encoding.setdefault(caller.family, asyncio.Lock())

    async def _size_prompt(
        self, request: Request, tokenizer: Tokenizer | None, caller: Caller
    ) -> tuple[int, int]:
        """Returns an upper bound on a prompt's token count, and an estimate of the count.

        Raises:
            ApiError: The prompt exceeds the route's `max_input`.
        """
        if tokenizer is None:
            bound, estimate = request.prompt_bound(), request.prompt_estimate()
        else:
            async with self._turn_of(caller):
                bound, estimate = await size_prompt(request, tokenizer)
        if (limit := request.route.max_input) and bound > limit:
            is_counted = tokenizer is not None and request.size_bytes <= limits.MAX_ENCODED_BYTES
            async with self._turn_of(caller):
                await require_within_limit(request, limit, estimate if is_counted else None)
        return bound, estimate

    async def _hold(self, plan: Plan, prompt_tokens: int) -> Hold | NoHold:
        """Places a call's hold, and retries with other prices if the ledger refuses the card.

        An x402 payment is not retried, because its payer has signed the terms.
        """
        caller, upstream = plan.caller, plan.upstream
        if not upstream.provider.is_selling:  # since the request was parsed
            raise refusals.no_provider()
        is_unpaid = caller.payer is None and caller.payment is None
        # With a `max_cost` or bands, `_hold_at` first checks that the call can be served.
        if is_unpaid and upstream.max_cost is None and not upstream.has_bands:
            raise _missing_payment_error()  # without waiting for a price
        pricing = await caller.pricing_at(upstream)
        for _ in range(limits.MAX_CARD_ATTEMPTS - 1):
            try:
                return await self._hold_at(plan, pricing, prompt_tokens)
            except (CardRefused, CardNotFound) as error:
                if caller.payer is None or pricing.card is None:
                    raise
                pricing = await _pricing_after_refusal(plan, pricing.card.row, error)
        return await self._hold_at(plan, pricing, prompt_tokens)

    async def _hold_at(self, plan: Plan, pricing: Pricing, prompt_tokens: int) -> Hold | NoHold:
        request, caller, upstream = plan.request, plan.caller, plan.upstream
        upstream.require_priced(pricing, request, prompt_tokens)
        if exceeds_ceiling(pricing, request, plan.preferences.max_prices):  # since it was ranked
            raise refusals.no_price()
        if upstream.max_cost is not None:
            self._funds.fit_max_cost(request, pricing, prompt_tokens, upstream.max_cost)
        request.priced_meters = pricing.meters
        payee = upstream.provider.payee
        if caller.payer is not None:
            hold = await self._funds.reserve(request, caller.payer, payee, pricing, prompt_tokens)
        elif caller.payment is not None and self._x402 is not None:
            amount = pricing.maximum(prompt_tokens, request.output_bound)
            hold = await self._x402.accept(caller.payment, payee, pricing, amount)
        else:
            plan.first = upstream, prompt_tokens, request.output_bound  # its cap may be lower now
            raise _missing_payment_error()
        if isinstance(hold, Hold) and upstream.max_cost is not None:
            believed = partial(pricing.maximum, max_prompt_tokens(request), request.output_bound)
            hold.limit_growth(upstream.max_cost, believed)
        return hold


async def _pricing_after_refusal(
    plan: Plan, card: CardRow, error: CardRefused | CardNotFound
) -> Pricing:
    """Returns the prices for another attempt, after the ledger has refused or not found `card`.

    They are chosen by the time of the refusal, because the gateway's clock may differ.
    """
    upstream, at_ns = plan.upstream, error.receipt.timestamp_ns
    prices, quotes = upstream.prices, upstream.provider.quotes
    if prices is None or quotes is None:  # no quote is possible, so only another card can help
        pricing = await upstream.provider.cards.pricing_at(upstream.sold_as, at_ns)
        return upstream.require_accepted(pricing)
    # Stop using the refused card, and fall back on a quote. But a quote has no length bands, so a
    # route with bands keeps a card that was merely not in effect by the ledger's clock.
    if card.is_effective(at_ns) or not prices.has_bands:
        quotes.forget_card(card.card)
    if prices.has_bands:
        return await plan.caller.pricing_at(upstream, at_ns)
    return quotes.pricing(prices, plan.caller.principal)


def _missing_payment_error() -> ApiError:
    message = "Missing payment. Send an API key, or pay by x402."
    return refusals.payment_required("payment_required", message)


def _may_differ_by_provider(error: TallystickError) -> bool:
    """Whether another provider could get a hold after this error. Grants, limits, mandates and
    prices all can name a provider.
    """
    if isinstance(error, ApiError):
        waited = error.__cause__.__cause__ if isinstance(error.__cause__, FundsBusy) else None
        return not isinstance(waited, FundsRefused)
    return isinstance(error, (RecordRefused, UnknownKey, PayeeOverloaded, *NO_PRICES))
