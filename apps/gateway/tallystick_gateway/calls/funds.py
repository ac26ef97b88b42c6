"""Fits a call's hold to what its payer can spend, or explains why none fits."""

from collections.abc import Callable
from functools import partial
from weakref import WeakKeyDictionary

from tallystick import AsyncClient, CapExceeded, FundsRefused, LimitExceeded, TallystickError
from tallystick_gateway import limits, refusals
from tallystick_gateway.apis.base import Request
from tallystick_gateway.billing.allowances import Allowances, KnownAllowance
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.funds_wait_queue import MANDATE_EXCEEDED
from tallystick_gateway.billing.hold import Hold, NoHold
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.payer import Payee, Payer, SpendableAmount, read_allowance
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.calls.mandates import MandateRenewals
from tallystick_gateway.errors import ApiError, FundsBusy, drop_frames
from tallystick_gateway.settings import FREE


class HoldSizer:
    def __init__(
        self, client: AsyncClient, holds: Holds, mandates: MandateRenewals, amounts: AmountFormat
    ) -> None:
        self._client = client
        self._holds = holds
        self._mandates = mandates
        self._amounts = amounts
        self._allowances = Allowances(client, holds)
        self._at_refusal: WeakKeyDictionary[Exception, SpendableAmount | None] = WeakKeyDictionary()

    async def reserve(
        self, request: Request, payer: Payer, payee: Payee, pricing: Pricing, prompt_tokens: int
    ) -> Hold | NoHold:
        """Creates a hold. If the gateway chose the output token limit, lowers the limit as needed
        to fit the payer's funds. The gateway's own free models need no funds.
        """
        known = self._allowances.of(payer, payee)
        price = partial(pricing.maximum, prompt_tokens, unused=request.unused_meter)
        amount = price(request.output_bound)
        if _is_above_base(request) and known.is_outdated(amount):
            await self._allowances.refresh(known, payer, payee)
        if self._fit_share(request, payer, known, price, amount):
            amount = price(request.output_bound)
        for attempts_left in reversed(range(limits.MAX_CAP_FITS)):
            # A mandate hides the balance, so a lower cap is tried before waiting for other calls.
            waits = payer.signer is not None or not _is_above_base(request)
            try:
                placing = self._mandates.reserve(payer, payee, pricing, amount, waits=waits)
                return await known.count(placing, amount)
            except TallystickError as error:
                drop_frames(error)
                _raise_unless_shortage(error, payer, pricing)
                if payee.is_own and _is_free(request, pricing):
                    return NoHold()
                allowance = await self._allowance(payer, payee, error)
                known.update(allowance if payer.signer else None)
                if not self._fit_share(request, payer, known, price, amount):
                    known.expire_soon()
                    is_busy = refusals.is_busy(error)
                    fit = _affordable_cap(
                        request, pricing, prompt_tokens, allowance, is_busy=is_busy
                    )
                    if not (request.is_cap_added and attempts_left and fit):
                        raise self._insufficient_funds_error(
                            error, request, amount, allowance, fit
                        ) from error
                    if fit == request.cap and is_busy:  # the money has come back, but too late
                        raise
                    # If the refused cap seems to fit, the allowance was already outdated.
                    request.cap = fit if fit < request.cap else max(request.min_cap, (fit + 1) // 2)
                amount = price(request.output_bound)
        raise FundsBusy

    def _fit_share(
        self,
        request: Request,
        payer: Payer,
        known: KnownAllowance,
        price: Callable[[int], int],
        amount: int,
    ) -> bool:
        """Lowers an automatic cap to what the call's share buys, and returns whether it fell.

        `price` returns the hold for a number of output tokens, and `amount` is that for the cap.
        """
        if not _is_above_base(request) or amount <= min(known.share, known.max_hold):
            return False
        prompt_cost = price(request.thinking_tokens * request.choices)
        # Overlapping calls pay for their prompts from their shares, to leave room for more calls.
        for_output = known.share - (prompt_cost if self._holds.has_calls(payer) else 0)
        for_output = max(0, min(for_output, known.max_hold - prompt_cost - 1))
        output_cost = max(1, amount - prompt_cost)
        if for_output >= output_cost:
            return False
        cap = request.cap * for_output // output_cost
        request.cap = max(cap, request.base_cap)
        return True

    def fit_max_cost(
        self, request: Request, pricing: Pricing, prompt_tokens: int, max_cost: int
    ) -> None:
        """Lowers an output token limit that the gateway chose to the hub's bound for one call.

        Raises:
            ApiError: The call can still cost more.
        """
        if (amount := pricing.maximum(prompt_tokens, request.output_bound)) <= max_cost:
            return
        fit = _largest_cap(request, pricing, prompt_tokens, max_cost)
        if request.is_cap_added and fit:
            request.cap = fit
            return
        cost, most = map(self._amounts.format, (amount, max_cost))
        advice = f"{request.api.cap_field}={fit} would fit." if fit else "Shorten the prompt."
        message = f"This call can cost up to {cost}, but the hub's max_call_cost is {most}."
        raise ApiError(400, "max_call_cost_exceeded", f"{message} {advice}")

    async def _allowance(
        self, payer: Payer, payee: Payee, error: TallystickError
    ) -> SpendableAmount | None:
        """Returns how much the payer can still reserve. Reads the ledger only once per rejection,
        because rejections are cached and reused.
        """
        if payer.signer is None and isinstance(error, FundsRefused):
            return None  # a mandate does not reveal the balance
        if error not in self._at_refusal:
            held = self._holds.held_for(payer)
            self._at_refusal[error] = await read_allowance(self._client, payer, payee, *held)
        return self._at_refusal[error]

    def _insufficient_funds_error(
        self,
        error: TallystickError,
        request: Request,
        amount: int,
        allowance: SpendableAmount | None,
        fit: int,
    ) -> ApiError:
        """Returns the error for insufficient funds, with the amounts that the caller needs in order
        to fix the problem.
        """
        refusal = refusals.for_hold(error)
        sentences = [refusal.message, f"This call can cost up to {self._amounts.format(amount)}."]
        if allowance is not None:
            source, rest = allowance.refused_by(error)
            sentences.append(f"{source} is {self._amounts.format(rest)}.")
        if request.api.generates:
            sentences.append(_advice(request, None if allowance is None else fit))
        refusal.message = " ".join(sentences)
        return refusal


def _advice(request: Request, fit: int | None) -> str:
    """Returns what the user of a refused call can change. `fit` is the highest cap, if known."""
    field, other_cures = request.api.cap_field, "Add funds, or start a shorter conversation."
    if request.min_cap:
        return f"A compaction needs funds for {request.min_cap:,} output tokens. {other_cures}"
    if fit == 0:
        return f"No {field} would fit: the prompt alone can cost more. {other_cures}"
    if fit and fit < request.cap:
        advice, value = f"{field}={fit} would fit.", fit
    else:
        advice, value = f"A lower {field} may fit.", request.cap
    if request.is_cap_added or value // 2 < limits.MIN_USEFUL_CAP:  # Codex has no such setting
        return f"{other_cures} {advice}"
    if request.api.path == "messages":  # half, so that the session's next calls fit too
        return f"{advice} In Claude Code, set CLAUDE_CODE_MAX_OUTPUT_TOKENS={value // 2}."
    return advice


def _is_above_base(request: Request) -> bool:
    """Whether the request has an automatic cap that depends on the payer's allowance."""
    return request.is_cap_added and request.cap > request.base_cap


def _affordable_cap(
    request: Request,
    pricing: Pricing,
    prompt_tokens: int,
    allowance: SpendableAmount | None,
    *,
    is_busy: bool,
) -> int:
    if allowance is None:
        return 0
    fit = _largest_cap(request, pricing, prompt_tokens, allowance.amount)
    if fit < limits.MIN_USEFUL_CAP and not is_busy:
        return _largest_cap(request, pricing, prompt_tokens, allowance.after_holds)
    return fit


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


def _largest_cap(request: Request, pricing: Pricing, prompt_tokens: int, amount: int) -> int:
    """Returns the largest output token limit, up to the request's own, whose hold fits within an
    amount. Returns 0 if none fits.
    """
    low, high = 0, request.cap
    while low < high:
        cap = (low + high + 1) // 2
        output = (cap + request.thinking_tokens) * request.choices
        cost = pricing.maximum(prompt_tokens, output, request.unused_meter)
        low, high = (cap, high) if cost <= amount else (low, cap - 1)
    return low if low >= request.min_cap else 0
