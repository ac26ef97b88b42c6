"""A price book: the cards of many providers, and how to find a model in them.

A book is what an importer made out of one file. Cards have dates: the latest that is in effect at
the instant applies. Model names are found exactly; where the book brings rules (`matching`), the
first rule that matches the name wins, and a provider may fall back on another's cards once (Azure
sells OpenAI's models at prices that only OpenAI's list states).
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace

from tallystick.prices.card import Card, Served
from tallystick.prices.errors import UnknownModel, Unpriced
from tallystick.prices.lines import STANDARD, PriceLine
from tallystick.prices.matching import ModelRules
from tallystick.prices.meters import Meter
from tallystick.prices.pricing import Charge
from tallystick.prices.report import ImportReport, Item, Reason
from tallystick.prices.usage import Usage
from tallystick.texts.amounts import format_amount


@dataclass(frozen=True, slots=True)
class Found:
    """Where a model's prices stand.

    Attributes:
        provider: Whose card; another's than asked for where the provider falls back.
        model: The model's name in it.
        is_guess: Whether the book does not name what was asked for, and this only looks like it.
    """

    provider: str
    model: str
    is_guess: bool = False


@dataclass(frozen=True, slots=True)
class Offer:
    """What one provider takes for a usage.

    Attributes:
        provider: Who.
        model: Which model.
        charge: What it costs there.
    """

    provider: str
    model: str
    charge: Charge


@dataclass(frozen=True, slots=True)
class PriceCatalog:
    """An imported price book.

    Attributes:
        name: Which book.
        cards: All versions, sorted by provider, unit and date.
        report: What the import did.
        rules: How model names are found, by provider; none: exactly.
    """

    name: str
    cards: tuple[Card, ...]
    report: ImportReport
    rules: Mapping[str, ModelRules] = field(default_factory=dict)

    @property
    def providers(self) -> tuple[str, ...]:
        """The providers that have a card."""
        return tuple(dict.fromkeys(card.provider for card in self.cards))

    def card(self, provider: str, at_ns: int, unit: str = "USD") -> Card:
        """The card in effect.

        Raises:
            UnknownModel: The provider has none, or not yet.
        """
        best: Card | None = None
        for card in self.cards:
            fits = card.provider == provider and card.unit == unit
            if fits and card.effective_from_ns <= at_ns:
                best = card if best is None else max(best, card, key=_date)
        if best is None:
            raise UnknownModel(f"{provider} has no card in {unit} at that time.")
        return best

    def unit_of(self, provider: str) -> str:
        """The unit of a provider's prices: USD if some are in it."""
        units = [card.unit for card in self.cards if card.provider == provider]
        return units[0] if units and "USD" not in units else "USD"

    def later(self, card: Card, models: Collection[str]) -> tuple[Card, ...]:
        """The cards that follow one of this book and change the price of some of these models."""
        found = []
        said = _said(card, models)
        for each in self.cards:  # a provider's are in the order of their dates
            is_next = (each.provider, each.unit) == (card.provider, card.unit)
            if is_next and _date(each) > _date(card) and _said(each, models) != said:
                found.append(each)
                said = _said(each, models)
        return tuple(found)

    def find(self, provider: str, model: str) -> Found:
        """Finds a model by the name that a caller or an answer uses.

        Raises:
            UnknownModel: No rule, and no card, knows it.
        """
        for place in self._places(provider):
            rules = self.rules.get(place)
            name = rules.find(model) if rules is not None else model
            known = any(card.provider == place and name in card.models for card in self.cards)
            if name is not None and known:
                return Found(place, name, rules is not None and not rules.names(model, name))
            if name is not None and rules is not None:
                break  # the first rule that matches decides, also where it leads to no price
        raise UnknownModel(f"The book {self.name} has no prices of {provider} for {model}.")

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
        """What a usage costs at a provider.

        Where the book does not name the model, and one of its rules guessed another, a note of the
        charge says so.

        Raises:
            UnknownModel: The book does not know the model.
            Unpriced: Some meter has no price.
        """
        found = self.find(provider, model)
        card = self.card(found.provider, at_ns, unit)
        charge = card.price(usage, Served(found.model, at_ns, tier, region))
        if not found.is_guess:
            return charge
        note = f"the book does not name {model}; the price is that of {found.model}"
        return replace(charge, notes=(note,))

    def offers(
        self,
        usage: Usage,
        at_ns: int,
        *,
        tier: str = STANDARD,
        region: str = "",
        unit: str = "USD",
    ) -> Iterator[Offer | Unpriced]:
        """The price of each model of each card, or why it has none."""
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
        """The import's notes about a model: what it refused, repaired, added and flagged."""
        entries = {found.model, f"{found.provider} {found.model}"}
        return tuple(item for item in self.report.items if item.entry in entries)

    def doubts(self, found: Found, unit: str) -> list[str]:
        """A model's prices that look like typing errors, in words."""
        return [
            f"{item.what} {item.literal} is {format_amount(int(item.became), unit, 9)} for a "
            f"million; {item.reason.value}"
            for item in self.items_of(found)
            if item.reason in {Reason.OUTLIER_HIGH, Reason.OUTLIER_LOW}
        ]

    def _places(self, provider: str) -> Iterator[str]:
        yield provider
        if provider in self.rules:
            yield from self.rules[provider].fallbacks


def _date(card: Card) -> int:
    return card.effective_from_ns


def _said(card: Card, models: Collection[str]) -> frozenset[PriceLine]:
    return frozenset(line for line in card.lines if line.model in models)


def cards_of(
    lines: Mapping[tuple[str, str, int], list[PriceLine]],
    gaps: Mapping[str, set[tuple[str, Meter, str]]] | None = None,
) -> tuple[Card, ...]:
    """Cards of a public book.

    Args:
        lines: By provider, unit and date; in this order come the cards.
        gaps: By provider, what could not be read; see `Card.gaps`.
    """
    gaps = {} if gaps is None else gaps
    return tuple(
        Card(provider, unit, tuple(made), date, frozenset(gaps.get(provider, ())))
        for (provider, unit, date), made in sorted(lines.items())
    )
