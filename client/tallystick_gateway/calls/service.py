"""Chooses an upstream for a request, and places a hold for its maximum possible cost there."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary, WeakValueDictionary

from tallystick import (
    CapExceeded,
    CardRefused,
    FundsRefused,
    InvalidArgument,
    LimitExceeded,
    Meter,
    RecordRefused,
    TallystickError,
    UnknownKey,
    Unpriced,
    Usage,
)
from tallystick.prices.meters import Group
from tallystick_gateway import limits, refusals
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.apis.base import Api, Request
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.billing.funds_wait_queue import MANDATE_EXCEEDED
from tallystick_gateway.billing.holds import PAYMENT_IN_USE, Hold, Holds
from tallystick_gateway.billing.no_hold import NoHold
from tallystick_gateway.billing.payer import Allowance, Payee, Payer, read_allowance
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.calls.mandates import Mandates
from tallystick_gateway.calls.paid_call import PaidCall
from tallystick_gateway.calls.x402 import ANONYMOUS, X402
from tallystick_gateway.customers.key_cache import SharedState
from tallystick_gateway.errors import (
    ApiError,
    ConfigurationError,
    FundsBusy,
    PaymentRefused,
    drop_frames,
)
from tallystick_gateway.hub.providers import Member
from tallystick_gateway.isolation.fairness import LoopMonitor, ParseBudget, Share
from tallystick_gateway.isolation.memory import MemoryBudget
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.routing.catalog import Catalog, Upstream
from tallystick_gateway.routing.plan import Caller, Plan
from tallystick_gateway.settings import FREE, Settings
from tallystick_gateway.upstreams.client import Upstreams
from tallystick_gateway.upstreams.estimates import Estimator, new_tracker, size_prompt
from tallystick_gateway.upstreams.tokenizer import Tokenizer

# A provider's prices are missing or unusable. Its own choices can cause either.
_NO_PRICES: Final = (Unpriced, InvalidArgument)
_MEMORY_PER_BODY_BYTE: Final = 16  # so that one API key's share fits the largest parsed request
_DAY_S: Final = 86_400  # longer than any ledger accepts an envelope


class PaymentRequired(ApiError):  # noqa: N818 - the name of the status
    """An HTTP 402 error. `accepts` lists the x402 offers with which the client can pay for the
    call.
    """

    def __init__(self, error: ApiError, accepts: list[dict[str, object]]) -> None:
        super().__init__(error.status, error.code, error.message)
        self.accepts = accepts


class Service:
    """The gateway's pricing and billing logic, which the HTTP layer calls.

    `settings` has the routes as they were last reloaded. `x402` is None if x402 is off.
    """

    def __init__(
        self,
        settings: Settings,
        state: SharedState,
        catalog: Catalog,
        holds: Holds,
        upstreams: Upstreams | None,
        x402: X402 | None,
    ) -> None:
        """Creates the service. Call `configure` before the first request."""
        self.state = state
        self.catalog = catalog
        self.settings = settings
        self.holds = holds
        self.mandates = Mandates(state, holds)
        self.upstreams = upstreams
        self.x402 = x402
        self.metrics = Metrics()
        self.monitor = LoopMonitor()
        self.parsing = ParseBudget()
        self.memory = MemoryBudget(
            max(settings.max_buffered_bytes, _MEMORY_PER_BODY_BYTE * settings.max_body_bytes)
        )
        self._client = holds.client
        self._tokenizers: dict[str, Tokenizer] = {}
        self._encoding: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._allowances: WeakKeyDictionary[Exception, Allowance | None] = WeakKeyDictionary()

    async def configure(self, settings: Settings, members: Sequence[Member]) -> None:
        """Switches to the models and prices of the settings and the providers. If that fails, the
        old ones stay in effect.

        Raises:
            ConfigurationError, InvalidArgument: A secret, tokenizer, name or price is invalid.
            TallystickError: The ledger does not answer.
        """
        try:
            self.read_amount(settings.max_arrears)
        except InvalidArgument as error:
            raise ConfigurationError(f"Invalid max_arrears: {error.message}") from error
        for route in (x for each in settings.routes.values() for x in (each, *each.upstreams)):
            _ = route.secret
            if route.tokenizer and route.tokenizer not in self._tokenizers:
                loaded = await asyncio.to_thread(
                    Tokenizer.load, route.tokenizer, settings.directory
                )
                self._tokenizers[route.tokenizer] = loaded
        await self.catalog.load(settings, members)
        self.metrics.add_models(self.catalog.models)
        for name in {each.name for each in self.catalog.providers.values()}:
            is_suspended, is_unhealthy = self.catalog.is_suspended, self.catalog.is_unhealthy
            self.metrics.add_provider(
                name, partial(is_suspended, name), partial(is_unhealthy, name)
            )
        self.settings = settings

    def read_amount(self, number: str) -> int:
        """Returns a number of the gateway's unit in minor units."""
        return self._client.read_amount(f"{number} {self.settings.unit}")

    def decimal(self, amount: int) -> str:
        """Returns an amount without its unit, such as `0.000123`."""
        return self.format_amount(amount).partition(" ")[0]

    def format_amount(self, amount: int) -> str:
        """Returns an amount with its unit, such as `0.000123 USD`."""
        return self._client.write_amount(amount, self.settings.unit)

    async def authenticate(self, secret: str, *, is_hash: bool = False) -> Caller | None:
        """Returns the caller with this API key, or None if there is no such key.

        Raises:
            ApiError: The key has expired.
            DatabaseUnavailable: It cannot be checked.
        """
        found = await self.state.find_key(secret if is_hash else hash_of(secret))
        if found is None:
            return None
        key, payer = found
        if not key.is_valid:
            raise ApiError(401, "invalid_api_key", "This API key has expired.")
        return Caller(key.name, payer.principal, payer, key)

    def plan(
        self,
        api: Api,
        given: Json,
        headers: Mapping[str, str],
        caller: Caller,
        *,
        is_own_only: bool = False,
    ) -> Plan:
        """Validates a request, and finds the upstreams that may serve it. See `Plan`."""
        return Plan(
            self.catalog, api, given, headers, caller, self.read_amount, is_own_only=is_own_only
        )

    async def open(self, plan: Plan) -> PaidCall:
        """Places a hold for the best upstream that is left and that the caller can pay. May lower
        the output token limit if the client did not set one.

        Raises:
            ApiError: The caller cannot pay, or no hold can be created now.
        """
        try:
            with self.metrics.hold.time():
                if not plan.attempts:
                    await self._admit(plan)
                return await self._open_best(plan)
        except TallystickError as error:
            refusal = error if isinstance(error, ApiError) else self._refusal(error, plan.caller)
            drop_frames(error)
            if refusal.status == 402:
                refusal = PaymentRequired(refusal, await self._offers(plan))
            raise refusal from None

    def share(self, plan: Plan) -> Share:
        """Returns the budgets for the responses of a plan's current upstream."""
        provider = plan.upstream.provider
        joined = "" if provider.payee.is_own else provider.name
        return Share(self.memory, self.parsing, plan.caller.family, joined)

    async def list_prices(self, upstream: Upstream, caller: Caller) -> dict[Meter, int] | None:
        """Returns the caller's prices per million tokens at an upstream, if it has any."""
        if upstream.prices is not None and upstream.provider.quotes is not None:
            discount = caller.payer.discount if caller.payer else 0
            return upstream.provider.quotes.list_prices(upstream.prices, discount)
        if caller.has_price_at(upstream) and not self.holds.is_unreachable:
            with suppress(TallystickError):  # no card has the model, or the ledger does not answer
                return (await self._pricing(upstream, caller)).per_million()
        return None

    async def _admit(self, plan: Plan) -> None:
        """Applies the API key's rate limit, and orders the upstreams."""
        key, payment = plan.caller.key, plan.caller.payment
        if (
            key is not None
            and key.rate_limit
            and (wait_s := await self.state.rate_limit_wait_s(key))
        ):
            message = f"This API key may make {key.rate_limit:,} calls per minute."
            raise refusals.rate_limited(message, wait_s)
        if len(plan.candidates) > 1 or plan.preferences.max_prices:
            await self.rank(plan)
        if payment is not None:
            reserve = payment.reserve
            paid = [x for x in plan.candidates if x.provider.payee.account == reserve.payee_account]
            if not paid:
                raise PaymentRefused(
                    "The payment's payee account does not belong to an eligible provider of this "
                    "model."
                )
            plan.candidates = paid
            for upstream in paid if len(paid) > 1 else ():  # the provider has several servers
                if (await self._pricing(upstream, plan.caller)).terms == reserve.terms:
                    plan.candidates = [upstream]
                    break

    async def rank(self, plan: Plan) -> None:
        """Orders a plan's upstreams, and drops those without a price or above the ceiling."""
        request, ceilings = plan.request, plan.preferences.max_prices
        prompt, output = request.prompt_estimate(), request.asked_cap or limits.USUAL_OUTPUT_TOKENS
        output *= request.choices if request.api.generates else 0
        usage, now_ns = Usage({Meter.INPUT: prompt, Meter.OUTPUT: output}), time.time_ns()
        costs, is_too_high = {}, False
        for upstream in plan.candidates:
            with suppress(*_NO_PRICES):
                pricing = await self._pricing(upstream, plan.caller)
                if _is_above(pricing, request, ceilings):
                    is_too_high = True
                else:
                    surcharge = (
                        0 if upstream.provider.payee.is_own else _surcharge(pricing, request)
                    )
                    costs[upstream] = pricing.bill(usage, now_ns)[0] + surcharge
        if is_too_high and not costs:
            raise refusals.no_match("provider.max_price", "has prices within provider.max_price")
        if costs:  # otherwise the hold reports what is missing
            warm = await self.state.upstream_of(plan.conversation) if plan.is_continued else None
            plan.rank(costs, warm)
        elif ceilings:
            raise refusals.no_price()

    async def _open_best(self, plan: Plan) -> PaidCall:
        """Tries the candidates until one has a hold. If none has, raises the first one's error."""
        errors: list[TallystickError] = []
        while plan.candidates and len(errors) < limits.MAX_ATTEMPTS:
            try:
                return await self._open_next(plan)
            except TallystickError as error:
                drop_frames(error)
                errors.append(error)
                if plan.caller.payer is None or not _may_differ_by_provider(error):
                    break
        raise errors[0]

    async def _open_next(self, plan: Plan) -> PaidCall:
        request = plan.take()
        tokenizer = self._tokenizers.get(request.route.tokenizer or "")
        bound, estimate = await self._size_prompt(request, tokenizer, plan.caller)
        room = (request.route.context_length or 0) - estimate
        if request.is_cap_added and room > 0:
            request.cap = min(request.cap, room)
        plan.first = plan.first or (plan.upstream, bound, request.output_bound)
        hold = await self._hold(plan, bound)
        request.id, plan.attempts = hold.id.hex(), plan.attempts + 1
        if request.prompt.files and plan.upstream.provider.payee.is_own:
            request.max_file_tokens = request.route.context_length or limits.MAX_FILE_TOKENS
        estimator = Estimator(request, tokenizer, self.upstreams)
        tracker = new_tracker(request, estimate)
        return PaidCall(request, hold, tracker, estimator, self.metrics, bound)

    async def _size_prompt(
        self, request: Request, tokenizer: Tokenizer | None, caller: Caller
    ) -> tuple[int, int]:
        """Returns an upper bound on a prompt's token count, and an estimate of the count."""
        if tokenizer is None:
            return request.prompt_bound(), request.prompt_estimate()
        async with self._encoding.setdefault(caller.family, asyncio.Lock()):  # one thread each
            return await size_prompt(request, tokenizer)

    async def _hold(self, plan: Plan, prompt_tokens: int) -> Hold | NoHold:
        request, caller, upstream = plan.request, plan.caller, plan.upstream
        payee = upstream.provider.payee
        if not upstream.provider.is_selling:  # since the request was parsed
            raise refusals.no_provider()
        if caller.payer is not None:
            try:
                pricing = await self._pricing(upstream, caller)
                if _is_above(pricing, request, plan.preferences.max_prices):  # since it was ranked
                    raise refusals.no_price()
                return await self._reserve(request, caller.payer, payee, pricing, prompt_tokens)
            except CardRefused as error:  # the cached card has ended
                if upstream.prices is not None and upstream.provider.quotes is not None:
                    pricing = upstream.provider.quotes.pricing(upstream.prices, caller.principal)
                elif plan.preferences.max_prices:  # the next card may be above the ceiling
                    raise refusals.no_price() from error
                else:
                    at_ns = error.receipt.timestamp_ns
                    pricing = await upstream.provider.cards.pricing_at(upstream.sold_as, at_ns)
                return await self._reserve(request, caller.payer, payee, pricing, prompt_tokens)
        return await self._accept_payment(plan, prompt_tokens)

    async def _accept_payment(self, plan: Plan, prompt_tokens: int) -> Hold:
        request, caller, upstream = plan.request, plan.caller, plan.upstream
        payee, payment = upstream.provider.payee, caller.payment
        if payment is None or self.x402 is None:
            raise refusals.payment_required(
                "payment_required", "Missing payment. Send an API key, or pay by x402."
            )
        pricing = await self._pricing(upstream, caller)
        self.x402.check(payment, pricing, pricing.maximum(prompt_tokens, request.output_bound))
        claim = f"payment {payment.hold.hex()}"
        valid_s = min(payment.valid_until_ns / 1e9 - time.time(), _DAY_S)
        if not await self.state.claim(claim, valid_s + limits.HOLD_LIFE_S):
            raise PaymentRefused(PAYMENT_IN_USE)
        try:
            return await self.holds.accept(payment, payee, pricing)
        except TallystickError:
            if payment.hold not in self.holds.journal.open_holds:  # else it is being released
                await self.state.unclaim(claim)
            raise

    async def _reserve(
        self, request: Request, payer: Payer, payee: Payee, pricing: Pricing, prompt_tokens: int
    ) -> Hold | NoHold:
        """Creates a hold. If the gateway chose the output token limit, lowers the limit as needed
        to fit the payer's funds. The gateway's own free models need no funds.
        """
        for attempts_left in reversed(range(limits.MAX_CAP_FITS)):
            amount = pricing.maximum(prompt_tokens, request.output_bound)
            try:
                return await self.mandates.reserve(payer, payee, pricing, amount)
            except TallystickError as error:
                drop_frames(error)
                _raise_unless_shortage(error, payer, pricing)
                if payee.is_own and _is_free(request, pricing):
                    return NoHold()
                allowance = await self._allowance(payer, payee, error)
                is_busy = refusals.is_busy(error)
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

    async def _allowance(
        self, payer: Payer, payee: Payee, error: TallystickError
    ) -> Allowance | None:
        """Returns how much the payer can still reserve. Reads the ledger only once per rejection,
        because rejections are cached and reused.
        """
        if payer.signer is None and isinstance(error, FundsRefused):
            return None  # a mandate does not reveal the balance
        if error not in self._allowances:
            held = self.holds.held_for(payer.account)
            self._allowances[error] = await read_allowance(self._client, payer, payee, held)
        return self._allowances[error]

    def _shortage(
        self,
        error: TallystickError,
        request: Request,
        amount: int,
        allowance: Allowance | None,
        fit: int,
    ) -> ApiError:
        """Returns the error for insufficient funds, with the amounts that the caller needs in order
        to fix the problem.
        """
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
        if refusal.code == "payments_unavailable" and self.monitor.has_lagged:
            return refusals.overloaded()
        refusal.reason = str(error)
        return refusal

    async def _offers(self, plan: Plan) -> list[dict[str, object]]:
        """Returns the x402 offer of the best upstream."""
        if self.x402 is None:
            return []
        caller = plan.caller
        if caller.payer is not None:  # an API key does not identify its bearer's x402 account
            caller = Caller("", ANONYMOUS)
        try:
            if plan.first is None:
                request = plan.take()
                plan.first = plan.upstream, request.prompt_bound(), request.output_bound
            upstream, prompt_tokens, output_tokens = plan.first
            pricing = await self._pricing(upstream, caller)
            amount = pricing.maximum(prompt_tokens, output_tokens)
        except TallystickError:  # no card has the model, or the ledger does not answer
            return []
        return [self.x402.offer(upstream.provider.payee.account, pricing, amount)]

    async def _pricing(self, upstream: Upstream, caller: Caller) -> Pricing:
        """Returns an upstream's prices from its route, or from the provider's rate card if the
        route has none or the caller is anonymous.
        """
        prices, quotes = upstream.prices, upstream.provider.quotes
        if prices is None or quotes is None or caller.principal == ANONYMOUS:
            return await upstream.provider.cards.pricing(upstream.sold_as)
        if caller.payer is None:
            return quotes.pricing(prices, caller.principal, is_single=True)
        discount = caller.payer.discount
        by_card = None if discount else quotes.card_pricing(prices)
        return by_card or quotes.pricing(prices, caller.principal, discount)


