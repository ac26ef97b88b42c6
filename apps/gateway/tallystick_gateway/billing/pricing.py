"""Prices usage exactly as the ledger will, by a published rate card or by a quote.

- **A rate card** applies to everybody. The SDK caches it, so a new card needs no restart.
- **A quote** is for one customer. The gateway signs it from a route's prices, once a week and
  whenever they change. Quotes need no notice period, so they apply at once. A rate card with
  exactly a route's prices takes over once it is in effect: see `hub/card_sync.py`. Quotes have no
  length bands, so a route with bands sells by its card that is in effect, even one with earlier
  prices. Until it has any, a quote serves the prompts that are certain to be in the first band.

Servers report finer meters than most price lists have. A meter without a price of its own costs
what the nearest coarser one costs (`Pricing.fit`), so no count is free and none is refused.
"""

import hashlib
import hmac
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import product
from typing import Final, NamedTuple

from cachetools import LRUCache

from tallystick import (
    AsyncClient,
    CardId,
    CardRow,
    CardTerms,
    ListedCard,
    Meter,
    NameId,
    NameKind,
    Overrun,
    Price,
    PriceLineRow,
    PrincipalId,
    Quote,
    QuoteLine,
    ServedUsage,
    Signer,
    TimestampNs,
    UnitId,
    Unpriced,
    Usage,
    make_quote,
)
from tallystick.environment import Environment
from tallystick.prices.errors import UnpricedReason
from tallystick.prices.meters import SAME_AS, Group
from tallystick.resources.price_lists import NO_CARD
from tallystick_gateway import limits
from tallystick_gateway.billing.names import LedgerName, ProviderNames
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import FREE
from tallystick_gateway.settings.price_bands import by_band, from_bands, has_bands

FULL_PRICE: Final = 10_000  # discounts are in basis points
_MILLION: Final = 1_000_000
# A quote is used for one week and stays valid for the next. The ledger keeps 64 per customer.
QUOTE_PERIOD_NS: Final = 7 * 86_400 * 1_000_000_000
# A quote's cap, in millions of tokens at its highest price: more than anybody uses in a week.
_QUOTE_CAP_PRICES: Final = 1_000_000_000
# The lowest price that a quote can have. No response is long enough to cost anything at it.
_NEARLY_FREE: Final = 1
# Meters that a request can end up on, and that may cost more than plain input and output.
_COSTLY_INPUT: Final = (
    Meter.CACHE_WRITE,
    Meter.CACHE_WRITE_5M,
    Meter.CACHE_WRITE_1H,
    Meter.CACHE_WRITE_12H,
    Meter.INPUT_IMAGE,
)
PROMPT_METERS: Final = frozenset(x.label for x in Meter if x.group is Group.INPUT_TOKENS)
_MARKER: Final = "gateway:"
_ANY: Final = NameId(bytes(16))
_CLOCK_MARGIN_NS: Final = int(limits.CLOCK_MARGIN_S) * 1_000_000_000

# Prices per million tokens, in minor units, by model and meter.
_PriceTable = dict[str, dict[Meter, int]]


