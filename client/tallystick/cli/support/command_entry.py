"""The entries in the list of subcommands.

Packages above the SDK have their own: `COMMANDS` in a module `commands`, like `OWN` in
command_table.py.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias

# Of the panels that `tallystick --help` shows, in this order.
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
    """A subcommand.

    Attributes:
        place: `module:attribute` of its typer app.
        help: One line.
        extra: What has to be installed for it, beyond the SDK.
        is_first: Whether it stands above the others of its panel.
    """

    place: str
    help: str
    extra: str = ""
    is_first: bool = False


# Panels by title, and their subcommands by name.
Panels: TypeAlias = Mapping[str, Mapping[str, Entry]]
