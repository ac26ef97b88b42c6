"""Parses JSON numbers exactly, without converting them to floats.

`1.5e-08` USD per token is exactly 15,000,000 nano-USD per million tokens, but floating-point
arithmetic gives 15,000,000.000000002 or 14,999,999.999999998, depending on the order of operations.
Each JSON number is therefore kept as text, split into an integer and a power of ten, and scaled by
shifting the decimal point. A result that is not an integer is *inexact*, and the importer's policy
decides how to handle it.

`repair` handles two causes of prices with 16 or 17 significant digits. *Noise* is a short decimal
that passed through a float (`5.0000000000000004e-08`); rounding to the 15 digits that a double
preserves recovers it. A *quotient* results from currency conversion (`1.142857142857143e-07`), and
is rounded to the nearest nano-unit per million.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final

from tallystick.prices.errors import BookUnreadable
from tallystick.prices.limits import MAX_EXPONENT, MAX_LITERAL_CHARACTERS
from tallystick_ledger.config import toml_json_parsing
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.errors import SavedTextError

_NUMBER: Final = re.compile(r"(-?)([0-9]+)(?:\.([0-9]+))?(?:[eE]([+-]?[0-9]+))?")
# Decimal digits that a double always preserves (DBL_DIG).
_DOUBLE_DIGITS: Final = 15

Json = str | int | bool | None | list["Json"] | Mapping[str, "Json"]


class Literal(str):
    """The source text of a JSON number that has a fraction or an exponent."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Exact:
    """An exact decimal number: `digits` times 10 to the power of `exponent`.

    `digits` carries the sign and has no trailing zeros.
    """

    digits: int
    exponent: int

    def scaled(self, power: int) -> int | None:
        """Returns the number times 10**power, or None if that is not an integer."""
        shift = self.exponent + power
        if shift >= 0:
            return self.digits * power_of_ten(shift)
        whole, rest = divmod(self.digits, power_of_ten(-shift))
        return None if rest else whole

    def scaled_half_up(self, power: int) -> int:
        shift = self.exponent + power
        if shift >= 0:
            return self.digits * power_of_ten(shift)
        divisor = power_of_ten(-shift)
        return (2 * self.digits + divisor) // (2 * divisor)

    def to_digits(self, count: int) -> "Exact":
        """Rounds a non-negative number half up to `count` significant digits."""
        surplus = len(str(self.digits)) - count
        if surplus <= 0:
            return self
        divisor = power_of_ten(surplus)
        return _normalize((2 * self.digits + divisor) // (2 * divisor), self.exponent + surplus)


class Repair(Enum):
    """The kind of rounding that was applied to an inexact price."""

    NOISE = "a short decimal that went through a float"
    QUOTIENT = "a quotient of currencies, rounded to the nearest nano-unit per million"


def parse_number(value: Json) -> Exact | None:
    """Parses a JSON number exactly. Returns None if it is invalid or out of range."""
    if isinstance(value, bool) or not isinstance(value, int | Literal):
        return None
    text = str(value)
    match = _NUMBER.fullmatch(text) if len(text) <= MAX_LITERAL_CHARACTERS else None
    if match is None:
        return None
    sign, whole, fraction, exponent = match[1], match[2], match[3] or "", int(match[4] or "0")
    if abs(exponent) > MAX_EXPONENT:
        return None
    digits = int(whole + fraction)
    return _normalize(-digits if sign else digits, exponent - len(fraction))


def repair(number: Exact, power: int) -> tuple[int, Repair]:
    """Rounds an inexact price, and returns it with the kind of rounding applied."""
    short = number.to_digits(_DOUBLE_DIGITS).scaled(power)
    if short is not None:
        return short, Repair.NOISE
    return number.scaled_half_up(power), Repair.QUOTIENT


def parse_json(data: bytes) -> Json:
    """Parses JSON, keeping non-integer numbers as `Literal` text.

    Raises:
        BookUnreadable: The JSON is invalid, or contains NaN, Infinity or a duplicate key.
    """
    try:
        parsed: Json = toml_json_parsing.parse_json(decode_text(data), parse_float=Literal)
    except SavedTextError as error:
        raise BookUnreadable(f"Failed to parse the price catalog: {error}.") from error
    return parsed


def power_of_ten(exponent: int) -> int:
    """Returns 10**exponent as an integer. `exponent` must not be negative."""
    return int("1" + "0" * exponent)


def _normalize(digits: int, exponent: int) -> Exact:
    if not digits:
        return Exact(0, 0)
    while digits % 10 == 0:
        digits //= 10
        exponent += 1
    return Exact(digits, exponent)
