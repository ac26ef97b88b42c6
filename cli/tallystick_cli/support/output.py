"""CLI output: tables, reports, JSON, errors and exit codes.

A command builds a `Report` of plain values and prints it once, at the end. Human-readable output
ends with a summary line. Tables are formatted on a terminal and tab-separated otherwise.

All output passes through `tallystick.texts.escaping`, so that a registered name cannot move the
cursor or add a line or cell, and large numbers keep their precision in JavaScript.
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
    ReferenceUsed,
    Refused,
    TallystickError,
)
from tallystick.texts.escaping import for_json, for_terminal

HIDDEN: Final = "hidden"  # printed for a value that the key may not read
_EXIT_CODES: Final[tuple[tuple[type[TallystickError], int], ...]] = (
    (OutcomeUnknown, 4),
    (PaymentReturned, 3),
    (PaymentError, 4),
    (ConnectionFailed, 5),
    (ConfigurationError, 6),
    (InvalidArgument, 2),
    (Refused, 3),
    (RecordRefused, 3),
)


class CommandFailed(TallystickError):  # noqa: N818 - a public name
    """A command failed for a reason with no more specific error. Exit code 1."""

    code = "FAILED"
    default_advice = ""


@dataclass(frozen=True, slots=True)
class Table:
    """A table, printed formatted on a terminal and tab-separated otherwise.

    A trailing `>` in a heading marks a right-aligned numeric column. A terminal shows `title` above
    and `note` below; elsewhere `piped`, if set, replaces `rows`. `explains_itself` means that the
    rows are understandable without headings.
    """

    columns: Sequence[str]
    rows: Sequence[Sequence[str]]
    title: str = ""
    note: str = ""
    explains_itself: bool = False
    piped: Sequence[Sequence[str]] | None = None

    def print(self) -> None:
        if not sys.stdout.isatty():
            self.print_lines()
            return
        if not self.rows:
            return
        from tallystick_cli.support.tables import print_table  # noqa: PLC0415 - only for terminals

        if self.title:
            _print_escaped(self.title)
        rows = [[for_terminal(cell) for cell in row] for row in self.rows]
        print_table(self.columns, rows, explains_itself=self.explains_itself)
        if self.note:
            _print_escaped(self.note)
            typer.echo()

    def print_lines(self) -> None:
        """Prints one unaligned line per row, for streaming output."""
        if sys.stdout.isatty():
            for row in self.rows:
                typer.echo("  ".join(for_terminal(cell) for cell in row if cell))
            return
        if rows := self.rows if self.piped is None else self.piped:
            typer.echo("\n".join("\t".join(map(for_terminal, row)) for row in rows))


@dataclass(frozen=True, slots=True)
class Report:
    """A command's result, in both JSON and human-readable form.

    `data` is the `--json` output, with amounts as strings and IDs as hex. People see the tables,
    then the label and value pairs in `facts`, then `commands` to copy, then `summary`.
    """

    data: dict[str, Any]
    summary: str
    facts: Sequence[tuple[str, str]] = ()
    table: Table | None = field(default=None)
    tables: Sequence[Table] = ()
    commands: Sequence[str] = ()

    def print(self, *, as_json: bool) -> None:
        if as_json:
            print_json(self.data)
            return
        for table in (*([] if self.table is None else [self.table]), *self.tables):
            table.print()
        width = max((len(label) for label, _ in self.facts), default=0)
        for label, value in self.facts:
            _print_escaped(f"{label:<{width}}  {value}", indent=width + 2)
        for command in self.commands:  # a wrapped command could not be copied
            typer.echo(f"  {for_terminal(command)}")
        _print_escaped(self.summary)


def _print_escaped(text: str, indent: int = 0) -> None:
    """Prints text with control characters escaped. On a terminal, wraps only between words, so that
    no number is split.
    """
    text = for_terminal(text)
    if sys.stdout.isatty():
        width = shutil.get_terminal_size().columns
        # otherwise wrapping would split a long ID
        if max(map(len, text.split()), default=0) + indent <= width:
            text = textwrap.fill(
                text, width, subsequent_indent=" " * indent, break_on_hyphens=False
            )
    typer.echo(text)


def print_json(data: dict[str, Any]) -> None:
    typer.echo(json.dumps(for_json(data)))


def json_fields(thing: object, names: str) -> dict[str, Any]:
    """Returns an object's attributes as JSON data, with bytes as hex and enums by name.

    `names` is space-separated. `payer=payer_account` outputs `payer_account` under the key `payer`.
    """
    found = {}
    for name in names.split():
        shown, _, attribute = name.partition("=")
        value = getattr(thing, attribute or shown)
        is_enum = isinstance(value, Enum)
        found[shown] = value.name if is_enum else value.hex() if isinstance(value, bytes) else value
    return found


def json_amounts(thing: object, names: str) -> dict[str, str]:
    """Like `json_fields`, but returns amounts as strings, since they can exceed 2^53."""
    return {name: str(value) for name, value in json_fields(thing, names).items()}


def can_ask() -> bool:
    """Whether somebody can see a prompt, which goes to standard error, and answer it."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def exit_code_for(error: TallystickError) -> int:
    return next((code for kind, code in _EXIT_CODES if isinstance(error, kind)), 1)


def print_error(error: TallystickError) -> None:
    """Prints an error to stderr and, with `--json`, also to stdout as JSON."""
    if "--json" in sys.argv[1:]:
        print_json({"error": describe(error)})
    typer.echo(for_terminal(f"tallystick: {error.details}", keep="\n"), err=True)
    if error.advice:
        typer.echo(for_terminal(f"  {error.advice}", keep="\n"), err=True)


def describe(error: TallystickError) -> dict[str, Any]:
    described: dict[str, Any] = {
        "code": error.code,
        "message": error.details,
        "advice": error.advice,
        "retryable": error.retryable,
    }
    if isinstance(error, OutcomeUnknown | Refused) and error.envelope_id:
        described["envelope_id"] = error.envelope_id.hex()
    if isinstance(error, RecordRefused):
        if any(error.receipt.envelope_id):
            described["envelope_id"] = error.receipt.envelope_id.hex()
        # 0 means nothing was committed: the signer's key is invalid, or a correction is too old
        if error.receipt.sequence:
            described["sequence"] = error.receipt.sequence + error.index
    if isinstance(error, ReferenceUsed):
        described |= json_fields(error, "original_sequence same_request")
    if isinstance(error, PaymentError):
        described["hold"] = error.hold.hex()
    if isinstance(error, PaymentReturned):
        described |= json_fields(error, "reason")
    return described


def format_age(duration_ns: int) -> str:
    """Formats a duration in hours, minutes and seconds. Negative values show as zero.

    A duration can be negative because log time may differ slightly from the local clock.
    """
    seconds = max(0, duration_ns) // 1_000_000_000
    minutes, seconds = divmod(seconds, 60)
    hours, minutes = divmod(minutes, 60)
    if hours:
        return f"{hours} h {minutes:02} min"
    return f"{minutes} min {seconds:02} s" if minutes else f"{seconds} s"
