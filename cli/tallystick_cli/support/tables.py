"""Draws tables that fit the terminal's width.

Numbers, dates and IDs are never split. Numeric columns get their full width, and text columns share
the rest and wrap. If the table still does not fit, each row is printed as a sentence if it is
self-explanatory, or else as a block with one line per column.
"""

import re
import textwrap
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Any, Final

from rich.cells import cell_len
from rich.console import Console
from rich.table import Table as Drawn
from rich.text import Text

_GAP: Final = 2
_GAPS: Final = " " * _GAP
_WHOLE_WORDS: Final[Any] = {
    "subsequent_indent": "    ",
    "break_long_words": False,
    "break_on_hyphens": False,
}
_MANY_ROWS: Final = 100
_TEXT_WIDTH: Final = 12  # minimum width to which a text column is shrunk
_INSTANT: Final = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d(:\d\d)?Z?")
_NUMBER_OR_ID: Final = re.compile(r"[+-]?\d[\d.,:-]*|[0-9a-f]{8,}")


def print_table(
    headings: Sequence[str], rows: Sequence[Sequence[str]], *, explains_itself: bool = False
) -> None:
    """Prints a table, or one block of text per row if the terminal is too narrow.

    Args:
        headings: The column headings. A trailing `>` marks a right-aligned numeric column.
        rows: The cell text, printed literally without markup.
        explains_itself: Whether the rows are understandable without headings.
    """
    console = Console(highlight=False, markup=False, emoji=False)
    widths = column_widths(headings, rows, console.width)
    if widths is None:
        width = console.width
        for line in (
            _render_as_sentences(rows) if explains_itself else _render_as_blocks(headings, rows)
        ):
            text = line if len(line) <= width else textwrap.fill(line, width, **_WHOLE_WORDS)
            print(text.rstrip(), file=console.file)
        return
    drawn = Drawn(box=None, padding=(0, _GAP, 0, 0), pad_edge=False)
    for heading, width in zip(headings, widths, strict=True):
        is_number = heading.endswith(">")
        drawn.add_column(
            Text(heading.rstrip(">")),
            justify="right" if is_number else "left",
            width=width,
            overflow="fold",
        )
    if len(rows) > _MANY_ROWS:  # `rich` takes a millisecond for each row
        console.print(drawn)
        lines = (line for row in rows for line in _lines_fast_path(console, row, headings, widths))
        print("\n".join(lines), file=console.file)
        return
    for row in rows:
        drawn.add_row(*map(Text, row))
    console.print(drawn)


def _lines_fast_path(
    console: Console, row: Sequence[str], headings: Sequence[str], widths: Sequence[int]
) -> Iterator[str]:
    """Yields the lines of a row with aligned cells. Numbers always fit, so only text wraps."""
    cells = [
        [cell]
        if cell_len(cell) <= width
        else [each.plain for each in Text(cell).wrap(console, width, overflow="fold")]
        for cell, width in zip(row, widths, strict=True)
    ]
    for parts in zip_longest(*cells, fillvalue=""):
        padded = []
        for part, heading, width in zip(parts, headings, widths, strict=True):
            room = " " * (width - cell_len(part))
            padded.append(room + part if heading.endswith(">") else part + room)
        yield _GAPS.join(padded)


def column_widths(
    headings: Sequence[str], rows: Sequence[Sequence[str]], width: int
) -> list[int] | None:
    """Returns column widths that fit within `width`, or None if none do."""
    columns = list(zip([heading.rstrip(">") for heading in headings], *rows, strict=True))
    wanted = [max(map(cell_len, column)) for column in columns]
    least = [
        full if heading.endswith(">") else min(full, max(map(_min_width, {*column})))
        for heading, column, full in zip(headings, columns, wanted, strict=True)
    ]
    room = width - _GAP * (len(columns) - 1)
    if sum(least) > room:
        return None
    while sum(wanted) > room:
        spare = [full - need for full, need in zip(wanted, least, strict=True)]
        wanted[spare.index(max(spare))] -= 1
    return wanted


def _min_width(cell: str) -> int:
    """Returns the narrowest width at which a cell can wrap without splitting a number, ID or
    timestamp.
    """
    if _INSTANT.fullmatch(cell):
        return len(cell)
    words = cell.split()
    return max(
        (
            cell_len(word) if _NUMBER_OR_ID.match(word) else min(cell_len(word), _TEXT_WIDTH)
            for word in words
        ),
        default=0,
    )


def _render_as_sentences(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    return (_GAPS.join(filter(None, row)) for row in rows)


def _render_as_blocks(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterator[str]:
    labels = [heading.rstrip(">") for heading in headings]
    width = max(map(cell_len, labels))
    for number, row in enumerate(rows):
        if number:
            yield ""
        for label, cell in zip(labels, row, strict=True):
            if cell:
                yield f"{label:<{width}}  {cell}"
