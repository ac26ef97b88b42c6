"""Converts a catalog's rate card to the PRICE records that the ledger stores.

Example:
    terms = ledger_card(card, names, exponent=9, models=["gpt-x"])
    await client.cards.publish(unit, terms.lines, length_meters=terms.length_meters)
    terms.price(usage, served, names)     # as the ledger will price it

The ledger identifies models, meters, tiers and regions by the IDs of registered NAMEs, which
`Names` provides. Anything that the ledger cannot express is rejected, never approximated: a
wildcard model, a minimum quantity, or a price that is not a whole number of minor units.

The ledger rounds each charge to a minor unit, so with cents, small requests would cost nothing. A
unit is therefore rejected unless a request of `SMALL_REQUEST` tokens is billed to within 1%.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final, TypeVar

from tallystick.errors import InvalidArgument
from tallystick.prices.errors import Unpriced, UnpricedReason
from tallystick.prices.import_helpers import TOKENS
from tallystick.prices.json_numbers import Exact, Literal, parse_number, power_of_ten
from tallystick.prices.meters import Group, Meter, meter_named
from tallystick.prices.price_lines import ANY, LineFlag, PriceLine
from tallystick.prices.pricing import round_half_up
from tallystick.prices.rate_card import Card, Served
from tallystick.prices.rates import Rate, marker_name
from tallystick.prices.usage import Usage
from tallystick_ledger import pricing
from tallystick_ledger.ids import NO_ID, CardId, NameId
from tallystick_ledger.records import NameKind, Price, ServedUsage

BOOK_EXPONENT: Final = 9  # catalog prices are in nano-units
SMALL_REQUEST: Final = 1_000  # tokens
_MIN_MINOR_UNITS_PER_REQUEST: Final = 50  # the rounding error is at most half a minor unit
_NO_CARD = CardId(NO_ID)
_Key = TypeVar("_Key", bound=str | Meter)


@dataclass(frozen=True, slots=True)
class Names:
    """The ledger IDs of model, meter, tier and region names.

    Each mapping is keyed by the name in the catalog. Meters are registered under their labels.
    """

    models: Mapping[str, NameId]
    meters: Mapping[Meter, NameId]
    tiers: Mapping[str, NameId]
    regions: Mapping[str, NameId]


@dataclass(frozen=True, slots=True)
class LedgerCard:
    """A rate card in ledger form: PRICE records and the meters that count as input.

    Attributes:
        lines: The PRICE records, in order. `publish_card` fills in their card ID.
        length_meters: The IDs of the input token meters, in ascending order.
    """

    lines: tuple[Price, ...]
    length_meters: tuple[NameId, ...]

    def price(self, usage: Usage, served: Served, names: Names) -> int:
        """Returns the amount in minor units that the ledger would charge for a usage.

        This is the amount that a CAPTURE must state.

        Args:
            usage: The cumulative usage so far.
            served: The model, tier and region. `at_ns` is when the hold was created.
            names: The registered name IDs.

        Raises:
            Unpriced: A used meter has no price on the card.
        """
        if usage.is_split_by(line.above for line in self.lines):
            reason = UnpricedReason.SEVERAL_BANDS
            raise Unpriced("ledger", served.model, str(usage), reason)
        counted = served_usage(usage, served, names)
        circumstances = pricing.Served(
            _name_id(names.models, served.model), counted.tier, counted.region, served.at_ns
        )
        try:
            return pricing.price(self.lines, self.length_meters, dict(counted.lines), circumstances)
        except pricing.UnpricedError as error:
            reason = UnpricedReason.NO_LINE
            raise Unpriced("ledger", served.model, str(usage), reason) from error


def parts_of(card: Card, models: Iterable[str], limit: int) -> list[list[str]]:
    """Splits models into groups, so that each group's prices fit on a rate card of `limit` lines.

    Order is preserved. A model with more than `limit` lines gets a group of its own.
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
    """Converts a card's prices to another unit, rounding half up to `exponent` decimals.

    `rate` is the amount of `unit` (a symbol) per unit of the card, such as `0.92`.

    Raises:
        InvalidArgument: The rate is not positive, or rounds a price to zero.
    """
    factor = parse_number(Literal(rate.strip()))
    if factor is None or factor.digits <= 0:
        raise InvalidArgument(
            f"Invalid exchange rate: {rate!r}.", advice="Expected a number above 0, such as 0.92."
        )
    coarse = max(0, BOOK_EXPONENT - exponent)
    lines = []
    for line in card.lines:
        written = line.rate or Rate(line.price, 1)
        steps = _converted(written, factor, coarse)
        if line.price and not steps:
            raise InvalidArgument(
                f"At this rate, the price of {line.meter.label} for {line.model} rounds to zero "
                f"in {unit}.",
                advice="Check the rate and the unit's number of decimals.",
            )
        price = steps * power_of_ten(coarse)
        converted = line.rate and Rate(price * written.quantity, written.quantity)
        lines.append(replace(line, price=price, rate=converted))
    return replace(card, unit=unit, lines=tuple(lines))


