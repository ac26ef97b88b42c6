"""The rule for the titles, footnotes and comments of price lists, payout files and member lists.

Free text decides nothing. A text that is nothing but a unit, such as "Prices in EUR per 1K tokens",
is a *declaration*: it counts, and must agree with the table. Any other text is ignored if the table
itself states its unit. If the table does not, the file is ambiguous, because the text could state a
unit in any language. So a word that `table_units` lacks causes a refusal, and never a wrong amount.
"""

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from tallystick.texts.csv_tables import CsvTable
from tallystick.texts.table_units import Units, declared_units

Row: TypeAlias = tuple[int, list[str]]

# Matches any comma, except a thousands separator as in "per 1,000 tokens".
_CELL_BOUNDARY: Final = re.compile("(?<![0-9]),+|,+(?![0-9]{3}(?![0-9]))")
# A rule, or the line with which Excel names the delimiter.
_NO_TEXT: Final = re.compile(r"[-=_~*#.\s]*|sep=.?")
_COMMENT: Final = re.compile(r"#(?![0-9])")
_SENTENCE_MARK: Final = re.compile(r"^[*(]|[:;] |\w \w+[.!]$|[\u3001\u3002\uff0c\uff1a]")


@dataclass(frozen=True, slots=True)
class Remark:
    """A title, footnote or comment.

    Attributes:
        declares: The units that the text declares, or None if it is not a declaration.
        needs_stated_units: Whether the file is ambiguous unless its table states its unit.
    """

    line: int
    text: str
    declares: Units | None
    needs_stated_units: bool

    def contradicts(self, symbol: str) -> bool:
        return self.declares is not None and not self.declares.allows(symbol)


def read_remarks(
    rows: Iterable[Row], symbols: Collection[str], *, is_inside: bool = False
) -> list[Remark]:
    """Classifies lines of text. `symbols` are the units that they may name besides currencies.

    A declaration that `is_inside` a table may be meant for only some rows, so it settles nothing.
    """
    remarks = []
    for line, cells in rows:
        text = _joined(cells)
        if not _NO_TEXT.fullmatch(text):
            units = declared_units(text, symbols)
            remarks.append(Remark(line, text, units, is_inside or units is None))
    return remarks


def split_remarks(
    table: CsvTable, has_data: Callable[[list[str]], bool], symbols: Collection[str]
) -> tuple[list[Row], list[Remark]]:
    """Returns a table's rows, and its titles, footnotes and comments.

    A row that `has_data`, such as an amount, is never a footnote or a comment.

    Raises:
        SavedTextError: The CSV syntax is invalid.
    """
    rows = [*table.rows]
    end = len(rows)
    while end and not has_data([cell.strip() for cell in rows[end - 1][1]]):
        end -= 1
    names = [row[0].strip() for _, row in rows[:end] if not _COMMENT.match(row[0].strip())]
    longest = max((len(name.split()) for name in names), default=0)
    body, inside, outside = list[Row](), list[Row](), [*table.title_rows()]
    for index, (line, row) in enumerate(rows):
        cells = [cell.strip() for cell in row]
        if index < end:
            is_comment = _COMMENT.match(cells[0]) and not has_data(cells)
            (inside if is_comment else body).append((line, row))
        else:
            is_unit = declared_units(_joined(cells), symbols)
            is_footnote = names and (is_unit or _is_prose(cells, longest))
            (outside if is_footnote else body).append((line, row))
    remarks = read_remarks(outside, symbols) + read_remarks(inside, symbols, is_inside=True)
    return body, sorted(remarks, key=lambda each: each.line)


def find_objection(remarks: Sequence[Remark], symbol: str, *, is_stated: bool) -> Remark | None:
    """Returns the first remark that forbids reading amounts as `symbol`, or None.

    `is_stated` says whether the table itself states that unit for all of its amounts.
    """
    objections = [each for each in remarks if each.contradicts(symbol)]
    objections += (each for each in remarks if each.needs_stated_units and not is_stated)
    return next(iter(objections), None)


def _joined(cells: Sequence[str]) -> str:
    return " ".join(_CELL_BOUNDARY.sub(" ", ",".join(cells)).split())


def _is_prose(cells: Sequence[str], words_in_a_name: int) -> bool:
    """Whether a last row is a footnote, and not a row whose amounts are missing or invalid."""
    first, *others = (cell for cell in cells if cell)
    if _NO_TEXT.fullmatch(_joined(cells)) or _COMMENT.match(first):
        return True
    if others and len(others[-1].split()) == 1 and not others[-1].endswith("."):
        return False  # such as TBD, unlike the end of a sentence that has a comma
    is_long = len(first.split()) > words_in_a_name and not first[0].islower()
    return is_long or bool(_SENTENCE_MARK.search(first))
