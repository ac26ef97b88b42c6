"""The `tallystick` command.

Each group of subcommands is a module in `commands/` that is loaded when it is used; `command_table`
has the list. What all of them share: `--profile` and `--key` (see `tallystick.profile`), `--json`
for programs, tables and progress on a terminal only, and a summary as the last line for people.

Exit codes:

| code | meaning |
|---|---|
| 0 | done |
| 1 | it did not work out: a node would not start, a check failed, something was not found |
| 2 | the command line is wrong |
| 3 | the ledger refused it; nothing has changed |
| 4 | outcome unknown: it may have taken effect; `tallystick show ENVELOPE_ID` finds out |
| 5 | no node could be reached; nothing was sent |
| 6 | profile, key file or installation is not usable |
| 130 | interrupted |

With `--json` an error is one JSON object too, on standard output: `{"error": {"code", "message",
"advice"}}`. For people it goes to standard error.
"""

import io
import sys
from typing import Annotated

import typer

from tallystick.cli.command_table import LazyGroup
from tallystick.cli.support.exceptions import as_command_error
from tallystick.cli.support.output import exit_code_of, print_error

app = typer.Typer(
    cls=LazyGroup,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
    help="A distributed token-settlement ledger.",
    epilog="Exit codes: 3 refused, 4 outcome unknown, 5 no connection, 6 configuration.",
)


def _print_version(wanted: bool) -> None:
    if wanted:
        from tallystick import __version__  # noqa: PLC0415 - reading it takes a while

        typer.echo(f"tallystick {__version__}")
        raise typer.Exit


@app.callback()
def root(
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Version.")
    ] = False,
) -> None:
    """Set the options that all subcommands share."""


def main() -> None:
    """Run the command; the entry point named in pyproject.toml."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # names that this terminal cannot show
    try:
        app()
    except KeyboardInterrupt:
        sys.exit(130)
    except Exception as error:
        expected = as_command_error(error)
        if expected is None:
            raise
        print_error(expected)
        sys.exit(exit_code_of(expected))
