"""Reads a customer file: a table with an ID and a balance in each row.

Whatever could be read in two ways is an error that names its line.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tallystick import limits
from tallystick.errors import InvalidArgument
from tallystick.texts.address_book import account_name_for, require_name
from tallystick.texts.csv_tables import CsvTable, read_csv
from tallystick.texts.free_text import split_remarks
from tallystick.texts.text_files import read_text
from tallystick_cli.support.amount_files.amounts import AmountReader
from tallystick_cli.support.amount_files.cells import NUMBER, TOTAL, FileUnit, quote
from tallystick_cli.support.amount_files.columns import Column, Headings, cell_at, only
from tallystick_cli.support.amount_files.problems import problem_of
from tallystick_cli.support.amount_files.text import TextCheck
from tallystick_cli.support.amount_files.units import UnitCheck
from tallystick_ledger.errors import SavedTextError

NOTHING_IMPORTED: Final = "Nothing was imported."

_HEADINGS: Final = Headings(
    "balance",
    {
        "id": "(customer|account|user)?id|客户(编号|id)",
        "balance": "(opening|prepaid)?[ _]?balance|余额",
    },
)
# A minus sign before or after the number, or an accountant's parentheses.
_DEBT: Final = re.compile(r"((?:[A-Z]+ )?)[-\N{MINUS SIGN}] ?(.+)|(.+)-|\((.+)\)((?: [A-Z]+)?)")
_SUB: Final = re.compile("^sub-?(?=total)", re.IGNORECASE)
# Two equal balances are more likely two customers than one customer and a total.
_FEWEST_ADDENDS: Final = 2


@dataclass(frozen=True, slots=True)
class CustomerRow:
    """One customer. `name` is its account's, and `balance` is in minor units."""

    line: int
    id: str
    name: str
    balance: int


@dataclass(slots=True)
class CustomerFile:
    """The rows that could be read, and by line number why nothing may be imported.

    `total_line` is the line that was read as the total of the others, or 0.
    """

    rows: list[CustomerRow] = field(default_factory=list)
    problems: dict[int, str] = field(default_factory=dict)
    total_line: int = 0


def read_customers(path: Path, unit: FileUnit) -> CustomerFile:
    """Reads a customer file, and checks every row.

    Raises:
        InvalidArgument: The file cannot be read, or has no valid header or no rows.
    """
    text = read_text(path, max_bytes=limits.MAX_PAYOUT_BYTES, error_type=InvalidArgument)
    try:
        table = read_csv(text, _is_header)
        if table is None:
            raise InvalidArgument(
                f"{path} has no header with the columns id and balance. {NOTHING_IMPORTED}",
                advice=f"Start the file with the line id,balance. Balances are in {unit.symbol}, "
                "not in minor units, and a debt is negative.",
            )
        file = _RowReader(text, table, unit).read()
    except SavedTextError as error:
        raise InvalidArgument(f"{path}, {error}.", advice=NOTHING_IMPORTED) from error
    if not (file.rows or file.problems):
        raise InvalidArgument(f"{path} has no rows below its header.", advice=NOTHING_IMPORTED)
    return file


def _is_header(cells: Sequence[str]) -> bool:
    return {*map(_HEADINGS.role_of, cells)} >= _HEADINGS.roles.keys()


def _split_sign(cell: str) -> tuple[int, str]:
    debt = _DEBT.fullmatch(cell)
    return (-1, "".join(debt.groups(""))) if debt else (1, cell)


def _is_number(cell: str) -> bool:
    return bool(NUMBER.fullmatch(_split_sign(cell)[1]))


class _RowReader:
    """Converts a table's rows to customers. A parameter `row` is an index into the table's rows.

    Raises:
        SavedTextError: The header, a title or the CSV syntax is invalid.
    """

    def __init__(self, text: str, table: CsvTable, unit: FileUnit) -> None:
        self._unit, self._delimiter, line = unit, table.delimiter, table.header_line
        self._rows, remarks = split_remarks(
            table, lambda cells: any(map(_is_number, cells)), {unit.symbol, *unit.book.units}
        )
        columns = _HEADINGS.columns(table.header, [cells for _, cells in self._rows])
        self._id, self._balance = (_column(columns, role, line) for role in ("id", "balance"))
        others = [each for each in columns if each not in (self._id, self._balance)]
        self._units = UnitCheck(_HEADINGS, self._balance, others, unit, line)
        self._text = TextCheck(text, table, self._balance, others, unit, self._looks_like_row)
        self._text.check_header()
        self._units.check_remarks(
            remarks, (row for row in range(len(self._rows)) if not self._is_total(row))
        )
        advice = f"Write an amount in {unit.symbol}, such as 12.50, or -12.50 for a debt."
        self._amounts = AmountReader(self._balance.cells, table.delimiter, unit, advice)
        self._lines_of_ids: dict[str, int] = {}

    def read(self) -> CustomerFile:
        file, totals = CustomerFile(), {}
        for row, (line, cells) in enumerate(self._rows):
            try:
                self._text.check_joined_lines(line, cells)
                self._text.check_cell_count(cells)
                if self._is_total(row):
                    totals[line] = self._amount(row)
                else:
                    file.rows.append(self._customer(row))
            except InvalidArgument as error:
                file.problems[line] = problem_of(error)
        file.problems = file.problems or self._check_totals(file.rows, totals)
        file.total_line = max(totals, default=0)
        return file

    def _check_totals(self, rows: Sequence[CustomerRow], totals: dict[int, int]) -> dict[int, str]:
        """Finds the customers that may be a total, and the totals that may be a customer."""
        total, problems = sum(row.balance for row in rows), {}
        for line, amount in totals.items():
            if amount != total or line != self._rows[-1][0]:
                problems[line] = (
                    "Its ID is empty or names a total, but only the last row may be the total, of "
                    f"{self._unit.format(total)}. Delete the row, or give the customer another ID."
                )
        balances = [row.balance for row in rows if row.balance]
        if not totals and len(balances) > _FEWEST_ADDENDS and 2 * rows[-1].balance == total != 0:
            problems[rows[-1].line] = (
                "Its balance is the sum of all others. If it is a total, delete the row. If it is "
                "a customer, move it up."
            )
        return problems

    def _looks_like_row(self, line: str) -> bool:
        cells = line.replace('"', "").split(self._delimiter)
        has_id = len(cell_at(cells, self._id.index).split()) == 1
        return has_id and _is_number(cell_at(cells, self._balance.index))

    def _is_total(self, row: int) -> bool:
        label = _SUB.sub("", self._id.cells[row])
        return bool(TOTAL.fullmatch(label) and self._balance.cells[row])

    def _customer(self, row: int) -> CustomerRow:
        (line, cells), customer = self._rows[row], self._id.cells[row]
        for column in (self._id, self._balance):
            if not column.cells[row]:
                raise InvalidArgument(
                    f"It has no {column.role}.", advice="Complete or delete the row."
                )
        name = require_name(account_name_for(customer, self._unit.symbol))
        first = self._lines_of_ids.setdefault(customer, line)
        if first != line:
            raise InvalidArgument(
                f"Line {first} has the ID {quote(customer)} too.",
                advice="Give each customer one row.",
            )
        if doubt := self._text.split_amount(line, cells):
            raise InvalidArgument(doubt)
        return CustomerRow(line, customer, name, self._amount(row))

    def _amount(self, row: int) -> int:
        sign, text = _split_sign(self._balance.cells[row])
        amount = sign * self._amounts.read(text)
        self._units.check(row)
        return amount


def _column(columns: Sequence[Column], role: str, line: int) -> Column:
    return only([each for each in columns if each.role == role], line)
