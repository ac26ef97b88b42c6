"""Reads a column of amounts in whole units, because a spreadsheet saves `100.00` as `100`."""

import re
from collections.abc import Sequence
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.texts.amounts import parse_amount
from tallystick_cli.support.amount_files.cells import FileUnit, quote
from tallystick_cli.support.amount_files.units import other_unit_error

_MAYBE_THOUSANDS: Final = re.compile(r"\D*[1-9][0-9]{0,2}\.[0-9]{3}\D*")
_DECIMAL_POINT: Final = re.compile(r"\D*(0\.[0-9]+|[0-9,]+\.([0-9]{1,2}|[0-9]{4,}))\D*")
_DECIMAL_COMMA: Final = re.compile(r"\D*[0-9. ]*,[0-9]+\D*")
# How `parse_amount` starts the advice that suits only a command's arguments.
_ADVICE_FOR_ARGUMENTS: Final = ("Write it", "Register", "Use a positive")


class AmountReader:
    """Parses one of the `cells` at a time. `advice` says how to write an amount."""

    def __init__(self, cells: Sequence[str], delimiter: str, unit: FileUnit, advice: str) -> None:
        self._unit, self._advice = unit, advice
        self._exponents = {**unit.book.exponents, unit.symbol: unit.exponent}
        self._point_may_group = any(map(_DECIMAL_COMMA.fullmatch, cells)) or (
            delimiter != "," and not any(map(_DECIMAL_POINT.fullmatch, cells))
        )

    def read(self, text: str) -> int:
        """Returns minor units, or raises `InvalidArgument` if the text is invalid or ambiguous."""
        symbol = self._unit.symbol
        if self._point_may_group and _MAYBE_THOUSANDS.fullmatch(text):
            raise InvalidArgument(
                f"{quote(text)} is ambiguous: its point may separate thousands.",
                advice="Omit thousands separators. If these are decimals, add a fourth one.",
            )
        try:
            parsed = parse_amount(text, self._exponents, unit=symbol, example=symbol)
        except InvalidArgument as error:
            if error.advice.startswith(_ADVICE_FOR_ARGUMENTS):
                error.advice = self._advice
            raise
        if parsed.symbol != symbol:
            raise other_unit_error(parsed.symbol, self._unit)
        return parsed.steps
