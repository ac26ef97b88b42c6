"""Finds the models that have no price, and those whose new prices wait for a rate card."""

from collections.abc import AsyncIterator

from tallystick import InvalidArgument, Unpriced
from tallystick.texts.timestamps import format_instant
from tallystick_gateway import limits
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.routing.catalog import Catalog, Upstream
from tallystick_ledger.ids import NS_PER_S


async def card_problems(catalog: Catalog) -> AsyncIterator[Problem]:
    for name, model in catalog.models.items():
        selling = [each for each in model.upstreams if each.provider.is_selling]
        for problem in filter(None, map(_wait_for_card, selling)):
            yield problem
        unpriced = [each for each in selling if not await _has_price(each)]
        if unpriced and unpriced == selling:  # one upstream with a price is enough to sell a model
            yield ProblemKind.NO_PRICE.of(model=name)


def _wait_for_card(upstream: Upstream) -> Problem | None:
    """Describes a route with length bands whose prices are not on a card that is in effect.

    Only such a route depends on its card, because quotes have no bands. Returns None for any other
    route, and while the gateway may be about to publish the card.
    """
    prices, quotes = upstream.prices, upstream.provider.quotes
    if not (prices and quotes and prices.has_bands) or quotes.card_pricing(prices):
        return None
    has_card = upstream.published_pricing() is not None  # a card with the previous prices
    if starts_ns := quotes.card_starts_ns(prices):
        kind = ProblemKind.PRICES_PENDING if has_card else ProblemKind.FIRST_CARD_PENDING
        return kind.of(model=upstream.model, time=format_instant(starts_ns))
    is_overdue = quotes.now_ns() > quotes.changed_at_ns + limits.CARD_OVERDUE_S * NS_PER_S
    # If several routes share a model, the gateway publishes the prices of only one. For a route
    # with other prices, waiting would not help.
    if quotes.is_published_route(prices) and not is_overdue:
        return None
    kind = ProblemKind.PRICES_NOT_PUBLISHED if has_card else ProblemKind.BANDS_WITHOUT_CARD
    return kind.of(model=upstream.model)


async def _has_price(upstream: Upstream) -> bool:
    """Whether a route has its own prices, or its provider's card can price a minimal call."""
    try:
        if upstream.prices is None:
            pricing = await upstream.provider.cards.pricing(upstream.sold_as)
            # This raises if a price is missing. An embedding model has no output to price.
            pricing.maximum(1, min(1, upstream.route.max_output))
    except (Unpriced, InvalidArgument):
        return False
    return True
