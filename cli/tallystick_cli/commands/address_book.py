"""`tallystick address-book`: takes over another party's names."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.texts.address_book import read_book, require_name
from tallystick_cli.support.address_book import ReplaceOption
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import Options

app = typer.Typer(no_args_is_help=True)


@app.callback()
def _group() -> None:
    """Import the names of accounts, principals and units."""


@app.command("import")
def import_names(
    options: Options,
    file: Annotated[Path, typer.Argument(help="A copy of another party's tallystick-book.json.")],
    replace: ReplaceOption = False,
) -> None:
    """Add another party's names to your address book.

    Units are read from the ledger. The other names are that party's word, and decide whom you pay.
    """
    other = read_book(file)
    names = [require_name(each) for each in (*other.principals, *other.accounts)]
    with options.session(sends=True) as opened:
        book = opened.book
        symbols = [book.save_unit(each.id.hex()) for each in other.units.values()]
        book.principals |= other.principals
        book.accounts |= other.accounts
        book.save(replace=replace)
    options.report(
        {"names": names, "units": symbols},
        f"Imported {counted(len(names), 'name')} and {counted(len(symbols), 'unit')}.",
    )
