"""Decides which of the settings' routes run, each independently of the others.

A route with an error keeps its previous version running. Without one, its model is not sold, not
even by providers that have joined, because the route may have rules for them.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field

from tallystick import InvalidArgument, TallystickError
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.pricing import QuoteSigner, RoutePrices
from tallystick_gateway.hub.terms import parse_prices
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import Route, Settings
from tallystick_gateway.upstreams.networks import FOR_CONSOLE
from tallystick_gateway.upstreams.tokenizer import Tokenizer


@dataclass(frozen=True, slots=True)
class CheckedRoutes:
    """The routes that run, and why others are not applied, by model. A model can be in both."""

    running: dict[str, Route] = field(default_factory=dict)
    errors: dict[str, TallystickError] = field(default_factory=dict)

    def describe_error(self, model: str) -> str:
        """Returns a route's error with any specific advice, or ""."""
        if (error := self.errors.get(model)) is None:
            return ""
        has_advice = error.advice != error.default_advice
        return f"{error.message} {error.advice}" if has_advice else error.message


class RouteChecks:
    """Loads what routes refer to: secrets, tokenizers, and names on the ledger.

    Attributes:
        tokenizers: Those of all checked routes, by their setting.
        server_keys: The API keys from the console, by address.
        invalid: Why routes in the settings file could not be read, by model.
    """

    def __init__(self, quotes: QuoteSigner | None, amounts: AmountFormat) -> None:
        self.tokenizers: dict[str | None, Tokenizer] = {}
        self.server_keys: Mapping[str, str] = {}
        self.invalid: Mapping[str, str] = {}
        self._quotes = quotes
        self._amounts = amounts

    async def run(self, settings: Settings, previous: Mapping[str, Route]) -> CheckedRoutes:
        """Raises TallystickError only if the ledger or the database cannot be read."""
        wanted = {name: route for name, route in settings.routes.items() if not route.paused}
        errors = await self._errors(settings, wanted)
        older = {name: previous[name] for name in errors if name in previous}
        for name in await self._errors(settings, older):
            del older[name]
        running = {
            name: self._with_server_key(older.get(name, route), settings.name)
            for name, route in wanted.items()
            if name in older or name not in errors
        }
        errors |= {name: ConfigurationError(reason) for name, reason in self.invalid.items()}
        return CheckedRoutes(running, errors)

    async def _errors(
        self, settings: Settings, routes: Mapping[str, Route]
    ) -> dict[str, TallystickError]:
        errors: dict[str, TallystickError] = {}
        quoted: list[tuple[str, RoutePrices]] = []
        for name, route in routes.items():
            try:
                quoted += [(name, each) for each in await self._check(settings, name, route)]
            except (ConfigurationError, InvalidArgument) as error:
                errors[name] = error
        if self._quotes is not None:
            unknown = await self._quotes.names.resolve(x for _, each in quoted for x in each.names)
            for name, prices in quoted:
                for missing in (each for each in prices.names if each in unknown):
                    errors[name] = unknown[missing]
        return errors

    async def _check(self, settings: Settings, name: str, route: Route) -> list[RoutePrices]:
        """Returns the prices that the gateway's own provider must sign for a route."""
        quoted = []
        for each in (x for x in (route, *route.upstreams) if not x.paused):
            _ = each.secret
            if each.tokenizer and each.tokenizer not in self.tokenizers:
                self.tokenizers[each.tokenizer] = await asyncio.to_thread(
                    Tokenizer.load, each.tokenizer, settings.directory
                )
            parse_prices(each.prices or {}, self._amounts)
            prices = RoutePrices.of(each.sold_as or name, each.prices)
            if prices and each.upstream and each.provider in {None, settings.name}:
                require_price_key(self._quotes).parse_bands(prices)
                if prices.has_bands and settings.publish_prices is False:
                    raise ConfigurationError(
                        "Prices with length bands need a rate card, but publish_prices is false.",
                        advice="Remove that setting and restart the gateway, or remove the bands.",
                    )
                quoted.append(prices)
        return quoted

    def _with_server_key(self, route: Route, seller: str) -> Route:
        others = tuple(self._with_server_key(x, seller) for x in route.upstreams if not x.paused)
        if route.upstream in self.server_keys and route.provider in {None, seller}:
            route = route.with_secret(self.server_keys[route.upstream], {}).within(FOR_CONSOLE)
        return route.model_copy(update={"upstreams": others})


def require_price_key(quotes: QuoteSigner | None) -> QuoteSigner:
    if quotes is None:
        raise ConfigurationError(
            "A route sets prices, but the gateway was started without a price_key of its provider.",
            advice="Set price_key and restart the gateway, or remove the prices.",
        )
    return quotes
