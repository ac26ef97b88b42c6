"""`tallystick repeated`: finds payment references that were used more than once.

The ledger rejects a repeated idempotency key only for a limited time, and executes it again
afterwards. In earlier releases, that time was one day.
"""

import typer

from tallystick.texts.timestamps import format_instant
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Table, json_fields
from tallystick_cli.support.report_period import (
    AccountsOption,
    FromOption,
    PrincipalOption,
    ToOption,
    ZoneOption,
    owner_selector,
    parse_period,
    resolve_accounts,
)

app = typer.Typer(help="List payment references that were used more than once.")


@app.command()
def repeated(
    options: Options,
    account: AccountsOption = None,
    principal: PrincipalOption = "",
    start: FromOption = "",
    end: ToOption = "",
    zone: ZoneOption = "UTC",
) -> None:
    """Search the full history for reused idempotency keys, and list each use.

    Pass all of an owner's accounts, because reuse across two of them also counts.
    """
    period = parse_period(start, end, zone)
    with options.session(owner=owner_selector(account, principal)) as opened:
        accounts = resolve_accounts(opened, account, principal)
        until_ns = period.to_ns if end else 0
        found = opened.client.history.repeated(
            *accounts, since_ns=period.from_ns, until_ns=until_ns
        )
        rows = [
            (
                str(each.reference),
                str(use.sequence),
                format_instant(use.timestamp_ns, period.zone),
                use.kind.name,
                opened.format_for(use.amount, use.account),
                opened.book.account_name(use.account),
            )
            for each in found
            for use in each.uses
        ]
    data = [
        {
            "reference": str(each.reference),
            "uses": [
                {
                    **json_fields(use, "sequence timestamp_ns kind"),
                    "amount": str(use.amount),
                    "unique": use.unique,
                    "account": use.account.hex(),
                }
                for use in each.uses
            ],
        }
        for each in found
    ]
    options.report(
        {"repeated": data},
        f"{counted(len(found), 'reference')} used more than once.",
        table=Table(("reference>", "sequence>", "time", "kind", "amount>", "account"), rows),
    )
