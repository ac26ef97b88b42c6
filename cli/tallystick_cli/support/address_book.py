"""Re-exports the address book and defines the `--replace` option."""

from typing import Annotated, TypeAlias

import typer

from tallystick.texts.address_book import (
    FILE_NAME,
    AccountEntry,
    AddressBook,
    UnitEntry,
    load_book,
    require_name,
    require_unused,
)

__all__ = [
    "FILE_NAME",
    "AccountEntry",
    "AddressBook",
    "ReplaceOption",
    "UnitEntry",
    "load_book",
    "require_name",
    "require_unused",
]

ReplaceOption: TypeAlias = Annotated[
    bool,
    typer.Option("--replace", help="Replace the address book entry if the name already exists."),
]
