"""Console output for the demos: progress bars, tables and check results."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from rich.console import Console
from rich.markup import escape
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table

# Number and width of the progress lines when the output is not a terminal.
PLAIN_STEPS: Final = 4
PLAIN_WIDTH: Final = 100


class Screen:
    """Prints a demo's output to a terminal, or as plain text to a pipe or file."""

    def __init__(self, *, to_stderr: bool) -> None:
        stream = sys.stderr if to_stderr else sys.stdout
        self._is_terminal = stream.isatty()
        self._console = Console(
            file=stream, width=None if self._is_terminal else PLAIN_WIDTH, highlight=False
        )

    def title(self, text: str) -> None:
        self._console.print(f"[bold]{text}[/bold]\n")

    def line(self, text: str = "") -> None:
        self._console.print(text, soft_wrap=not self._is_terminal)

    def step(self, text: str, seconds: float) -> None:
        self._console.print(f"{text} [dim]({seconds:.1f} s)[/dim]")

    @contextmanager
    def progress(self, total: int) -> Iterator[Callable[[int], None]]:
        """Shows a progress bar and yields a callback that accepts the completed count."""
        if not self._is_terminal:
            shown = 0

            def advance(done: int) -> None:
                nonlocal shown
                step = done * PLAIN_STEPS // total
                if step > shown:
                    shown = step
                    self.line(f"  {done:,} of {total:,} requests done")

            yield advance
            return
        columns = (
            TextColumn("settling"),
            BarColumn(bar_width=40),
            MofNCompleteColumn(),
            TextColumn("requests"),
            TimeElapsedColumn(),
        )
        with Progress(*columns, console=self._console) as progress:
            task = progress.add_task("", total=total)
            yield lambda done: progress.update(task, completed=done)

    def table(self, table: Table) -> None:
        self._console.print()
        self._console.print(table)

    def verdict(self, text: str, *, ok: bool) -> None:
        mark = "[green]✓[/green]" if ok else "[bold red]✗[/bold red]"
        self._console.print(f"{mark} {escape(text)}", soft_wrap=True)

    def summary(self, text: str) -> None:
        self._console.print(f"\n[bold]{text}[/bold]", soft_wrap=True)


def plain_table(first: str, *numbers: str) -> Table:
    """Creates a borderless table with one text column and right-aligned numbers."""
    table = Table(box=None, padding=(0, 3, 0, 0), header_style="bold")
    table.add_column(first, no_wrap=True)
    for column in numbers:
        table.add_column(column, justify="right", no_wrap=True)
    return table
