"""Prices usage exactly as the ledger will, by a published rate card or by a quote.

- **A rate card** applies to everybody. The SDK caches it, so a new card needs no restart.
- **A quote** is for one customer. The gateway signs it from a route's prices, once a week and
  whenever they change. Quotes need no notice period, so they apply at once.

Servers report finer meters than most price lists have. A meter without a price of its own costs
what the nearest coarser one costs (`Pricing.fit`), so no count is free and none is refused.
"""

import hmac
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from tallystick import (
    AsyncClient,
    CardTerms,
    ListedCard,
    Meter,
    NameId,
    NameKind,
    Overrun,
    PrincipalId,
    Quote,
    QuoteLine,
    ServedUsage,
    Signer,
    TimestampNs,
    UnitId,
    Usage,
    make_quote,
)
from tallystick.environment import Environment
from tallystick.prices.meters import SAME_AS
from tallystick_gateway import limits
from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.settings import FREE, Route

FULL_PRICE: Final = 10_000  # discounts are in basis points
_MILLION: Final = 1_000_000
# A quote is used for one week and stays valid for the next. The ledger keeps 64 per customer.
_QUOTE_PERIOD_NS: Final = 7 * 86_400 * 1_000_000_000
# A quote's cap, in millions of tokens at its highest price: more than anybody uses in a week.
_QUOTE_CAP_PRICES: Final = 1_000_000_000
# The lowest price that a quote can have. No response is long enough to cost anything at it.
_NEARLY_FREE: Final = 1
# Meters that a request can end up on, and that may cost more than plain input and output.
_COSTLY_INPUT: Final = (
    Meter.CACHE_WRITE,
    Meter.CACHE_WRITE_5M,
    Meter.CACHE_WRITE_1H,
    Meter.INPUT_IMAGE,
)
_ANY: Final = NameId(bytes(16))

# Prices per million tokens, in minor units, by model and meter.
_PriceTable = dict[str, dict[Meter, int]]


@dataclass(slots=True)
class Pricing:
    """The prices of one call, from the quote that its hold's terms name, or else the rate card.

    `meters` are those that have a price. If `is_redeemed`, the ledger has the quote, so holds need
    not carry it. `quote_hex` is for the journal, and empty for a rate card.
    """

    terms: CardTerms
    meters: Mapping[Meter, NameId]
    quote: Quote | None = None
    card: ListedCard | None = None
    is_redeemed: bool = False
    quote_hex: str = field(init=False)

    def __post_init__(self) -> None:
        self.quote_hex = "" if self.quote is None else self.quote.hex()

    def fit(self, usage: Usage) -> Usage:
        """Returns the same usage in meters that have a price."""
        if Meter.REQUEST not in self.meters and all(meter in self.meters for meter, _ in usage):
            return usage
        counts: dict[Meter, int] = {}
        for reported, count in usage:
            meter = reported
            while meter not in self.meters and meter in SAME_AS:
                meter = SAME_AS[meter][0]
            if meter in self.meters:
                counts[meter] = counts.get(meter, 0) + count
        if Meter.REQUEST in self.meters:
            counts[Meter.REQUEST] = 1
        return Usage(counts)

    def bill(self, usage: Usage, at_ns: int) -> tuple[int, ServedUsage]:
        """Returns the cost of a usage under a hold from `at_ns`, and the usage as a CAPTURE has it.

        Raises:
            Unpriced: The rate card has a gap there.
        """
        lines = tuple(sorted((self.meters[meter], count) for meter, count in self.fit(usage)))
        served = ServedUsage((*self.terms.tiers, _ANY)[0], (*self.terms.regions, _ANY)[0], lines)
        if self.card is not None:
            return self.card.price(self.terms.model, served, at_ns), served
        return 0 if self.quote is None else self.quote.price(self.terms.model, served), served

    def maximum(self, prompt_tokens: int, output_tokens: int) -> int:
        """Returns the most that so many tokens can cost, on whichever meters they end up."""
        inputs = [Meter.INPUT, *(each for each in _COSTLY_INPUT if each in self.meters)]
        outputs = [Meter.OUTPUT, *({Meter.REASONING} & self.meters.keys())]
        now_ns = time.time_ns()
        costs = (
            self.bill(Usage({given: prompt_tokens, produced: output_tokens}), now_ns)[0]
            for given in inputs
            for produced in outputs
        )
        return max(1, *costs)

    def per_million(self) -> dict[Meter, int]:
        """Returns each meter's price for a million tokens of a short request, in minor units."""
        names = {name: meter for meter, name in self.meters.items()}
        found: Mapping[NameId, int | None] = {}
        if self.card is not None:
            _, served = self.bill(Usage(dict.fromkeys(self.meters, 1)), time.time_ns())
            found = self.card.prices(self.terms.model, served, time.time_ns())
        elif self.quote is not None:
            lines = self.quote.signed.lines
            found = {line.meter: line.price for line in lines if line.model == self.terms.model}
        return {names[name]: price for name, price in found.items() if price is not None}


def by_card(card: ListedCard, model: str) -> Pricing:
    """Returns the prices of a model on a published rate card.

    Raises:
        InvalidArgument: The card has no such model.
    """
    terms = card.terms(model, overrun=Overrun.CAP)
    by_label = {card.text(x.meter): x.meter for x in card.lines if x.model == terms.model}
    meters = {meter: by_label[meter.label] for meter in Meter if meter.label in by_label}
    return Pricing(terms, meters, card=card)


