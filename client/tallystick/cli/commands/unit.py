"""`tallystick unit`: commands that register and list currencies and tokens."""

from typing import Annotated

import typer

from tallystick.cli.support.address_book import ReplaceOption, UnitEntry
from tallystick.cli.support.formatting import counted
from tallystick.cli.support.options import JsonOption, Options, ProfileOption, session
from tallystick.cli.support.output import Report, Table
from tallystick.cli.support.posted_records import try_read
from tallystick.cli.support.session import UnitFormat
from tallystick.errors import InvalidArgument

app = typer.Typer(no_args_is_help=True, help="Register units, such as USD or tokens.")

_ANSWER_WITHIN_S = 2.0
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
    symbol: _Symbol,
    unit: Annotated[str, typer.Argument(help="ID of the unit to add.")],
    exponent: _Exponent,
    replace: ReplaceOption = False,
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Add an existing unit to the address book.

    The number of decimals determines how every amount is interpreted. It is checked against the
    ledger if your key can read the unit.
    """
    with session(profile, as_json=as_json) as opened:
        entry = UnitEntry(opened.book.unit(unit), exponent)
        is_online = try_read(lambda: opened.client.status(deadline_s=_ANSWER_WITHIN_S), None)
        registered = opened.fetch_unit_format(entry.id) if is_online else None
        if registered is not None and registered != UnitFormat(symbol, exponent):
            raise InvalidArgument(
                f"Wrong symbol or exponent: this unit is registered as {registered.symbol} with "
                f"{counted(registered.exponent, 'decimal')}.",
                advice="Add it with that symbol and exponent.",
            )
        opened.book.units[symbol] = entry
        opened.book.save(replace=replace)
    Report(
        {"symbol": symbol, "unit": entry.id.hex(), "exponent": exponent},
        f"Added {symbol} with {counted(exponent, 'decimal')}.",
    ).print(as_json=as_json)


@app.command(name="list")
def list_units(profile: ProfileOption = None, as_json: JsonOption = False) -> None:
    """List the units in the address book."""
    with session(profile) as opened:
        units = opened.book.units
    Report(
        {
            "units": [
                {"symbol": symbol, "unit": entry.id.hex(), "exponent": entry.exponent}
                for symbol, entry in units.items()
            ]
        },
        f"{counted(len(units), 'unit')} in the address book.",
        table=Table(
            ("symbol", "decimals>", "unit"),
            [(name, str(entry.exponent), entry.id.hex()) for name, entry in units.items()],
        ),
    ).print(as_json=as_json)
