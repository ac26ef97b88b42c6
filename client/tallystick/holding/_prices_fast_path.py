"""Prices usage with tables that are prepared once for each rate card and model.

`ListedCard` resolves the names and selects the price lines, so the amounts and errors are its own.
Its result depends only on the meters used, the tier, the region, the price band and the time
windows that apply. This module remembers the result for each such combination.
"""

import struct
from bisect import bisect_left
from dataclasses import dataclass
from typing import Final

from tallystick import limits
from tallystick.errors import InvalidArgument
from tallystick.prices.meters import BY_LABEL, Meter, meter_named
from tallystick.prices.usage import Usage
from tallystick.reading.price_comparison import ListedCard
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import CardId, NameId
from tallystick_ledger.limits import PRICE_UNITS
from tallystick_ledger.pricing import ALWAYS, ANY, minute_of_week
from tallystick_ledger.records import CardTerms, ServedUsage

_USAGE_LINE: Final = struct.Struct("<16sQ")  # meter, quantity
_ANY: Final = (ANY,)
CACHE_METERS: Final = frozenset(meter for meter in Meter if meter.name.startswith("CACHE_"))


@dataclass(frozen=True, slots=True)
class PriceTable:
    """The prices of some meters, in the order in which a capture lists them.

    `header` is what precedes the lines in an encoded `ServedUsage`.
    """

    tier: NameId
    region: NameId
    header: bytes
    lines: tuple[tuple[Meter, NameId, int], ...]

    def price(self, counts: dict[Meter, int]) -> tuple[int, bytes]:
        """Returns the cost, rounded half up, and the encoded usage."""
        total, encoded = PRICE_UNITS // 2, self.header
        for meter, name, price in self.lines:
            total += counts[meter] * price
            encoded += _USAGE_LINE.pack(name, counts[meter])
        return total // PRICE_UNITS, encoded


class ModelPrices:
    """The prices of one model on a published card or a quote, which never change."""

    def __init__(self, card: ListedCard, model: NameId) -> None:
        self._card = card
        self._model = model
        lines = [line for line in card.lines if line.model == model]
        self._thresholds = sorted({line.above for line in lines} - {0})
        self._windows = list({line.window for line in lines} - {ALWAYS})
        self._length_meters = {card.text(meter) for meter in card.row.length_meters}
        self.has_cache_price = any(
            BY_LABEL.get(card.text(line.meter)) in CACHE_METERS for line in lines
        )
        self._tables: dict[tuple[object, ...], PriceTable] = {}

    def price(
        self, usage: Usage, tier: str, region: str, terms: CardTerms | None, at_ns: int
    ) -> tuple[int, bytes]:
        """Returns the cost and the encoding of a usage, at the prices of `at_ns`.

        `terms` is None for a charge without a hold.

        Raises:
            Unpriced: The card has no price for part of the usage.
            InvalidArgument: The terms do not permit the tier or the region.
        """
        counts = dict(usage)
        is_short = not self._thresholds or sum(counts.values()) <= self._thresholds[0]
        band = 0 if is_short else self._band(usage)
        windows = self.open_windows(at_ns) if self._windows else None
        key = tier, region, band, windows, *counts
        table = self._tables.get(key)
        if table is None:
            served = self._card.served(self._model, usage, tier, region)
            _check_permitted(terms, served, tier, region)
            if len(self._tables) >= limits.MAX_PREPARED:
                self._tables.clear()
            table = self._tables[key] = self._prepare(served, at_ns)
        _check_permitted(terms, table, tier, region)
        return table.price(counts)

    def _band(self, usage: Usage) -> int | None:
        """Returns how many thresholds the request exceeds, or None if no single band prices it."""
        if usage.is_split_by(self._thresholds):
            return None
        length = sum(count for meter, count in usage if meter.label in self._length_meters)
        return bisect_left(self._thresholds, length)

    def open_windows(self, at_ns: int) -> tuple[bool, ...]:
        minute = minute_of_week(at_ns)
        return tuple(window.covers(minute) for window in self._windows)

    def _prepare(self, served: ServedUsage, at_ns: int) -> PriceTable:
        card = self._card
        card.price(self._model, served, at_ns)  # raises if a meter has no price
        prices = card.prices(self._model, served, at_ns)
        lines = tuple((meter_named(card.text(name)), name, prices[name] or 0) for name in prices)
        header = served.encode()[: ServedUsage.size_of(0)]
        return PriceTable(served.tier, served.region, header, lines)


def _check_permitted(
    terms: CardTerms | None, ids: ServedUsage | PriceTable, tier: str, region: str
) -> None:
    if terms is None:
        return
    if ids.tier in (terms.tiers or _ANY) and ids.region in (terms.regions or _ANY):
        return
    place = " in ".join(filter(None, (tier, region)))
    error = InvalidArgument(
        f"The terms of this hold do not permit {place}.",
        advice="List the allowed tiers and regions in the terms: card.terms(model, tiers=[...]).",
    )
    error.code = Code.PRICE_NOT_AGREED.name
    raise error


class PriceCache(dict[tuple[CardId, NameId], ModelPrices]):
    """Prepared prices by the ID of their card or quote, and by model."""

    def add(self, terms: CardTerms, card: ListedCard) -> ModelPrices:
        if len(self) >= limits.MAX_PREPARED:
            self.clear()
        return self.setdefault((terms.priced_by, terms.model), ModelPrices(card, terms.model))
