"""`tallystick name`: registers and lists names of models, meters and regions."""

from enum import StrEnum
from typing import Annotated

import typer

from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Table
from tallystick_ledger.records import NameKind

app = typer.Typer(
    no_args_is_help=True, help="Register and list names of models, meters and regions."
)


class Kind(StrEnum):
    """The kinds of names that can be registered."""

    MODEL = "model"
    METER = "meter"
    PROVIDER = "provider"
    REGION = "region"
    TIER = "tier"
    SERVICE = "service"
    LABEL = "label"


@app.command()
def add(
    options: Options,
    kind: Annotated[Kind, typer.Argument(help="Kind of name to register.")],
    text: Annotated[
        list[str],
        typer.Argument(
            help="Names to register, up to 256 bytes each. Do not include personal data."
        ),
    ],
) -> None:
    """Register names for use in rate cards, and print their IDs.

    Requires an OWNER key. Names that you already own are not registered again.
    """
    with options.session(sends=True) as opened:
        found = opened.client.names.ensure([(NameKind[kind.name], each) for each in text])
    rows = [(name.hex(), each) for (_, each), name in found.items()]
    options.report(
        {"names": [{"name": name, "kind": kind.value, "text": each} for name, each in rows]},
        f"{counted(len(rows), 'name')} of kind {kind.value}.",
        [(each, name) for name, each in rows],
    )


@app.command(name="list")
def list_names(
    options: Options,
    kind: Annotated[Kind, typer.Argument(help="Kind of name to list.")],
    prefix: Annotated[
        str, typer.Argument(help="List only names that start with this prefix.")
    ] = "",
    owner: Annotated[
        str, typer.Option(help="List only names owned by this principal, by name or ID.")
    ] = "",
) -> None:
    """List all principals' registered names of one kind, in alphabetical order."""
    with options.session() as opened:
        whose = opened.book.principal(owner) if owner else None
        names = [
            each
            for each in opened.client.names(NameKind[kind.name], prefix)
            if whose in (None, each.owner)
        ]
        owners = {value: name for name, value in opened.book.principals.items()}
    options.report(
        {
            "names": [
                {
                    "name": each.id.hex(),
                    "kind": kind.value,
                    "text": each.text,
                    "owner": each.owner.hex(),
                }
                for each in names
            ]
        },
        f"{counted(len(names), 'name')} of kind {kind.value}.",
        table=Table(
            ("text", "owner", "name"),
            [
                (each.text, owners.get(each.owner, each.owner.hex()), each.id.hex())
                for each in names
            ],
        ),
    )
