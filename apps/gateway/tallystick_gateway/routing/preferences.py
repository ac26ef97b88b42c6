"""Reads which providers a request asks for: its `provider` field, or two headers.

    "provider": {"only": ["lab-a"], "region": "eu", "max_price": {"input": "0.2", "output": "1"}}

An unknown option is refused instead of dropped, because it may be a promise about the user's data.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from fractions import Fraction
from typing import Final

from tallystick import InvalidArgument
from tallystick.prices.meters import Group
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.apis.request_allowlist import expected, unsupported

FIELD: Final = "provider"
PROVIDER_HEADER: Final = "x-tallystick-provider"
REGION_HEADER: Final = "x-tallystick-region"
_OPTIONS: Final = ("only", "ignore", "order", "allow_fallbacks", "sort", "region", "max_price")
_MAX_NAMES: Final = 100
_GROUPS: Final = {
    **dict.fromkeys(("input", "prompt"), Group.INPUT_TOKENS),
    **dict.fromkeys(("output", "completion"), Group.OUTPUT_TOKENS),
}


@dataclass(slots=True)
class Preferences:
    """A request's wishes. A provider must be in each list of `only`, and likewise for `regions`.

    `max_prices` are per million tokens, in minor units.
    """

    only: list[list[str]] = field(default_factory=list)
    regions: list[list[str]] = field(default_factory=list)
    ignore: list[str] = field(default_factory=list)
    order: list[str] = field(default_factory=list)
    sort: str | None = None
    allows_fallbacks: bool = True
    max_prices: dict[Group, int] = field(default_factory=dict)

    def limit_prices(
        self, ceilings: Iterable[tuple[str, str]], read_price: Callable[[str], int]
    ) -> None:
        """Adds the ceilings of a route or an API key, which are pairs such as `("input", "2")`."""
        for name, text in ceilings:
            amount = int(Fraction(text) * read_price("1"))  # it may have too many decimals
            self.max_prices[_GROUPS[name]] = min(amount, self.max_prices.get(_GROUPS[name], amount))

    def allow(self, provider: str, region: str | None) -> bool:
        return (
            provider not in self.ignore
            and all(provider in each for each in self.only)
            and all(region in each for each in self.regions)
        )


def read_preferences(
    value: object, headers: Mapping[str, str], read_price: Callable[[str], int]
) -> Preferences:
    """Parses a request's `provider` field, which may be None, and its headers.

    Raises:
        ApiError: An option is unknown or invalid.
    """
    found = Preferences()
    for header, lists in ((PROVIDER_HEADER, found.only), (REGION_HEADER, found.regions)):
        if text := headers.get(header):
            lists.append([each.strip() for each in text.split(",")])
    if value is not None:
        _read_field(value, found, read_price)
    return found


def _read_field(value: object, found: Preferences, read_price: Callable[[str], int]) -> None:
    if type(value) not in {str, dict}:
        raise expected(FIELD, "a provider's name or an object")
    given: Json = value if isinstance(value, dict) else {"only": value}
    given = {name: each for name, each in given.items() if each is not None}
    if unknown := [name for name in given if name not in _OPTIONS]:
        raise unsupported(f"{FIELD}.{unknown[0][:64]}", f"The options are {', '.join(_OPTIONS)}.")
    for name, lists in (("only", found.only), ("region", found.regions)):
        if name in given:
            lists.append(_names(given, name))
    found.ignore, found.order = _names(given, "ignore"), _names(given, "order")
    found.sort, found.allows_fallbacks = given.get("sort"), given.get("allow_fallbacks", True)
    if found.sort not in (None, "price", "latency"):
        raise expected(f"{FIELD}.sort", "price or latency")
    if type(found.allows_fallbacks) is not bool:
        raise expected(f"{FIELD}.allow_fallbacks", "true or false")
    if found.order and not found.allows_fallbacks:  # then only among those that it lists
        found.only.append(found.order)
        found.allows_fallbacks = True
    found.max_prices = _prices(given.get("max_price", {}), read_price)


def _names(given: Json, name: str) -> list[str]:
    value = given.get(name, [])
    names = [value] if type(value) is str else value
    if type(names) is not list or len(names) > _MAX_NAMES or any(type(x) is not str for x in names):
        raise expected(f"{FIELD}.{name}", f"a name, or a list of at most {_MAX_NAMES} names")
    return names


def _prices(value: object, read_price: Callable[[str], int]) -> dict[Group, int]:
    path = f"{FIELD}.max_price"
    if type(value) is not dict or not value.keys() <= _GROUPS.keys():
        raise expected(path, "an object with input or output")
    prices: dict[Group, int] = {}
    for name, price in value.items():
        try:
            text = f"{Decimal(repr(price)):f}" if type(price) in {int, float} else price
            amount = read_price(text if type(text) is str else "")
        except InvalidArgument:
            raise expected(f"{path}.{name}", 'a price per million tokens, such as "0.5"') from None
        prices[_GROUPS[name]] = min(amount, prices.get(_GROUPS[name], amount))
    return prices
