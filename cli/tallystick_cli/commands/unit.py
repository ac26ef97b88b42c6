"""`tallystick unit`: commands that register currencies and tokens, and bound their issuers."""

from typing import Annotated, Final

import typer

from tallystick.errors import InvalidArgument
from tallystick.limits import UNIT_CHECK_S
from tallystick_cli.support.address_book import ReplaceOption, UnitEntry
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.operators.consequences import review, successor_warning
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import issuer_matcher

app = typer.Typer(no_args_is_help=True, help="Register units, such as USD or tokens.")

_UNBOUNDED: Final = (
    "{0} has no ceiling, and its issuer cannot be replaced if its key is lost or stolen. Before "
    "you use real money, run `tallystick unit ceiling AMOUNT {0}` as a quorum of operators, and "
    "`tallystick unit allow-replacement {0}` as the issuer."
)
_DEFERRED: Final = (
    "Only netting members can pay or be paid in {0}. For each account, the issuer runs "
    "`tallystick netting admit`, and the owner `tallystick netting join`."
)

_Symbol = Annotated[
    str, typer.Argument(help="Unit symbol, such as USD: 1 to 16 characters from A-Z 0-9 . - _")
]
_Unit = Annotated[str, typer.Argument(help="Unit, by symbol or ID.")]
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
    note = _DEFERRED.format(symbol) if settled_in else _UNBOUNDED.format(symbol)
    options.signed(
        created.receipt,
        f"Registered {symbol} with {counted(exponent, 'decimal')}.",
        [("unit", created.hex), ("note", note)],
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


@app.command(cls=AmountCommand)
def ceiling(
    options: Options,
    amount: Annotated[
        list[str],
        typer.Argument(help="Ceiling with its unit, such as 50000 USD.", metavar="AMOUNT"),
    ],
) -> None:
    """Bound a unit's issued money plus its credit limits.

    Each operator of a quorum runs the same command. Only increases are refused, so a ceiling of 0
    stops the issuer and takes nobody's money.
    """
    with options.session(sends=True) as opened:
        parsed, units = opened.amount_with_unit(amount), opened.client.units
        unit = opened.book.unit(parsed.symbol)
        (control,) = units.controls([unit])
        is_done = control.has_ceiling and control.ceiling == parsed.steps
        receipt = None if is_done else units.set_ceiling(unit, parsed.steps)
        totals = filter(None, try_read(lambda: units.totals([unit]), []))
        facts = [
            ("money and credit", opened.format_amount(x.money_and_credit, unit)) for x in totals
        ]
        done = f"The ceiling of {parsed.symbol} is {opened.format_amount(parsed.steps, unit)}."
    data = {"unit": unit.hex(), "ceiling": str(parsed.steps)}
    if receipt is None:
        options.report(data, done, facts)
    else:
        options.signed(receipt, done, facts, **data)


@app.command()
def allow_replacement(options: Options, unit: _Unit) -> None:
    """Let the operators replace you as a unit's issuer.

    This cannot be undone. The quorum can then issue the unit through a successor of its choice.
    """
    with options.session(sends=True, owner=issuer_matcher(unit)) as opened:
        unit_id = opened.book.unit(unit)
        warning = (
            "This cannot be undone. The operators' quorum, even a quorum of 1, can then choose "
            f"another issuer, and so mint any amount of {unit}."
        )
        review(Providers.of(opened, None), [], [warning])
        receipt = opened.client.units.allow_replacement(unit_id)
    options.signed(receipt, f"The operators can now replace the issuer of {unit}.", unit=unit_id)


@app.command()
def consent(
    options: Options,
    unit: _Unit,
    retract: Annotated[
        bool, typer.Option("--retract", help="Take an unused consent back.")
    ] = False,
) -> None:
    """Agree to become a unit's issuer, if the operators choose you. Requires an OWNER key."""
    with options.session(sends=True) as opened:
        unit_id, client = opened.book.unit(unit), opened.client
        if retract:
            receipt = client.units.retract_consent(unit_id)
            done = f"The operators can no longer make you the issuer of {unit}."
        else:
            receipt = client.units.consent(unit_id)
            command = f"tallystick unit replace-issuer {unit} {client.principal.hex()}"
            done = f"You become the issuer once a quorum of operators has run `{command}`."
    options.signed(receipt, done, unit=unit_id, successor=client.principal)


@app.command()
def replace_issuer(
    options: Options,
    unit: _Unit,
    successor: Annotated[
        str, typer.Argument(help="Principal that has run `unit consent`, by name or ID.")
    ],
) -> None:
    """Give a unit to another issuer, if its issuer has run `unit allow-replacement`.

    Each operator of a quorum runs the same command. Balances, credit limits and the ceiling stay.
    """
    with options.session(sends=True) as opened:
        unit_id, principal = opened.book.unit(unit), opened.book.principal(successor)
        data = {"unit": unit_id.hex(), "issuer": principal.hex()}
        done = (
            f"{successor} is the issuer of {unit}. Its idempotency keys are new, so it must "
            "reconcile the earlier deposits before it makes any."
        )
        row = opened.client.units.get(unit_id)
        if row is not None and row.issuer == principal:
            options.report(data, done)
        else:
            review(Providers.of(opened, None), [], [successor_warning(principal)])
            options.signed(opened.client.units.replace_issuer(unit_id, principal), done, (), **data)
