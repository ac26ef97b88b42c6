"""Rate cards with resolved names, and price comparisons across providers.

The ledger identifies models, meters, tiers and regions by name ID, and two providers can register
the same text under different IDs. A `ListedCard` includes the texts, so that usage such as
`input=1500,output=200` can be priced across providers.

Prices match the ledger's calculation exactly, including rounding. Usage without a price raises
`Unpriced` and is never treated as free.

Three facts are encoded as names, because a card has no field for them:

- **The provider name**, if the owner has several: the card's length meters include an unused METER
  called `provider NAME`. A card without one belongs to the name that has no such meter.
- **The quantity that a price was written for**, if it is not a million. See `prices.rates`.
- **Withdrawal.** Published cards are immutable, so a card is withdrawn by superseding it with one
  that has a single free price, for the model `withdrawn`. That card is not an offer.

    market = await client.cards.compare("input=1500,output=200", models=["m-small"])
    best = market.cheapest()
    async with client.holds.reserve(mine, theirs, best.amount, terms=best.terms()) as hold: ...
"""

from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from tallystick.building.draft import require_amount
from tallystick.errors import InvalidArgument
from tallystick.prices.errors import Unpriced, UnpricedReason
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.rates import marked_quantity
from tallystick.prices.usage import Usage, misspelling_advice
from tallystick.texts.name_validation import each_text
from tallystick_ledger import pricing
from tallystick_ledger.ids import NO_ID, NameId, PrincipalId
from tallystick_ledger.limits import PRICE_UNITS
from tallystick_ledger.records import CardTerms, NameKind, Overrun, ServedUsage
from tallystick_ledger.records.pricing_terms import UNSTATED
from tallystick_ledger.state_rows import CardRow, PriceLineRow

ANY_NAME = NameId(NO_ID)
# The prefix of the marker meter that gives a card's provider name.
SOLD_AS: Final = "provider "
# The only model on a card that withdraws another card.
WITHDRAWN: Final = "withdrawn"


@dataclass(frozen=True, slots=True)
class RegisteredName:
    """A name registered on the ledger, such as a model, meter, tier or region.

    Attributes:
        id: The name's 16-byte ID.
        owner: The principal that registered the name.
        kind: Model, meter, tier, region or provider.
        text: The name itself. Anyone can register any text, so check the owner.
    """

    id: NameId
    owner: PrincipalId
    kind: NameKind
    text: str


def provider_names(row: CardRow, names: Iterable[RegisteredName]) -> tuple[str, ...]:
    """Returns a rate card's provider name, or all candidate names if the provider is ambiguous.

    `names` are the owner's PROVIDER names and its meters that start with `SOLD_AS`. Other owners'
    names are ignored.
    """
    own = [each for each in names if each.owner == row.owner]
    marks = {
        each.id: each.text.removeprefix(SOLD_AS)
        for each in own
        if each.kind is NameKind.METER and each.text.startswith(SOLD_AS)
    }
    marked = [marks[meter] for meter in row.length_meters if meter in marks]
    if marked:
        return tuple(marked[:1])
    texts = sorted({each.text for each in own if each.kind is NameKind.PROVIDER})
    return tuple(text for text in texts if text not in marks.values()) or tuple(texts)


@dataclass(frozen=True, slots=True)
class _ModelIndex:
    """One model's price lines, and the IDs that each name of a meter, tier or region stands for."""

    lines: list[PriceLineRow]
    meters: Mapping[str, list[NameId]]
    tiers: Mapping[str, list[NameId]]
    regions: Mapping[str, list[NameId]]
    quantities: Mapping[NameId, int]


