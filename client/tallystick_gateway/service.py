"""Prices a request, and holds the most that it can cost."""

import asyncio
import logging
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final
from weakref import WeakKeyDictionary, WeakValueDictionary

from tallystick import (
    CardRefused,
    FundsRefused,
    LimitExceeded,
    Meter,
    PrincipalId,
    TallystickError,
    TimestampNs,
    X402Payment,
)
from tallystick_gateway import limits, refusals
from tallystick_gateway.apis.base import Request
from tallystick_gateway.billing.holds import Hold, Holds
from tallystick_gateway.billing.payer import Allowance, Payer, read_allowance
from tallystick_gateway.billing.pricing import Pricing, Quotes, by_card
from tallystick_gateway.billing.wait_queue import MANDATE_EXCEEDED
from tallystick_gateway.errors import ApiError, ConfigurationError, FundsBusy
from tallystick_gateway.estimates import Estimator, new_tracker, size_prompt
from tallystick_gateway.fairness import LoopMonitor
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.paid_call import PaidCall
from tallystick_gateway.settings import Settings
from tallystick_gateway.tokenizer import Tokenizer
from tallystick_gateway.upstream import Upstreams
from tallystick_gateway.x402 import ANONYMOUS, X402

_LOG: Final = logging.getLogger("tallystick.gateway")


@dataclass(frozen=True, slots=True)
class Caller:
    """Who sent a request.

    Attributes:
        name: The API key's name. All x402 callers share the empty name, and so one set of limits.
        principal: Whose prices apply; `ANONYMOUS` for those of the published rate card.
        payer: Who pays for the API key; None for x402.
        payment: The x402 payment, if the request has one.
    """

    name: str
    principal: PrincipalId
    payer: Payer | None = None
    payment: X402Payment | None = None


class PaymentRequired(ApiError):  # noqa: N818 - the name of the status
    """A 402 error, with the x402 offers that would pay for the call in `accepts`."""

    def __init__(self, error: ApiError, accepts: list[dict[str, object]]) -> None:
        super().__init__(error.status, error.code, error.message)
        self.accepts = accepts


