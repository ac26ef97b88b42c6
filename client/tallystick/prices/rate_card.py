"""Rate cards: price lookup and charge calculation.

Lookup is exact. It tries the served model, tier and region, then ANY lines, from most to least
specific, with model before tier before region. Among lines with the same key, those whose window
covers the time and whose threshold is below the input length qualify, and the highest threshold
wins. Overlapping lines are rejected on construction, so the result is unique. If nothing matches,
the usage is UNPRICED.

Public catalogs omit what an API's documentation already states, such as that reasoning is billed as
output (`meters.DOCUMENTED`). A card imported from one has `gaps` set, and bills such meters at
their parent's price, unless the catalog had a price that could not be parsed. If a catalog has
long-context prices but omits one, the card gets a SAME_AS `unknown` line, so that the short-context
price is never charged instead; the ledger rejects it too. Such a card also rejects a region that it
does not list, because an API names a region only if it is priced separately.

Cards are immutable. `digest` identifies a version, and each charge cites it.
"""

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from tallystick.prices.errors import LineReason, LineRefused, Unpriced, UnpricedReason
from tallystick.prices.meters import DOCUMENTED, SPEAKS, Group, Meter
from tallystick.prices.price_lines import ANY, STANDARD, LineFlag, PriceLine, is_name
from tallystick.prices.pricing import Charge, Part
from tallystick.prices.time_windows import ALWAYS, minute_of_week
from tallystick.prices.usage import Usage, misspelling_advice

_DIGEST_PREFIX: Final = b"tallystick/price-card/v1\0"

_OF_SPEECH: Final = {**DOCUMENTED, Meter.OUTPUT_AUDIO: Meter.OUTPUT}

_Key = tuple[str, Meter, str, str]


@dataclass(frozen=True, slots=True)
class Served:
    """The model, time, tier and region of a request, which select its prices.

    These values come from the response, not from the request.

    Attributes:
        model: The model that served the request.
        at_ns: The time of the request, in nanoseconds since the epoch.
        tier: The service tier.
        region: The region, or "" if unknown, in which case only ANY-region lines apply.
    """

    model: str
    at_ns: int
    tier: str = STANDARD
    region: str = ""


