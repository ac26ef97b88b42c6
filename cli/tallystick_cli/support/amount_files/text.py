"""Finds what stray quotation marks, commas and sorting have done to a file's text."""

import re
from collections.abc import Callable, Sequence
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.texts.csv_tables import CsvTable
from tallystick_cli.support.amount_files.cells import FileUnit, quote
from tallystick_cli.support.amount_files.columns import Column, cell_at
from tallystick_ledger.errors import SavedTextError

# What an unquoted comma leaves of 12,50 or 1,500.00 or 1.500,00, in the amount's cell and the next.
_BEFORE_COMMA: Final = re.compile(r"\D*[0-9]+([. ][0-9]{3})*")
_AFTER_COMMA: Final = re.compile(
    r"([0-9]{1,9}|[0-9]{3}\.[0-9]+)(\s?([A-Za-z]{3,4}|[$€£¥￥]|美?元))?"
)
_PLAIN_NUMBER: Final = re.compile(r"[0-9]+(\.[0-9]+)?")
# Too long for cents or for a group of thousands.
_LONG_INTEGER: Final = re.compile(r"[0-9]{4,}")
# The numbers under such a heading can start with a zero.
_CODE_HEADING: Final = re.compile(
    "^(pin|otp|zip|plz)|(pin|post(al)?code)$|verification|phone|邮编|验证码"
)


class TextCheck:
    """Finds rows that the CSV syntax has hidden, and cells that it has split.

    `others` are the columns that the file need not have. `looks_like_row` gets a line of the text.
    """

    def __init__(
        self,
        text: str,
        table: CsvTable,
        amount: Column,
        others: Sequence[Column],
        unit: FileUnit,
        looks_like_row: Callable[[str], bool],
    ) -> None:
        self._lines, self._looks_like_row = text.split("\n"), looks_like_row
        self._table, self._amount, self._others, self._unit = table, amount, others, unit
        self._following = next((x for x in others if x.index == amount.index + 1), None)
        self._own_numbers = _own_numbers(amount, self._following) if self._following else set()
        self._has_quantity = bool(self._following and self._following.is_quantity)

    def check_header(self) -> None:
        """Raises `SavedTextError` if a row is above the header, or inside a heading."""
        table = self._table
        for line, title in enumerate(table.titles, 1):
            if self._looks_like_row(title):
                raise SavedTextError(
                    "a row is above the header, as after sorting; move the header to the top", line
                )
        line = table.header_line
        further_lines = self._lines[line : line + "".join(table.header).count("\n")]
        if any(map(self._looks_like_row, further_lines)):
            raise SavedTextError(
                "a quotation mark makes the next rows part of a heading; delete it", line
            )

    def check_joined_lines(self, line: int, cells: Sequence[str]) -> None:
        """Raises `InvalidArgument` if the row that ends in `line` hides other rows."""
        lines = self._lines_of(line, cells)
        if len(lines) > 1 and sum(map(self._looks_like_row, lines)) > 1:
            raise InvalidArgument(
                f"Quotation marks join lines {line - len(lines) + 1} to {line} into one row, but "
                "several of these lines look like rows.",
                advice="Delete the stray quotation marks, or put the cell's text on one line.",
            )

    def check_cell_count(self, cells: Sequence[str]) -> None:
        """Raises `InvalidArgument` if a row has a cell that no heading explains."""
        header, after_amount = self._table.header, self._amount.index + 1
        is_split = (
            after_amount < min(len(cells), len(header))
            and not header[after_amount].strip()
            and cells[after_amount].strip()[:1].isdecimal()
        )
        if is_split or "".join(cells[len(header) :]).strip():
            raise InvalidArgument(
                "It has more cells than there are headings.",
                advice=f"Put quotation marks around a cell with {self._table.delimiter!r}.",
            )

    def split_amount(self, line: int, cells: Sequence[str]) -> str:
        """Returns a problem if the amount and the next cell may be one number, as in `12,50`."""
        index, width = self._amount.index, len(self._table.header)
        if self._table.delimiter != "," or len(cells) <= index + 1:
            return ""
        if self._following is None and len(cells) <= width:
            return ""  # the next cell is a required one
        amount, following = cells[index].strip(), cells[index + 1].strip()
        if not _may_be_one_number(amount, following):
            return ""
        joined = f"{amount},{following}"
        if "".join(joined.split()) not in "".join("".join(self._lines_of(line, cells)).split()):
            return ""  # quotation marks separate the cells
        fits_column = following in self._own_numbers or self._is_quantity_with_unit(cells)
        if len(cells) == width and fits_column:
            return ""
        return (
            f"The amount could be {quote(amount)} or {quote(joined)}. Write it without a comma. "
            "If these are two cells, make the amount the last column."
        )

    def _is_quantity_with_unit(self, cells: Sequence[str]) -> bool:
        """Whether a row continues like `8,GB`. A split amount would move the number to `unit`."""
        index = self._amount.index + 2
        has_unit = any(x.index == index and x.role == "unit" for x in self._others)
        unit = cell_at(cells, index)
        return (
            has_unit and self._has_quantity and unit[:1].isalpha() and not self._unit.units_in(unit)
        )

    def _lines_of(self, last_line: int, cells: Sequence[str]) -> list[str]:
        return self._lines[last_line - 1 - "".join(cells).count("\n") : last_line]


def _may_be_one_number(amount: str, following: str) -> bool:
    return bool(_BEFORE_COMMA.fullmatch(amount) and _AFTER_COMMA.fullmatch(following))


def _own_numbers(amount: Column, following: Column) -> set[str]:
    """Returns the numbers that belong to the following column even after a whole amount.

    Up to three digits never do, whatever the other rows have: they could be cents or thousands.
    """
    numbers = [*filter(_LONG_INTEGER.fullmatch, following.cells)]
    if _CODE_HEADING.search(following.word):
        return {*numbers}
    if not all(map(_PLAIN_NUMBER.fullmatch, following.values)):
        return set()
    certain = [
        cell
        for before, cell in zip(amount.cells, following.cells, strict=True)
        if _LONG_INTEGER.fullmatch(cell) and not _may_be_one_number(before, cell)
    ]
    if not any(each.startswith("0") for each in certain):
        numbers = [each for each in numbers if not each.startswith("0")]
    are_typical = 2 * len(numbers) > sum(map(bool, following.cells))
    return {*numbers} if certain or (are_typical and not following.is_free_text) else set()
