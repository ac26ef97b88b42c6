"""Writes statements as CSV files.

Spreadsheets evaluate text that looks like a formula, and keep only 15 digits of a number. For
spreadsheets, such text is therefore prefixed with an apostrophe. A column with longer integers
becomes text through a leading tab, which programs ignore when parsing numbers. The whole column is
converted, because sums silently skip text cells. Decimal amounts stay numeric and may be rounded,
but the exact integers are next to them.
"""

import csv
import shutil
from collections.abc import Iterable, Sequence
from datetime import UTC, tzinfo
from enum import StrEnum
from itertools import islice
from pathlib import Path
from tempfile import TemporaryFile
from types import NoneType
from typing import Any, Final

from tallystick.statements.exports.export_rows import (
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
from tallystick.texts.text_files import atomic_replace


class Reader(StrEnum):
    """The program that will read a CSV file, which determines its formatting."""

    SPREADSHEET = "spreadsheet"
    EXCEL = "excel"  # adds the byte-order mark that Excel on Windows needs for UTF-8
    EXCEL_COMMA = "excel-comma"  # the same, for locales with a decimal comma
    PROGRAM = "program"  # no escaping


_NAMELESS: Final = Names()
_BATCH_ROWS: Final = 500
# Equal values of one of these types have the same text.
_PLAIN_TYPES: Final = frozenset({int, str, Decimal, NoneType})


def write_csv(
    path: Path,
    exported: Iterable[Exported],
    names: Names = _NAMELESS,
    *,
    zone: tzinfo = UTC,
    reader: Reader = Reader.SPREADSHEET,
) -> int:
    """Writes postings to a CSV file, with times in `zone`, and returns the number of rows."""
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
    """Writes usage to a CSV file and returns the number of rows."""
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
    """Atomically writes rows to a CSV file and returns the row count. None is written as an empty
    cell.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    long = {name for name in columns if name.endswith("_ns")}
    delimiter = _delimiter(reader)
    count = untabbed_count = 0
    remaining = iter(rows)
    before = frozenset(long)
    with atomic_replace(path) as new:
        with new.open("w", encoding=_encoding(reader), newline="") as file:
            writer = csv.writer(file, delimiter=delimiter, lineterminator="\n")
            writer.writerow(columns)
            while batch := [*islice(remaining, _BATCH_ROWS)]:
                long_count = len(long)
                cells = [
                    _format_column(name, [row[name] for row in batch], long, reader)
                    for name in columns
                ]
                writer.writerows(zip(*cells, strict=True))
                count += len(batch)
                if len(long) > long_count:
                    untabbed_count = count
        if untabbed_count:
            places = {columns.index(name) for name in long - before}
            _rewrite_with_tabs(new, places, untabbed_count, reader)
    return count


def _encoding(reader: Reader) -> str:
    return "utf-8-sig" if reader in {Reader.EXCEL, Reader.EXCEL_COMMA} else "utf-8"


def _delimiter(reader: Reader) -> str:
    """Returns the delimiter. Excel expects a semicolon in decimal-comma locales."""
    return ";" if reader is Reader.EXCEL_COMMA else ","


def _format_column(
    name: str, values: Sequence[Any], long: set[str], reader: Reader
) -> Iterable[object]:
    """Formats some cells of a column. Most values repeat, so each is formatted only once."""
    types = {*map(type, values)}
    if types == {int}:
        for extreme in (min(values), max(values)):
            _format_cell(name, extreme, long, reader)
        is_text = name in long and reader is not Reader.PROGRAM
        return [f"\t{each}" for each in values] if is_text else values
    texts: Iterable[str]
    if len(types - {NoneType}) > 1 or not types <= _PLAIN_TYPES:
        texts = [_format_cell(name, each, long, reader) for each in values]
    else:
        known = {each: _format_cell(name, each, long, reader) for each in {*values}}
        texts = map(known.__getitem__, values)
    return map(_with_tab, texts) if name in long and not name.endswith("_ns") else texts


def _format_cell(name: str, value: object, long: set[str], reader: Reader) -> str:
    """Formats one cell. If a spreadsheet would round the value, adds the cell's column to the set
    `long`.
    """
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


def _rewrite_with_tabs(path: Path, places: set[int], row_count: int, reader: Reader) -> None:
    """Puts a tab before the given columns' cells in the first rows of a CSV file, which were
    written before a long number was seen in them.
    """
    encoding, delimiter = _encoding(reader), _delimiter(reader)
    with (
        TemporaryFile("w+", encoding=encoding, newline="", dir=path.parent) as before,
        path.open("r+", encoding=encoding, newline="") as after,
    ):
        shutil.copyfileobj(after, before)
        before.seek(0)
        after.seek(0)
        after.truncate()
        rows = csv.reader(before, delimiter=delimiter)
        writer = csv.writer(after, delimiter=delimiter, lineterminator="\n")
        writer.writerow(next(rows))
        for row in islice(rows, row_count):
            for place in places:
                row[place] = _with_tab(row[place])
            writer.writerow(row)
        shutil.copyfileobj(before, after)


def _with_tab(cell: str) -> str:
    return f"\t{cell}" if cell and not cell.startswith("\t") else cell