@dataclass(slots=True)
class Pricing:
    """The prices for one call. They come from the quote in the hold's terms if there is one, or
    else from the rate card.

    `meters` are those that have a price. If `is_redeemed`, the ledger has the quote, so holds need
    not carry it. `quote_hex` is for the journal, and empty for a rate card. If `is_flat`, no token
    can cost more than the input or output price. `max_prompt_tokens` is set for a quote that has
    only the first of a route's length bands.
    """

    terms: CardTerms
    meters: Mapping[Meter, NameId]
    now_ns: Callable[[], int]
    quote: Quote | None = None
    card: ListedCard | None = None
    is_redeemed: bool = False
    max_prompt_tokens: int | None = None
    quote_hex: str = field(init=False)
    is_flat: bool = field(init=False)
    _costliest: list[tuple[Meter, Meter]] = field(init=False)  # pairs of input and output
    _falls: list[int] = field(init=False)  # the thresholds above which a price is lower

    def __post_init__(self) -> None:
        self.quote_hex = "" if self.quote is None else self.quote.hex()
        has_thresholds = self.card is not None and is_banded(self.card.lines)
        costly = self.meters.keys() & {*_COSTLY_INPUT, Meter.REASONING}
        self.is_flat = not (has_thresholds or costly)
        inputs = [Meter.INPUT, *(each for each in _COSTLY_INPUT if each in self.meters)]
        outputs = [Meter.OUTPUT, *({Meter.REASONING} & self.meters.keys())]
        self._costliest = [*product(inputs, outputs)]
        self._falls = _falling_thresholds(self.card.lines) if self.card and has_thresholds else []

    def fit(self, usage: Usage) -> Usage:
        """Returns the usage with each unpriced meter's count moved to the broader meter that has a
        price.
        """
        if Meter.REQUEST not in self.meters and dict(usage).keys() <= self.meters.keys():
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
        """Returns the cost of a usage for a hold created at `at_ns`, and the usage in the form that
        a CAPTURE record needs.

        Raises:
            Unpriced: The rate card has a gap there.
        """
        lines = tuple(sorted([(self.meters[meter], count) for meter, count in self.fit(usage)]))
        served = ServedUsage((*self.terms.tiers, _ANY)[0], (*self.terms.regions, _ANY)[0], lines)
        if self.card is not None:
            return self.card.price(self.terms.model, served, at_ns), served
        return 0 if self.quote is None else self.quote.price(self.terms.model, served), served

    def maximum(self, prompt_tokens: int, output_tokens: int, unused: Meter | None = None) -> int:
        """Returns the highest possible cost of the given prompt and output token counts, whichever
        meters they are billed under. `unused` is an input meter that the call cannot have.
        """
        now_ns = self.now_ns()
        costs = (
            self.bill(Usage({given: length, produced: output_tokens}), now_ns)[0]
            # Where a price falls above a threshold, a shorter prompt can cost more.
            for length in (prompt_tokens, *self._falls)
            if length <= prompt_tokens
            for given, produced in self._costliest
            if given is not unused
        )
        return max(1, *costs)

    def per_million(self, prompt_tokens: int = 1) -> dict[Meter, int]:
        """Returns each meter's price per million tokens, in minor units, for a prompt's length."""
        names = {name: meter for meter, name in self.meters.items()}
        found: Mapping[NameId, int | None] = {}
        if self.card is not None:
            counts = dict.fromkeys(self.meters, 1) | {Meter.INPUT: prompt_tokens}
            _, served = self.bill(Usage(counts), self.now_ns())
            found = self.card.prices(self.terms.model, served, self.now_ns())
        elif self.quote is not None:
            lines = self.quote.signed.lines
            found = {line.meter: line.price for line in lines if line.model == self.terms.model}
        return {names[name]: price for name, price in found.items() if price is not None}

    def listed(self) -> dict[str, int]:
        """Returns the prices of all length bands, in minor units per million tokens.

        The keys are a route's price names, such as `input` and `input_above_32000`.
        """
        thresholds = {0, *(line.above for line in (self.card.lines if self.card else ()))}
        return from_bands(
            {
                above: {
                    meter.label: listed_price(x)
                    # A band applies above its threshold, so this is its shortest prompt.
                    for meter, x in self.per_million(above + 1).items()
                }
                for above in thresholds
            }
        )


def _falling_thresholds(lines: Iterable[PriceLineRow]) -> list[int]:
    """Returns the prompt lengths above which some price is lower than in the band before.

    `Pricing.maximum` prices a call at each of them. At most `MAX_PRICE_BANDS` are returned.
    """
    latest: dict[object, int] = {}
    found = set()
    for line in sorted(lines, key=lambda each: each.above):
        key = line.model, line.meter, line.tier, line.region, line.window
        if line.price < latest.get(key, 0):
            found.add(line.above)
        latest[key] = line.price
    return sorted(found)[: limits.MAX_PRICE_BANDS]