def _converted(rate: Rate, factor: Exact, coarse: int) -> int:
    """Returns a rate times a factor, in steps of 10**`coarse` nano-units per million."""
    shift = factor.exponent - coarse
    dividend = rate.amount * factor.digits * power_of_ten(max(0, shift))
    return round_half_up(dividend, rate.quantity * power_of_ten(max(0, -shift)))


def names_wanted(card: Card, models: Iterable[str]) -> list[tuple[NameKind, str]]:
    """Returns the names that must be registered to publish the prices of `models`."""
    found: set[tuple[NameKind, str]] = set()
    for line in _lines_for(card, models):
        found |= {(NameKind.MODEL, line.model), (NameKind.METER, line.meter.label)}
        found |= set() if line.same_as is None else {(NameKind.METER, line.same_as.label)}
        found |= set() if line.tier == ANY else {(NameKind.TIER, line.tier)}
        found |= set() if line.region == ANY else {(NameKind.REGION, line.region)}
    return sorted(found)


def _lines_for(card: Card, models: Iterable[str]) -> list[PriceLine]:
    """Returns the price lines of `models`, including the default aliases (SAME_AS) that bill one
    meter as another.
    """
    wanted = frozenset(models)
    own = [line for line in card.lines if line.model in wanted]
    parts = [part for model in sorted(wanted) for part in card.documented_parts(model)]
    return own + parts + _marker_lines(own)


def _marker_lines(lines: Iterable[PriceLine]) -> list[PriceLine]:
    """Returns the lines that record for what quantity each price was written. See `rates`."""
    return [
        replace(
            line,
            meter=meter_named(marker_name(line.meter.label, line.rate.quantity)),
            price=0,
            flags=line.flags | LineFlag.SAME_AS,
            same_as=line.meter,
            rate=None,
        )
        for line in lines
        if line.rate is not None
    ]


def names_of(found: Mapping[tuple[NameKind, str], NameId]) -> Names:
    """Groups registered name IDs by kind."""

    def by_text(kind: NameKind) -> dict[str, NameId]:
        return {text: name for (each, text), name in found.items() if each is kind}

    return Names(
        by_text(NameKind.MODEL),
        {meter_named(text): name for text, name in by_text(NameKind.METER).items()},
        by_text(NameKind.TIER),
        by_text(NameKind.REGION),
    )


def ledger_card(
    card: Card, names: Names, *, exponent: int = BOOK_EXPONENT, models: Iterable[str] | None = None
) -> LedgerCard:
    """Converts a rate card to ledger form, for a unit with `exponent` decimals.

    `models` selects the models to include, and defaults to all.

    Raises:
        InvalidArgument: A line has a wildcard model or a minimum quantity, a name is not
            registered, a price is not a whole number of minor units, or the unit has too few
            decimals.
    """
    wanted = None if models is None else frozenset(models)
    lines = [line for line in card.lines if wanted is None or line.model in wanted]
    chosen = sorted(card.models if wanted is None else wanted)
    for model in chosen:
        lines += [line for line in card.documented_parts(model) if line.meter in names.meters]
    lines += _marker_lines(lines)
    counted = {line.meter for line in lines if line.meter.group is Group.INPUT_TOKENS}
    made = tuple(_to_price_record(line, names, exponent, card.unit) for line in lines)
    for model in chosen:
        _check_step(card, model, exponent)
    return LedgerCard(made, tuple(sorted(_name_id(names.meters, meter) for meter in counted)))


