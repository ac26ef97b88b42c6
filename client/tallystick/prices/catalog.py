"""The price catalog: rate cards of many providers, with model name lookup.

A catalog is the result of importing one file. The latest card in effect at a given time applies.
Model names must match exactly, unless the catalog has rules (see `model_name_matching`), in which
case the first matching rule wins. A provider can fall back to another provider's cards, one level
deep: Azure sells OpenAI's models at prices that only OpenAI's list states.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

from tallystick.prices.errors import UnknownModel, Unpriced
from tallystick.prices.import_report import ImportReport, Item, Reason
from tallystick.prices.meters import Meter
from tallystick.prices.model_name_matching import ModelRules
from tallystick.prices.price_lines import STANDARD, PriceLine
from tallystick.prices.pricing import Charge
from tallystick.prices.rate_card import Card, Served
from tallystick.prices.usage import Usage
from tallystick.texts.amounts import format_amount


@dataclass(frozen=True, slots=True)
class Found:
    """The provider and model that a model name resolves to in a price catalog.

    Attributes:
        provider: The provider whose card has the prices, which may be a fallback provider.
        model: The model's name on that card.
    """

    provider: str
    model: str


@dataclass(frozen=True, slots=True)
class Offer:
    """What a given usage costs with one provider and model."""

    provider: str
    model: str
    charge: Charge


@dataclass(frozen=True, slots=True)
class PriceCatalog:
    """A collection of rate cards imported from one source, with its import report.

    Attributes:
        name: The catalog's name.
        cards: All card versions, sorted by provider, unit and date.
        report: The import report.
        rules: Model name matching rules by provider. Without rules, names must match exactly.
    """

    name: str
    cards: tuple[Card, ...]
    report: ImportReport
    rules: Mapping[str, ModelRules] = field(default_factory=dict)

    @property
    def providers(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(card.provider for card in self.cards))

    def card(self, provider: str, at_ns: int, unit: str = "USD") -> Card:
        """Returns the provider's rate card that is in effect at `at_ns`.

        Raises:
            UnknownModel: The provider has no card in effect at that time.
        """
        best: Card | None = None
        for card in self.cards:
            fits = card.provider == provider and card.unit == unit
            if fits and card.effective_from_ns <= at_ns:
                best = card if best is None else max(best, card, key=_effective_date)
        if best is None:
            raise UnknownModel(f"{provider} has no rate card in {unit} at the requested time.")
        return best

    def unit_of(self, provider: str) -> str:
        """Returns the unit of a provider's prices, preferring USD if there are several."""
        units = [card.unit for card in self.cards if card.provider == provider]
        return units[0] if units and "USD" not in units else "USD"

    def later(self, card: Card, models: Collection[str]) -> tuple[Card, ...]:
        """Returns the rate cards that follow `card` and change the prices of `models`."""
        found = []
        said = _lines_for_models(card, models)
        for each in self.cards:  # each provider's cards are sorted by date
            is_next = (each.provider, each.unit) == (card.provider, card.unit)
            if (
                is_next
                and _effective_date(each) > _effective_date(card)
                and _lines_for_models(each, models) != said
            ):
                found.append(each)
                said = _lines_for_models(each, models)
        return tuple(found)

    def find(self, provider: str, model: str) -> Found:
        """Resolves a model name using the catalog's matching rules and fallback providers.

        Raises:
            UnknownModel: The model is not found, or only a pattern of another model matches it.
        """
        for place in self._provider_candidates(provider):
            rules = self.rules.get(place)
            name = rules.find(model) if rules is not None else model
            known = any(card.provider == place and name in card.models for card in self.cards)
            if name is not None and known:
                if rules is None or rules.names(model, name):
                    return Found(place, name)
                raise UnknownModel(
                    f"Price catalog {self.name} does not list {model}, only the similar {name}.",
                    advice=f"If both have the same prices, name {name}.",
                )
            if name is not None and rules is not None:
                break  # the first matching rule wins, even if it leads to no price
        raise UnknownModel(
            f"Price catalog {self.name} has no prices from provider {provider} for model {model}."
        )

    def price(
        self,
        provider: str,
        model: str,
        usage: Usage,
        at_ns: int,
        *,
        tier: str = STANDARD,
        region: str = "",
        unit: str = "USD",
    ) -> Charge:
        """Calculates the charge for a usage of a provider's model at a given time.

        Raises:
            UnknownModel: The model is not in the catalog.
            Unpriced: A used meter has no price.
        """
        found = self.find(provider, model)
        card = self.card(found.provider, at_ns, unit)
        return card.price(usage, Served(found.model, at_ns, tier, region))

    def offers(
        self,
        usage: Usage,
        at_ns: int,
        *,
        tier: str = STANDARD,
        region: str = "",
        unit: str = "USD",
    ) -> Iterator[Offer | Unpriced]:
        """Yields what a usage costs with each model, or an `Unpriced` error for a model that cannot
        price it.
        """
        for provider in self.providers:
            try:
                card = self.card(provider, at_ns, unit)
            except UnknownModel:
                continue
            for model in sorted(card.models):
                try:
                    charge = card.price(usage, Served(model, at_ns, tier, region))
                except Unpriced as error:
                    yield error
                else:
                    yield Offer(provider, model, charge)

    def items_of(self, found: Found) -> tuple[Item, ...]:
        entries = {found.model, f"{found.provider} {found.model}"}
        return tuple(item for item in self.report.items if item.entry in entries)

    def doubts(self, found: Found, unit: str) -> list[str]:
        """Returns a warning for each of a model's prices that is implausibly high or low."""
        return [
            f"{item.what} {item.literal} is {format_amount(int(item.became), unit, 9)} for a "
            f"million; {item.reason.value}"
            for item in self.items_of(found)
            if item.reason in {Reason.OUTLIER_HIGH, Reason.OUTLIER_LOW, Reason.NO_QUANTITY}
        ]

    def _provider_candidates(self, provider: str) -> Iterator[str]:
        yield provider
        if provider in self.rules:
            yield from self.rules[provider].fallbacks


def _effective_date(card: Card) -> int:
    return card.effective_from_ns


def _lines_for_models(card: Card, models: Collection[str]) -> frozenset[PriceLine]:
    return frozenset(line for line in card.lines if line.model in models)


def cards_of(
    lines: Mapping[tuple[str, str, int], list[PriceLine]],
    gaps: Mapping[str, set[tuple[str, Meter, str]]] | None = None,
) -> tuple[Card, ...]:
    """Builds sorted rate cards from lines grouped by provider, unit and start time.

    `gaps` holds each provider's unparsable prices. See `Card.gaps`.
    """
    gaps = {} if gaps is None else gaps
    return tuple(
        Card(provider, unit, tuple(made), date, frozenset(gaps.get(provider, ())))
        for (provider, unit, date), made in sorted(lines.items())
    )