def _raise_unless_shortage(error: TallystickError, payer: Payer, pricing: Pricing) -> None:
    """Raises the error of a refused hold, unless a smaller hold could succeed."""
    if isinstance(error, CapExceeded) and pricing.quote and not pricing.is_redeemed:
        raise refusals.quote_limit() from error
    if error.code == "EXPIRY_INVALID" and payer.signer is None:
        raise refusals.mandate_ends_too_soon() from error
    is_shortage = isinstance(error, FundsRefused | LimitExceeded | FundsBusy)
    if not (is_shortage or error.code == MANDATE_EXCEEDED):
        raise error


def _is_free(request: Request, pricing: Pricing) -> bool:
    """Whether a model is free on every meter, at any length and time."""
    if request.route.prices is not None:
        return {*request.route.prices.values()} == {FREE}
    card, model = pricing.card, pricing.terms.model
    return card is not None and not any(x.price for x in card.lines if x.model == model)


def _is_above(pricing: Pricing, request: Request, ceilings: Mapping[Group, int]) -> bool:
    """Whether any meter costs more than the ceiling of its group. A quote's "free" is 1."""
    prices = pricing.per_million(request.prompt_bound()) if ceilings else {}
    return any(price > max(1, ceilings.get(meter.group, price)) for meter, price in prices.items())