@dataclass(frozen=True, slots=True)
class ListedCard:
    """A rate card with its price lines and the names that they refer to.

    Attributes:
        row: The card's row.
        lines: The price lines in order, possibly for only one model.
        names: The names used by the card and its lines, and the owner's PROVIDER names.
    """

    row: CardRow
    lines: tuple[PriceLineRow, ...]
    names: Mapping[NameId, RegisteredName]
    # A service uses one card for thousands of calls, so these are computed once for each model.
    _indexes: dict[NameId, _ModelIndex] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )
    _model_ids: dict[str, NameId] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )
    _terms: dict[Hashable, CardTerms] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    def text(self, name: NameId) -> str:
        """Returns the text of a name ID: `*` for the wildcard, or hex if it is unknown."""
        if name == ANY_NAME:
            return "*"
        found = self.names.get(name)
        return name.hex() if found is None else found.text

    @property
    def providers(self) -> tuple[str, ...]:
        """The provider names under which the card is sold."""
        return provider_names(self.row, self.names.values())

    @property
    def provider(self) -> str:
        """The provider's display name, or the owner's ID in hex if it has none."""
        return " or ".join(self.providers) or self.row.owner.hex()

    @property
    def is_end(self) -> bool:
        """Whether this card only withdraws an earlier card and sells nothing."""
        return {self.text(model) for model in self.models} == {WITHDRAWN}

    @property
    def models(self) -> tuple[NameId, ...]:
        """The IDs of the models that the card prices."""
        return tuple(dict.fromkeys(line.model for line in self.lines))

    def model(self, text: str) -> NameId:
        """Returns the ID of the card's model with this name or hex ID.

        Raises:
            InvalidArgument: The card has no such model, or more than one.
        """
        found = [each for each in self.models if text in (self.text(each), each.hex())]
        if len(found) != 1:
            raise InvalidArgument(
                f"The card has {len(found) or 'no'} models named {text!r}.",
                advice="Run `tallystick card show` to list the models and their IDs.",
            )
        return found[0]

    def quantity(self, model: NameId, meter: NameId) -> int:
        """Returns the quantity for which the seller wrote a meter's price, by default a million."""
        return self._index(model).quantities.get(meter, PRICE_UNITS)

    def is_marker(self, line: PriceLineRow) -> bool:
        """Returns whether a line exists only to record a `quantity`."""
        return self._marked_quantity(line) is not None

    def _marked_quantity(self, line: PriceLineRow) -> int | None:
        if line.same_as == ANY_NAME:
            return None
        return marked_quantity(self.text(line.meter), self.text(line.same_as))

    def priced_apart(self, lines: Iterable[PriceLineRow]) -> set[str]:
        """Returns the names of the meters that have their own price in `lines`, rather than another
        meter's.
        """
        return {self.text(line.meter) for line in lines if line.same_as == ANY_NAME}

    def served(
        self, model: NameId | str, usage: Usage, tier: str = STANDARD, region: str = ""
    ) -> ServedUsage:
        """Converts usage, tier and region to the name IDs that a CAPTURE record needs.

        Args:
            model: The model's ID or name.
            usage: The cumulative usage.
            tier: The service tier. `standard` also matches cards without tiers.
            region: The serving region. Leave it empty if the card has no regional prices.

        Raises:
            InvalidArgument: The model is not on the card.
            Unpriced: A meter, tier or region is not on the card, or is ambiguous.
        """
        model = self._model_id(model)
        index = self._index(model)
        if usage.is_split_by(line.above for line in index.lines):  # the ledger sees only the total
            raise self._unpriced_error(model, "input", UnpricedReason.SEVERAL_BANDS)
        no_line = UnpricedReason.NO_LINE
        counted = {
            self._name_id(model, index.meters, meter.label, no_line, optional=False): count
            for meter, count in usage
        }
        lines = tuple(sorted(counted.items()))
        return ServedUsage(self._tier_id(model, tier), self._region_id(model, region), lines)

    def price(self, model: NameId | str, usage: ServedUsage, at_ns: int) -> int:
        """Returns the cost of `usage` in minor units, as the ledger computes it.

        Args:
            model: The model's ID or name.
            usage: The result of `served`.
            at_ns: When the hold was or would be created.

        Raises:
            InvalidArgument: The model is not on the card.
            Unpriced: A meter in `usage` has no price.
        """
        model = self._model_id(model)
        served = pricing.Served(model, usage.tier, usage.region, at_ns)
        lines = self._index(model).lines
        counts = dict(usage.lines)
        try:
            return pricing.price(lines, self.row.length_meters, counts, served)
        except pricing.UnpricedError as error:
            prices = self.prices(model, usage, at_ns)
            holes = ", ".join(self.text(meter) for meter in counts if prices[meter] is None)
            raise self._unpriced_error(model, holes, UnpricedReason.NO_LINE) from error

    def prices(
        self, model: NameId | str, usage: ServedUsage, at_ns: int
    ) -> dict[NameId, int | None]:
        """Returns each used meter's price per million, with None for unpriced meters.

        Args:
            model: The model's ID or name.
            usage: The result of `served`.
            at_ns: When the hold was or would be created.

        Raises:
            InvalidArgument: The model is not on the card.
        """
        model = self._model_id(model)
        served = pricing.Served(model, usage.tier, usage.region, at_ns)
        lines = self._index(model).lines
        counts = dict(usage.lines)
        length = sum(counts.get(meter, 0) for meter in self.row.length_meters)
        found: dict[NameId, int | None] = {}
        for meter in counts:
            line = pricing.find_line(lines, meter, served, length)
            if line is not None and line.same_as != ANY_NAME:
                line = pricing.find_line(lines, line.same_as, served, length)
            is_priced = line is not None and line.same_as == ANY_NAME
            found[meter] = line.price if is_priced and line is not None else None
        return found

    def terms(
        self,
        model: NameId | str,
        usage: ServedUsage | None = None,
        *,
        tiers: Iterable[str] = (),
        regions: Iterable[str] = (),
        end_user: bytes = NO_ID,
        overrun: Overrun = UNSTATED,
        debt_limit: int = 0,
    ) -> CardTerms:
        """Returns the terms for a hold that is priced by this card.

        Args:
            model: The model's ID or name.
            usage: Usage whose tier and region are also allowed.
            tiers: The names of the allowed tiers. Without `tiers` and `usage`, defaults to
                `standard` if the card has that tier.
            regions: The names of the allowed regions. If empty, only prices that are not
                region-specific apply.
            end_user: A salted tag that identifies the end user.
            overrun: How to handle a charge above the hold's maximum. By default, the SDK refuses
                it, and the hold allows a late capture.
            debt_limit: With DEBT, how far a charge may exceed the maximum.

        Raises:
            InvalidArgument: The model is not on the card.
            Unpriced: A tier or region is not on the card.
        """
        is_plain = usage is None and end_user is NO_ID and tiers == regions == () and not debt_limit
        key = model, overrun, type(overrun)
        if is_plain and key in self._terms:
            return self._terms[key]
        model = self._model_id(model)
        wanted = each_text(tiers) or ([] if usage is not None else [STANDARD])
        by_tier = [self._tier_id(model, tier) for tier in wanted]
        by_region = [self._region_id(model, each) for each in each_text(regions)]
        if usage is not None:
            by_tier.append(usage.tier)
            by_region.append(usage.region)
        terms = CardTerms(
            self.row.card,
            model,
            _sorted_specific_names(by_tier),
            _sorted_specific_names(by_region),
            end_user,
            overrun,
            require_amount(debt_limit),
        )
        if is_plain:
            self._terms[key] = terms
        return terms

    def _model_id(self, model: NameId | str) -> NameId:
        if not isinstance(model, str):
            return model
        if model not in self._model_ids:
            self._model_ids[model] = self.model(model)
        return self._model_ids[model]

    def _index(self, model: NameId) -> _ModelIndex:
        if model not in self._indexes:
            lines = [line for line in self.lines if line.model == model]
            self._indexes[model] = _ModelIndex(
                lines,
                self._ids_by_text({line.meter for line in lines} | set(self.row.length_meters)),
                self._ids_by_text({line.tier for line in lines} - {ANY_NAME}),
                self._ids_by_text({line.region for line in lines} - {ANY_NAME}),
                {line.same_as: x for line in lines if (x := self._marked_quantity(line))},
            )
        return self._indexes[model]

    def _ids_by_text(self, names: Iterable[NameId]) -> dict[str, list[NameId]]:
        found: dict[str, list[NameId]] = {}
        for name in names:
            found.setdefault(self.text(name), []).append(name)
        return found

    def _tier_id(self, model: NameId, tier: str) -> NameId:
        tiers = self._index(model).tiers
        return self._name_id(model, tiers, tier, UnpricedReason.NO_TIER, optional=tier == STANDARD)

    def _region_id(self, model: NameId, region: str) -> NameId:
        regions = self._index(model).regions
        return self._name_id(model, regions, region, UnpricedReason.NO_REGION, optional=not region)

    def _name_id(
        self,
        model: NameId,
        known: Mapping[str, list[NameId]],
        text: str,
        missing: UnpricedReason,
        *,
        optional: bool,
    ) -> NameId:
        """Returns the ID that `text` has in `known`, or else the wildcard if it is optional."""
        found = known.get(text, [])
        if len(found) > 1:
            raise self._unpriced_error(model, text, UnpricedReason.AMBIGUOUS)
        if not found and not optional:
            advice = misspelling_advice(text, known) if missing is UnpricedReason.NO_LINE else ""
            raise Unpriced(self.provider, self.text(model), text, missing, advice=advice)
        return found[0] if found else ANY_NAME

    def _unpriced_error(self, model: NameId, what: str, reason: UnpricedReason) -> Unpriced:
        return Unpriced(self.provider, self.text(model), what, reason)


