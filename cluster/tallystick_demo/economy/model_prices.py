"""The models on sale in the economy demo and their prices from public catalogs.

The demo reproduces two real price changes. OpenAI's rate card changes at noon as it did on
2026-07-30. DeepSeek's off-peak window (16:30 to 00:30 UTC in the catalog) is shifted so that it
starts during the run. The prices themselves are not modified.
"""

from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Final

from tallystick.prices import (
    ALWAYS,
    Bundled,
    Card,
    ImportPolicy,
    PriceCatalog,
    PriceLine,
    Window,
    bundled_book,
)
from tallystick_demo.data.request_traces import Trace
from tallystick_ledger.ids import NS_PER_S

MINUTES_PER_DAY: Final = 1_440
# Start of DeepSeek's off-peak window in the catalog, in minutes after midnight UTC.
OFF_PEAK_MINUTE: Final = 16 * 60 + 30


def _date_ns(year: int, month: int, day: int) -> int:
    return int(datetime(year, month, day, tzinfo=UTC).timestamp()) * NS_PER_S


# Catalog lookup dates. They are fixed so that runs are reproducible.
PRICES_AT_NS: Final = _date_ns(2026, 9, 2)
OPENAI_BEFORE_NS: Final = _date_ns(2026, 7, 29)


@dataclass(frozen=True, slots=True)
class Offer:
    """A model that a provider sells, with a weight that sets its share of a trace's requests.

    `provider` is the demo's name and `model` the catalog's. `has_hours` if the price depends on the
    time of day.
    """

    provider: str
    model: str
    trace: Trace
    share: int
    has_hours: bool = False


@dataclass(frozen=True, slots=True)
class PriceList:
    """The price catalog and dates from which a provider's prices are taken.

    Attributes:
        provider: The provider's name in the demo.
        bundled: The catalog to use.
        book_provider: The provider's name in the catalog.
        dates_ns: One catalog lookup date per rate card. A second card takes effect at noon.
        has_moved_windows: Whether the time-of-day windows are shifted into the run.
    """

    provider: str
    bundled: Bundled
    book_provider: str
    dates_ns: tuple[int, ...] = (PRICES_AT_NS,)
    has_moved_windows: bool = False


OFFERS: Final = (
    Offer("openai", "gpt-5-mini", Trace.AZURE, share=30),
    Offer("openai", "gpt-5.6-terra", Trace.AZURE, share=20),
    Offer("anthropic", "claude-sonnet-5", Trace.AZURE, share=15),
    Offer("deepseek", "deepseek-chat", Trace.AZURE, share=20, has_hours=True),
    # The per-token price is a fraction of a nano-USD, which exercises rounding.
    Offer("deepseek", "deepseek-v3.2", Trace.AZURE, share=5),
    Offer("mistral", "mistral/mistral-medium-latest", Trace.AZURE, share=10),
    Offer("moonshot", "kimi-k2-0711-preview", Trace.MOONCAKE, share=100),
)
PRICE_LISTS: Final = (
    PriceList("openai", Bundled.GENAI, "openai", (OPENAI_BEFORE_NS, PRICES_AT_NS)),
    PriceList("anthropic", Bundled.GENAI, "anthropic"),
    PriceList("deepseek", Bundled.GENAI, "deepseek", has_moved_windows=True),
    PriceList("mistral", Bundled.LITELLM, "mistral"),
    PriceList("moonshot", Bundled.GENAI, "moonshotai"),
)
# The second catalog, whose different prices are the basis of the disputes.
OTHER_BOOK: Final = Bundled.LITELLM


class Catalogs:
    """Loads the bundled price catalogs and caches the rate cards built from them."""

    def __init__(self) -> None:
        """Loads the price catalogs without corrections, so that they disagree on some prices. Takes
        about 0.5 s.
        """
        policy = ImportPolicy(as_written=True)
        self._books: dict[Bundled, PriceCatalog] = {
            each: bundled_book(each, policy) for each in Bundled
        }
        self._cards: dict[tuple[PriceList, int], Card] = {}
        self._changes: dict[Offer, tuple[tuple[Card, int], ...]] = {}

    def card(self, of: PriceList, at_ns: int) -> Card:
        key = (of, at_ns)
        if key not in self._cards:
            self._cards[key] = self._books[of.bundled].card(of.book_provider, at_ns)
        return self._cards[key]

    def changes(self, offer: Offer) -> tuple[tuple[Card, int], ...]:
        """Returns a `(rate card, minute of day)` pair for each time at which a price of the offered
        model takes effect.
        """
        if offer not in self._changes:
            of = price_list(offer.provider)
            cards = [self.card(of, date_ns) for date_ns in of.dates_ns]
            self._changes[offer] = tuple(
                (card, minute)
                for card in cards
                for minute in {line.window.start_minute for line in card.lines_of(offer.model)}
            )
        return self._changes[offer]

    def other_card(self, provider: str) -> Card:
        """Returns a provider's rate card from the alternative price catalog, which the demo uses to
        dispute charges.
        """
        return self._books[OTHER_BOOK].card(provider, PRICES_AT_NS)


def price_list(provider: str) -> PriceList:
    return next(each for each in PRICE_LISTS if each.provider == provider)


def provider_models(provider: str) -> list[str]:
    return [offer.model for offer in OFFERS if offer.provider == provider]


def shift_windows(card: Card, minutes: int) -> Card:
    """Returns a copy of the card with its time-of-day windows shifted by `minutes`."""
    return replace(card, lines=tuple(_shift_line(line, minutes) for line in card.lines))


def _shift_line(line: PriceLine, minutes: int) -> PriceLine:
    if line.window == ALWAYS:
        return line
    window = line.window
    start = (window.start_minute + minutes) % MINUTES_PER_DAY
    end = (window.end_minute + minutes - 1) % MINUTES_PER_DAY + 1
    return replace(line, window=Window(start, end, window.weekdays))
