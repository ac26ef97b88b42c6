"""Prices for a quantity of the seller's choice, such as 3.17 USD for 3,600 `gpu_second`.

The ledger stores a price per million, in whole minor units. That price *expresses* a rate if it is
exactly the rate, or if the ledger charges exactly the rate's amount for the rate's quantity.

A rate card has no field for the quantity. It gets a further line instead, whose meter is called
`gpu_second per 3600`, and which is SAME_AS `gpu_second`. That line changes no charge.
"""

from dataclasses import dataclass
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.prices.json_numbers import power_of_ten
from tallystick.prices.limits import PRICE_UNITS
from tallystick.texts.amounts import format_amount

# A rate's amount has the precision of one item at a catalog's price.
RATE_EXPONENT: Final = 15
_PRICE_UNITS_EXPONENT: Final = 6
_MAX_QUANTITY_DIGITS: Final = 20


@dataclass(frozen=True, slots=True)
class Rate:
    """What `quantity` of a meter costs, in 10**-15 of the currency unit."""

    amount: int
    quantity: int

    def per_million(self, exponent: int, symbol: str) -> int:
        """Returns the price per million in minor units with `exponent` decimals.

        Raises:
            InvalidArgument: No such price expresses the rate. The advice has the nearest rates.
        """
        # Both are in 10**-15 of a minor unit.
        wanted, one = self.amount * power_of_ten(exponent), power_of_ten(RATE_EXPONENT)
        below, rest = divmod(wanted * PRICE_UNITS, one * self.quantity)
        nearest = below + (2 * rest >= one * self.quantity)
        if not rest or _charge(nearest, self.quantity) * one == wanted:
            return nearest
        amounts = [_amount(x, self.quantity, symbol, exponent) for x in (below, below + 1) if x]
        raise InvalidArgument(
            f"A rate card cannot charge exactly {self.format(symbol)}.",
            advice=f"Write {' or '.join(amounts)}, or count the meter in larger steps.",
        )

    def format(self, symbol: str) -> str:
        return f"{format_amount(self.amount, symbol, RATE_EXPONENT)} for {self.quantity:,}"


def format_price(price: int, quantity: int, symbol: str, exponent: int) -> str:
    """Formats a price per million as the rate that it expresses, such as `3.17 USD for 3,600`."""
    return f"{_amount(price, quantity, symbol, exponent)} for {quantity:,}"


def _amount(price: int, quantity: int, symbol: str, exponent: int) -> str:
    """Returns the amount for `quantity` from which `Rate.per_million` gives `price`."""
    charge = _charge(price, quantity)
    if (2 * charge * PRICE_UNITS + quantity) // (2 * quantity) == price:
        return format_amount(charge, symbol, exponent)
    return format_amount(price * quantity, symbol, exponent + _PRICE_UNITS_EXPONENT)


def _charge(price: int, quantity: int) -> int:
    return (price * quantity + PRICE_UNITS // 2) // PRICE_UNITS


def marker_name(meter: str, quantity: int) -> str:
    return f"{meter} per {quantity}"


def marked_quantity(name: str, meter: str) -> int | None:
    """Returns the quantity if `name` is a `marker_name` of the meter, or else None."""
    digits = name.removeprefix(f"{meter} per ")
    is_number = digits.isascii() and digits.isdigit() and len(digits) <= _MAX_QUANTITY_DIGITS
    return (int(digits) or None) if is_number and digits != name else None