class Service:
    """Everything behind HTTP.

    `settings` has the routes as they were last reloaded. `x402` is None if x402 is off.
    """

    def __init__(
        self,
        settings: Settings,
        holds: Holds,
        quotes: Quotes | None,
        upstreams: Upstreams | None,
        x402: X402 | None,
    ) -> None:
        """Call `configure` before the first request. `quotes` is None without a PRICE key."""
        self.settings = settings
        self.holds = holds
        self.upstreams = upstreams
        self.x402 = x402
        self.metrics = Metrics()
        self.monitor = LoopMonitor()
        self._client = holds.client
        self._quotes = quotes
        self._tokenizers: dict[str, Tokenizer] = {}
        self._encoding: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._allowances: WeakKeyDictionary[Exception, Allowance | None] = WeakKeyDictionary()

    async def configure(self, settings: Settings) -> None:
        """Switches to the routes of these settings. After an error, the old ones still apply.

        Raises:
            ConfigurationError, InvalidArgument: A secret, tokenizer, name or price is invalid.
            TallystickError: The ledger does not answer.
        """
        for route in settings.routes.values():
            _ = route.secret
            if route.tokenizer and route.tokenizer not in self._tokenizers:
                loaded = await asyncio.to_thread(
                    Tokenizer.load, route.tokenizer, settings.directory
                )
                self._tokenizers[route.tokenizer] = loaded
        if self._quotes is not None:
            await self._quotes.load(settings.routes, settings.quoted_names)
        elif settings.quoted_names:
            raise ConfigurationError(
                "A route sets prices, but the gateway was started without a price_key.",
                advice="Set price_key and restart the gateway.",
            )
        self.metrics.add_models(settings.routes)
        self.settings = settings

    def format_amount(self, amount: int) -> str:
        """Returns an amount with its unit, such as `0.000123 USD`."""
        return self._client.write_amount(amount, self.settings.unit)

    async def open(self, request: Request, caller: Caller) -> PaidCall:
        """Holds the money for a request. It may lower a cap that the client did not set.

        Raises:
            ApiError: The caller cannot pay, or the hold cannot be created now.
        """
        tokenizer = self._tokenizers.get(request.route.tokenizer or "")
        bound, estimate = await self._size_prompt(request, tokenizer, caller)
        room = (request.route.context_length or 0) - estimate
        if request.is_cap_added and room > 0:
            request.cap = min(request.cap, room)
        most_output = request.output_bound
        try:
            with self.metrics.hold.time():
                hold = await self._hold(request, caller, bound)
        except TallystickError as error:
            refusal = error if isinstance(error, ApiError) else self._refusal(error, caller)
            if refusal.status == 402:
                offers = await self._offers(request.model, caller, bound, most_output)
                refusal = PaymentRequired(refusal, offers)
            raise refusal from None
        estimator = Estimator(request, tokenizer, self.upstreams)
        tracker = new_tracker(request, estimate)
        return PaidCall(request, hold, tracker, estimator, self.metrics, bound)

    async def list_prices(
        self, models: Iterable[str], caller: Caller
    ) -> dict[str, dict[Meter, int]]:
        """Returns the caller's prices per million tokens, for those models that have one."""
        found = {}
        for model in models:
            if self._quotes is not None and model in self._quotes:
                discount = caller.payer.discount if caller.payer else 0
                found[model] = self._quotes.list_prices(model, discount)
            elif not self.holds.is_unreachable:
                try:
                    found[model] = (await self._pricing(model, caller)).per_million()
                except TallystickError:  # no card has the model, or the ledger does not answer
                    continue
        return found

    async def _size_prompt(
        self, request: Request, tokenizer: Tokenizer | None, caller: Caller
    ) -> tuple[int, int]:
        """Returns the most tokens that a prompt can have, and an estimate."""
        if tokenizer is None:
            return request.prompt_bound(), request.prompt_estimate()
        async with self._encoding.setdefault(caller.name, asyncio.Lock()):  # one thread per caller
            return await size_prompt(request, tokenizer)

    async def _hold(self, request: Request, caller: Caller, prompt_tokens: int) -> Hold:
        if caller.payer is not None:
            try:
                pricing = await self._pricing(request.model, caller)
                return await self._reserve(request, caller.payer, pricing, prompt_tokens)
            except CardRefused as error:  # the cached card has ended
                pricing = await self._card_in_force(request, error.receipt.timestamp_ns)
                return await self._reserve(request, caller.payer, pricing, prompt_tokens)
        if caller.payment is None or self.x402 is None:
            raise refusals.payment_required(
                "payment_required", "Missing payment. Send an API key, or pay by x402."
            )
        pricing = await self._pricing(request.model, caller)
        amount = pricing.maximum(prompt_tokens, request.output_bound)
        self.x402.check(caller.payment, pricing, amount)
        return await self.holds.accept(caller.payment, pricing)

    async def _reserve(
        self, request: Request, payer: Payer, pricing: Pricing, prompt_tokens: int
    ) -> Hold:
        """Creates a hold, and fits the gateway's own cap to the payer's money if necessary."""
        for attempts_left in reversed(range(limits.MAX_CAP_FITS)):
            amount = pricing.maximum(prompt_tokens, request.output_bound)
            try:
                return await self.holds.reserve(payer, pricing, amount)
            except TallystickError as error:
                is_shortage = isinstance(error, FundsRefused | LimitExceeded | FundsBusy)
                if not (is_shortage or error.code == MANDATE_EXCEEDED):
                    raise
                allowance, is_busy = await self._allowance(payer, error), refusals.is_busy(error)
                fit = 0
                if allowance is not None:
                    fit = _largest_cap(request, pricing, prompt_tokens, allowance.amount)
                    if fit < limits.MIN_USEFUL_CAP and not is_busy:
                        fit = _largest_cap(request, pricing, prompt_tokens, allowance.after_holds)
                if not (request.is_cap_added and attempts_left and fit):
                    raise self._shortage(error, request, amount, allowance, fit) from error
                if fit == request.cap and is_busy:  # the money has come back, but too late
                    raise
                # If the refused cap seems to fit, the allowance was already outdated.
                request.cap = fit if fit < request.cap else (fit + 1) // 2
        raise FundsBusy

    async def _allowance(self, payer: Payer, error: TallystickError) -> Allowance | None:
        """Reads the payer's allowance once per refusal, because refusals are cached."""
        if payer.signer is None and isinstance(error, FundsRefused):
            return None  # a mandate does not reveal the balance
        if error not in self._allowances:
            held = self.holds.held_for(payer.account)
            self._allowances[error] = await read_allowance(
                self._client, payer, self.holds.account, held
            )
        return self._allowances[error]

    def _shortage(
        self,
        error: TallystickError,
        request: Request,
        amount: int,
        allowance: Allowance | None,
        fit: int,
    ) -> ApiError:
        """Returns the error for a lack of money, with the figures that show what to do."""
        refusal, field = refusals.for_hold(error), request.api.cap_field
        sentences = [refusal.message, f"This call can cost up to {self.format_amount(amount)}."]
        if allowance is not None:
            sentences.append(f"{allowance.source} is {self.format_amount(allowance.amount)}.")
        if request.api.generates and allowance is not None and not fit:
            sentences.append(f"No {field} would fit: the prompt alone can cost more.")
        elif request.api.generates:
            lower = f"{field}={fit} would fit." if 0 < fit < request.cap else ""
            sentences.append(lower or f"A lower {field} may fit.")
        refusal.message = " ".join(sentences)
        return refusal

    def _refusal(self, error: TallystickError, caller: Caller) -> ApiError:
        refusal = refusals.for_hold(error, is_x402=caller.payer is None)
        if refusal.code == "payments_unavailable":
            if self.monitor.has_lagged:
                return refusals.overloaded()
            if not self.holds.is_unreachable:
                _LOG.error("Cannot create a hold: %s", error)
        return refusal

    async def _offers(
        self, model: str, caller: Caller, prompt_tokens: int, output_tokens: int
    ) -> list[dict[str, object]]:
        if self.x402 is None:
            return []
        if caller.payer is not None:  # an API key does not identify its bearer's x402 account
            caller = Caller("", ANONYMOUS)
        try:
            pricing = await self._pricing(model, caller)
            return [self.x402.offer(pricing, pricing.maximum(prompt_tokens, output_tokens))]
        except TallystickError:  # no card has the model, or the ledger does not answer
            return []

    async def _pricing(self, model: str, caller: Caller) -> Pricing:
        """Returns the route's own prices, or the card's if it has none or the caller no name."""
        if self._quotes is not None and model in self._quotes and caller.principal != ANONYMOUS:
            if caller.payer is None:
                return self._quotes.pricing(model, caller.principal, is_single=True)
            return self._quotes.pricing(model, caller.principal, caller.payer.discount)
        route = self.settings.routes.get(model)
        if route is None:  # removed while the request waited
            raise refusals.no_price()
        sold_as = route.sold_as or model
        return by_card(await self._client.cards.current(self._client.signer, sold_as), sold_as)

    async def _card_in_force(self, request: Request, at_ns: TimestampNs) -> Pricing:
        """Returns the prices of the card that is in force by the ledger's time."""
        sold_as = request.route.sold_as or request.model
        listing = await self._client.cards.compare(
            models=[sold_as], providers=[self._client.signer.principal], at_ns=at_ns
        )
        cards = [each.card for each in listing.offers if each.card.row.is_effective(at_ns)]
        if not cards:
            raise refusals.no_price()
        return by_card(max(cards, key=lambda each: each.row.effective_from_ns), sold_as)


def _largest_cap(request: Request, pricing: Pricing, prompt_tokens: int, amount: int) -> int:
    """Returns the largest cap, up to the request's, whose hold fits an amount; 0 if none does."""
    low, high = 0, request.cap
    while low < high:
        cap = (low + high + 1) // 2
        output = (cap + request.thinking_tokens) * request.choices
        low, high = (
            (cap, high) if pricing.maximum(prompt_tokens, output) <= amount else (low, cap - 1)
        )
    return low
