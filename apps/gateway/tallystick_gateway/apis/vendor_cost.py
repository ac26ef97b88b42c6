"""Reads what a vendor says that a call has cost the seller, and hides it from the customer."""

import re
from decimal import Decimal
from typing import Final, NamedTuple

from tallystick_gateway.apis.json_codec import Json, as_object

_NUMBER: Final = re.compile(r"[0-9]{1,13}(\.[0-9]{1,30})?([eE]-[0-9]{1,2})?")
_TICKS_PER_USD: Final = 10**10
_MAX_UNIT_CHARACTERS: Final = 16


class VendorCost(NamedTuple):
    """An amount in whole units. `unit` is empty if the response does not name the currency."""

    amount: Decimal
    unit: str = ""


def read_cost(usage: Json) -> VendorCost | None:
    """Returns the cost in a server's `usage` object, if it has a valid one."""
    if "cost_in_usd_ticks" in usage:  # xAI
        ticks = read_number(usage["cost_in_usd_ticks"])
        return None if ticks is None else VendorCost(ticks / _TICKS_PER_USD, "USD")
    if (cost := usage.get("cost")) is None:
        return None
    unit = usage.get("currency") or ""
    if type(cost) is dict:  # Perplexity
        unit = cost.get("currency") or unit or "USD"
        cost = cost.get("total_cost")
    if (amount := read_number(cost)) is None:
        return None
    if usage.get("is_byok") is True:  # then OpenRouter's cost is only its own fee
        details = as_object(usage.get("cost_details"))
        amount += read_number(details.get("upstream_inference_cost")) or 0
    return VendorCost(amount, str(unit)[:_MAX_UNIT_CHARACTERS].upper())


def without_cost(usage: Json) -> Json:
    return {name: x for name, x in usage.items() if "cost" not in name and name != "currency"}


def hide_cost(owner: Json) -> None:
    """Removes the cost from the `usage` of an object that is forwarded as it is."""
    if usage := as_object(owner.get("usage")):
        owner["usage"] = without_cost(usage)


def read_number(value: object) -> Decimal | None:
    """Returns a server's price or cost, or None unless it is a plausible number of 0 or more."""
    return Decimal(str(value)) if _NUMBER.fullmatch(str(value)) else None