@dataclass(frozen=True, slots=True)
class Offer:
    """One provider's price for one model, from a rate card.

    Attributes:
        card: The rate card.
        model: The model's name ID.
        usage: The requested usage with the card's name IDs, or None if the card lacks one of them.
        amount: The cost in minor units, or None if there is no price.
        why: The reason that there is no price. Empty if there is one, or if no usage was given.
    """

    card: ListedCard
    model: NameId
    usage: ServedUsage | None = None
    amount: int | None = None
    why: str = ""

    @property
    def provider(self) -> str:
        return self.card.provider

    @property
    def model_text(self) -> str:
        return self.card.text(self.model)

    @property
    def lines(self) -> tuple[PriceLineRow, ...]:
        return tuple(line for line in self.card.lines if line.model == self.model)

    def terms(
        self,
        *,
        end_user: bytes = NO_ID,
        overrun: Overrun = UNSTATED,
        debt_limit: int = 0,
    ) -> CardTerms:
        return self.card.terms(
            self.model, self.usage, end_user=end_user, overrun=overrun, debt_limit=debt_limit
        )


@dataclass(frozen=True, slots=True)
class Listing:
    """The result of a price comparison, with the cheapest offers first.

    Attributes:
        offers: Priced offers, by unit and then cheapest first, followed by unpriced ones.
        unknown: The requested provider names that are not registered.
    """

    offers: tuple[Offer, ...]
    unknown: tuple[str, ...] = ()

    def cheapest(self) -> Offer:
        """Returns the cheapest offer that has a price.

        Raises:
            InvalidArgument: No offer has a price, or the prices are in different units.
        """
        priced = [offer for offer in self.offers if offer.amount is not None]
        if not self.offers and self.unknown:
            raise InvalidArgument(
                f"No provider has registered the name {self.unknown[0]!r}.",
                advice="Pass a principal, or a name from `client.names(NameKind.PROVIDER)`. "
                "Address book names work only in CLI commands.",
            )
        if not priced:
            reasons = list(dict.fromkeys(offer.why for offer in self.offers if offer.why))
            because = f" ({'; '.join(reasons[:3])})" if reasons else ""
            raise InvalidArgument(
                f"No offer has a price for this usage{because}.",
                advice="Try a different usage, model, tier or time. `tallystick market` lists "
                "all offers.",
            )
        if len({offer.card.row.unit for offer in priced}) > 1:
            raise InvalidArgument(
                "Cannot compare the offers: they are in more than one unit.",
                advice="Compare only offers in the same unit.",
            )
        return priced[0]


