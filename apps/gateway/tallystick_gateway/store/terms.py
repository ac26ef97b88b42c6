"""Terms: the restrictions and the discount of a customer, a member or an API key. No I/O.

Terms are stored once, where they were set, and have only the fields that somebody has set.
`combine` gives the terms that apply to a call.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from decimal import Decimal
from typing import Annotated, Any, Final

from pydantic import Field, field_validator

from tallystick.texts.settings_files import Section
from tallystick_gateway.settings import Name

ModelName = Annotated[str, Field(pattern=r"^[^\x00-\x1f]{1,256}$")]
Terms = Mapping[str, Any]  # some fields of `Restrictions`, and `discount` in basis points
NOTHING: Final = ("none",)  # what disjoint lists allow, because an empty list allows everything
_PRICE: Final = re.compile(r" *(input|output) *= *([0-9]{1,39}(?:\.[0-9]{1,39})?) *")


class Restrictions(Section):
    """What an API key may do. 0 or an empty list means no restriction. See `ApiKey`."""

    expires_at: int = Field(default=0, ge=0, lt=1 << 33, strict=True)
    models: tuple[ModelName, ...] = ()
    providers: tuple[Name, ...] = ()
    regions: tuple[Name, ...] = ()
    rate_limit: int = Field(default=0, ge=0, le=1_000_000_000, strict=True)
    max_price: str = ""

    @field_validator("max_price", mode="before")
    @classmethod
    def _normalize_max_price(cls, given: object) -> str:
        if isinstance(given, dict):
            parts = [f"{name}={_plain(price)}" for name, price in given.items()]
        else:
            parts = [] if given == "" else str(given).split(",")
        prices = {found[1]: found[2] for x in parts if (found := _PRICE.fullmatch(x))}
        if len(prices) != len(parts):
            raise ValueError("must be prices per million tokens, such as input=2,output=8")
        return ",".join(f"{name}={price}" for name, price in sorted(prices.items()))


def given(restrictions: Restrictions | None) -> dict[str, Any]:
    """Returns the fields that were passed to `Restrictions`, including those that lift one."""
    if restrictions is None:
        return {}
    return restrictions.model_dump(include={*Restrictions.model_fields}, exclude_unset=True)


def terms_of(key: object) -> dict[str, Any]:
    """Returns the terms that apply to a loaded API key."""
    return {name: getattr(key, name) for name in _RULES}


def combine(*layers: Terms) -> dict[str, Any]:
    """Returns all fields, given the layers from the most general to the most specific.

    A layer can only narrow the restrictions of the others. The most specific discount applies.
    """
    return {
        name: rule([layer[name] for layer in layers if name in layer])
        for name, rule in _RULES.items()
    }


def narrowed(terms: Terms, by: Terms) -> dict[str, Any]:
    """Adds the restrictions of `by`, but not its discount."""
    combined = combine(terms, by)
    return {**terms, **{x: combined[x] for x in Restrictions.model_fields if by.get(x)}}


def without(terms: Terms, names: Collection[str]) -> dict[str, Any]:
    return {name: value for name, value in terms.items() if name not in names}


def without_defaults(terms: Terms) -> dict[str, Any]:
    return {name: value for name, value in terms.items() if value}


def _lowest(numbers: Sequence[int]) -> int:
    return min(filter(None, numbers), default=0)


def _common(lists: Sequence[Sequence[str]]) -> tuple[str, ...]:
    lists = [each for each in lists if each]
    if not lists:
        return ()
    allowed = set(lists[0]).intersection(*lists)
    return tuple(name for name in lists[-1] if name in allowed) or NOTHING


def _lowest_prices(ceilings: Sequence[str]) -> str:
    prices: dict[str, str] = {}
    for meter, price in _PRICE.findall(",".join(ceilings)):
        prices[meter] = min(price, prices.get(meter, price), key=Decimal)
    return ",".join(f"{meter}={price}" for meter, price in sorted(prices.items()))


def _last(discounts: Sequence[int]) -> int:
    return discounts[-1] if discounts else 0


def _plain(price: object) -> object:
    """Writes a float without an exponent."""
    return f"{Decimal(str(price)):f}" if isinstance(price, float) else price


_RULES: Final[dict[str, Callable[[Sequence[Any]], object]]] = {
    "expires_at": _lowest,
    "models": _common,
    "providers": _common,
    "regions": _common,
    "rate_limit": _lowest,
    "max_price": _lowest_prices,
    "discount": _last,
}
