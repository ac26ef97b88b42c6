"""Checks that a file's amounts are in the expected unit.

| where a unit appears | effect |
|---|---|
| the amount's heading or cell, or a column `currency` | must be that unit, and states it |
| a title, footnote or comment | see `tallystick.texts.free_text` |
| a column such as `unit` or `scale` | must be that unit, unless the row's unit is stated |
| any other column | must name no other unit, unless the row's unit is stated |

A `unit` after a quantity belongs to that quantity. A cell such as `cents` is always refused.
"""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.texts.amounts import symbols_in
from tallystick.texts.free_text import Remark, find_objection
from tallystick.texts.table_units import NOT_WHOLE, Currency, label_units
from tallystick_cli.support.amount_files.cells import FileUnit, quote
from tallystick_cli.support.amount_files.columns import Column, Headings
from tallystick_ledger.errors import SavedTextError

_NAME_HEADING: Final = re.compile("name$|姓名")
# Under the heading `unit`, these are not money.
_MEASURE: Final = re.compile(r"(?i)\b(hour|minute|second|day|month|request|call|image|[gt]b)s?$")
_SYMBOL: Final = re.compile(r"[A-Z]{3,8}")
_PLACEHOLDER: Final = re.compile(r"[-?/. ]*|n/?a|none|null|tbd", re.IGNORECASE)
# The ledger is asked about a column's unknown symbols only if they are this few.
_MAX_ASKED_SYMBOLS: Final = 4


class UnitCheck:
    """Checks rows against everything in a file that names a unit.

    Attributes:
        ignored: The columns that are not read.

    Raises:
        SavedTextError: The amount's heading, in line `header_line`, names another unit.
    """

    def __init__(
        self,
        headings: Headings,
        amount: Column,
        others: Sequence[Column],
        unit: FileUnit,
        header_line: int,
    ) -> None:
        self._unit, self._symbol, self._amount = unit, unit.symbol, amount
        self._plain_heading = f"{amount.role} ({unit.symbol})"
        self._by_word = {each.word: each for each in others}
        self._heading_units = self._units_in_heading(headings, header_line)
        self._own = [each for each in others if self._is_own_unit(each)]
        self.ignored = [each for each in others if each not in self._own]
        self._ledger_units = {x for each in self.ignored for x in self._ledger_units_in(each)}
        after_quantity = {each.index + 1 for each in self.ignored if each.is_quantity}
        named = [each for each in self.ignored if each.role in {"unit", self._amount.role}]
        self._unknown_units = [
            column
            for column in named
            if column.index not in after_quantity and not all(map(_MEASURE.search, column.values))
        ]
        self._empty = [each for each in self.ignored if not each.values]

    def check_remarks(self, remarks: Sequence[Remark], rows: Iterable[int]) -> None:
        """Raises `SavedTextError` if free text may change the unit of the rows at these indexes."""
        is_stated = bool(remarks) and all(any(self._statements(row)) for row in rows)
        remark = find_objection(remarks, self._symbol, is_stated=is_stated)
        if remark is None:
            return
        if remark.contradicts(self._symbol):
            reason = f"declares another unit; give the amounts in {self._symbol}, and delete it"
        else:
            reason = (
                "may give a unit, and the table states none; change the heading to "
                f"'{self._plain_heading}', or delete the text"
            )
        raise SavedTextError(f"the text {quote(remark.text)} {reason}", remark.line)

    def check(self, row: int) -> None:
        """Raises `InvalidArgument` if the row at this index may be in another unit."""
        if not (self._own or self.ignored):
            return  # only the amount's own cell can name a unit, and `AmountReader` checks that
        stated = self._stated_units(row)
        for column in self.ignored:
            cell = column.heading if column in self._empty else column.cells[row]
            if _PLACEHOLDER.fullmatch(cell) or _NAME_HEADING.search(column.word):
                continue
            units = self._unit.units_in(cell)
            if units == {*NOT_WHOLE}:
                raise other_unit_error(cell, self._unit)
            if stated == {self._symbol} or self._symbol in units:
                continue
            if stated and units and not stated & units:  # $ rules out CNY, but not CAD
                continue
            is_unit = not stated and column in self._unknown_units and column.cells[row]
            if units or is_unit or cell in self._ledger_units or self._mentions(column, cell):
                raise InvalidArgument(
                    f"The column {quote(column.heading)} says {quote(cell)}, but "
                    f"{self._unit.holder} {self._symbol}.",
                    advice=f"Use one file for each unit. If the amounts are in {self._symbol}, "
                    f"change their heading to: {self._plain_heading}",
                )

    def _mentions(self, column: Column, cell: str) -> bool:
        """Whether a cell may name another currency, as `Jamaican dollar` does outside a memo."""
        return any(
            self._symbol not in each or (len(each) > 1 and not column.is_free_text)
            for each in _currencies_in_words(cell)
        )

    def _units_in_heading(self, headings: Headings, line: int) -> frozenset[str]:
        heading = self._amount.heading
        remark = headings.remark_in(heading)
        units = self._unit.units_in(remark)
        if remark and self._symbol not in units:
            raise SavedTextError(
                f"the heading {heading!r} may mean another unit than {self._symbol}; give the "
                f"amounts in {self._symbol}, under the heading '{self._plain_heading}'",
                line,
            )
        return units

    def _statements(self, row: int) -> list[str]:
        """Returns the texts with which the table states a row's unit. Some may be empty."""
        is_in_cell = self._symbol in symbols_in(self._amount.cells[row])
        in_heading = self._symbol if self._heading_units else ""
        own = [self._own_cell(column, row) for column in self._own]
        return [in_heading, self._symbol if is_in_cell else "", *own]

    def _stated_units(self, row: int) -> frozenset[str]:
        """Returns the symbols that fit all statements of a row's unit, or none without any."""
        stated = self._heading_units
        for statement in filter(None, self._statements(row)[1:]):
            units = self._unit.units_in(statement)
            if self._symbol not in units:
                raise other_unit_error(statement, self._unit)
            stated = stated & units if stated else units
        return stated

    def _own_cell(self, column: Column, row: int) -> str:
        """Returns a row's unit. A cell such as `source` refers to the column `sourceCurrency`."""
        cell = column.cells[row]
        if cell and (referred := self._by_word.get(f"{cell.lower()}currency")):
            return referred.cells[row] or cell
        return "" if cell.lower() == "source" else cell  # the source is the paying account

    def _is_own_unit(self, column: Column) -> bool:
        """Whether a column is the amount's unit, and not that of a quantity such as GPU hours."""
        if column.role in {"unit", self._amount.role}:
            return any(map(self._unit.units_in, column.values))
        return column.role == "currency"

    def _ledger_units_in(self, column: Column) -> list[str]:
        symbols = [each for each in column.values if _SYMBOL.fullmatch(each)]
        unknown = [each for each in symbols if not self._unit.units_in(each)]
        if len(unknown) > _MAX_ASKED_SYMBOLS:
            return []
        return [*filter(self._unit.ledger_has_unit, unknown)]


@lru_cache(1_000)
def _currencies_in_words(cell: str) -> frozenset[Currency]:
    """Returns none for a cell with a number, such as `was 3 EUR`, which has its own amount."""
    return frozenset() if re.search("[0-9]", cell) else label_units(cell).currencies


def other_unit_error(found: str, expected: FileUnit) -> InvalidArgument:
    return InvalidArgument(
        f"The amount is in {quote(found)}, but {expected.holder} {expected.symbol}.",
        advice="Use one file for each unit. Rename a column that is not the amount's unit.",
    )
