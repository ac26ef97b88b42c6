"""Checked arithmetic on unsigned 128-bit amounts.

Account totals change only through `add` and `subtract`. The rules check for overflow first and
return a result code. These two functions raise, so that a missing check stops the program instead
of creating or destroying money.
"""

from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import Amount
from tallystick_ledger.limits import MAX_AMOUNT


class AmountRangeError(LedgerError):
    """An amount overflowed or became negative, which indicates a bug in a rule."""


def fits(value: int) -> bool:
    return 0 <= value <= MAX_AMOUNT


def add(first: Amount, second: Amount) -> Amount:
    """Adds two amounts, raising `AmountRangeError` on overflow."""
    return _check_range(first + second)


def subtract(first: Amount, second: Amount) -> Amount:
    """Subtracts two amounts, raising `AmountRangeError` if the result is negative."""
    return _check_range(first - second)


def _check_range(value: int) -> Amount:
    if not fits(value):
        raise AmountRangeError(f"amount out of range: {value} is not between 0 and 2**128 - 1")
    return Amount(value)
