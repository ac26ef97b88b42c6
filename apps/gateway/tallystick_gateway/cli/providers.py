"""The commands with which a hub manages its providers."""

from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from tallystick import TallystickError
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import JsonOption, Options
from tallystick_cli.support.output import Report, Table
from tallystick_gateway.cli import shared
from tallystick_gateway.cli.shared import DIRECTORY, Directory, serve_providers
from tallystick_gateway.hub import acceptance
from tallystick_gateway.hub.acceptance import OfferReview
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.providers import ProviderFile, ProviderStore

app = typer.Typer()
_File = Annotated[Path, typer.Argument(help="The provider file that `gateway join` wrote.")]
_Name = Annotated[str, typer.Argument(help="The provider's name.")]
_HiddenReasoning = Annotated[
    bool | None,
    typer.Option(
        "--allow-hidden-reasoning/--no-hidden-reasoning",
        help="Whether to pay for reasoning that is not in the response. Default: no change.",
        show_default=False,
    ),
]
_DryRun = Annotated[bool, typer.Option("--dry-run", help="Only show the offer.")]


@app.command()
def add_provider(
    file: _File,
    hidden_reasoning: _HiddenReasoning = None,
    dry_run: _DryRun = False,
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Add a provider to the hub or update it, and accept its models, prices and addresses."""
    joined = ProviderFile.load(file)
    shared.keys_in(directory)
    settings, principal = Settings.load(directory), joined.signer(joined.meter_key).principal
    book = Options(profile=settings.profile).book()
    found = serve_providers(
        directory,
        lambda x: x.add_provider(joined, hidden_reasoning=hidden_reasoning, is_dry_run=dry_run),
    )
    if not dry_run:
        with suppress(TallystickError):  # a read-only profile
            account = f"{joined.name}.hub", joined.account_id, settings.unit
            shared.note_party(book, joined.name, principal, *account)
    done = f"Added {joined.name} with {counted(len(joined.routes), 'model')}. Delete {file} now."
    _report(found, "" if dry_run else done, directory).print(as_json=as_json)


@app.command()
def accept_provider(
    name: _Name,
    hidden_reasoning: _HiddenReasoning = None,
    dry_run: _DryRun = False,
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Accept a provider's new prices, and the networks in which its servers are now.

    With a flag for hidden reasoning, only that setting changes.
    """
    if hidden_reasoning is None:
        found = serve_providers(directory, lambda x: x.accept_provider(name, is_dry_run=dry_run))
        done = f"Accepted the offer of {name}."
    else:
        found = serve_providers(
            directory,
            lambda x: x.set_hidden_reasoning(name, is_paid=hidden_reasoning, is_dry_run=dry_run),
        )
        done = f"{name} is {'paid' if hidden_reasoning else 'not paid'} for hidden reasoning."
    _report(found, "" if dry_run else done, directory).print(as_json=as_json)


def _report(found: OfferReview, done: str, directory: Path) -> Report:
    rows = [
        (
            x["model"] + (f" above {band['above']:,}" if band.get("above") else ""),
            ", ".join(f"{meter} {price}" for meter, price in band.items() if meter != "above"),
            f"{x['max_output']:,}",
            f"{x['image_tokens']:,}",
        )
        for x in found.models
        for band in x["prices"] or [{}]
    ]
    prices = f"{Settings.load(directory).unit} per million"
    servers = {x["upstream"]: ", ".join(x["networks"]) for x in found.models}
    return Report(
        asdict(found) | {"upstreams": sorted(servers)},
        done or f"The offer of {found.name}. Nothing was changed.",
        [
            *(("upstream", f"{url} ({networks})") for url, networks in sorted(servers.items())),
            ("hidden reasoning", "paid" if found.hidden_reasoning else "not paid"),
            *(("warning", each) for each in found.warnings),
        ],
        table=Table(("model", prices, "max output>", "tokens per image>"), rows),
    )


@app.command()
def remove_provider(
    name: _Name,
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Stop routing to a provider. Its running calls finish and are charged."""
    ProviderStore(shared.keys_in(directory).database).remove(name)
    Report({"name": name}, f"Removed {name}.").print(as_json=as_json)


@app.command()
def pause_provider(
    name: _Name,
    resume: Annotated[bool, typer.Option("--resume", help="End the pause.")] = False,
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Stop routing to a provider for a time. Its running calls finish and are charged."""
    acceptance.pause_provider(shared.keys_in(directory).database, name, is_paused=not resume)
    Report({"name": name}, f"{'Resumed' if resume else 'Paused'} {name}.").print(as_json=as_json)


@app.command()
def providers(directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """List the providers that have joined, with their commission at its last collection."""
    found = serve_providers(directory, lambda each: each.providers())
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
