"""Exact charge calculation, with a single rounding step.

Each meter's count times its price is an integer number of *micro-nano* units (millionths of a
nano-unit). These are summed exactly, in 256 bits where the width is fixed, and divided by a million
once, rounding half up. The result therefore does not depend on the number or order of meters. The
unrounded value is available as a fraction.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from fractions import Fraction

from tallystick.errors import InvalidArgument
from tallystick.prices.json_numbers import power_of_ten
from tallystick.prices.limits import MAX_UNIT_EXPONENT, PRICE_UNITS
from tallystick.prices.meters import Group, Meter
from tallystick.prices.price_lines import PriceLine


@dataclass(frozen=True, slots=True)
class Part:
    """One meter's contribution to a charge.

    Attributes:
        meter: The meter that was used.
        count: The quantity used.
        line: The price line that covers the meter.
        priced_by: The line that supplies the price: `line`, or its SAME_AS target.
    """

    meter: Meter
    count: int
    line: PriceLine
    priced_by: PriceLine

    @property
    def billed(self) -> int:
        """The billed quantity: the quantity used, or the price line's minimum quantity if that is
        higher.
        """
        return max(self.count, self.priced_by.at_least)

    @property
    def micro_nano(self) -> int:
        """The exact cost, in millionths of a nano-unit (10**-15 of the currency unit)."""
        return self.billed * self.priced_by.price

    def as_json(self) -> dict[str, str]:
        """Returns the part as JSON data, with numbers as strings.

        `billed` is included only if it exceeds the count.
        """
        said = {
            "meter": self.meter.label,
            "count": str(self.count),
            "nano_per_million": str(self.priced_by.price),
            "priced_by": self.priced_by.meter.label,
        }
        return said if self.billed == self.count else said | {"billed": str(self.billed)}


@dataclass(frozen=True, slots=True)
class Charge:
    """The cost of a usage, itemised by meter.

    Attributes:
        unit: The currency or other unit, such as USD.
        card: The digest of the rate card version that was applied.
        parts: One part per meter used, in meter order.
    """

    unit: str
    card: bytes
    parts: tuple[Part, ...]

    @property
    def micro_nano(self) -> int:
        """The exact total, in millionths of a nano-unit (10**-15 of the currency unit)."""
        return sum(part.micro_nano for part in self.parts)

    @property
    def exact(self) -> Fraction:
        """The exact total in nano-units (billionths of the currency unit), before rounding."""
        return Fraction(self.micro_nano, PRICE_UNITS)

    @property
    def amount_nano(self) -> int:
        """The total in nano-units (billionths of the currency unit), rounded half up."""
        return self.amount(9)

    def amount(self, exponent: int) -> int:
        """Returns the total in minor units with `exponent` decimals, rounded half up.

        The exponent is 9 for money and 0 for standard tokens.

        Raises:
            InvalidArgument: The exponent is out of range.
        """
        if type(exponent) is not int or not 0 <= exponent <= MAX_UNIT_EXPONENT:
            raise InvalidArgument(
                f"Invalid unit exponent: {exponent!r}.",
                advice="Expected an integer from 0 to 18. Money uses 9.",
            )
        return round_half_up(self.micro_nano * power_of_ten(exponent), power_of_ten(15))

    def as_json(self) -> dict[str, object]:
        """Returns the charge as JSON data, with numbers as strings."""
        return {
            "unit": self.unit,
            "card": self.card.hex(),
            "amount_nano": str(self.amount_nano),
            "exact_micro_nano": str(self.micro_nano),
            "parts": [part.as_json() for part in self.parts],
        }

    def exact_of(self, groups: Iterable[Group]) -> Fraction:
        """Returns the exact cost of the meters in `groups`, in billionths of the currency unit."""
        wanted = frozenset(groups)
        total = sum(part.micro_nano for part in self.parts if part.meter.group in wanted)
        return Fraction(total, PRICE_UNITS)


def round_half_up(dividend: int, divisor: int) -> int:
    """Divides a non-negative integer and rounds half up."""
    return (2 * dividend + divisor) // (2 * divisor)
