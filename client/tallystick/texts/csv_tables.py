"""Splits a CSV file into its titles, header and rows, whatever its delimiter.

Price lists, payout files, staff lists and request logs are all read this way. Their readers only
say what a header looks like, and what the cells mean.
"""

import csv
import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from typing import Final

from tallystick_ledger.errors import SavedTextError

_DELIMITERS: Final = ",;\t|"
_MAX_HEADER_LINE: Final = 50


@dataclass(frozen=True, slots=True)
class CsvTable:
    """A CSV file whose header has been found.

    Attributes:
        titles: The lines above the header.
        delimiter: The character between cells.
        header: The headings, without the spaces around them.
        rows: The last line number and the cells of each row that is not empty or a repeated header.
            The iterator raises `SavedTextError` for invalid CSV.
    """

    titles: list[str]
    delimiter: str
    header: list[str]
    rows: Iterator[tuple[int, list[str]]]

    @property
    def header_line(self) -> int:
        return len(self.titles) + 1

    def title_rows(self) -> Iterator[tuple[int, list[str]]]:
        """Yields the last line number and the stripped cells of each title that is not empty.

        Raises:
            SavedTextError: A cell is too long.
        """
        rows = _split_rows(self.titles, self.delimiter, strict=False)
        return ((line, cells) for line, row in rows if any(cells := _stripped(row)))


def read_csv(text: str | Iterator[str], is_header: Callable[[list[str]], bool]) -> CsvTable | None:
    """Returns the table below the first row that `is_header` accepts, or None.

    `text` can also be the file's lines. If several delimiters make a header of that row, the one
    that gives the most cells is used.

    Raises:
        SavedTextError: The header is invalid CSV.
    """
    lines = io.StringIO(text, newline="") if isinstance(text, str) else text
    first_lines = [*islice(lines, _MAX_HEADER_LINE)]
    for skipped in range(len(first_lines)):
        if delimiter := _header_delimiter(first_lines[skipped:], is_header):
            rows = _split_rows(chain(first_lines[skipped:], lines), delimiter, skipped=skipped)
            header = _stripped(next(rows)[1])
            # Joined files repeat the header.
            body = ((n, row) for n, row in rows if any(cells := _stripped(row)) and cells != header)
            return CsvTable(first_lines[:skipped], delimiter, header, body)
    return None


def _header_delimiter(lines: Sequence[str], is_header: Callable[[list[str]], bool]) -> str:
    """Returns the delimiter with which the lines start with a header, or ""."""
    rows = {delimiter: _first_row(lines, delimiter) for delimiter in _DELIMITERS}
    splitting = [each for each in _DELIMITERS if len(rows[each]) > 1] or [","]
    splitting.sort(key=lambda each: -len(rows[each]))
    return next((each for each in splitting if is_header(rows[each])), "")


def _first_row(lines: Iterable[str], delimiter: str) -> list[str]:
    """Returns the stripped cells of the first row, even if its quotation marks do not match."""
    with suppress(SavedTextError):  # a cell is too long
        return _stripped(next(_split_rows(lines, delimiter, strict=False))[1])
    return []


def _split_rows(
    lines: Iterable[str], delimiter: str, *, skipped: int = 0, strict: bool = True
) -> Iterator[tuple[int, list[str]]]:
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=True, strict=strict)
    try:
        for row in reader:
            yield skipped + reader.line_num, row
    except csv.Error as error:
        reason = f"invalid CSV: {error}; check the quotation marks"
        raise SavedTextError(reason, skipped + reader.line_num) from error


def _stripped(row: Iterable[str]) -> list[str]:
    return [cell.strip() for cell in row]
