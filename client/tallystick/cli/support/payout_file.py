"""Reads a payout file: a table with a key, a payee and an amount in each row.

Amounts are in whole units, because a spreadsheet saves `100.00` as `100`. Whatever could be read in
two ways is an error that names its line.
"""

import csv
import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tallystick import limits
from tallystick.building.references import reference_number
from tallystick.cli.support.address_book import AddressBook
from tallystick.cli.support.payout_keys import key_problem
from tallystick.cli.support.session import UnitFormat
from tallystick.errors import InvalidArgument
from tallystick.prices.table_units import title_units
from tallystick.texts.amounts import format_amount, parse_amount
from tallystick.texts.csv_tables import CsvTable, read_csv
from tallystick.texts.text_files import read_text
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.ids import AccountId

# Each column's headings, in lower case and without spaces or punctuation. `id` and `reference` are
# not keys, because they often stay the same from one payout to the next.
_HEADINGS: Final = {
    "key": "(idempotency)?key|幂等键",
    "payee": "(payee|recipient|credit)(account)?|to(account)?|收款(人|方|账户)",
    "amount": "amount|金额",
    "unit": "unit|(payment|amount)?currency(code)?|ccy|curr?|währung|币种|货币|单位",
    "payer": "(payer|debit)(account)?|from(account)?|付款(人|方|账户)",
}
_REQUIRED: Final = ("key", "payee", "amount")
_AMOUNT_AND_REMARK: Final = re.compile(
    r"(?:amount|金额)[\s_(\[:,/*-]*(?:in\b[\s_]*)?(.*?)[\s)\]:*]*", re.IGNORECASE
)
_SCALE: Final = re.compile(
    r"\b(cents?|minor|nano|micro|milli|thousands?|millions?|tausend)\b|'000|[千万]元|单位.?分",
    re.IGNORECASE,
)
_TOTAL: Final = re.compile(r"((grand )?totals?|sum|summe|gesamt|合计|总计)?:?", re.IGNORECASE)
_MAYBE_THOUSANDS: Final = re.compile(r"\D*[1-9][0-9]{0,2}\.[0-9]{3}\D*")
_DECIMAL_POINT: Final = re.compile(r"\D*(0\.[0-9]+|[0-9,]+\.([0-9]{1,2}|[0-9]{4,}))\D*")
_DECIMAL_COMMA: Final = re.compile(r"\D*[0-9. ]*,[0-9]+\D*")
# What an unquoted comma leaves of 12,50 or 1,500.00 or 1.500,00, in the amount's cell and the next.
_BEFORE_COMMA: Final = re.compile(r"\D*[0-9]+([. ][0-9]{3})*")
_AFTER_COMMA: Final = re.compile(
    r"([0-9]{1,9}|[0-9]{3}\.[0-9]+)(\s?([A-Za-z]{3,4}|[$€£¥￥]|美?元))?"
)
_SHOWN_CHARACTERS: Final = 60


@dataclass(frozen=True, slots=True)
class Payer:
    """The account that pays, and the address book that names the payees."""

    account: AccountId
    unit: UnitFormat
    book: AddressBook

    def format(self, amount: int) -> str:
        return format_amount(amount, self.unit.symbol, self.unit.exponent)


@dataclass(frozen=True, slots=True)
class PayoutRow:
    """One payment. `amount` is in minor units."""

    line: int
    key: str
    payee: str
    account: AccountId
    amount: int


@dataclass(slots=True)
class PayoutFile:
    """A file's valid rows, and by line number its problems and its keys that could change."""

    rows: list[PayoutRow] = field(default_factory=list)
    problems: dict[int, str] = field(default_factory=dict)
    unstable_keys: dict[int, str] = field(default_factory=dict)


def read_payout(path: Path, payer: Payer) -> PayoutFile:
    """Reads a payout file, and checks every row.

    Raises:
        InvalidArgument: The file cannot be read, or has no valid header or no rows.
    """
    text = read_text(path, max_bytes=limits.MAX_PAYOUT_BYTES, error_type=InvalidArgument)
    try:
        table = read_csv(text, lambda heading: _column_name(heading) in _REQUIRED)
        if table is None:
            raise _no_header_error(path, payer)
        columns = _find_columns(table, payer)
        _check_titles(table, columns, payer)
        rows = [(line, [cell.strip() for cell in cells]) for line, cells in table.rows]
    except SavedTextError as error:
        raise InvalidArgument(f"{path}, {error}.", advice="Nothing was paid.") from error
    if not rows:
        raise InvalidArgument(f"{path} has no rows below its header.", advice="Nothing was paid.")
    return _RowReader(table, columns, payer).read(rows)


