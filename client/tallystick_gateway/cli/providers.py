"""The commands with which a hub manages its providers."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.support.formatting import counted
from tallystick.cli.support.options import JsonOption
from tallystick.cli.support.output import Report, Table
from tallystick_gateway.cli import shared
from tallystick_gateway.cli.shared import DIRECTORY, Directory, administer
from tallystick_gateway.store.providers import ProviderFile, ProviderStore

app = typer.Typer()
_File = Annotated[Path, typer.Argument(help="The provider file that `gateway join` wrote.")]


@app.command()
def add_provider(
    file: _File, directory: Directory = DIRECTORY, as_json: JsonOption = False
) -> None:
    """Add a provider to the hub, or update it. Calls reach it within a second."""
    joined = ProviderFile.load(file)
    administer(directory, lambda each: each.add_provider(joined))
    upstreams = sorted({route.upstream for route in joined.routes.values()})
    Report(
        {"name": joined.name, "account": joined.account, "upstreams": upstreams},
        f"Added {joined.name} with {counted(len(joined.routes), 'model')}. Delete {file} now.",
        [("upstream", each) for each in upstreams],
    ).print(as_json=as_json)


@app.command()
def remove_provider(
    name: Annotated[str, typer.Argument(help="The provider's name.")],
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Stop routing to a provider. Its running calls finish and are charged."""
    ProviderStore(shared.keys_in(directory).database).remove(name)
    Report({"name": name}, f"Removed {name}.").print(as_json=as_json)


@app.command()
def providers(directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """List the providers that have joined, with their commission at its last collection."""
    found = administer(directory, lambda each: each.providers())
    amounts = ("routed", "collected", "arrears")
    rows = [
        (
            x["name"],
            x["state"],
            x["region"] or "-",
            *(f"{x[y]} {x['unit']}" if x[y] else "-" for y in amounts),
        )
        for x in found
    ]
    table = Table(("name", "state", "region", "routed>", "commission>", "arrears>"), rows)
    Report({"providers": found}, f"{counted(len(found), 'provider')}.", table=table).print(
        as_json=as_json
    )
