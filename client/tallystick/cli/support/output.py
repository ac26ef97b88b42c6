"""What a command prints: one JSON object for programs, or lines and tables for people.

A command makes a `Report` of plain values and prints it once, at its end. The last line for people
is a summary. Tables are drawn on a terminal; elsewhere a row is a line with tabs between its cells.

All output goes through `tallystick.texts.escaping`, so that no registered name can move the cursor,
add a line or a cell, or lose digits in JavaScript.
"""

import json
import shutil
import sys
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Final

import typer

from tallystick.errors import (
    ConfigurationError,
    ConnectionFailed,
    InvalidArgument,
    OutcomeUnknown,
    PaymentError,
    PaymentReturned,
    RecordRefused,
    ReferenceTaken,
    Refused,
    TallystickError,
)
from tallystick.texts.escaping import for_json, for_terminal

_EXIT_CODES: Final[tuple[tuple[type[TallystickError], int], ...]] = (
    (OutcomeUnknown, 4),
    (PaymentReturned, 3),
    (PaymentError, 4),
    (ReferenceTaken, 3),
    (ConnectionFailed, 5),
    (ConfigurationError, 6),
    (InvalidArgument, 2),
    (Refused, 3),
    (RecordRefused, 3),
)


class CommandFailed(TallystickError):  # noqa: N818 - says what happened
    """Something outside the ledger did not work out; exit code 1."""

    code = "FAILED"
    default_advice = ""


@dataclass(frozen=True, slots=True)
class Table:
    """Rows for people.

    Attributes:
        columns: Their headings; one that ends in `>` is of numbers, aligned to the right.
        rows: Text for each column.
        title: A line above it on a terminal.
        note: A line below it there.
        explains_itself: Whether a row can be understood without the headings.
        piped: What programs get that read the output, where a terminal shows something else.
    """

    columns: Sequence[str]
    rows: Sequence[Sequence[str]]
    title: str = ""
    note: str = ""
    explains_itself: bool = False
    piped: Sequence[Sequence[str]] | None = None

    def print(self) -> None:
        """Prints it: drawn on a terminal, with tabs elsewhere."""
        if not sys.stdout.isatty():
            self.print_lines()
            return
        if not self.rows:
            return
        from tallystick.cli.support.tables import print_table  # noqa: PLC0415 - only for terminals

        if self.title:
            _say(self.title)
        rows = [[for_terminal(cell) for cell in row] for row in self.rows]
        print_table(self.columns, rows, explains_itself=self.explains_itself)
        if self.note:
            _say(self.note)
            typer.echo()

    def print_lines(self) -> None:
        """Prints rows as they come, before the widths of later ones are known."""
        if sys.stdout.isatty():
            for row in self.rows:
                typer.echo("  ".join(for_terminal(cell) for cell in row if cell))
            return
        for row in self.rows if self.piped is None else self.piped:
            typer.echo("\t".join(map(for_terminal, row)))


@dataclass(frozen=True, slots=True)
class Report:
    """What a command found or did.

    Attributes:
        data: For programs: what `--json` prints. Amounts are strings, ids hexadecimal.
        summary: For people: the last line.
        facts: For people: pairs of label and value, printed above the summary.
        table: For people, above the facts.
        tables: More of them.
    """

    data: dict[str, Any]
    summary: str
    facts: Sequence[tuple[str, str]] = ()
    table: Table | None = field(default=None)
    tables: Sequence[Table] = ()

    def print(self, *, as_json: bool) -> None:
        """Prints it."""
        if as_json:
            print_json(self.data)
            return
        for table in (*([] if self.table is None else [self.table]), *self.tables):
            table.print()
        width = max((len(label) for label, _ in self.facts), default=0)
        for label, value in self.facts:
            _say(f"{label:<{width}}  {value}", indent=width + 2)
        _say(self.summary)


def _say(text: str, indent: int = 0) -> None:
    """Prints a line; a terminal gets it broken between words, so that no number is cut."""
    text = for_terminal(text)
    if sys.stdout.isatty():
        width = shutil.get_terminal_size().columns
        if max(map(len, text.split()), default=0) + indent <= width:  # else it is about one long id
            text = textwrap.fill(
                text, width, subsequent_indent=" " * indent, break_on_hyphens=False
            )
    typer.echo(text)


def print_json(data: dict[str, Any]) -> None:
    """Prints an object for programs, in one line."""
    typer.echo(json.dumps(for_json(data)))


def fields_of(thing: object, names: str) -> dict[str, Any]:
    """Returns attributes for programs: ids hexadecimal, enums by name, all else as it is.

    Args:
        thing: A row, or anything else that has them.
        names: Separated by spaces. `payer=payer_account` calls the attribute payer_account payer.
    """
    found = {}
    for name in names.split():
        shown, _, attribute = name.partition("=")
        value = getattr(thing, attribute or shown)
        is_enum = isinstance(value, Enum)
        found[shown] = value.name if is_enum else value.hex() if isinstance(value, bytes) else value
    return found


def steps_of(thing: object, names: str) -> dict[str, str]:
    """Returns amounts for programs: as text, because they can exceed 2^53; see `fields_of`."""
    return {name: str(value) for name, value in fields_of(thing, names).items()}


def exit_code_of(error: TallystickError) -> int:
    """Returns the exit code that stands for an error; see `tallystick.cli`."""
    return next((code for kind, code in _EXIT_CODES if isinstance(error, kind)), 1)


def print_error(error: TallystickError) -> None:
    """Prints an error: for people to standard error, with `--json` as JSON to standard output."""
    if "--json" in sys.argv[1:]:
        print_json({"error": describe(error)})
    typer.echo(for_terminal(f"tallystick: {error.details}", keep="\n"), err=True)
    if error.advice:
        typer.echo(for_terminal(f"  {error.advice}", keep="\n"), err=True)


def describe(error: TallystickError) -> dict[str, Any]:
    """Returns an error as a JSON object."""
    described: dict[str, Any] = {
        "code": error.code,
        "message": error.details,
        "advice": error.advice,
        "retryable": error.retryable,
    }
    if isinstance(error, OutcomeUnknown | Refused) and error.envelope_id:
        described["envelope_id"] = error.envelope_id.hex()
    if isinstance(error, RecordRefused):
        described["envelope_id"] = error.receipt.envelope_id.hex()
        if error.receipt.sequence:  # else nothing was ordered: the signer's key has ended
            described["sequence"] = error.receipt.sequence + error.index
    if isinstance(error, PaymentError):
        described["hold"] = error.hold.hex()
    if isinstance(error, PaymentReturned):
        described |= fields_of(error, "reason")
    return described


def age(duration_ns: int) -> str:
    """A time for people; log time may be a little behind this machine's clock."""
    seconds = max(0, duration_ns) // 1_000_000_000
    minutes, seconds = divmod(seconds, 60)
    hours, minutes = divmod(minutes, 60)
    if hours:
        return f"{hours} h {minutes:02} min"
    return f"{minutes} min {seconds:02} s" if minutes else f"{seconds} s"