def _no_header_error(path: Path, payer: Payer) -> InvalidArgument:
    symbol, exponent = payer.unit.symbol, payer.unit.exponent
    return InvalidArgument(
        f"{path} has no header with the columns key, payee and amount. Nothing was paid.",
        advice=f"Start the file with the line key,payee,amount. Amounts are in {symbol}, not in "
        f"minor units. If the file was made for a program that reads minor units, convert its "
        f"amounts and keep its keys: {10**exponent} minor units are {payer.format(10**exponent)}.",
    )


def _column_name(heading: str) -> str:
    """Returns the column that a heading names, or "" for any other heading."""
    text = unicodedata.normalize("NFKC", heading).strip()
    word = re.sub(r"[\W_]", "", text.lower())
    names = (name for name, pattern in _HEADINGS.items() if re.fullmatch(pattern, word))
    has_remark = re.match(r"(amount|金额)[\W_]", text, re.IGNORECASE) and re.search(r"\D$", text)
    return next(names, "amount" if has_remark else "")


def _find_columns(table: CsvTable, payer: Payer) -> dict[str, int]:
    line = len(table.titles) + 1
    columns: dict[str, int] = {}
    for index, heading in enumerate(table.header):
        name = _column_name(heading)
        if name and columns.setdefault(name, index) != index:
            first = table.header[columns[name]]
            raise SavedTextError(
                f"both {first!r} and {heading!r} could be the {name}; rename one of them", line
            )
    if missing := [name for name in _REQUIRED if name not in columns]:
        raise SavedTextError(
            f"the header has no column {' or '.join(missing)}; it needs key, payee and amount, "
            "where key is a unique name for each payment, such as salary-2031-04-anna",
            line,
        )
    heading = unicodedata.normalize("NFKC", table.header[columns["amount"]]).strip()
    remark = _AMOUNT_AND_REMARK.fullmatch(heading)
    if not _means_unit(remark[1] if remark else heading, payer.unit.symbol):
        raise SavedTextError(
            f"the heading {heading!r} may mean another unit than {payer.unit.symbol}; give the "
            f"amounts in {payer.unit.symbol}, under the heading amount",
            line,
        )
    return columns


def _means_unit(remark: str, symbol: str) -> bool:
    """Whether a heading's remark is empty, or the unit's symbol or currency sign."""
    is_sign = len(remark) == 1 and any(symbol in each for each in title_units(remark).currencies)
    return is_sign or remark.upper() in {"", symbol}


def _check_titles(table: CsvTable, columns: dict[str, int], payer: Payer) -> None:
    """Raises `SavedTextError` if a line above the header is a payment, or names another unit."""
    symbol = payer.unit.symbol
    for line, title in enumerate(table.titles, 1):
        cells = next(csv.reader([title], delimiter=table.delimiter), [])
        if all("".join(cells[columns[name] :][:1]).strip() for name in _REQUIRED):
            raise SavedTextError(
                "a row is above the header, as after sorting; move the header to the top", line
            )
        units = {word for word in re.findall(r"\w+", title) if word in payer.book.units}
        currencies = title_units(title).currencies | {(each,) for each in units}
        if _SCALE.search(title) or any(symbol not in each for each in currencies):
            raise SavedTextError(
                f"the title may mean another unit than {symbol}; give the amounts in {symbol}, "
                "and delete the title",
                line,
            )


def quote(cell: str) -> str:
    """Quotes a cell for a message, and shortens it if it is long."""
    return repr(cell if len(cell) <= _SHOWN_CHARACTERS else f"{cell[:_SHOWN_CHARACTERS]}…")