def discounted(price: int, discount: int) -> int:
    """Returns a price less a discount in basis points, rounded half up, and at least 1."""
    return max(1, (price * (FULL_PRICE - discount) + FULL_PRICE // 2) // FULL_PRICE)


class Quotes:
    """Signs quotes for the routes that have prices of their own.

    Several routes share a quote, so that a customer can use all models of a long price list.
    """

    def __init__(self, client: AsyncClient, signer: Signer, unit: UnitId, symbol: str) -> None:
        """`signer` is a PRICE or OWNER key of the provider, and `symbol` that of the unit."""
        self._client = client
        self._signer = signer
        self._unit = unit
        self._symbol = symbol
        self._names: dict[tuple[NameKind, str], NameId] = {}
        self._tables: dict[str, tuple[str, _PriceTable]] = {}
        self._cache: dict[tuple[PrincipalId, str, int, bool, int], Pricing] = {}

    def __contains__(self, route: str) -> bool:
        return route in self._tables

    async def load(self, routes: Mapping[str, Route], names: list[tuple[NameKind, str]]) -> None:
        """Replaces all prices with those of `routes`. After an error, the old prices still apply.

        `names` lists the models and meters in the prices.

        Raises:
            InvalidArgument: A price is not an amount of the unit.
            ConfigurationError: A name is not registered, or the unit has too few decimals.
        """
        tables: dict[str, tuple[str, _PriceTable]] = {}
        table: _PriceTable = {}
        for name, route in routes.items():
            if route.prices is not None:
                model, prices = route.sold_as or name, self._parse(route.prices)
                if model in table or sum(map(len, [prices, *table.values()])) > limits.QUOTE_LINES:
                    table = {}
                table[model] = prices
                tables[name] = model, table
        await self._find_names([each for each in names if each not in self._names])
        self._tables, self._cache = tables, {}

    def pricing(
        self, route: str, customer: PrincipalId, discount: int = 0, *, is_single: bool = False
    ) -> Pricing:
        """Returns a route's prices for the customer who may redeem the quote.

        `discount` is in basis points. `is_single` leaves other models out, for a quote that travels
        in a header.
        """
        period = time.time_ns() // _QUOTE_PERIOD_NS
        key = customer, route, discount, is_single, period
        if key not in self._cache:
            model, table = self._tables[route]
            table = {model: table[model]} if is_single else table
            quote = self._sign(table, customer, discount, period)
            terms = quote.terms(self._names[NameKind.MODEL, model], overrun=Overrun.CAP)
            meters = {meter: self._names[NameKind.METER, meter.label] for meter in table[model]}
            if len(self._cache) >= limits.MAX_CACHE_ENTRIES:
                self._cache.clear()
            self._cache[key] = Pricing(terms, meters, quote=quote)
        return self._cache[key]

    def list_prices(self, route: str, discount: int = 0) -> dict[Meter, int]:
        """Returns a route's prices per million tokens without signing a quote; 0 for free."""
        model, table = self._tables[route]
        return {
            meter: 0 if price == _NEARLY_FREE else discounted(price, discount)
            for meter, price in table[model].items()
        }

    def _sign(self, table: _PriceTable, customer: PrincipalId, discount: int, period: int) -> Quote:
        lines = [
            QuoteLine(
                self._names[NameKind.MODEL, model],
                self._names[NameKind.METER, meter.label],
                discounted(price, discount),
            )
            for model, prices in table.items()
            for meter, price in prices.items()
        ]
        # The nonce is derived, so a restart or another gateway signs the same quote, not a new one.
        content = f"quote {period} {customer.hex()} {lines}"
        nonce = hmac.digest(self._signer.key.seed, content.encode(), "sha256")
        return make_quote(
            self._signer,
            self._client.ledger_id,
            customer,
            self._unit,
            lines,
            cap=max(line.price for line in lines) * _QUOTE_CAP_PRICES,
            not_after_ns=TimestampNs((period + 2) * _QUOTE_PERIOD_NS),
            environment=Environment(random_bytes=lambda count: nonce[:count]),
        )

    async def _find_names(self, names: list[tuple[NameKind, str]]) -> None:
        for kind in {kind for kind, _ in names}:
            texts = [text for each, text in names if each is kind]
            found = await self._client.names.find(kind, texts, signer=self._signer)
            own = [each for each in found if each.owner == self._signer.principal]
            self._names |= {(kind, each.text): each.id for each in own}
        missing = sorted({text for kind, text in names if (kind, text) not in self._names})
        if missing:
            raise ConfigurationError(
                f"The provider has not registered the names {', '.join(missing)}.",
                advice="Run `tallystick gateway names` with the provider's OWNER key.",
            )

    def _parse(self, prices: Mapping[str, str]) -> dict[Meter, int]:
        parsed = {
            Meter[meter.upper()]: _NEARLY_FREE
            if price == FREE
            else self._client.read_amount(f"{price} {self._symbol}")
            for meter, price in prices.items()
        }
        main = "output" if "output" in prices else "input"
        tokens = limits.MAX_TOKENS_PER_MINOR_UNIT
        if prices[main] != FREE and parsed[Meter[main.upper()]] * tokens < _MILLION:
            raise ConfigurationError(
                f"{self._symbol} has too few decimals to charge single calls: {tokens:,} tokens at "
                f"{prices[main]} per million would cost nothing.",
                advice="Sell in a unit with nine decimals: `tallystick unit new`.",
            )
        return parsed
