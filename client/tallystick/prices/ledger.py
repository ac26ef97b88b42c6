"""From a card of a price book to the PRICE records of a ledger, and what a usage costs by them.

    terms = ledger_card(card, names, exponent=9, models=["gpt-x"])
    await client.cards.publish(unit, terms.lines, length_meters=terms.length_meters)
    terms.price(usage, served, names)     # as the ledger will price it

A ledger knows models, meters, tiers and regions by the ids of registered NAMEs; `Names` says which
is which. What a card of a ledger cannot say is refused, never approximated: a line for any model, a
least quantity, or a price that is not whole in the unit's smallest step.

A ledger rounds each charge to the unit's smallest step. In a unit of cents a request of a thousand
tokens costs nothing, and so do a million of them. So a unit is refused whose step is too coarse for
a card: a request of `SMALL_REQUEST` tokens has to be billed within one per cent.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final, TypeVar

from tallystick.errors import InvalidArgument
from tallystick.prices.card import Card, Served
from tallystick.prices.errors import Unpriced, UnpricedReason
from tallystick.prices.importing import TOKENS
from tallystick.prices.lines import ANY, LineFlag, PriceLine
from tallystick.prices.literals import Exact, Literal, parse_number, power_of_ten
from tallystick.prices.meters import Group, Meter
from tallystick.prices.usage import Usage
from tallystick_ledger import pricing
from tallystick_ledger.ids import NO_ID, CardId, NameId
from tallystick_ledger.records import NameKind, Price, ServedUsage

BOOK_EXPONENT: Final = 9  # books count in nano-units
SMALL_REQUEST: Final = 1_000  # tokens
_STEPS_WITHIN_A_PER_CENT: Final = 50  # rounding is off by at most half a step
_NO_CARD = CardId(NO_ID)
_Key = TypeVar("_Key", bound=str | Meter)


@dataclass(frozen=True, slots=True)
class Names:
    """Ids of the NAMEs that a card's words are registered as.

    Attributes:
        models: By the model's name in the book.
        meters: By meter; their registered text is the meter's label.
        tiers: By the tier's name.
        regions: By the region's name.
    """

    models: Mapping[str, NameId]
    meters: Mapping[Meter, NameId]
    tiers: Mapping[str, NameId]
    regions: Mapping[str, NameId]


@dataclass(frozen=True, slots=True)
class LedgerCard:
    """The lines of a card as a ledger knows them.

    Attributes:
        lines: In order; `publish_card` puts in which card they are of.
        length_meters: The meters of tokens that go in, ascending by id.
    """

    lines: tuple[Price, ...]
    length_meters: tuple[NameId, ...]

    def price(self, usage: Usage, served: Served, names: Names) -> int:
        """What a usage costs, in the unit's smallest step: the amount that a CAPTURE expects.

        Args:
            usage: All that was used so far.
            served: What was served; `at_ns` is the time of the hold.
            names: The registered names.

        Raises:
            Unpriced: The card has no price for some meter.
        """
        if usage.is_split_by(line.above for line in self.lines):
            reason = UnpricedReason.SEVERAL_BANDS
            raise Unpriced("ledger", served.model, str(usage), reason)
        counted = served_usage(usage, served, names)
        circumstances = pricing.Served(
            _name(names.models, served.model), counted.tier, counted.region, served.at_ns
        )
        try:
            return pricing.price(self.lines, self.length_meters, dict(counted.lines), circumstances)
        except pricing.UnpricedError as error:
            reason = UnpricedReason.NO_LINE
            raise Unpriced("ledger", served.model, str(usage), reason) from error


def parts_of(card: Card, models: Iterable[str], limit: int) -> list[list[str]]:
    """Cuts models into runs whose lines fit into a card of a ledger each.

    Args:
        card: Of a price book.
        models: In the order that they come in.
        limit: Lines that fit; a model with more has a run of its own.
    """
    models = list(models)
    counts = Counter(line.model for line in _lines_for(card, models))
    parts: list[list[str]] = []
    room = 0
    for model in models:
        if counts[model] > room:
            parts.append([])
            room = limit
        parts[-1].append(model)
        room -= counts[model]
    return parts


def at_rate(card: Card, unit: str, rate: str, exponent: int = BOOK_EXPONENT) -> Card:
    """A card in another unit of account.

    Args:
        card: Of a price book.
        unit: What the other unit is called.
        rate: How much of it one of the card's unit is, as a decimal: `0.92`.
        exponent: Decimal exponent of the other unit. Prices are rounded to its smallest step, half
            up.

    Raises:
        InvalidArgument: The rate is not above zero, or makes a price of zero.
    """
    factor = parse_number(Literal(rate.strip()))
    if factor is None or factor.digits <= 0:
        raise InvalidArgument(f"{rate!r} is not a rate.", advice="Write a number above 0: 0.92.")
    coarse = max(0, BOOK_EXPONENT - exponent)
    lines = []
    for line in card.lines:
        steps = Exact(line.price * factor.digits, factor.exponent).scaled_half_up(-coarse)
        if line.price and not steps:
            raise InvalidArgument(
                f"At this rate {line.meter.label} of {line.model} costs nothing in {unit}.",
                advice="Check the rate, and the decimals of the unit.",
            )
        lines.append(replace(line, price=steps * power_of_ten(coarse)))
    return replace(card, unit=unit, lines=tuple(lines))


def names_wanted(card: Card, models: Iterable[str]) -> list[tuple[NameKind, str]]:
    """Kinds and texts of the names that a ledger needs for a card's lines for some models."""
    found: set[tuple[NameKind, str]] = set()
    for line in _lines_for(card, models):
        found |= {(NameKind.MODEL, line.model), (NameKind.METER, line.meter.label)}
        found |= set() if line.same_as is None else {(NameKind.METER, line.same_as.label)}
        found |= set() if line.tier == ANY else {(NameKind.TIER, line.tier)}
        found |= set() if line.region == ANY else {(NameKind.REGION, line.region)}
    return sorted(found)


