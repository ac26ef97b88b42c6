"""Decides which commands are forked. Every other command starts normally."""

import os
import re
import shlex
import shutil
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from tallystick_cluster.dev import sample_clock

_SCRIPT: Final = str(Path(sys.executable).with_name("tallystick"))
_MODULES: Final = (
    "tallystick_cluster.shop.backup_process",
    "tallystick_console",
    "tallystick_node",
)
_CALL: Final = re.compile(r"from (tallystick[\w.]*) import (\w+); \2\(\)")
_WITHOUT_SHELL_SYNTAX: Final = re.compile(r"exec (tallystick [\w ./:,=@%+'\"-]*)")
# The dynamic linker, Python or a library reads these variables before a program's own code runs.
_READ_AT_STARTUP: Final = re.compile(
    r"(LD_|LC_|SSL_|PROMETHEUS_|TYPER_|PYTHON(?!PATH$)).*"
    r"|GRPC_(?!VERBOSITY$|ENABLE_FORK_SUPPORT$).*|LANG|TZ|FORCE_COLOR|TERMINAL_WIDTH"
)


class Program(NamedTuple):
    """One of the product's programs.

    Attributes:
        entry_point: A module to run, or `module:function`.
        argv: Its `sys.argv`.
        orig_argv: The command that starts it normally.
    """

    entry_point: str
    argv: list[str]
    orig_argv: list[str]


def find_program(command: Sequence[str], variables: Mapping[str, str]) -> Program | None:
    match command:
        case ["bash", "-c", line] if found := _WITHOUT_SHELL_SYNTAX.fullmatch(line):
            return find_program(shlex.split(found[1]), variables)
        case [sys.executable, "-P", *options] | [sys.executable, *options]:
            return _find_python_program(options, list(command))
        case [name, *arguments] if shutil.which(name, path=variables.get("PATH", "")) == _SCRIPT:
            argv = [_SCRIPT, *arguments]
            return Program("tallystick.cli:main", argv, [sys.executable, *argv])
    return None


def _find_python_program(options: list[str], command: list[str]) -> Program | None:
    match options:
        case ["-m", module, *arguments] if module in _MODULES:
            return Program(module, [module, *arguments], command)
        case ["-c", code, *arguments] if found := _CALL.fullmatch(code):
            return Program(f"{found[1]}:{found[2]}", ["-c", *arguments], command)
    return None


def startup_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that must equal the server's, since a fork would ignore them."""
    found = {name: value for name, value in variables.items() if _READ_AT_STARTUP.fullmatch(name)}
    clocks = clock_folders(variables)
    folders = (each for each in _python_path(variables) if each not in clocks)
    return found | {"PYTHONPATH": os.pathsep.join(folders)}


def clock_folders(variables: Mapping[str, str]) -> list[str]:
    """Returns the folders that `earlier_clock` has added to PYTHONPATH."""
    return [x for x in _python_path(variables) if Path(x, sample_clock._CLOCK_FILE).exists()]


def _python_path(variables: Mapping[str, str]) -> list[str]:
    return [each for each in variables.get("PYTHONPATH", "").split(os.pathsep) if each]
