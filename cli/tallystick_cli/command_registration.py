"""The types that packages use to register top-level CLI commands.

A package that builds on the SDK registers its commands as `COMMANDS` in its `commands` module, in
the same form as `OWN` in command_table.py.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias

# Panel titles in `tallystick --help-all`, in display order.
TITLES: Final = (
    "Start here",
    "Money",
    "Between ledgers",
    "Metering and prices",
    "Selling",
    "Limits and grants",
    "Operating nodes",
    "Proofs and reports",
    "Trying it out",
)


@dataclass(frozen=True, slots=True)
class Entry:
    """A top-level command's import path and help text.

    `place` is its typer app, as `module:attribute`, and `extra` the package extra that it requires,
    if any. `is_first` lists it first in its panel.
    """

    place: str
    help: str
    extra: str = ""
    is_first: bool = False


# Panel title -> command name -> entry.
Panels: TypeAlias = Mapping[str, Mapping[str, Entry]]