def pricing_from_card(card: ListedCard, model: str, now_ns: Callable[[], int]) -> Pricing:
    """Returns the prices of a model on a published rate card.

    Raises:
        InvalidArgument: The card has no such model.
    """
    terms = card.terms(model, overrun=Overrun.CAP)
    by_label = {card.text(x.meter): x.meter for x in card.lines if x.model == terms.model}
    meters = {meter: by_label[meter.label] for meter in Meter if meter.label in by_label}
    return Pricing(terms, meters, now_ns, card=card)


def split_by_model(card: ListedCard | None) -> dict[str, ListedCard]:
    if card is None:
        return {}
    lines = {model: list(card.lines[:0]) for model in card.models}
    for line in card.lines:
        lines[line.model].append(line)
    return {card.text(x): ListedCard(card.row, tuple(y), card.names) for x, y in lines.items()}


def card_marker(account: bytes) -> tuple[NameKind, str]:
    """Returns the meter that marks the rate cards of the gateway with this account.

    It is one of the card's length meters, and changes no price, since no call uses it.
    """
    return NameKind.METER, _MARKER + hashlib.sha256(account).hexdigest()[:16]


def marker_of(card: ListedCard) -> str:
    """Returns the marker of the gateway that has published a card, or ""."""
    return next((x for x in map(card.text, card.row.length_meters) if x.startswith(_MARKER)), "")


def price_terms(lines: Iterable[Price | PriceLineRow]) -> set[tuple[object, ...]]:
    """Returns all that decides a charge, for comparing price lines."""
    return {
        (x.model, x.meter, x.price, x.tier, x.region, x.same_as, x.above, x.window) for x in lines
    }


def is_banded(lines: Iterable[Price | PriceLineRow]) -> bool:
    return any(line.above for line in lines)


def has_same_prices(card: ListedCard, lines: Collection[Price]) -> bool:
    """Whether a card has exactly these lines, and chooses their bands by the whole prompt."""
    if price_terms(card.lines) != price_terms(lines):
        return False
    # With bands, the card must count exactly the prompt's meters towards a request's length.
    return not is_banded(lines) or all(
        (card.text(x.meter) in PROMPT_METERS) == (x.meter in card.row.length_meters) for x in lines
    )


