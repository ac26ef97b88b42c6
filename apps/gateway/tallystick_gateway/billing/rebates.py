"""Resolves the doubt about a prompt in the customer's favor, after the seller's own failure.

Most servers report a cache hit only at the end of a response, and an estimate can cross a threshold
that the real prompt did not. An interrupted call could then cost several times the completed one.
So the prompt of such a call gets a *rebate*:

- it costs the cache price;
- an estimate that is a little above a threshold is lowered to it.

`calls/outcome.py` says which endings earn a rebate, and which of them count against the limit in
`customers/rate_limits.py`. The gateway's death earns one that does not count.
"""

from tallystick import Meter, TallystickError, Usage
from tallystick.prices.meters import Group
from tallystick_gateway import limits
from tallystick_gateway.billing.pricing import Pricing


def prompt_of(usage: Usage) -> Usage:
    return Usage({meter: count for meter, count in usage if meter.group is Group.INPUT_TOKENS})


def rebated_prompt(
    pricing: Pricing, prompt: Usage, at_ns: int, *, is_estimate: bool
) -> Usage | None:
    """Returns the counts to charge in place of a prompt, or None if nothing would cost less.

    Only plain input changes, because the server has reported all other meters.
    """
    length, counts = prompt.input_length, dict(prompt)
    plain = counts.pop(Meter.INPUT, 0)
    # An estimate just above a threshold is lowered to it, by removing plain input.
    if is_estimate:
        near = (x for x in pricing.rising_thresholds if _is_just_above(length, x))
        plain -= min(plain, length - min(near, default=length))

    def fitted(meter: Meter) -> Usage:
        """Returns the prompt with its plain input moved to `meter`, in meters that have a price."""
        return prompt_of(pricing.fit(Usage(counts) + Usage({meter: plain})))

    def cost(usage: Usage) -> int:
        return pricing.bill(usage, at_ns)[0]

    try:
        # The plain input counts as a cache read, unless that would cost more.
        cheapest = min(fitted(Meter.INPUT), fitted(Meter.CACHE_READ), key=cost)
        is_lower = cheapest.input_length < length or cost(cheapest) < cost(prompt)
    except TallystickError:  # the rate card lacks a price, which the call's charge will report
        return None
    # A card without an input price leaves no counts, and charges nothing for the prompt anyway.
    return cheapest if is_lower and cheapest.input_length else None


def _is_just_above(length: int, threshold: int) -> bool:
    return 100 * threshold < 100 * length < (100 + limits.REBATE_MARGIN_PERCENT) * threshold
