"""The `hold list` command."""

import time
from typing import Annotated

import typer

from tallystick.errors import LookupFailed
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.holds import read_destinations
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import (
    CommandFailed,
    Table,
    format_age,
    json_amounts,
    json_fields,
)
from tallystick_cli.support.record_descriptions import Names
from tallystick_cli.support.record_fields import record_json
from tallystick_ledger.ids import NS_PER_S

list_app = typer.Typer(no_args_is_help=True, help="List the open holds of an account.")


@list_app.callback()
def _holds() -> None:
    """List the open holds of an account."""


@list_app.command("list")
def list_holds(
    options: Options,
    account: Annotated[str, typer.Argument(help="Account whose holds to list, by name or ID.")],
) -> None:
    """List the open holds in which an account is the payer or payee, oldest first."""
    with options.session(owner=account) as opened:
        account_id = opened.book.account(account)
        try:
            rows = opened.client.holds.list_open(account_id)
        except LookupFailed as error:
            raise CommandFailed(
                error.details, advice="Pass a key of the account's owner with -k."
            ) from error
        now_ns = time.time_ns()
        table = [
            (
                row.hold.hex(),
                opened.book.account_name(row.payer_account),
                opened.book.account_name(row.payee_account),
                opened.format_for(row.rest, account_id),
                opened.format_for(row.captured, account_id),
                format_age(now_ns - row.created_at_ns),
                format_age(row.expires_at_ns - now_ns),
            )
            for row in rows
        ]
        columns = ("hold", "payer", "payee", "rest>", "captured>", "age>", "expires in>")
        listed = Table(columns, table)
        destinations = read_destinations(opened, rows)
        if destinations:
            names = Names.of(opened)
            said = [
                names.destination(destinations[row.hold]) if row.hold in destinations else ""
                for row in rows
            ]
            table_rows = [(*cells, text) for cells, text in zip(table, said, strict=True)]
            listed = Table((*columns, "to pay"), table_rows)
        rest = opened.format_for(sum(row.rest for row in rows), account_id)
    data = [
        {
            **json_fields(row, "hold payer=payer_account payee=payee_account"),
            **json_amounts(row, "maximum captured rest"),
            **json_fields(row, "created_at_ns expires_at_ns"),
            "age_s": (now_ns - row.created_at_ns) // NS_PER_S,
            "expires_in_s": (row.expires_at_ns - now_ns) // NS_PER_S,
            "destination": record_json(destinations.get(row.hold)) or None,
        }
        for row in rows
    ]
    options.report(
        {"holds": data},
        f"{counted(len(rows), 'open hold')} on {account}: {rest}.",
        table=listed,
    )