def offers_of(
    cards: Iterable[ListedCard],
    usage: Usage | None,
    at_ns: int,
    *,
    models: Iterable[str] = (),
    tier: str = STANDARD,
    region: str = "",
) -> Listing:
    """Prices `usage` with every model of the given published cards, cheapest first.

    Without `usage`, the offers have no prices. `at_ns` is when the hold would be created. Empty
    `models` or `region` means any.
    """
    wanted = frozenset(each_text(models))
    found = [
        _compute_offer(card, model, usage, at_ns, (tier, region))
        for card in cards
        for model in card.models
        if not card.is_end and (not wanted or card.text(model) in wanted)
    ]
    return Listing(tuple(sorted(found, key=_offer_sort_key)))


def _compute_offer(
    card: ListedCard, model: NameId, usage: Usage | None, at_ns: int, place: tuple[str, str]
) -> Offer:
    if usage is None:
        return Offer(card, model)
    if not card.row.is_effective(at_ns):
        return Offer(card, model, why=UnpricedReason.NOT_IN_FORCE.value)
    served: ServedUsage | None = None
    try:
        served = card.served(model, usage, *place)
        return Offer(card, model, served, card.price(model, served, at_ns))
    except Unpriced as error:
        return Offer(card, model, served, None, f"{error.meter}: {error.reason.value}")


def _offer_sort_key(offer: Offer) -> tuple[bool, bytes, int, str, str, bytes]:
    amount = -1 if offer.amount is None else offer.amount
    names = (offer.provider, offer.model_text)
    return offer.amount is None, offer.card.row.unit, amount, *names, offer.card.row.card


def _sorted_specific_names(names: Iterable[NameId]) -> tuple[NameId, ...]:
    return tuple(sorted(set(names) - {ANY_NAME}))
