"""Reads a payout file: a table with a key, a payee and an amount in each row.

Whatever could be read in two ways is an error that names its line.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tallystick import limits
from tallystick.building.references import reference_number
from tallystick.errors import InvalidArgument
from tallystick.texts.csv_tables import CsvTable, read_csv
from tallystick.texts.free_text import split_remarks
from tallystick.texts.text_files import read_text
from tallystick_cli.commands.payout.columns import HEADINGS, REQUIRED, find_columns
from tallystick_cli.commands.payout.keys import comment_mark, key_problem
from tallystick_cli.commands.payout.payer import Payer
from tallystick_cli.support.amount_files.amounts import AmountReader
from tallystick_cli.support.amount_files.cells import NUMBER, TOTAL, quote
from tallystick_cli.support.amount_files.columns import cell_at
from tallystick_cli.support.amount_files.problems import problem_of
from tallystick_cli.support.amount_files.text import TextCheck
from tallystick_cli.support.amount_files.units import UnitCheck
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.ids import AccountId

_NUMBERED: Final = re.compile("#[A-Z-]*[0-9]+")
_KEY_WITH_HASH: Final = re.compile(r"#\S*[0-9]\S*")
_TYPICAL_KEY: Final = re.compile(r"\S*[0-9]\S*")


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
    """A file's rows, and what is wrong with them. The dictionaries' keys are line numbers.

    Attributes:
        rows: The rows that could be read.
        problems: Why nothing may be paid.
        unstable_keys: The keys that a spreadsheet could change. Each has a problem too.
        doubts: Problems that apply unless the ledger has already paid the row as it was read.
        notices: What the user should know before paying.
    """

    rows: list[PayoutRow] = field(default_factory=list)
    problems: dict[int, str] = field(default_factory=dict)
    unstable_keys: dict[int, str] = field(default_factory=dict)
    doubts: dict[int, str] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)

    def add_look_alike(self, row: PayoutRow, paid_key: str, sequence: int | None) -> None:
        """Refuses a row that a similar key seems to have paid, unless it has another problem."""
        self.problems.setdefault(
            row.line,
            f"The key {quote(row.key)} resembles {quote(paid_key)}, with which record {sequence} "
            "paid the same amount to the same payee. If that is this payment, restore its key or "
            "delete the row. Give a further payment a key with another number.",
        )


def read_payout(path: Path, payer: Payer) -> PayoutFile:
    """Reads a payout file, and checks every row.

    Raises:
        InvalidArgument: The file cannot be read, or has no valid header or no rows.
    """
    text = read_text(path, max_bytes=limits.MAX_PAYOUT_BYTES, error_type=InvalidArgument)
    try:
        table = read_csv(
            text, lambda cells: any(HEADINGS.role_of(each) in REQUIRED for each in cells)
        )
        if table is None:
            raise _no_header_error(path, payer)
        reader = _RowReader(text, table, payer)
    except SavedTextError as error:
        raise InvalidArgument(f"{path}, {error}.", advice="Nothing was paid.") from error
    if not reader.rows:
        raise InvalidArgument(f"{path} has no rows below its header.", advice="Nothing was paid.")
    return reader.read()


def _no_header_error(path: Path, payer: Payer) -> InvalidArgument:
    symbol, exponent = payer.unit.symbol, payer.unit.exponent
    return InvalidArgument(
        f"{path} has no header with the columns key, payee and amount. Nothing was paid.",
        advice=f"Start the file with the line key,payee,amount. Amounts are in {symbol}, not in "
        f"minor units. If the file was made for a program that reads minor units, convert its "
        f"amounts and keep its keys: {10**exponent} minor units are {payer.format(10**exponent)}.",
    )


class _RowReader:
    """Converts a table's rows to payments. A parameter `row` is an index into `rows`.

    Raises:
        SavedTextError: The header, a title or the CSV syntax is invalid.
    """

    def __init__(self, text: str, table: CsvTable, payer: Payer) -> None:
        self._payer, header_line = payer, table.header_line
        symbols = {payer.unit.symbol, *payer.book.units}
        self.rows, remarks = split_remarks(table, self._has_payment, symbols)
        self._delimiter, unit = table.delimiter, payer.unit
        self._columns = find_columns(table.header, [x for _, x in self.rows], payer, header_line)
        amount, others = self._columns.amount, self._columns.others
        self._units = UnitCheck(HEADINGS, amount, others, unit, header_line)
        self._text = TextCheck(text, table, amount, others, unit, self._looks_like_payment)
        self._text.check_header()
        self._units.check_remarks(
            remarks, (x for x in range(len(self.rows)) if not self._is_total(x))
        )
        advice = f"Write a positive amount in {unit.symbol}, such as 12.50."
        self._amounts = AmountReader(amount.cells, table.delimiter, unit, advice)
        self._file = PayoutFile()
        self._lines_of_keys: dict[int, int] = {}

    def read(self) -> PayoutFile:
        totals, first_cells = [], {}
        for row, (line, cells) in enumerate(self.rows):
            try:
                self._text.check_joined_lines(line, cells)
                if self._is_total(row):
                    totals.append((line, self._amount(row)))
                else:
                    self._file.rows.append(self._payment(row))
                    first_cells[line] = cells[0].strip()
            except InvalidArgument as error:
                self._file.problems[line] = problem_of(error)
        if not self._file.problems:
            self._check_totals(totals)
        self._doubt_marked_cells({each.line: each.key for each in self._file.rows})
        if self._columns.key.index:
            self._doubt_marked_cells(first_cells)
        self._note_ignored_columns()
        return self._file

    def _has_payment(self, cells: Sequence[str]) -> bool:
        if _KEY_WITH_HASH.fullmatch(cells[0]) and any(cells[1:]):  # even with a misspelled payee
            return True
        return any(NUMBER.fullmatch(each) or self._payer.may_be_account(each) for each in cells)

    def _looks_like_payment(self, line: str) -> bool:
        """Whether a line would be a payment without its quotation marks and comment marks."""
        line = line.removeprefix(comment_mark(line).partition(self._delimiter)[0])
        cells = [each.strip() for each in line.replace('"', "").split(self._delimiter)]
        required = self._columns.key, self._columns.payee, self._columns.amount
        key, payee, amount = (cell_at(cells, each.index) for each in required)
        if key and amount and self._payer.may_be_account(payee):
            return True
        if _TYPICAL_KEY.fullmatch(key) and len(payee.split()) == 1 and NUMBER.fullmatch(amount):
            return True
        has_account = any(map(self._payer.may_be_account, cells))
        return has_account and any(map(NUMBER.fullmatch, cells)) and sum(map(bool, cells)) > 2

    def _doubt_marked_cells(self, cells: dict[int, str]) -> None:
        """Doubts the rows that look commented out. A bare # in all cells is no comment."""
        marks = {line: comment_mark(cell) for line, cell in cells.items() if cell}
        shared = "#" if "#" in marks.values() and all(marks.values()) else ""
        for line, mark in marks.items():
            # Beside empty cells, only a number such as #1042 is clearly a value.
            is_unclear = len(marks) < len(cells) and not _NUMBERED.fullmatch(cells[line])
            if mark != shared or (mark and is_unclear):
                self._file.doubts[line] = (
                    f"{quote(cells[line])} starts with a comment mark, but a payment cannot be "
                    "commented out. Delete the row, or remove the mark: a paid row is not paid "
                    "again."
                )

    def _note_ignored_columns(self) -> None:
        names = [
            quote(column.heading) if column.heading else f"column {column.index + 1}"
            for column in self._units.ignored
            if column.heading or column.values
        ]
        if names:
            self._file.notices.append(f"Ignored columns: {', '.join(names)}.")

    def _is_total(self, row: int) -> bool:
        key, payee = self._columns.key.cells[row], self._columns.payee.cells[row]
        is_label = TOTAL.fullmatch(key) and TOTAL.fullmatch(payee)
        return bool(is_label and self._columns.amount.cells[row]) and (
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

    def _payment(self, row: int) -> PayoutRow:
        columns, (line, cells) = self._columns, self.rows[row]
        self._text.check_cell_count(cells)
        for column in (columns.key, columns.payee, columns.amount):
            if not column.cells[row]:
                raise InvalidArgument(
                    f"It has no {column.role}.", advice="Complete or delete the row."
                )
        key, payee = columns.key.cells[row], columns.payee.cells[row]
        self._check_key(line, key)
        amount = self._amount(row)
        if doubt := self._text.split_amount(line, cells):
            self._file.doubts[line] = doubt
        elif not amount:
            raise InvalidArgument("The amount is zero.", advice="Delete the row.")
        for column in columns.payers:
            payer = column.cells[row]
            if payer and self._payer.book.account(payer) != self._payer.account:
                raise InvalidArgument(
                    f"Its payer is {quote(payer)}.", advice="Use one file for each paying account."
                )
        return PayoutRow(line, key, payee, self._account(payee), amount)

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

    def _amount(self, row: int) -> int:
        amount = self._amounts.read(self._columns.amount.cells[row])
        self._units.check(row)
        return amount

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
