"""Fits a call's hold to what its payer can spend, and places it.

`HoldSizer.reserve` takes these steps:

1. It reads the payer's funds from the ledger, if they matter and what it knows is too old.
2. It lowers an automatic cap to the call's share of the funds.
3. If grants pay, it tries a hold with headroom, because before rules version 5 they pay nothing
   of a later extension. Failing that, it lowers an added cap to the funds.
4. It places the hold. After each refusal it reads the funds again, and tries a lower added cap.

| module | knows |
|---|---|
| `billing/spendable.py` | one reading of a payer's balance, limits and grants |
| `billing/grants.py` | how much of a hold the grants would reserve |
| `billing/allowances.py` | the last reading, less what this worker has spent since |
| `calls/caps.py` | which cap fits an amount |
| `calls/funds_refusals.py` | what to tell a caller if none fits |
"""

from collections.abc import Awaitable
from functools import partial
from weakref import WeakKeyDictionary

from tallystick import AsyncClient, FundsRefused, GrantState, InsufficientFunds, TallystickError
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.billing.allowances import Allowances, CallAllowance
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.hold import Hold, NoHold
from tallystick_gateway.billing.holds import Holds, Subsidy
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.billing.spendable import SpendableAmount, read_allowance
from tallystick_gateway.calls.caps import UnfundedCall, largest_cap
from tallystick_gateway.calls.funds_refusals import raise_unless_shortage, shortage_error
from tallystick_gateway.calls.mandates import MandateRenewals
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError, FundsBusy, drop_frames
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

    def fit_max_cost(
        self, request: Request, pricing: Pricing, prompt_tokens: int, max_cost: int
    ) -> None:
        """Lowers `request.cap`, if the gateway chose it, until the call costs at most `max_cost`.

        `max_cost` is the most that the hub pays a joined provider for one call.

        Raises:
            ApiError: The call can still cost more.
        """
        amount = pricing.maximum(prompt_tokens, request.output_bound)
        if amount <= max_cost:
            return
        cap = largest_cap(request, pricing, prompt_tokens, max_cost)
        if request.is_cap_added and cap:
            request.cap = cap
            return
        cost, most = map(self._amounts.format, (amount, max_cost))
        advice = f"{request.api.cap_field}={cap} would fit." if cap else "Shorten the prompt."
        message = f"This call can cost up to {cost}, but the hub's max_call_cost is {most}."
        raise ApiError(400, "max_call_cost_exceeded", f"{message} {advice}")

    async def reserve(
        self, request: Request, payer: Payer, payee: Payee, pricing: Pricing, prompt_tokens: int
    ) -> Hold | NoHold:
        """Creates a hold. If the gateway chose the output token limit, lowers the limit as needed
        to fit the payer's funds. The gateway's own free models need no funds.
        """
        known = self._allowances.of(payer, payee)
        call = UnfundedCall(request, payer, payee, pricing, prompt_tokens, known)
        await self._read_funds_if_due(call)
        self._lower_cap_to_share(call)
        if known.subsidized and (allowance := call.allowance()).grants:
            if hold := await self._try_with_headroom(call, allowance):
                return hold
            await self._lower_cap_to_funds(call)
        return await self._place_lowering_the_cap(call)

    # -- before the first hold -------------------------------------------------------------------

    async def _read_funds_if_due(self, call: UnfundedCall) -> None:
        """Reads the payer's funds if they can change the hold, and the last reading is too old.

        Without an automatic cap or grants, the funds do not change the hold. Such a call only
        looks for new grants now and then.
        """
        known = call.known
        if (call.has_automatic_cap or known.subsidized) and known.is_outdated(call.amount):
            await self._allowances.refresh(known, call.payer, call.payee)
        elif known.is_search_due:
            await self._allowances.search_grants(known, call.payer, call.payee)

    def _lower_cap_to_share(self, call: UnfundedCall) -> bool:
        return call.lower_cap_to_share(has_other_calls=self._holds.has_calls(call.payer))

    async def _try_with_headroom(self, call: UnfundedCall, allowance: CallAllowance) -> Hold | None:
        """Places a hold with headroom, which is an amount beyond the call's expected maximum cost.

        Returns None if the caller should place an ordinary hold instead. Headroom is optional, so
        this neither waits for funds that other calls hold nor reports a shortage.
        """
        amount = min(call.amount_with_headroom(), allowance.spare_hold)
        # Another provider could capture all of a larger hold.
        if amount <= call.amount or not call.payee.is_own:
            return None
        try:
            return await self._place(call, amount, allowance.grants, waits=False)
        except TallystickError as error:
            drop_frames(error)
            raise_unless_shortage(error, call)
            return None

    async def _lower_cap_to_funds(self, call: UnfundedCall) -> None:
        """Lowers an added cap to the known funds, which saves a refusal.

        The known funds are only an estimate, so the cap falls below `MIN_USEFUL_CAP` only after the
        ledger has refused a hold.
        """

        def largest_hold() -> int:
            return call.largest_hold(has_other_calls=self._holds.has_calls(call.payer))

        if not call.request.is_cap_added or call.amount <= largest_hold():
            return
        if call.largest_cap(largest_hold()) >= limits.MIN_USEFUL_CAP and not call.known.is_fresh:
            # A top-up may have made a lower cap unnecessary.
            await self._allowances.refresh(call.known, call.payer, call.payee)
        cap = call.largest_cap(largest_hold())
        if cap >= limits.MIN_USEFUL_CAP:
            call.set_cap(cap)

    # -- placing, and after a refusal ------------------------------------------------------------

    async def _place_lowering_the_cap(self, call: UnfundedCall) -> Hold | NoHold:
        """Places a hold, and lowers an added cap after each refusal.

        Returns `NoHold` if the payer lacks funds, but the model is the gateway's own and free.
        """
        for attempts_left in reversed(range(limits.MAX_CAP_FITS)):
            # A mandate hides the balance, so a lower cap is tried before waiting for other calls.
            waits = call.payer.signer is not None or not call.has_automatic_cap
            grants = call.grants_in(call.known.subsidized)
            try:
                return await self._place(call, call.amount, grants, waits=waits)
            except TallystickError as error:
                drop_frames(error)
                raise_unless_shortage(error, call)
                if call.payee.is_own and _is_free(call.request, call.pricing):
                    return NoHold()
                await self._prepare_retry(call, error, grants, may_retry=attempts_left > 0)
        raise FundsBusy

    def _place(
        self, call: UnfundedCall, amount: int, grants: tuple[GrantState, ...], *, waits: bool
    ) -> Awaitable[Hold]:
        """Places a hold of `amount`, and deducts it from the payer's funds in `call.known`.

        `grants` are expected to fund the hold. With `waits`, a hold waits for funds that other
        calls hold, instead of failing at once.
        """
        terms, read = (call.payer, call.payee, call.pricing), call.known.subsidized
        if grants and read:
            # A mandate does not reveal grants, so this payer has no mandate to renew.
            amount = read.funds(grants, after_holds=True).round_up(amount)
            subsidy = Subsidy(grants, call.is_retry, partial(self._fits_later, call, amount))
            placing = self._holds.reserve(*terms, amount, waits=waits, subsidy=subsidy)
        else:
            placing = self._mandates.reserve(*terms, amount, waits=waits)
        return call.known.count(placing, amount)

    async def _fits_later(self, call: UnfundedCall, amount: int, error: InsufficientFunds) -> bool:
        """Returns whether a refused hold fits once other holds release the grants' funds.

        It also stores the new reading of the funds in `call.known`.
        """
        read = await self._read_after_refusal(call, error)
        if read is None:
            return False
        call.known.update(read)
        grants = call.grants_in(read)
        is_covered = read.funds(grants, after_holds=True).covers(amount)
        return is_covered and any(each.held for each in grants)

    async def _prepare_retry(
        self,
        call: UnfundedCall,
        error: TallystickError,
        grants: tuple[GrantState, ...],
        *,
        may_retry: bool,
    ) -> None:
        """Changes `call` as little as possible, so that its refused hold may succeed next time.

        The first of these remedies that applies is used:

        1. Keep the cap, because a new reading shows that grants cover the hold.
        2. Lower an automatic cap to the call's share of the funds.
        3. Lower an added cap to all of the funds, if `may_retry` says that an attempt is left.

        `grants` are those with which the hold was tried. The new reading goes into `call.known`.

        Raises:
            ApiError, TallystickError: No change would help.
        """
        read = await self._read_after_refusal(call, error)
        # A mandate hides the balance. None counts as no funds, so an automatic cap falls fully.
        call.known.update(read if call.payer.signer else None)
        if isinstance(error, InsufficientFunds) and call.recheck_grants(read, grants):
            return
        if self._lower_cap_to_share(call):
            return
        call.known.expire_soon()  # the funds are short, so later calls should soon see a top-up
        with_grants = read.with_grants(call.grants_in(read)) if read else None
        self._lower_refused_cap(call, error, with_grants, may_retry=may_retry)

    def _lower_refused_cap(
        self,
        call: UnfundedCall,
        error: TallystickError,
        read: SpendableAmount | None,
        *,
        may_retry: bool,
    ) -> None:
        """Lowers the added cap of a refused call, or raises the error for its caller.

        `read` has the payer's funds after the refusal, or is None if they are unknown. `may_retry`
        is False after the last attempt.
        """
        request, is_busy = call.request, refusals.is_busy(error)
        cap = call.affordable_cap(read, is_busy=is_busy)
        if not (request.is_cap_added and may_retry and cap):
            raise shortage_error(error, call, read, cap, self._amounts) from error
        if cap < request.cap:
            call.set_cap(cap)
        elif is_busy:  # the cap fits now that other holds have ended, so the client can just retry
            raise error
        else:  # the refused cap seems to fit, so the reading is no guide: try half of the cap
            call.set_cap(max(request.min_cap, (cap + 1) // 2))

    async def _read_after_refusal(
        self, call: UnfundedCall, error: TallystickError
    ) -> SpendableAmount | None:
        """Returns how much the payer can still reserve, or None if that is unknown.

        A refusal is cached, so many calls can get the same `error` object. `_at_refusal` keeps one
        reading for each such object, so that these calls do not each read the ledger.
        """
        payer = call.payer
        if payer.signer is None and isinstance(error, FundsRefused):
            return None  # a mandate does not reveal the balance
        if error not in self._at_refusal:
            held = self._holds.held_for(payer)
            read = await read_allowance(self._client, payer, call.payee, *held)
            self._at_refusal[error] = read
        return self._at_refusal[error]


def _is_free(request: Request, pricing: Pricing) -> bool:
    """Whether a model is free on every meter, at any length and time."""
    if request.route.prices is not None:
        return {*request.route.prices.values()} == {FREE}
    card, model = pricing.card, pricing.terms.model
    return card is not None and not any(line.price for line in card.lines if line.model == model)