@dataclass(frozen=True, slots=True)
class Card:
    """One provider's prices in one unit, effective from a given time.

    Attributes:
        provider: The provider's name.
        unit: The unit of the prices.
        lines: The price lines.
        effective_from_ns: When the card takes effect, in nanoseconds since the epoch.
        gaps: The model, meter and tier of each catalog price that could not be parsed. None for a
            complete card, to which no defaults apply.

    Raises:
        LineRefused: Two lines overlap (OVERLAP), or a name is invalid (NAME).
    """

    provider: str
    unit: str
    lines: tuple[PriceLine, ...]
    effective_from_ns: int = 0
    gaps: frozenset[tuple[str, Meter, str]] | None = None
    _index: dict[_Key, tuple[PriceLine, ...]] = field(init=False, repr=False, compare=False)
    _models: frozenset[str] = field(init=False, repr=False, compare=False)
    _regions: frozenset[tuple[str, str]] = field(init=False, repr=False, compare=False)
    _digest: list[bytes] = field(init=False, repr=False, compare=False, default_factory=list)

    def __post_init__(self) -> None:
        for name in (self.provider, self.unit):
            if not is_name(name):
                raise LineRefused(LineReason.NAME, repr(name))
        object.__setattr__(self, "_index", _index(self.lines))
        object.__setattr__(self, "_models", frozenset(each.model for each in self.lines) - {ANY})
        regions = frozenset((each.model, each.region) for each in self.lines if each.region != ANY)
        object.__setattr__(self, "_regions", regions)

    @property
    def digest(self) -> bytes:
        """The SHA-256 hash of the card's contents, independent of line order."""
        if not self._digest:
            state = hashlib.sha256(_DIGEST_PREFIX)
            head = f"{self.provider}\0{self.unit}\0{self.effective_from_ns}\n"
            state.update(head.encode())
            for line in sorted(each.canonical() for each in self.lines):
                state.update(line)
            self._digest.append(state.digest())
        return self._digest[0]

    @property
    def models(self) -> frozenset[str]:
        """The names of the models that have their own price lines."""
        return self._models

    def lines_of(self, model: str) -> tuple[PriceLine, ...]:
        return tuple(line for line in self.lines if line.model == model)

    def documented_parts(self, model: str) -> tuple[PriceLine, ...]:
        """Returns alias (SAME_AS) price lines for a model's meters that are billed at their parent
        meter's price by default.
        """
        own = self.lines_of(model)
        found = []
        for tier in sorted({line.tier for line in own}):
            priced = {line.meter for line in own if line.tier == tier}
            for meter, whole in _parent_meters(model).items():
                is_missing = whole in priced and meter not in priced
                if is_missing and self._falls_back_to_parent(meter, Served(model, 0, tier)):
                    flags = LineFlag.SAME_AS | LineFlag.ANY
                    found.append(PriceLine(model, meter, 0, tier, flags=flags, same_as=whole))
        return tuple(found)

    def find(self, meter: Meter, served: Served, input_length: int) -> PriceLine:
        """Returns the most specific price line for a meter, or raises `Unpriced`.

        The reason is NO_LINE if there is no line, or NOT_NOW if none covers the time and input
        length.
        """
        found = self._find(meter, served, input_length)
        if found is UnpricedReason.NO_LINE and self._falls_back_to_parent(meter, served):
            whole = self._find(_parent_meters(served.model)[meter], served, input_length)
            if isinstance(whole, PriceLine):
                flags = whole.flags & LineFlag.ANY | LineFlag.SAME_AS
                return PriceLine(
                    whole.model,
                    meter,
                    0,
                    whole.tier,
                    whole.region,
                    flags=flags,
                    same_as=whole.meter,
                )
        if isinstance(found, UnpricedReason):
            priced = {line.meter.label for line in self.lines_of(served.model)}
            advice = misspelling_advice(meter.label, priced)
            raise Unpriced(self.provider, served.model, meter.label, found, advice=advice)
        return found

    def _find(
        self, meter: Meter, served: Served, input_length: int
    ) -> PriceLine | Literal[UnpricedReason.NO_LINE, UnpricedReason.NOT_NOW]:
        minute = minute_of_week(served.at_ns)
        is_known = False
        for key in _lookup_keys(meter, served):
            best: PriceLine | None = None
            for line in self._index.get(key, ()):
                is_known = True
                below = line.above < input_length or not line.above
                if below and (line.window == ALWAYS or line.window.covers(minute)):
                    best = line if best is None or line.above > best.above else best
            if best is not None:
                return best
        return UnpricedReason.NOT_NOW if is_known else UnpricedReason.NO_LINE

    def _falls_back_to_parent(self, meter: Meter, served: Served) -> bool:
        """Returns whether a meter with no price line is billed at the price of the broader meter
        that it is part of.

        Does not apply if the catalog's price was unparsable, nor to the input of speech models,
        which price each input type separately.
        """
        if meter not in _parent_meters(served.model) or self.gaps is None:
            return False
        speaks = any(key in self._index for key in _lookup_keys(Meter.OUTPUT_AUDIO, served))
        is_lost = (served.model, meter, served.tier) in self.gaps
        return not is_lost and (meter.group is Group.OUTPUT_TOKENS or not speaks)

    def price(self, usage: Usage, served: Served) -> Charge:
        """Calculates the charge for a usage, or raises `Unpriced`.

        Nothing is billed if any used meter has no price.
        """
        place = (served.model, served.region)
        if self.gaps is not None and served.region and place not in self._regions:
            reason = UnpricedReason.NO_REGION
            raise Unpriced(self.provider, served.model, f"region {served.region}", reason)
        length, *others = usage.lengths
        parts = []
        for meter, count in usage:
            line = self.find(meter, served, length)
            if any(self.find(meter, served, other) != line for other in others):
                reason = UnpricedReason.SEVERAL_BANDS
                raise Unpriced(self.provider, served.model, meter.label, reason)
            parts.append(Part(meter, count, line, self._resolve_alias(line, served, length)))
        return Charge(self.unit, self.digest, tuple(parts))

    def _resolve_alias(self, line: PriceLine, served: Served, length: int) -> PriceLine:
        if line.same_as is None:
            return line
        is_gap = line.same_as is Meter.UNKNOWN
        target = line if is_gap else self.find(line.same_as, served, length)
        if target.same_as is not None:
            is_gap = target.same_as is Meter.UNKNOWN
            reason = UnpricedReason.NO_BAND if is_gap else UnpricedReason.SAME_AS
            raise Unpriced(self.provider, served.model, line.meter.label, reason)
        return target


def _parent_meters(model: str) -> Mapping[Meter, Meter]:
    """Maps each meter to its parent meter, whose price applies to it by default for this model."""
    return _OF_SPEECH if SPEAKS.search(model) else DOCUMENTED


def overlap(lines: Iterable[PriceLine]) -> tuple[PriceLine, PriceLine] | None:
    """Returns two price lines that conflict by pricing the same usage at the same time, or None."""
    seen: dict[tuple[_Key, int], list[PriceLine]] = {}
    for line in lines:
        group = seen.setdefault((line.key, line.above), [])
        for other in group:
            if line.window.week_set() & other.window.week_set():
                return other, line
        group.append(line)
    return None


def _index(lines: tuple[PriceLine, ...]) -> dict[_Key, tuple[PriceLine, ...]]:
    found = overlap(lines)
    if found is not None:
        first, second = found
        detail = f"{first.model} {first.meter.label} >{first.above} {first.window}, {second.window}"
        raise LineRefused(LineReason.OVERLAP, detail)
    index: dict[_Key, tuple[PriceLine, ...]] = {}
    for line in lines:
        index[line.key] = (*index.get(line.key, ()), line)
    return index


def _lookup_keys(meter: Meter, served: Served) -> Iterable[_Key]:
    regions = (served.region, ANY) if served.region else (ANY,)
    for model in (served.model, ANY):
        for tier in (served.tier, ANY):
            for region in regions:
                yield model, meter, tier, region
