"""`tallystick unit`: commands that register and list currencies and tokens."""

from typing import Annotated

import typer

from tallystick.cli.support.address_book import ReplaceOption, UnitEntry
from tallystick.cli.support.formatting import counted
from tallystick.cli.support.options import Options
from tallystick.cli.support.output import Report, Table
from tallystick.cli.support.posted_records import try_read
from tallystick.errors import InvalidArgument
from tallystick.limits import UNIT_CHECK_S

app = typer.Typer(no_args_is_help=True, help="Register units, such as USD or tokens.")

_Symbol = Annotated[
    str, typer.Argument(help="Unit symbol, such as USD: 1 to 16 characters from A-Z 0-9 . - _")
]
_Exponent = Annotated[
    int, typer.Option(min=0, max=18, help="Number of decimal places in the unit.")
]


@app.command()
def new(
    options: Options,
    symbol: _Symbol,
    issuer: Annotated[str, typer.Option(help="Principal that can issue the unit, by name or ID.")],
    exponent: _Exponent = 9,
    settled_in: Annotated[
        str,
        typer.Option(
            help="Settlement unit. Makes the new unit a deferred unit, whose debts are netted "
            "and then paid in this one."
        ),
    ] = "",
) -> None:
    """Register a new currency or token. Requires an operator key."""
    with options.session(sends=True) as opened:
        created = opened.client.units.create(
            symbol,
            exponent,
            opened.book.principal(issuer),
            settlement_unit=opened.book.unit(settled_in) if settled_in else None,
        )
        opened.book.units[symbol] = UnitEntry(created.id, exponent)
        opened.book.save()
    options.signed(
        created.receipt,
        f"Registered {symbol} with {counted(exponent, 'decimal')}.",
        [("unit", created.hex)],
        symbol=symbol,
        unit=created.hex,
        exponent=exponent,
    )


@app.command()
def add(
    options: Options,
    symbol: _Symbol,
    unit: Annotated[str, typer.Argument(help="ID of the unit to add.")],
    exponent: Annotated[
        int | None,
        typer.Option(min=0, max=18, help="Number of decimal places. Default: from the ledger."),
    ] = None,
    replace: ReplaceOption = False,
) -> None:
    """Add an existing unit to the address book, with its decimals from the ledger.

    Without a connection or a key, pass --exponent. Later commands check it against the ledger.
    """
    with options.session() as opened:
        book, opened.book.source = opened.book, None  # the entry to replace may be wrong
        unit_id = book.unit(unit)
        row = try_read(lambda: opened.client.units.get(unit_id, deadline_s=UNIT_CHECK_S), None)
        if row is not None and (row.symbol != symbol or exponent not in {None, row.exponent}):
            raise InvalidArgument(
                f"Wrong symbol or exponent: this unit is registered as {row.symbol} with "
                f"{counted(row.exponent, 'decimal')}.",
                advice="Add it with that symbol, and omit --exponent.",
            )
        exponent = exponent if row is None else row.exponent
        if exponent is None:
            raise InvalidArgument(
                f"Unit {unit_id.hex()} not found, or the ledger cannot be read.",
                advice="Check the ID, pass a registered key with -k, or pass --exponent.",
            )
        book.units[symbol] = UnitEntry(unit_id, exponent)
        book.save(replace=replace)
    options.report(
        {"symbol": symbol, "unit": unit_id.hex(), "exponent": exponent},
        f"Added {symbol} with {counted(exponent, 'decimal')}.",
    )


@app.command(name="list")
def list_units(options: Options) -> None:
    """List the units in the address book, and those of your accounts."""
    with options.session() as opened:
        opened.load_units(with_own=True)
        units = opened.book.units
    Report(
        {
            "units": [
                {"symbol": symbol, "unit": entry.id.hex(), "exponent": entry.exponent}
                for symbol, entry in units.items()
            ]
        },
        f"{counted(len(units), 'unit')}.",
        table=Table(
            ("symbol", "decimals>", "unit"),
            [(name, str(entry.exponent), entry.id.hex()) for name, entry in units.items()],
        ),
    ).print(as_json=options.as_json)
