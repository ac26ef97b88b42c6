"""The `tallystick` command-line interface.

Each command group is a lazily imported module in `commands/`, listed in `command_table`. All
commands accept `--profile` and `--key` (see `tallystick.profile`) and `--json`. Tables and progress
bars appear only on a terminal, and human-readable output ends with a summary line.

Exit codes:

| code | meaning |
|---|---|
| 0 | success |
| 1 | failure: a node did not start, a check failed, or something was not found |
| 2 | invalid command line |
| 3 | rejected by the ledger; nothing changed |
| 4 | outcome unknown: it may have taken effect; check with `tallystick show ENVELOPE_ID` |
| 5 | no node was reachable; nothing was sent |
| 6 | invalid profile, key file or installation |
| 130 | interrupted |

Errors go to standard error. With `--json`, they go to standard output as one object: `{"error":
{"code", "message", "advice"}}`.
"""

import io
import os
import sys
import warnings
from typing import Annotated, cast

import typer

from tallystick_cli.command_table import LazyGroup
from tallystick_cli.exceptions import as_command_error
from tallystick_cli.lost_interrupts import repeat_lost_interrupt
from tallystick_cli.support.output import exit_code_for, print_error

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


def _print_full_help(ctx: typer.Context, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
        typer.echo(cast("LazyGroup", ctx.command).get_full_help(ctx))
        raise typer.Exit


@app.callback()
def root(
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Version.")
    ] = False,
    help_all: Annotated[
        bool,
        typer.Option(
            "--help-all", callback=_print_full_help, is_eager=True, help="List all commands."
        ),
    ] = False,
) -> None:
    """Declare the global options."""


def _format_warning(message: Warning | str, *_: object, **__: object) -> str:
    return f"tallystick: warning: {message}\n"


def main() -> None:
    if isinstance(sys.stdout, io.TextIOWrapper):
        # escape characters that the terminal cannot encode
        sys.stdout.reconfigure(errors="backslashreplace")
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # commands explain a failed TLS handshake
    warnings.formatwarning = _format_warning
    if sys.unraisablehook is sys.__unraisablehook__:
        sys.unraisablehook = repeat_lost_interrupt
    try:
        app()
    except KeyboardInterrupt:
        sys.exit(130)
    except Exception as error:
        expected = as_command_error(error)
        if expected is None:
            raise
        print_error(expected)
        sys.exit(exit_code_for(expected))
