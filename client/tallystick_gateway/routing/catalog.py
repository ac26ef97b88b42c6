"""What a gateway sells: its providers, and the upstreams of each model.

The gateway's own account and keys are its first provider. Upstreams come from `gateway.toml` and
from the files of the providers that have joined.
"""

import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick import AccountId, AsyncClient, ConnectionFailed, TallystickError, UnitId
from tallystick_gateway.billing.payer import Payee
from tallystick_gateway.billing.pricing import Quotes, RateCards, RoutePrices
from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.hub.providers import Member
from tallystick_gateway.routing.health import Health
from tallystick_gateway.settings import Route, Settings

_LOG: Final = logging.getLogger("tallystick.gateway")
_SET_BY_HUB: Final = ("answer_timeout_s", "finish_abandoned", "first_token_timeout_s", "tokenizer")


@dataclass(eq=False, slots=True)
class Provider:
    """A provider of a running gateway.

    Attributes:
        name: Its name for clients.
        payee: Its account and METER key.
        cards: Its published prices.
        quotes: Signs the prices of routes; None if the gateway has no PRICE key of it.
        member: What the database says about it; None for the gateway's own provider.
        is_frozen: Whether its account could not be paid at the last check.
    """

    name: str
    payee: Payee
    cards: RateCards
    quotes: Quotes | None = None
    member: Member | None = None
    is_frozen: bool = False

    @property
    def is_selling(self) -> bool:
        is_barred = self.member is not None and (self.member.is_suspended or self.member.is_removed)
        return not (
            is_barred or self.is_frozen or self.payee.has_left or self.payee.has_overcharged
        )


@dataclass(frozen=True, eq=False, slots=True)
class Upstream:
    """One model on one server of one provider. `prices` is None if a rate card applies."""

    model: str
    route: Route
    provider: Provider
    region: str | None
    prices: RoutePrices | None
    health: Health

    @property
    def sold_as(self) -> str:
        return self.route.sold_as or self.model

    @property
    def waits_for_usage(self) -> bool:
        chosen = self.route.wait_for_usage
        return self.provider.payee.is_own if chosen is None else chosen

    @property
    def id(self) -> str:
        """A name that is the same in all workers."""
        return f"{self.provider.name} {self.route.upstream}"


@dataclass(slots=True)
class Model:
    """A model's upstreams, and how to choose among them: see `Route.order`."""

    order: str | tuple[str, ...] = "price"
    upstreams: list[Upstream] = field(default_factory=list)


class Catalog:
    """A gateway's providers by account, including removed ones, and its models by name."""

    def __init__(self, client: AsyncClient, own: Provider, unit: UnitId) -> None:
        self.own = own
        self.providers: dict[AccountId, Provider] = {own.payee.account: own}
        self.models: dict[str, Model] = {}
        self._client = client
        self._unit = unit

    @property
    def upstreams(self) -> Iterator[Upstream]:
        return (each for model in self.models.values() for each in model.upstreams)

    def is_suspended(self, name: str) -> bool:
        members = [each.member for each in [*self.providers.values()] if each.name == name]
        return any(each.is_suspended and not each.is_removed for each in members if each)

    def is_unhealthy(self, name: str) -> bool:
        """Whether any upstream of a provider is unhealthy."""
        return any(x.provider.name == name and x.health.is_unhealthy for x in self.upstreams)

    async def load(self, settings: Settings, members: Sequence[Member]) -> None:
        """Replaces the models. After an error the old ones stay. A joined provider whose prices are
        invalid is logged and left out, so that it cannot stop the hub.

        Raises:
            ConfigurationError, InvalidArgument: A name or a price in the settings is invalid.
            TallystickError: The ledger does not answer.
        """
        joined = [self._provider(member, settings.unit) for member in members]
        sellers = [self.own, *(x for x in joined if x.member and not x.member.is_removed)]
        known = {(each.model, each.id): each.health for each in self.upstreams}
        models = {name: Model(route.order) for name, route in settings.routes.items()}
        for model, route, provider in _listed(settings, sellers):
            prices = RoutePrices.of(route.sold_as or model, route.prices)
            home = settings.region if provider.member is None else provider.member.file.region
            health = known.get((model, f"{provider.name} {route.upstream}")) or Health()
            upstream = Upstream(model, route, provider, route.region or home, prices, health)
            models.setdefault(model, Model()).upstreams.append(upstream)
        for provider in sellers:
            try:
                await _load_prices(provider, models)
            except TallystickError as error:
                if provider is self.own or error.retryable or isinstance(error, ConnectionFailed):
                    raise
                _LOG.error("The provider %s is left out: %s", provider.name, error)
                for each in models.values():
                    each.upstreams = [x for x in each.upstreams if x.provider is not provider]
        self.models = models

    def _provider(self, member: Member, symbol: str) -> Provider:
        file, client = member.file, self._client
        signer, provider = file.signer(file.meter_key), self.providers.get(file.account_id)
        if provider is None:
            payee = Payee(file.account_id, signer, is_own=False)
            provider = Provider(file.name, payee, RateCards(client, signer.principal, self._unit))
            self.providers[file.account_id] = provider
        before = provider.member and provider.member.file
        if provider.member and provider.member.is_removed and not member.is_removed:  # added again
            provider.payee.has_left = provider.payee.has_overcharged = False
        if before and before.meter_key != file.meter_key:
            provider.payee.signer, provider.payee.has_left = signer, False
        if file.price_key and file.price_key != (before and before.price_key):
            provider.quotes = Quotes(client, file.signer(file.price_key), self._unit, symbol)
        provider.name, provider.member = file.name, member
        return provider


def _listed(settings: Settings, sellers: list[Provider]) -> Iterator[tuple[str, Route, Provider]]:
    """Yields all upstreams in the order of their priority: the settings' first."""
    by_name = {each.name: each for each in reversed(sellers)}
    for model, route in settings.upstreams:
        if provider := by_name.get(route.provider or settings.name):
            yield model, route, provider
        else:
            _LOG.warning("An upstream of %s is unused: no provider %s.", model, route.provider)
    for provider, file in ((each, each.member.file) for each in sellers if each.member):
        for model, route in file.routes.items():
            changes = {}
            if own := settings.routes.get(model):
                changes = {name: getattr(own, name) for name in _SET_BY_HUB}
                changes["max_output"] = min(own.max_output, route.max_output)
            yield model, route.with_secret(file.upstream_secret, changes), provider


async def _load_prices(provider: Provider, models: dict[str, Model]) -> None:
    upstreams = (each for model in models.values() for each in model.upstreams)
    prices = [each.prices for each in upstreams if each.provider is provider and each.prices]
    if provider.quotes is not None:
        await provider.quotes.load(prices)
    elif prices:
        raise ConfigurationError(
            "A route sets prices, but the gateway was started without a price_key of its provider.",
            advice="Set price_key and restart the gateway, or remove the prices.",
        )
