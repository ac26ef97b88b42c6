"""Classifies single cells: numbers, currencies and the labels of totals."""

import re
import unicodedata
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.statements.exports.finops_focus_export import CURRENCIES
from tallystick.texts.amounts import format_amount
from tallystick.texts.table_units import NOT_WHOLE, label_units
from tallystick_cli.support.address_book import AddressBook
from tallystick_cli.support.session import Session, UnitFormat

NUMBER: Final = re.compile(r"([A-Z]{3,4} )?[0-9][0-9.,' ]*([A-Z]{3,4})?")
TOTAL: Final = re.compile(r"((grand )?totals?|sum|summe|gesamt|合计|总计)?:?", re.IGNORECASE)

_COINS: Final = frozenset({"BTC", "XBT", "ETH", "SOL", "XLM", "XRP", "DAI", "EURC", "PYUSD"})
# Codes that are more often a word, a name or a country.
_HOMONYMS: Final = frozenset({"ALL", "AMD", "BOB", "CHE", "CUP", "TOP", "XXX"})
# The bytes of 元 in GBK are valid UTF-8 too, so a file with no other Chinese text reads as UTF-8.
_MISREAD_YUAN: Final = "元".encode("gbk").decode()
_MAX_CURRENCY_CHARACTERS: Final = 30
_SHOWN_CHARACTERS: Final = 60


@dataclass(frozen=True, slots=True)
class FileUnit:
    """The unit in which a file's amounts must be.

    Attributes:
        holder: Starts the message about another unit, such as "the paying account holds".
        ledger_has_unit: Whether a symbol that the address book lacks is a unit of the ledger.
    """

    symbol: str
    exponent: int
    book: AddressBook
    holder: str
    ledger_has_unit: Callable[[str], bool] = lambda _: False

    @classmethod
    def of(cls, opened: Session, unit: UnitFormat, holder: str) -> "FileUnit":
        return cls(unit.symbol, unit.exponent, opened.book, holder, partial(_has_unit, opened))

    def format(self, amount: int) -> str:
        return format_amount(amount, self.symbol, self.exponent)

    def units_in(self, cell: str) -> frozenset[str]:
        """Returns the symbols that a cell can stand for, if it is only the name of a unit."""
        if cell.upper() == self.symbol or cell in self.book.units:
            return frozenset({cell.upper()})
        return currencies_in(cell)


def _has_unit(opened: Session, symbol: str) -> bool:
    try:
        return opened.client.units.get(symbol) is not None
    except InvalidArgument:
        return False


@lru_cache(1_000)
def currencies_in(cell: str) -> frozenset[str]:
    """Returns the codes that a cell can stand for, if it is only a currency: EUR, yuan or $."""
    if len(cell) > _MAX_CURRENCY_CHARACTERS or cell in _HOMONYMS or re.search("[0-9]", cell):
        return frozenset()
    is_code = cell.upper() in _COINS or cell.upper() in CURRENCIES
    if is_code and not cell.istitle() and cell.upper() not in _HOMONYMS:  # Ron is a name
        return frozenset({cell.upper()})
    if cell.endswith(_MISREAD_YUAN):
        cell = cell.encode().decode("gbk", "replace")
    units = label_units(cell)
    if units.currencies and units.is_only_units and not units.scales:
        if NOT_WHOLE in units.currencies:
            return frozenset(NOT_WHOLE)
        return frozenset.intersection(*map(frozenset, units.currencies))
    is_sign = len(cell) == 1 and unicodedata.category(cell) == "Sc"
    return frozenset({cell} if is_sign else ())


def quote(cell: str) -> str:
    """Quotes a cell for a message, and shortens it if it is long."""
    return repr(cell if len(cell) <= _SHOWN_CHARACTERS else f"{cell[:_SHOWN_CHARACTERS]}…")
