"""Combines a server's list with the bundled catalog. The server's own statements come first."""

import re
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from decimal import Decimal
from typing import Final

from tallystick import Meter
from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.facts import bundled
from tallystick_gateway.facts.costs import Cost, complete_bands
from tallystick_gateway.facts.listed import read_listed
from tallystick_gateway.facts.model import ModelFacts, kind_by_name
from tallystick_gateway.settings import Route

_CLAUDE: Final = re.compile(r"(^|[/.])claude-")
# Anthropic's prices, as multiples of the input price.
_CLAUDE_CACHE_WRITES: Final = {Meter.CACHE_WRITE: Decimal("1.25"), Meter.CACHE_WRITE_1H: Decimal(2)}


class FactLookup:
    """Remembers each server's latest list. The first lookup blocks while it loads the catalog."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self._lists: dict[str, dict[str, ModelFacts]] = {}
        self._expiries: dict[str, float] = {}

    def needs_list(self, address: str) -> bool:
        return time.monotonic() >= self._expiries.get(address, 0)

    def remember(self, address: str, entries: Mapping[str, Json]) -> None:
        """Stores a server's list. If it is empty, as in an outage, the previous list stays."""
        if entries:
            self._lists[address] = {x: read_listed(x, entry) for x, entry in entries.items()}
        wait_s = limits.MODEL_FACTS_CACHE_S if entries else limits.MODEL_FACTS_RETRY_S
        self._expiries[address] = time.monotonic() + wait_s

    def currency_of(self, address: str) -> str:
        """Returns the currency of all prices in a server's own list, or "" if it is unknown."""
        units = {each.cost.unit for each in self._lists.get(address, {}).values() if each.cost}
        return units.pop() if len(units) == 1 else ""

    def find(self, address: str, name: str, listed_as: str | None = None) -> ModelFacts:
        """Returns the facts about a server's model. `listed_as` chooses the catalog's entry."""
        models = self._lists.get(address, {})
        is_self_hosted = any(each.is_self_hosted for each in models.values())
        own = models.get(name) or ModelFacts(name, is_self_hosted=is_self_hosted)
        key = listed_as or bundled.find_entry(address, own)
        entry = bundled.read_entry(address, key, self._now_ns())
        listed = entry.cost and _combine(entry.cost, bundled.read_makers_cost(key, self._now_ns()))
        cost = _combine(own.cost, listed)
        if cost and _CLAUDE.search(key or name):
            cost = _with_cache_writes(cost)
        return replace(
            own,
            kind=own.kind or entry.kind or kind_by_name(name),
            api=own.api or entry.api,
            takes_images=entry.takes_images if own.takes_images is None else own.takes_images,
            max_output=own.max_output or entry.max_output,
            cost=cost,
            listed_as=entry.listed_as,
            vendor=entry.vendor,
        )

    def of_route(self, model: str, route: Route) -> ModelFacts:
        """Like `find`, but without prices if the seller has said that they do not apply."""
        facts = self.find(route.upstream, route.model or model, route.listed_as)
        return replace(facts, cost=None) if route.listed_as == "" else facts


def _with_cache_writes(cost: Cost) -> Cost:
    """Adds the prices of Claude's cache writes where a list omits them."""
    bands = {
        above: {x: rates[Meter.INPUT] * factor for x, factor in _CLAUDE_CACHE_WRITES.items()}
        | dict(rates)
        for above, rates in cost.bands.items()
    }
    return replace(cost, bands=bands)


def _combine(own: Cost | None, makers: Cost | None) -> Cost | None:
    """A server that charges the maker's input price also passes on the surcharges that it omits."""
    if not (own and makers):
        return own or makers
    base = makers.bands[0]
    if not makers.is_in(own.unit) or own.bands[0][Meter.INPUT] != base[Meter.INPUT]:
        return own
    bands = dict(own.bands if len(own.bands) > 1 else makers.bands)
    bands[0] = {**{meter: base[meter] for meter in makers.surcharged}, **own.bands[0]}
    has_other_fees = own.has_other_fees or makers.has_other_fees
    return replace(own, bands=complete_bands(bands), has_other_fees=has_other_fees)
