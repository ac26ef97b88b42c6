"""Shows the prices of rate cards as their sellers wrote them."""

from collections.abc import Iterable, Sequence
from typing import Any, TypeAlias

from tallystick.prices import Meter
from tallystick.prices.rates import format_price
from tallystick.prices.time_windows import ALWAYS, Window
from tallystick.reading.price_comparison import ListedCard
from tallystick_cli.support.output import Table
from tallystick_cli.support.session import Session
from tallystick_ledger.limits import PRICE_UNITS
from tallystick_ledger.records import Flags
from tallystick_ledger.state_rows import PriceLineRow

ListedPrice: TypeAlias = tuple[ListedCard, PriceLineRow]


def listed_prices(card: ListedCard, lines: Iterable[PriceLineRow]) -> list[ListedPrice]:
    """Returns the lines that are prices, each with its card."""
    return [(card, line) for line in lines if not card.is_marker(line)]


def format_rate(opened: Session, card: ListedCard, price: int, quantity: int) -> str:
    """Formats a price per million for the seller's quantity, as in `3.17 USD for 3,600`."""
    measure = opened.unit_format(card.row.unit)
    if measure is None:
        return f"{opened.format_amount(price, card.row.unit)} for {PRICE_UNITS:,}"
    return format_price(price, quantity, measure.symbol, measure.exponent)


def price_table(opened: Session, prices: Sequence[ListedPrice]) -> Table:
    """Returns a row for each price. Unless all are per million, each states its quantity."""
    per_million = all(card.quantity(x.model, x.meter) == PRICE_UNITS for card, x in prices)
    heading = "per million>" if per_million else "price>"
    return Table(
        ("model", "meter", "tier", "region", "above>", "window", heading),
        [_cells(opened, *each, per_million=per_million) for each in prices],
    )


def _cells(
    opened: Session, card: ListedCard, line: PriceLineRow, *, per_million: bool
) -> tuple[str, ...]:
    window = Window(line.window.start_minute, line.window.end_minute, line.window.weekdays)
    if line.flags & Flags.SAME_AS:
        whose = card.text(line.same_as)
        price = "none" if whose == Meter.UNKNOWN.label else f"as {whose}"
    elif line.flags & Flags.FREE:
        price = "free"
    elif per_million:
        price = opened.format_amount(line.price, card.row.unit)
    else:
        price = format_rate(opened, card, line.price, card.quantity(line.model, line.meter))
    return (
        card.text(line.model),
        card.text(line.meter),
        card.text(line.tier),
        card.text(line.region),
        str(line.above or ""),
        "" if window == ALWAYS else str(window),
        price,
    )


def price_data(card: ListedCard, line: PriceLineRow) -> dict[str, Any]:
    """Returns a price as JSON data. `price` is always per million."""
    window = line.window
    return {
        "model": card.text(line.model),
        "meter": card.text(line.meter),
        "tier": card.text(line.tier),
        "region": card.text(line.region),
        "above": str(line.above),
        "window": [window.start_minute, window.end_minute, window.weekdays],
        "price": str(line.price),
        "written_for": str(card.quantity(line.model, line.meter)),
        "free": bool(line.flags & Flags.FREE),
        "same_as": card.text(line.same_as) if line.flags & Flags.SAME_AS else None,
    }
