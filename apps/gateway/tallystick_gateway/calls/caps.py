"""Decides the output token limit (the *cap*) of a call from what its payer can spend. No I/O.

A hold covers the prompt and the whole cap. If the request names no cap, the gateway *adds* one, and
may lower it so that the call fits the funds. An added cap above the route's base cap is
*automatic*: it is only as high as the call's share of the funds allows.
"""

from dataclasses import dataclass, field

from tallystick import GrantState
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.billing.allowances import CallAllowance, KnownAllowance
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.billing.spendable import SpendableAmount


@dataclass(slots=True)
class UnfundedCall:
    """A call that needs a hold.

    Attributes:
        prompt_tokens: An upper bound on its prompt.
        known: What this worker remembers of the payer's funds.
        amount: Its highest cost with the request's present cap.
        is_retry: Whether the ledger has refused a hold that the grants should have covered.
    """

    request: Request
    payer: Payer
    payee: Payee
    pricing: Pricing
    prompt_tokens: int
    known: KnownAllowance
    amount: int = field(init=False)
    is_retry: bool = False

    def __post_init__(self) -> None:
        self.set_cap(self.request.cap)

    @property
    def has_automatic_cap(self) -> bool:
        return self.request.is_cap_added and self.request.cap > self.request.base_cap

    @property
    def smallest_amount(self) -> int:
        """The lowest hold with which the gateway would serve the request as it is."""
        request = self.request
        if not request.is_cap_added:
            return self.amount
        cap = max(1, request.min_cap)
        return self._highest_cost((cap + request.thinking_tokens) * request.choices)

    def set_cap(self, cap: int) -> None:
        self.request.cap = cap
        self.amount = self._highest_cost(self.request.output_bound)

    def grants_in(self, read: SpendableAmount | None) -> tuple[GrantState, ...]:
        """Returns the grants of a reading that are expected to pay for this call."""
        if read is None:
            return ()
        eligible = read.eligible(self.pricing.terms.model, self.pricing.now_ns())
        return self.known.without_blocked(eligible)

    def allowance(self) -> CallAllowance:
        """Returns what this call can use, as far as the worker knows."""
        return self.known.for_call(self.grants_in(self.known.subsidized), self.amount)

    def amount_with_headroom(self) -> int:
        """Returns a hold that need not grow, even if the server's template adds to the prompt or
        the model thinks beyond the cap.
        """
        request, route = self.request, self.request.route
        thinking_tokens = route.max_output * request.choices if request.api.generates else 0
        return self._highest_cost(request.output_bound + thinking_tokens, route.template_tokens)

    def largest_cap(self, amount: int) -> int:
        """Returns the largest cap, up to the present one, whose hold fits an amount, or 0."""
        return largest_cap(self.request, self.pricing, self.prompt_tokens, amount)

    def lower_cap_to_share(self, *, has_other_calls: bool) -> bool:
        """Lowers an automatic cap to what the call's share of the funds buys, but not below the
        base cap. Returns whether the cap has fallen.
        """
        if not self.has_automatic_cap:
            return False
        request, allowance = self.request, self.allowance()
        if self.amount <= min(allowance.share, allowance.max_hold):
            return False
        # This is the cost with a cap of 0: the prompt, and the thinking beyond the cap.
        prompt_cost = self._highest_cost(request.thinking_tokens * request.choices)
        # Overlapping calls pay for their prompts from their shares, to leave room for more calls.
        for_output = allowance.share - (prompt_cost if has_other_calls else 0)
        for_output = max(0, min(for_output, allowance.max_hold - prompt_cost - 1))
        output_cost = max(1, self.amount - prompt_cost)
        if for_output >= output_cost:
            return False
        # The cap falls in proportion to the part of the output's cost that the call can afford.
        self.set_cap(max(request.cap * for_output // output_cost, request.base_cap))
        return True

    def largest_hold(self, *, has_other_calls: bool) -> int:
        """Returns the largest hold that is expected to succeed, if need be after a wait for the
        payer's other calls.
        """
        allowance = self.allowance()
        return allowance.max_hold if has_other_calls else min(allowance.rest, allowance.max_hold)

    def affordable_cap(self, read: SpendableAmount | None, *, is_busy: bool) -> int:
        """Returns the cap that fits a reading after a refusal, or 0 if none is known to fit.

        If little is free now, it returns the cap that fits once the payer's other calls have ended.
        With `is_busy`, those calls caused the refusal, so only what is free now counts.
        """
        if read is None:
            return 0
        cap = self.largest_cap(read.amount)
        if cap < limits.MIN_USEFUL_CAP and not is_busy:
            return self.largest_cap(read.after_holds)
        return cap

    def recheck_grants(
        self, read: SpendableAmount | None, expected: tuple[GrantState, ...]
    ) -> bool:
        """Returns whether to repeat a refused hold unchanged, because the grants seem to cover it:
        one may be new, or another hold may just have released its funds.

        `expected` are the grants with which the hold was tried. A second refusal with the same
        grants means that the ledger does not apply one of them, for a reason that a customer's key
        cannot read. The likeliest ones are then ignored for a while, and False is returned.
        `is_retry` is set for the repetition with the same grants, to recognize that second refusal.
        """
        grants = self.grants_in(read)
        if read is None or not grants:
            return False
        # The grants cannot cover the hold even after all other holds end, so the refusal is right.
        if self.amount > read.funds(grants, after_holds=True).largest_hold():
            return False
        if grants != expected or not self.is_retry:
            self.is_retry = grants == expected
            return True
        self._block_grants_until_uncovered(read, grants)
        return False

    def _block_grants_until_uncovered(
        self, read: SpendableAmount, grants: tuple[GrantState, ...]
    ) -> None:
        """Ignores grants for a while, until the rest no longer seem to cover the refused hold.

        It starts with the grants that exclude related parties, and goes on with the largest.
        """
        kept = sorted(grants, key=lambda each: (any(each.terms.registrar), each.left))
        while kept and read.funds(kept).covers(self.amount):
            self.known.block([kept.pop()])

    def _highest_cost(self, output_tokens: int, more_prompt_tokens: int = 0) -> int:
        prompt_tokens = self.prompt_tokens + more_prompt_tokens
        return self.pricing.maximum(prompt_tokens, output_tokens, self.request.unused_meter)


def largest_cap(request: Request, pricing: Pricing, prompt_tokens: int, amount: int) -> int:
    """Returns the largest output token limit, up to the request's own, whose hold fits within an
    amount. Returns 0 if none fits.
    """
    low, high = 0, request.cap
    # Binary search for the highest cap whose worst case costs no more than `amount`.
    while low < high:
        cap = (low + high + 1) // 2
        output = (cap + request.thinking_tokens) * request.choices
        cost = pricing.maximum(prompt_tokens, output, request.unused_meter)
        low, high = (cap, high) if cost <= amount else (low, cap - 1)
    return low if low >= request.min_cap else 0
