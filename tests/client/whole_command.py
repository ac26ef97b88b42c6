"""Runs `tallystick` in-process, with the same messages and exit codes as in a shell.

A subprocess would spend a second or two on imports.
"""

import io
import sys
from contextlib import redirect_stderr, redirect_stdout
from typing import NamedTuple
from unittest import mock

from tallystick import cli


class Ran(NamedTuple):
    """A command's exit code and output."""

    exit_code: int
    out: str
    err: str


def run(*command: object) -> Ran:
    """Runs a command to completion."""
    out, err, exit_code = io.StringIO(), io.StringIO(), 0
    argv = ["tallystick", *map(str, command)]
    with mock.patch.object(sys, "argv", argv), redirect_stdout(out), redirect_stderr(err):
        try:
            cli.main()
        except SystemExit as end:
            exit_code = end.code if isinstance(end.code, int) else 0
    return Ran(exit_code, out.getvalue(), err.getvalue())


def output_of(*command: object) -> str:
    """Returns the machine-readable output of a command that must succeed."""
    ran = run(*command)
    assert ran.exit_code == 0, ran.err
    return ran.out


def tallystick(*command: object, exit_code: int = 0) -> str:
    """Returns all that a command prints, on one line."""
    ran = run(*command)
    assert ran.exit_code == exit_code, ran
    return " ".join(f"{ran.out} {ran.err}".split())