def discounted(price: int, discount: int) -> int:
    """Applies a discount in basis points to a price. The result is rounded half up and is at least
    1.
    """
    return max(1, (price * (FULL_PRICE - discount) + FULL_PRICE // 2) // FULL_PRICE)


class RateCards:
    """Finds the published prices of one provider in the gateway's unit."""

    def __init__(self, client: AsyncClient, provider: PrincipalId, unit: UnitId) -> None:
        self._client = client
        self._provider = provider
        self._unit = unit
        self._latest: dict[str, Pricing] = {}
        self._unpriced: dict[str, tuple[float, Unpriced]] = {}

    async def pricing(self, model: str) -> Pricing:
        """Returns the prices that are in effect for a model.

        Raises:
            Unpriced: There are none.
        """
        if (known := self._unpriced.get(model)) and time.monotonic() < known[0]:
            raise known[1].with_traceback(None)
        try:
            return self._pricing_from_card(
                await self._client.cards.current(self._provider, model), model
            )
        except Unpriced as error:
            self._unpriced[model] = time.monotonic() + limits.UNPRICED_CACHE_S, error
            raise

    async def pricing_at(self, model: str, at_ns: TimestampNs) -> Pricing:
        """Like `pricing`, but at a log time, and without the cache."""
        listing = await self._client.cards.compare(
            models=[model], providers=[self._provider], at_ns=at_ns
        )
        cards = [each.card for each in listing.offers if each.card.row.is_effective(at_ns)]
        return self._pricing_from_card(
            max(cards, key=lambda x: x.row.effective_from_ns, default=None), model
        )

    def _pricing_from_card(self, card: ListedCard | None, model: str) -> Pricing:
        if card is None or card.row.unit != self._unit:
            raise Unpriced(self._provider.hex(), model, "a request", UnpricedReason.NO_CARD)
        if model not in self._latest or self._latest[model].terms.card != card.row.card:
            self._latest[model] = pricing_from_card(card, model, self._client.now_ns)
        return self._latest[model]


class RoutePrices(NamedTuple):
    """A route's `prices`, with the model's name on the ledger."""

    model: str
    prices: tuple[tuple[str, str], ...]
    has_bands: bool

    @classmethod
    def of(cls, model: str, prices: Mapping[str, str] | None) -> "RoutePrices | None":
        return None if prices is None else cls(model, tuple(prices.items()), has_bands(prices))

    @property
    def bands(self) -> dict[int, dict[str, str]]:
        return by_band(dict(self.prices))

    @property
    def first_threshold(self) -> int | None:
        return min(filter(None, self.bands), default=None)

    @property
    def names(self) -> list[LedgerName]:
        return [
            *((NameKind.METER, meter) for meter in self.bands[0]),
            (NameKind.MODEL, self.model),
        ]


class QuoteSigner:
    """Signs one provider's quotes, for models whose prices are in routes rather than on a rate
    card.

    Several routes share a quote, so that a customer can use all models of a long price list.

    Attributes:
        count: How many quotes that takes.
        revision: Counts the changes of the routes.
        changed_at_ns: The time of the latest change.
        published_routes: The route whose prices belong on each model's card: the first one,
            preferring one with bands.
        sold_by_card: The models of the provider's routes without prices.
        own_cards: The rate cards that the gateway has published.
    """

    def __init__(self, client: AsyncClient, signer: Signer, unit: UnitId, symbol: str) -> None:
        """Creates the quote signer. `signer` is the provider's PRICE or OWNER key, and `symbol` is
        the unit's symbol.
        """
        self.count = 0
        self.revision = 0
        self.changed_at_ns = 0
        self.published_routes: dict[str, RoutePrices] = {}
        self.sold_by_card: frozenset[str] = frozenset()
        self.own_cards: Collection[CardId] = ()
        self.signer = signer
        self.unit = unit
        self.now_ns = client.now_ns
        self.names = ProviderNames(client, signer)
        self._client = client
        self._symbol = symbol
        self._names: dict[LedgerName, NameId] = {}  # of all routes that were ever loaded
        self._tables: dict[RoutePrices, _PriceTable] = {}
        self._cards: list[ListedCard] = []
        self._cards_by_model: dict[str, list[ListedCard]] = {}
        self._matching: dict[RoutePrices, list[tuple[CardRow, Pricing]]] = {}
        self._outdated: dict[RoutePrices, list[tuple[CardRow, Pricing]]] = {}
        self._cache = LRUCache[tuple[PrincipalId, RoutePrices, int, bool, int], Pricing](
            limits.MAX_CACHE_ENTRIES
        )

    @property
    def routes(self) -> list[RoutePrices]:
        return [*self._tables]

    async def load(self, routes: Iterable[RoutePrices], sold_by_card: frozenset[str]) -> None:
        """Replaces all prices. After an error, the old prices still apply.

        Raises:
            InvalidArgument: A price is not an amount of the unit.
            ConfigurationError: A name is not registered, or the unit has too few decimals.
        """
        routes = [*dict.fromkeys(routes)]
        names = [name for route in routes for name in route.names]
        ids = self._names | dict(zip(names, await self.names.require(names), strict=True))
        if (routes, sold_by_card, ids) == (self.routes, self.sold_by_card, self._names):
            return
        tables, count = self._share_quotes(each for each in routes if not each.has_bands)
        # Routes with bands use quotes only until their first card, so `count` leaves them out.
        tables |= self._share_quotes(each for each in routes if each.has_bands)[0]
        self._names = ids
        self._tables = {route: tables[route] for route in routes}
        self._cache.clear()
        self._matching, self._outdated = {}, {}
        # Reversed, so that each model keeps its first route, preferring one with bands.
        preferred = sorted(routes, key=lambda each: not each.has_bands)
        self.published_routes = {each.model: each for each in reversed(preferred)}
        self.count, self.sold_by_card = count, sold_by_card
        self.revision += 1
        self.changed_at_ns = self._client.now_ns()

    def _share_quotes(
        self, routes: Iterable[RoutePrices]
    ) -> tuple[dict[RoutePrices, _PriceTable], int]:
        """Packs routes into quotes. Returns each route's quote prices, and the number of quotes.

        Routes that share a quote get the same table object, which has all of their models.
        """
        tables: dict[RoutePrices, _PriceTable] = {}
        table: _PriceTable = {}
        count = 1
        for route in routes:
            # Quotes have no bands, so they get the prices of the first band.
            prices = self.parse_bands(route)[0]
            lines = sum(map(len, [prices, *table.values()]))
            # A quote has one set of prices for each model, and a limited number of lines.
            if route.model in table or lines > limits.QUOTE_LINES:
                table, count = {}, count + 1
            table[route.model] = prices
            tables[route] = table
        return tables, count

    def pricing(
        self,
        route: RoutePrices,
        customer: PrincipalId,
        discount: int = 0,
        *,
        is_single: bool = False,
    ) -> Pricing:
        """Returns a model's prices as a quote that only the given customer can use.

        `discount` is in basis points. `is_single` leaves other models out, for a quote that travels
        in a header.
        """
        period = self._client.now_ns() // QUOTE_PERIOD_NS
        key = customer, route, discount, is_single, period
        if key not in self._cache:
            model, table = route.model, self._tables.get(route)
            if table is None:  # a request that was parsed before a reload
                table = {model: self.parse_bands(route)[0]}
            table = {model: table[model]} if is_single else table
            quote = self._sign(table, customer, discount, period)
            terms = quote.terms(self._names[NameKind.MODEL, model], overrun=Overrun.CAP)
            meters = {meter: self._names[NameKind.METER, meter.label] for meter in table[model]}
            self._cache[key] = Pricing(
                terms, meters, self._client.now_ns, quote, max_prompt_tokens=route.first_threshold
            )
        return self._cache[key]

    def card_pricing(self, route: RoutePrices, at_ns: int = 0) -> Pricing | None:
        """Returns a pricing by a rate card with exactly the route's prices, or None if no such card
        is in effect at `at_ns`. An `at_ns` of 0 means now.
        """
        if route.model not in self._cards_by_model:
            return None
        at_ns = at_ns or self.now_ns()
        # The ledger's clock may differ, so the card must be in effect a little before and after,
        # and a quote is used until then. A quote cannot replace bands, so they get no margin.
        margin_ns = 0 if route.has_bands else _CLOCK_MARGIN_NS
        earliest, latest = TimestampNs(at_ns - margin_ns), TimestampNs(at_ns + margin_ns)
        for row, pricing in self._matching_cards(route):
            if row.is_effective(earliest) and row.is_effective(latest):
                return pricing
        return None

    def card_starts_ns(self, route: RoutePrices) -> int | None:
        """Returns when the next card with exactly a route's prices takes effect, if it has one."""
        starts = (row.effective_from_ns for row, _ in self._matching_cards(route))
        return min((each for each in starts if each > self.now_ns()), default=None)

    def previous_pricing(self, route: RoutePrices, at_ns: int = 0) -> Pricing | None:
        """Returns the prices on the gateway's own card for a route that is in effect at `at_ns` or
        now, whatever they are. That card sells until one with the route's prices replaces it.
        """
        # `_outdated` caches the candidates, newest first, until the routes or the cards change.
        if route not in self._outdated:
            cards = self._cards_by_model.get(route.model, ())
            self._outdated[route] = [
                (card.row, pricing_from_card(card, route.model, self.now_ns))
                for card in sorted(cards, key=lambda each: -each.row.effective_from_ns)
                if not self._is_unfit_as_previous(card, route)
            ]
        time_ns = TimestampNs(at_ns or self.now_ns())
        for row, pricing in self._outdated[route]:
            if row.card in self.own_cards and row.is_effective(time_ns):
                return pricing
        return None

    def is_published_route(self, route: RoutePrices) -> bool:
        """Whether a route's prices belong on its model's card. Several routes can share a model."""
        published = self.published_routes.get(route.model, route)
        is_replaced = route not in self._tables  # its request was parsed before a reload
        return is_replaced or {*self.lines(published)} == {*self.lines(route)}

    def _is_unfit_as_previous(self, card: ListedCard, route: RoutePrices) -> bool:
        """Whether a card of the route's model must not serve as this route's previous prices."""
        # A second route that sells the model at other prices does not publish them on the card.
        if not self.is_published_route(route):
            return True
        # A route with bands takes its model's card over from a route without any. A card with that
        # other route's prices belongs to that route, so it must not price this one.
        flat = (x for x in self._tables if x.model == route.model and not x.has_bands)
        return route.has_bands and any(has_same_prices(card, self.lines(each)) for each in flat)

    def _matching_cards(self, route: RoutePrices) -> list[tuple[CardRow, Pricing]]:
        """Returns the cards with exactly the route's prices, whether or not they are in effect.

        `_matching` caches the result until the routes or the cards change.
        """
        if route not in self._matching:
            wanted = self.lines(route)
            self._matching[route] = [
                (card.row, pricing_from_card(card, route.model, self.now_ns))
                for card in self._cards_by_model.get(route.model, ())
                if has_same_prices(card, wanted)
            ]
        return self._matching[route]

    def is_misleading(self, pricing: Pricing, route: RoutePrices) -> bool:
        """Whether these are prices that a gateway has published, but that are not the route's."""
        card = pricing.card
        if card is None or not (card.row.card in self.own_cards or marker_of(card)):
            return False
        return price_terms(card.lines) != price_terms(self.lines(route))

    def list_prices(self, route: RoutePrices, discount: int = 0) -> dict[str, int]:
        """Returns a route's prices per million tokens without signing a quote.

        They come from the first length band, in minor units, less `discount` in basis points. A
        price of 0 means free.
        """
        # A route has no table if its request was parsed before a reload.
        table = self._tables.get(route)
        prices = table[route.model] if table else self.parse_bands(route)[0]
        return {
            meter.label: 0 if price == _NEARLY_FREE else discounted(price, discount)
            for meter, price in prices.items()
        }

    def parse_bands(self, route: RoutePrices) -> dict[int, dict[Meter, int]]:
        """Returns a route's prices in minor units, by threshold. It raises like `load`."""
        return {above: self._parse(prices) for above, prices in route.bands.items()}

    def lines(self, route: RoutePrices) -> list[Price]:
        """Returns a route's prices as the lines of a rate card."""
        model = self._names[NameKind.MODEL, route.model]
        return [
            Price(
                NO_CARD,
                model,
                self._names[NameKind.METER, meter.label],
                price or _NEARLY_FREE,
                above=above,
            )
            for above, prices in self.parse_bands(route).items()
            for meter, price in prices.items()
        ]

    def use_cards(self, cards: list[ListedCard], own: Collection[CardId]) -> None:
        """Sets the rate cards that can take over from quotes, and `own_cards`."""
        self.own_cards = own
        cards = [each for each in cards if each.row.unit == self.unit]
        if [each.row for each in cards] != [each.row for each in self._cards]:
            self._cards, self._cards_by_model = cards, {}
            self._matching, self._outdated = {}, {}
            for card in cards:
                for model, part in split_by_model(card).items():
                    self._cards_by_model.setdefault(model, []).append(part)

    def forget_card(self, card: CardId) -> None:
        """Stops using a rate card that the ledger has refused, until the next `use_cards`."""
        self.use_cards([each for each in self._cards if each.row.card != card], self.own_cards)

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
        nonce = hmac.digest(self.signer.key.seed, content.encode(), "sha256")
        return make_quote(
            self.signer,
            self._client.ledger_id,
            customer,
            self.unit,
            lines,
            cap=max(line.price for line in lines) * _QUOTE_CAP_PRICES,
            not_after_ns=TimestampNs((period + 2) * QUOTE_PERIOD_NS),
            environment=Environment(random_bytes=lambda count: nonce[:count]),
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


def listed_price(price: int) -> int:
    """Returns a price as people see it: the lowest price that a quote can have stands for free."""
    return 0 if price == _NEARLY_FREE else price
