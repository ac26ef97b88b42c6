"""Reads what a vendor says that a call has cost the seller, and hides it from the customer."""

import re
from collections.abc import Collection
from decimal import Decimal
from typing import Final, NamedTuple

from tallystick_gateway.apis.json_codec import Json, as_object, objects_in

_NUMBER: Final = re.compile(r"[0-9]{1,13}(\.[0-9]{1,30})?([eE]-[0-9]{1,2})?")
_TICKS_PER_USD: Final = 10**10
_MAX_UNIT_CHARACTERS: Final = 16
_COST_FIELD: Final = re.compile("[cC]ost|[pP]ric(e|ing)|credits|_spent|^currency$")
_ROUTER_METADATA: Final = ("provider_metadata", "providerMetadata")
# The client or the model chooses the names within these fields.
_CONTENT_FIELDS: Final = frozenset(
    """
    arguments content content_block data error function_call input instructions item logprobs output
    parsed part prompt_logprobs results text tool_calls tool_choice tools
    """.split()  # noqa: SIM905 - one name per line would hide the code
)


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
        return _in_usd(usage.get("estimated_cost"))  # DeepInfra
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


def _in_usd(value: object) -> VendorCost | None:
    amount = None if value is None else read_number(value)
    return None if amount is None else VendorCost(amount, "USD")


def may_have_cost(data: bytes) -> bool:
    """Whether JSON can have a field that `without_cost` removes. Quick enough for each chunk."""
    text = data.decode("latin-1")  # searching bytes, or with a pattern, is slower
    return (
        "ost" in text
        or "ric" in text
        or "credits" in text
        or "_spent" in text
        or "currency" in text
        or "gateway" in text
    )


def find_cost(event: Json, earlier: VendorCost | None) -> VendorCost | None:
    """Returns the cost in a response or an event, or else the `earlier` cost of the same call."""
    outer = [event, *objects_in(event.get("choices"))[:1]]
    inner = [x.get(name) for x in outer for name in ("response", "message", "delta", "x_groq")]
    found = []
    for owner in outer + objects_in(inner):
        found.append(read_cost(as_object(owner.get("usage"))))
        metadata = objects_in([owner.get(name) for name in _ROUTER_METADATA])  # Vercel
        found += [_in_usd(as_object(each.get("gateway")).get("cost")) for each in metadata]
    return max(filter(None, [*found, earlier]), key=lambda x: bool(x.unit), default=None)


def without_cost(owner: Json, own_metadata: Json | None = None) -> Json:
    """Returns an object without costs at any depth. Content stays, and so do the entries of
    the request's `metadata`, which a response may repeat.
    """

    def cleaned(value: object, name: str, content: Collection[str]) -> object:
        if type(value) is list and value and type(value[0]) is dict:
            return [cleaned(each, name, content) for each in value]
        if type(value) is not dict:
            return value
        if name in content:
            return value | {x: cleaned(value[x], x, ()) for x in _ROUTER_METADATA if x in value}
        kept = as_object(own_metadata) if name == "metadata" else {}
        return {
            key: cleaned(each, key, () if name == "usage" else content)
            for key, each in value.items()
            if not _COST_FIELD.search(key) or (key, each) in kept.items()
            if key != "gateway" or name not in _ROUTER_METADATA  # it names the seller's suppliers
        }

    return as_object(cleaned(owner, "", _CONTENT_FIELDS))


def read_number(value: object) -> Decimal | None:
    """Returns a server's price or cost, or None unless it is a plausible number of 0 or more."""
    return Decimal(str(value)) if _NUMBER.fullmatch(str(value)) else None
