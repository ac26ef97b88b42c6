"""Finds the seller's models whose prices are below their vendors'. It changes no price."""

import asyncio
from collections.abc import Callable
from decimal import Decimal

from tallystick import InvalidArgument, Unpriced
from tallystick_gateway import limits
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.facts.costs import Rates, Shortfall
from tallystick_gateway.facts.lookup import FactLookup
from tallystick_gateway.facts.model import ModelFacts
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.routing.catalog import Catalog, Upstream
from tallystick_gateway.upstreams.server_check import read_lists


class CostCheck:
    def __init__(self, catalog: Catalog, amounts: AmountFormat, now_ns: Callable[[], int]) -> None:
        self._catalog = catalog
        self._amounts = amounts
        self._facts = FactLookup(now_ns)

    async def problems(self) -> list[Problem]:
        own = [each for each in self._catalog.upstreams if each.provider.payee.is_own]
        compared = [each for each in own if each.route.listed_as != ""]
        asked = compared
        if not self._catalog.settings.console:  # it probes no servers, so only matches are verified
            asked = [each for each in compared if (await self._facts_of(each)).cost]
        await read_lists(self._facts, (each.route for each in asked), limits.DISCOVERY_S)
        found = []
        for each in compared:
            facts = await self._facts_of(each)
            if each.route.listed_as and not facts.listed_as:
                kind = ProblemKind.NOT_IN_CATALOG
                found.append(kind.of(model=each.model, entry=each.route.listed_as))
            if shortfalls := await self._shortfalls(each, facts):
                above = shortfalls[0].above
                kind = ProblemKind.LONG_PROMPTS_BELOW_COST if above else ProblemKind.BELOW_COST
                prices = ", ".join(map(str, shortfalls))
                found.append(kind.of(model=each.model, prices=prices, tokens=above))
        return found

    async def _facts_of(self, upstream: Upstream) -> ModelFacts:
        return await asyncio.to_thread(self._facts.of_route, upstream.model, upstream.route)

    async def _shortfalls(self, upstream: Upstream, facts: ModelFacts) -> list[Shortfall]:
        route, unit = upstream.route, self._amounts.symbol
        if facts.cost is None:
            return []
        if route.prices is not None:
            return facts.shortfalls(unit, route.prices, route.max_input)

        def rates_at(length: int) -> Rates:
            prices = pricing.per_million(length)
            return {meter: Decimal(self._amounts.decimal(x)) for meter, x in prices.items()}

        try:
            pricing = await upstream.card_pricing()
            return facts.cost.shortfalls(unit, rates_at, route.max_input)
        except (Unpriced, InvalidArgument):  # without a price, nothing is sold
            return []