def _surcharge(pricing: Pricing, request: Request) -> int:
    """Returns by how much a request's hold exceeds what the plain prices can explain.

    Otherwise a provider could win each call with low prices for input and output, and then report a
    meter or a length whose price is huge.
    """
    if pricing.is_flat:
        return 0
    prompt, output, prices = request.prompt_bound(), request.output_bound, pricing.per_million()
    counts = {Meter.INPUT: prompt, Meter.OUTPUT: output, Meter.REQUEST: 1}
    plain = sum(prices.get(meter, 0) * count for meter, count in counts.items()) // 1_000_000 + 1
    return max(0, pricing.maximum(prompt, output) - limits.MAX_HOLD_FACTOR * plain)


def _may_differ_by_provider(error: TallystickError) -> bool:
    """Whether another provider could get a hold after this error. Grants, limits, mandates and
    prices all can name a provider.
    """
    if isinstance(error, ApiError):
        waited = error.__cause__.__cause__ if isinstance(error.__cause__, FundsBusy) else None
        return not isinstance(waited, FundsRefused)
    return isinstance(error, (RecordRefused, UnknownKey, *_NO_PRICES))


def _largest_cap(request: Request, pricing: Pricing, prompt_tokens: int, amount: int) -> int:
    """Returns the largest output token limit, up to the request's own, whose hold fits within an
    amount. Returns 0 if none fits.
    """
    low, high = 0, request.cap
    while low < high:
        cap = (low + high + 1) // 2
        output = (cap + request.thinking_tokens) * request.choices
        low, high = (
            (cap, high) if pricing.maximum(prompt_tokens, output) <= amount else (low, cap - 1)
        )
    return low
