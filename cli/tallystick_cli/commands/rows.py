"""`tallystick rows`: lists raw rows of the ledger's state tables."""

from collections.abc import Sequence
from typing import Annotated, Final

import typer

from tallystick.errors import InvalidArgument, LookupFailed, ProtocolError
from tallystick.texts.address_book import AddressBook
from tallystick.texts.hexadecimal import bytes_of
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import HIDDEN, Table
from tallystick_cli.support.record_fields import format_fields, record_json
from tallystick_cli.support.report_period import owner_selector
from tallystick_cli.support.session import Session
from tallystick_ledger.state_rows import ROW_TYPES, AccountRow, Row
from tallystick_ledger.state_rows.read_permissions import READERS

app = typer.Typer(help="List the rows of the ledger's state tables.")

_KINDS: Final = {table.name.lower().replace("_", "-"): ROW_TYPES[table] for table in READERS}


@app.command()
def rows(
    options: Options,
    kind: Annotated[str, typer.Argument(help=f"State table to list: {', '.join(_KINDS)}.")],
    ids: Annotated[
        list[str] | None,
        typer.Argument(help="IDs of the rows to show. Default: all rows that involve you."),
    ] = None,
    principal: Annotated[str, typer.Option(help="List the rows that involve this principal.")] = "",
    unit: Annotated[
        str, typer.Option(help="For the `account` table: list all accounts in this unit.")
    ] = "",
) -> None:
    """List the raw rows of a ledger state table. Shows raw IDs, and amounts in minor units.

    A unit's issuer can list all accounts in the unit, but other owners' balances are hidden. With
    --json they are null, and the row's `hidden` lists their fields.
    """
    if kind not in _KINDS:
        raise InvalidArgument(f"Unknown state table: {kind!r}.", advice=f"Use {', '.join(_KINDS)}.")
    row_type = _KINDS[kind]
    if principal and (ids or unit):
        typer.echo(
            "tallystick: warning: with IDs or --unit, --principal only selects the key.", err=True
        )
    if unit and ids:
        typer.echo("tallystick: warning: with IDs, --unit is not used.", err=True)
    with options.session(owner=owner_selector(None, principal)) as opened:
        names = _names_by_id(opened.book)
        if ids:
            known = {name: digits for digits, name in names.items()}
            keys = [_parse_key(row_type, known.get(text, text)) for text in ids]
            found = opened.client.rows.get(row_type, keys)
            if missing := [text for text, row in zip(ids, found, strict=True) if row is None]:
                raise LookupFailed(f"Not found, or not visible to this key: {', '.join(missing)}.")
        else:
            try:
                unit_id = opened.book.unit(unit) if unit else None
                found = list(opened.client.rows(row_type, principal or None, unit=unit_id))
            except ProtocolError as error:
                if "INVALID_ARGUMENT" in error.details:
                    error.advice = (
                        f"Nodes keep no such list. Name the rows: `tallystick rows {kind} ID`. "
                        "`tallystick history --json` has the records that created them."
                    )
                raise
        present = [row for row in found if row is not None]
        partly_visible = _partly_visible(opened, present)
    fields, texts = [], []
    for row in present:
        data, hidden = record_json(row), READERS[row.TABLE].hidden if row in partly_visible else ()
        named = {name: names.get(str(value), value) for name, value in data.items()}
        texts.append(format_fields(named | dict.fromkeys(hidden, HIDDEN)))
        fields.append(data | dict.fromkeys(hidden) | {"hidden": [*hidden]} if hidden else data)
    table = Table((kind,), [(text,) for text in texts])
    options.report({"rows": fields}, f"{counted(len(fields), 'row')}.", table=table)


def _partly_visible(opened: Session, found: Sequence[Row]) -> set[Row]:
    """Returns the accounts whose amounts the node has zeroed, because the key may not read them.

    They look like unused accounts. `accounts.get_many` tells the two apart, because it returns None
    for an account that the key cannot read in full.
    """
    hidden_fields = READERS[AccountRow.TABLE].hidden
    accounts = (row for row in found if isinstance(row, AccountRow))
    blank = [row for row in accounts if not any(getattr(row, name) for name in hidden_fields)]
    whole = opened.client.accounts.get_many([row.account for row in blank]) if blank else []
    return {row for row, seen in zip(blank, whole, strict=True) if seen is None}


def _parse_key(row_type: type[Row], text: str) -> bytes | int:
    """Parses a row's primary key, as a number or as hex depending on the row type."""
    is_number = next(iter(row_type.LAYOUT.fields.values())).is_number
    return int(text) if is_number and text.isdecimal() else bytes_of(text)


def _names_by_id(book: AddressBook) -> dict[str, str]:
    return {
        **{entry.id.hex(): name for name, entry in book.units.items()},
        **{entry.id.hex(): name for name, entry in book.accounts.items()},
        **{known.hex(): name for name, known in book.principals.items()},
    }