def _lines_for(card: Card, models: Iterable[str]) -> list[PriceLine]:
    """All lines of a card for some models, and those that its API's documentation adds."""
    wanted = frozenset(models)
    own = [line for line in card.lines if line.model in wanted]
    return own + [part for model in sorted(wanted) for part in card.documented_parts(model)]


def names_of(found: Mapping[tuple[NameKind, str], NameId]) -> Names:
    """What `Client.names.ensure` found, as `ledger_card` takes it."""

    def by_text(kind: NameKind) -> dict[str, NameId]:
        return {text: name for (each, text), name in found.items() if each is kind}

    meters = by_text(NameKind.METER)
    return Names(
        by_text(NameKind.MODEL),
        {meter: meters[meter.label] for meter in Meter if meter.label in meters},
        by_text(NameKind.TIER),
        by_text(NameKind.REGION),
    )


def ledger_card(
    card: Card, names: Names, *, exponent: int = BOOK_EXPONENT, models: Iterable[str] | None = None
) -> LedgerCard:
    """Translates a card, or its lines for some models.

    Args:
        card: Of a price book.
        names: The registered names.
        exponent: Decimal exponent of the ledger's unit.
        models: Those to take; None for all.

    Raises:
        InvalidArgument: A line is for any model or has a least quantity, a name is not registered,
            a price is not whole, or the unit is too coarse for small requests.
    """
    wanted = None if models is None else frozenset(models)
    lines = [line for line in card.lines if wanted is None or line.model in wanted]
    chosen = sorted(card.models if wanted is None else wanted)
    for model in chosen:
        lines += [line for line in card.documented_parts(model) if line.meter in names.meters]
    counted = {line.meter for line in lines if line.meter.group is Group.INPUT_TOKENS}
    made = tuple(_line(line, names, exponent) for line in lines)
    for model in chosen:
        _check_step(card, model, exponent)
    return LedgerCard(made, tuple(sorted(_name(names.meters, meter) for meter in counted)))


def _check_step(card: Card, model: str, exponent: int) -> None:
    """Refuses a unit in which the rounding of each charge would be more than one per cent."""
    if exponent >= BOOK_EXPONENT:
        return
    step = power_of_ten(15 - exponent)
    lines = [line for line in card.lines_of(model) if line.price]
    tokens = [line for line in lines if line.meter.group in TOKENS]
    usual = [line.price for line in tokens if line.meter is Meter.INPUT]
    usual = usual or [line.price for line in tokens]
    # What requests cost, in millionths of a nano-unit as `Charge.micro_nano` has it.
    costs = [min(usual) * SMALL_REQUEST] if usual else []
    costs += [line.price for line in lines if line.meter.group not in TOKENS and line.price % step]
    if costs and min(costs) < _STEPS_WITHIN_A_PER_CENT * step:
        enough = [
            decimals
            for decimals in range(exponent, BOOK_EXPONENT)
            if min(costs) >= _STEPS_WITHIN_A_PER_CENT * power_of_ten(15 - decimals)
        ]
        raise InvalidArgument(
            f"{exponent} decimals are too few for {model}: a small request costs less than "
            f"{min(costs) // step + 1} of the unit's smallest step, and each charge is rounded to "
            "whole ones.",
            advice=f"Publish it in a unit with {min([*enough, BOOK_EXPONENT])} decimals or more.",
        )


def served_usage(usage: Usage, served: Served, names: Names) -> ServedUsage:
    """A usage as a CAPTURE says it.

    Raises:
        InvalidArgument: A meter that was used is not registered.
    """
    lines = sorted((_name(names.meters, meter), count) for meter, count in usage)
    any_tier = NameId(NO_ID)
    tier = names.tiers.get(served.tier, any_tier)
    region = names.regions.get(served.region, any_tier)
    return ServedUsage(tier, region, tuple(lines))


def _line(line: PriceLine, names: Names, exponent: int) -> Price:
    if line.model == ANY:
        raise InvalidArgument(
            "A ledger's card has no line for any model.", advice="Name the models to publish."
        )
    if line.at_least:
        raise InvalidArgument(
            f"{line.model} bills at least {line.at_least} of {line.meter.label} for each request; "
            "a ledger's card cannot say that.",
            advice="Leave the model out, or publish a price that covers short requests, too.",
        )
    same_as = NameId(NO_ID) if line.same_as is None else _name(names.meters, line.same_as)
    any_name = NameId(NO_ID)
    return Price(
        _NO_CARD,
        _name(names.models, line.model),
        _name(names.meters, line.meter),
        _scaled(line.price, exponent),
        any_name if line.tier == ANY else _name(names.tiers, line.tier),
        any_name if line.region == ANY else _name(names.regions, line.region),
        line.above,
        pricing.Window(line.window.start_minute, line.window.end_minute, line.window.weekdays),
        bool(line.flags & LineFlag.FREE),
        same_as,
    )


def _scaled(price: int, exponent: int) -> int:
    if exponent >= BOOK_EXPONENT:
        return price * power_of_ten(exponent - BOOK_EXPONENT)
    scaled, rest = divmod(price, power_of_ten(BOOK_EXPONENT - exponent))
    if rest:
        raise InvalidArgument(f"{price} nano-units are not whole with {exponent} decimals.")
    return scaled


def _name(names: Mapping[_Key, NameId], key: _Key) -> NameId:
    found = names.get(key)
    if found is None:
        label = key.label if isinstance(key, Meter) else key
        raise InvalidArgument(f"{label!r} is no registered name.", advice="Register it first.")
    return found
