"""CSV files of postings and usage, for spreadsheets or programs.

Spreadsheets treat text that begins like a formula as one, and keep only 15 digits of a number. So
for spreadsheets, such text gets an apostrophe in front, and a column with longer numbers becomes
text: each cell begins with a tab, which programs skip when they read a number. This applies to the
whole column, because sums silently omit text. Amounts in the unit itself stay numbers: a
spreadsheet may round their 16th digit, but the exact amounts are beside them.
"""

import csv
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, tzinfo
from enum import StrEnum
from pathlib import Path
from typing import Final

from tallystick.statements.rows import (
    COLUMNS,
    READABLE_COLUMNS,
    READABLE_USAGE_COLUMNS,
    USAGE_COLUMNS,
    Decimal,
    Exported,
    Names,
    Row,
    readable_row_of,
    readable_usage_row_of,
    row_of,
    usage_row_of,
)
from tallystick.texts.escaping import for_csv, is_changed_by_spreadsheet
from tallystick.texts.text_files import replacing


class Reader(StrEnum):
    """What opens a file."""

    SPREADSHEET = "spreadsheet"
    EXCEL = "excel"  # on Windows, which reads UTF-8 only behind a byte-order mark
    EXCEL_COMMA = "excel-comma"  # the same where numbers have a decimal comma
    PROGRAM = "program"  # gets everything bare


_NAMELESS: Final = Names()


def write_csv(
    path: Path,
    exported: Iterable[Exported],
    names: Names = _NAMELESS,
    *,
    zone: tzinfo = UTC,
    reader: Reader = Reader.SPREADSHEET,
) -> int:
    """Writes one CSV file with all postings; returns how many.

    Args:
        path: The file.
        exported: Whose postings.
        names: How ids are called.
        zone: What `time` is the time of.
        reader: What the file is for.
    """
    rows = (
        {"unit": of.unit, **row_of(of, each), **readable_row_of(of, each, names, zone)}
        for of in exported
        for each in of.postings
    )
    return write_rows(path, ("unit", *COLUMNS, *READABLE_COLUMNS), rows, reader)


def write_usage_csv(
    path: Path,
    exported: Iterable[Exported],
    names: Names = _NAMELESS,
    *,
    zone: tzinfo = UTC,
    reader: Reader = Reader.SPREADSHEET,
) -> int:
    """Writes one CSV file with all usage; returns its rows. Arguments are those of `write_csv`."""
    rows = (
        {"unit": of.unit, **usage_row_of(of, each), **readable_usage_row_of(of, each, names, zone)}
        for of in exported
        for each in of.usages
    )
    return write_rows(path, ("unit", *USAGE_COLUMNS, *READABLE_USAGE_COLUMNS), rows, reader)


def write_rows(
    path: Path,
    columns: Sequence[str],
    rows: Iterable[Row],
    reader: Reader = Reader.SPREADSHEET,
) -> int:
    """Writes a CSV file, whole or not at all; returns its rows.

    Args:
        path: The file.
        columns: Their names.
        rows: Numbers as ints, texts as strings, None for an empty cell.
        reader: What the file is for.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    long = {name for name in columns if name.endswith("_ns")}
    delimiter = _delimiter(reader)
    count = 0
    before = frozenset(long)
    with replacing(path) as new:
        with new.open("w", encoding=_encoding(reader), newline="") as file:
            writer = csv.writer(file, delimiter=delimiter, lineterminator="\n")
            writer.writerow(columns)
            for row in rows:
                writer.writerow([_cell(name, row[name], long, reader) for name in columns])
                count += 1
        if reader is not Reader.PROGRAM and long != before:
            _mark(new, {columns.index(name) for name in long - before}, reader)
    return count


def _encoding(reader: Reader) -> str:
    return "utf-8-sig" if reader in {Reader.EXCEL, Reader.EXCEL_COMMA} else "utf-8"


def _delimiter(reader: Reader) -> str:
    """What stands between cells: Excel expects a semicolon where the comma begins decimals."""
    return ";" if reader is Reader.EXCEL_COMMA else ","


def _cell(name: str, value: object, long: set[str], reader: Reader) -> str:
    """A cell's text; notes in `long` which columns of numbers have one of too many digits."""
    if value is None:
        return ""
    text = str(value)
    if reader is Reader.PROGRAM:
        return text
    if reader is Reader.EXCEL_COMMA and isinstance(value, Decimal):
        return text.replace(".", ",")
    if not isinstance(value, int):
        return for_csv(text)
    if is_changed_by_spreadsheet(text):
        long.add(name)
    return f"\t{text}" if name in long else text


def _mark(path: Path, places: set[int], reader: Reader) -> None:
    """Makes text of the numbers of some columns that stand before the first long one."""
    encoding, delimiter = _encoding(reader), _delimiter(reader)
    with (
        replacing(path) as marked,
        path.open(encoding=encoding, newline="") as before,
        marked.open("w", encoding=encoding, newline="") as after,
    ):
        rows = csv.reader(before, delimiter=delimiter)
        writer = csv.writer(after, delimiter=delimiter, lineterminator="\n")
        writer.writerow(next(rows))
        writer.writerows(_marked(rows, places))


def _marked(rows: Iterable[list[str]], places: set[int]) -> Iterator[list[str]]:
    for row in rows:
        yield [
            f"\t{cell}" if place in places and cell and not cell.startswith("\t") else cell
            for place, cell in enumerate(row)
        ]