def _check_step(card: Card, model: str, exponent: int) -> None:
    """Raises `InvalidArgument` if the unit has too few decimals for a model's prices.

    The rounding error of a small request must not exceed 1%.
    """
    if exponent >= BOOK_EXPONENT:
        return
    step = power_of_ten(15 - exponent)
    lines = [line for line in card.lines_of(model) if line.price]
    tokens = [line for line in lines if line.meter.group in TOKENS]
    usual = [line.price for line in tokens if line.meter is Meter.INPUT]
    usual = usual or [line.price for line in tokens]
    # Request costs in millionths of a nano-unit, as in `Charge.micro_nano`.
    costs = [min(usual) * SMALL_REQUEST] if usual else []
    costs += [line.price for line in lines if line.meter.group not in TOKENS and line.price % step]
    if costs and min(costs) < _MIN_MINOR_UNITS_PER_REQUEST * step:
        enough = [
            decimals
            for decimals in range(exponent, BOOK_EXPONENT)
            if min(costs) >= _MIN_MINOR_UNITS_PER_REQUEST * power_of_ten(15 - decimals)
        ]
        raise InvalidArgument(
            f"{exponent} decimals are too few for {model}: a small request costs less than "
            f"{min(costs) // step + 1} minor units, and each charge is rounded to a whole minor "
            "unit.",
            advice=f"Publish it in a unit with {min([*enough, BOOK_EXPONENT])} decimals or more.",
        )


def served_usage(usage: Usage, served: Served, names: Names) -> ServedUsage:
    """Converts a usage to ledger form, with name IDs for its meters, tier and region.

    Raises:
        InvalidArgument: A used meter is not registered.
    """
    lines = sorted((_name_id(names.meters, meter), count) for meter, count in usage)
    any_tier = NameId(NO_ID)
    tier = names.tiers.get(served.tier, any_tier)
    region = names.regions.get(served.region, any_tier)
    return ServedUsage(tier, region, tuple(lines))


def _to_price_record(line: PriceLine, names: Names, exponent: int, unit: str) -> Price:
    if line.model == ANY:
        raise InvalidArgument(
            "A rate card on the ledger cannot have a price line for a wildcard model.",
            advice="Specify the models to publish.",
        )
    if line.at_least:
        raise InvalidArgument(
            f"{line.model} bills at least {line.at_least} of {line.meter.label} per request, but "
            "rate cards on the ledger do not support minimum quantities.",
            advice="Omit the model, or publish a price that also covers short requests.",
        )
    same_as = NameId(NO_ID) if line.same_as is None else _name_id(names.meters, line.same_as)
    any_name = NameId(NO_ID)
    return Price(
        _NO_CARD,
        _name_id(names.models, line.model),
        _name_id(names.meters, line.meter),
        line.rate.per_million(exponent, unit) if line.rate else _scale_price(line.price, exponent),
        any_name if line.tier == ANY else _name_id(names.tiers, line.tier),
        any_name if line.region == ANY else _name_id(names.regions, line.region),
        line.above,
        pricing.Window(line.window.start_minute, line.window.end_minute, line.window.weekdays),
        bool(line.flags & LineFlag.FREE),
        same_as,
    )


def _scale_price(price: int, exponent: int) -> int:
    if exponent >= BOOK_EXPONENT:
        return price * power_of_ten(exponent - BOOK_EXPONENT)
    scaled, rest = divmod(price, power_of_ten(BOOK_EXPONENT - exponent))
    if rest:
        raise InvalidArgument(
            f"A price of {price} nano-units cannot be represented with {exponent} decimals."
        )
    return scaled


def _name_id(names: Mapping[_Key, NameId], key: _Key) -> NameId:
    found = names.get(key)
    if found is None:
        label = key.label if isinstance(key, Meter) else key
        raise InvalidArgument(
            f"Name {label!r} is not registered on the ledger.", advice="Register it first."
        )
    return found
