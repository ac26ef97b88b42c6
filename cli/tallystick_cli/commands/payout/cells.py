"""Classifies single cells of a payout file: numbers, accounts and currencies."""

import re
import unicodedata
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from tallystick.statements.exports.finops_focus_export import CURRENCIES
from tallystick.texts.amounts import format_amount
from tallystick.texts.hexadecimal import digits_of
from tallystick.texts.table_units import NOT_WHOLE, label_units
from tallystick_cli.support.address_book import AddressBook
from tallystick_cli.support.session import UnitFormat
from tallystick_ledger.ids import AccountId

NUMBER: Final = re.compile(r"([A-Z]{3,4} )?[0-9][0-9.,' ]*([A-Z]{3,4})?")

_COINS: Final = frozenset({"BTC", "XBT", "ETH", "SOL", "XLM", "XRP", "DAI", "EURC", "PYUSD"})
# Codes that are more often a word, a name or a country.
_HOMONYMS: Final = frozenset({"ALL", "AMD", "BOB", "CHE", "CUP", "TOP", "XXX"})
_ACCOUNT: Final = re.compile(r"[0-9a-fA-F]{32}|[A-Za-z][\w.-]*\.[A-Za-z]{3,4}")
# The bytes of 元 in GBK are valid UTF-8 too, so a file with no other Chinese text reads as UTF-8.
_MISREAD_YUAN: Final = "元".encode("gbk").decode()
_MAX_CURRENCY_CHARACTERS: Final = 30
_SHOWN_CHARACTERS: Final = 60


@dataclass(frozen=True, slots=True)
class Payer:
    """The account that pays, and the address book that names the payees.

    `ledger_has_unit` says whether a symbol that the address book lacks is a unit of the ledger.
    """

    account: AccountId
    unit: UnitFormat
    book: AddressBook
    ledger_has_unit: Callable[[str], bool] = lambda _: False

    def format(self, amount: int) -> str:
        return format_amount(amount, self.unit.symbol, self.unit.exponent)

    def may_be_account(self, cell: str) -> bool:
        """Whether a cell is in the address book, or looks like an ID or like `carol.usd`."""
        return cell in self.book.accounts or bool(
            _ACCOUNT.fullmatch(cell) or _ACCOUNT.fullmatch(digits_of(cell))
        )

    def units_in(self, cell: str) -> frozenset[str]:
        """Returns the symbols that a cell can stand for, if it is only the name of a unit."""
        if cell.upper() == self.unit.symbol or cell in self.book.units:
            return frozenset({cell.upper()})
        return currencies_in(cell)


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