class _RowReader:
    """Converts the cells of a table's rows to payments."""

    def __init__(self, table: CsvTable, columns: dict[str, int], payer: Payer) -> None:
        self._table, self._columns, self._payer = table, columns, payer
        self._exponents = {**payer.book.exponents, payer.unit.symbol: payer.unit.exponent}
        self._file = PayoutFile()
        self._lines_of_keys: dict[int, int] = {}
        self._point_may_group = False

    def read(self, rows: Sequence[tuple[int, list[str]]]) -> PayoutFile:
        amounts = [self._cell(cells, "amount") for _, cells in rows]
        self._point_may_group = any(map(_DECIMAL_COMMA.fullmatch, amounts)) or (
            self._table.delimiter != "," and not any(map(_DECIMAL_POINT.fullmatch, amounts))
        )
        totals = []
        for line, cells in rows:
            try:
                if self._is_total(cells):
                    totals.append((line, self._amount(cells)))
                else:
                    self._file.rows.append(self._payment(line, cells))
            except InvalidArgument as error:
                is_generic = error.advice == error.default_advice
                self._file.problems[line] = f"{error.details} {'' if is_generic else error.advice}"
        if not self._file.problems:
            self._check_totals(totals)
        return self._file

    def _cell(self, cells: Sequence[str], name: str) -> str:
        index = self._columns.get(name, len(cells))
        return cells[index] if index < len(cells) else ""

    def _is_total(self, cells: Sequence[str]) -> bool:
        key, payee = self._cell(cells, "key"), self._cell(cells, "payee")
        is_label = _TOTAL.fullmatch(key) and _TOTAL.fullmatch(payee)
        return bool(is_label and self._cell(cells, "amount")) and (
            payee not in self._payer.book.accounts
        )

    def _check_totals(self, totals: Sequence[tuple[int, int]]) -> None:
        total = sum(row.amount for row in self._file.rows)
        for line, amount in totals:
            if amount != total:
                self._file.problems[line] = (
                    f"It has no payee, and {self._payer.format(amount)} is not the total of "
                    f"{self._payer.format(total)}. Complete the row, or delete it."
                )

    def _payment(self, line: int, cells: Sequence[str]) -> PayoutRow:
        self._check_cell_count(cells)
        for name in _REQUIRED:
            if not self._cell(cells, name):
                raise InvalidArgument(f"It has no {name}.", advice="Complete or delete the row.")
        key, payee = self._cell(cells, "key"), self._cell(cells, "payee")
        self._check_key(line, key)
        amount = self._amount(cells)
        if not amount:
            raise InvalidArgument("The amount is zero.", advice="Delete the row.")
        payer = self._cell(cells, "payer")
        if payer and self._payer.book.account(payer) != self._payer.account:
            raise InvalidArgument(
                f"Its payer is {quote(payer)}.", advice="Use one file for each paying account."
            )
        return PayoutRow(line, key, payee, self._account(payee), amount)

    def _check_cell_count(self, cells: Sequence[str]) -> None:
        """Raises `InvalidArgument` if a delimiter may have split a cell, as in `12,50`."""
        header, after_amount = self._table.header, self._columns["amount"] + 1
        is_split = (
            after_amount < min(len(cells), len(header))
            and not header[after_amount].strip()
            and cells[after_amount][:1].isdecimal()
        )
        if is_split or any(cells[len(header) :]):
            raise InvalidArgument(
                "It has more cells than there are headings.",
                advice=f"Put quotation marks around a cell with {self._table.delimiter!r}.",
            )
        amount, following = self._cell(cells, "amount"), "".join(cells[after_amount:][:1])
        may_be_surplus = len(cells) > len(header) or after_amount not in self._columns.values()
        may_be_one_number = _BEFORE_COMMA.fullmatch(amount) and _AFTER_COMMA.fullmatch(following)
        if self._table.delimiter == "," and may_be_surplus and may_be_one_number:
            raise InvalidArgument(
                f"The amount could be {quote(amount)} or {quote(f'{amount},{following}')}.",
                advice="Write it without a comma. If these are two cells, make the amount the "
                "last column.",
            )

    def _check_key(self, line: int, key: str) -> None:
        if problem := key_problem(key):
            self._file.unstable_keys[line] = key
            raise InvalidArgument(f"The key {quote(key)} {problem}.")
        first = self._lines_of_keys.setdefault(reference_number(key), line)
        if first != line:
            raise InvalidArgument(
                f"Line {first} has the key {quote(key)} too.",
                advice="Delete a repeated row, or give a second payment a key of its own.",
            )

    def _amount(self, cells: Sequence[str]) -> int:
        text, symbol = self._cell(cells, "amount"), self._payer.unit.symbol
        if self._point_may_group and _MAYBE_THOUSANDS.fullmatch(text):
            raise InvalidArgument(
                f"{quote(text)} is ambiguous: its point may separate thousands.",
                advice="Omit thousands separators. If these are decimals, add a fourth one.",
            )
        try:
            parsed = parse_amount(text, self._exponents, unit=symbol, example=symbol)
        except InvalidArgument as error:
            if "minor units" in error.advice or "command" in error.advice:  # advice for arguments
                error.advice = f"Write a positive amount in {symbol}, such as 12.50."
            raise
        for unit in (parsed.symbol, self._cell(cells, "unit") or symbol):
            if unit.upper() != symbol:
                raise InvalidArgument(
                    f"The amount is in {quote(unit)}, but the paying account holds {symbol}.",
                    advice="Use one file for each unit.",
                )
        return parsed.steps

    def _account(self, payee: str) -> AccountId:
        book, symbol = self._payer.book, self._payer.unit.symbol
        account, entry = book.account(payee), book.accounts.get(payee)
        if account == self._payer.account:
            raise InvalidArgument(
                f"{quote(payee)} is the paying account.", advice="Delete the row."
            )
        if entry is not None and entry.unit in book.units and entry.unit != symbol:
            raise InvalidArgument(
                f"{quote(payee)} holds {entry.unit}, not {symbol}.",
                advice=f"Name the payee's account in {symbol}.",
            )
        return account
