"""Splits a CSV file into its header and rows, whatever its delimiter and title."""

import csv
import io
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from tallystick.texts.text_files import find_header
from tallystick_ledger.errors import SavedTextError

_MAX_TITLE_LINES: Final = 20


@dataclass(frozen=True, slots=True)
class CsvTable:
    """A CSV file whose header has been found.

    Attributes:
        titles: The lines above the header.
        delimiter: The character between cells.
        header: The headings.
        rows: The line number and cells of each row that is not empty or a repeated header. The
            iterator raises `SavedTextError` for invalid CSV.
    """

    titles: list[str]
    delimiter: str
    header: list[str]
    rows: Iterator[tuple[int, list[str]]]


def read_csv(text: str, is_required: Callable[[str], bool]) -> CsvTable | None:
    """Returns the table, or None if none of the first lines has a required heading.

    Raises:
        SavedTextError: The header is invalid CSV.
    """
    first_lines = [*islice(io.StringIO(text, newline=""), _MAX_TITLE_LINES)]
    if not (found := find_header(first_lines, is_required)):
        return None
    skipped, delimiter, _ = found
    lines = split_rows(text, delimiter, skipped=skipped)
    _, header = next(lines)
    # Joined files repeat the header.
    rows = ((line, row) for line, row in lines if row != header and "".join(row).strip())
    return CsvTable(first_lines[:skipped], delimiter, header, rows)


def split_rows(
    text: str, delimiter: str, *, skipped: int = 0, strict: bool = True, skip_spaces: bool = True
) -> Iterator[tuple[int, list[str]]]:
    """Yields each row's last line number and its cells.

    Args:
        text: The whole file.
        delimiter: The character between cells.
        skipped: The number of lines to leave out at the start.
        strict: Whether unbalanced quotes are an error.
        skip_spaces: Whether to drop spaces before a cell, so that a quoted cell may follow them.

    Raises:
        SavedTextError: The text is invalid CSV. The error's cause has the parser's message.
    """
    lines = islice(io.StringIO(text, newline=""), skipped, None)
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=skip_spaces, strict=strict)
    try:
        for row in reader:
            yield skipped + reader.line_num, row
    except csv.Error as error:
        raise SavedTextError(f"invalid CSV: {error}", skipped + reader.line_num) from error
