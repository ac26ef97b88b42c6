"""The CLI commands that run and inspect a relayer."""

import asyncio
import logging
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from tallystick_bridge.relayer import run as run_agent
from tallystick_bridge.settings import FILE_NAME, Settings
from tallystick_bridge.status import RouteStatus, read_status
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import JsonOption
from tallystick_cli.support.output import Report, Table

app = typer.Typer(no_args_is_help=True, help="Run a relayer that carries payments between ledgers.")

_File = Annotated[Path, typer.Argument(help="The relayer's settings file.")]
_SHOWN: Final = 50


@app.command()
def run(file: _File = Path(FILE_NAME)) -> None:
    """Relay payments between ledgers until Ctrl-C or SIGTERM."""
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s", level=logging.INFO)
    settings = Settings.load(file)
    routes = counted(len(settings.routes), "route")
    run_agent(
        settings, ready=lambda url: typer.echo(f"Serving {routes} at {url}. Press Ctrl-C to stop.")
    )


@app.command()
def status(
    file: _File = Path(FILE_NAME),
    lost_days: Annotated[
        int,
        typer.Option(
            min=0,
            max=400,
            help="Also search this many past days for holds that were paid but expired uncaptured.",
        ),
    ] = 0,
    as_json: JsonOption = False,
) -> None:
    """Show balances and pending payments. Exit with code 1 if any need attention."""
    found = asyncio.run(read_status(Settings.load(file), lost_days=lost_days))
    items = [(each.name, item) for each in found for item in each.items]
    urgent = [(name, item) for name, item in items if item.needs_person]
    shown = [*urgent, *((name, item) for name, item in items if not item.needs_person)][:_SHOWN]
    rows = [
        (name, item.what, item.amount, f"{item.age_s:,} s", item.state + " (!)" * item.needs_person)
        for name, item in shown
    ]
    unread = [each for each in found if each.route is None]
    warning = " (!)" if urgent else ""
    summary = f"{len(items):,} in progress, {len(urgent):,} needing attention{warning}."
    if unread:
        summary += f" Could not read {counted(len(unread), 'route')}."
    Report(
        {"routes": [_as_data(each) for each in found], "needs_person": len(urgent)},
        summary,
        [(each.name, (each.obstacle and f"stopped: {each.obstacle}") or "open") for each in found],
        tables=[
            Table(
                ("route", "account", "balance>", "incoming holds>", "capacity>"),
                [row for each in found for row in _position_rows(each)],
            ),
            Table(
                ("route", "in progress", "amount>", "age>", "state"),
                rows,
                note="--json lists all of them." if len(items) > len(rows) else "",
            ),
        ],
    ).print(as_json=as_json)
    if urgent or unread:
        raise typer.Exit(1)


def _position_rows(found: RouteStatus) -> list[tuple[str, ...]]:
    if found.route is None or found.position is None:
        return []
    source, target, position = found.route.source, found.route.target, found.position
    here, there = position.source, position.target
    return [
        (
            found.name,
            str(source),
            *map(source.format_amount, (here.balance, here.credits_pending)),
            "",
        ),
        (
            found.name,
            str(target),
            target.format_amount(there.balance),
            "",
            target.format_amount(position.room),
        ),
    ]


def _as_data(found: RouteStatus) -> dict[str, Any]:
    data = {"name": found.name, "obstacle": found.obstacle, "items": [*map(asdict, found.items)]}
    if found.position is None:
        return data
    source, target = found.position.source, found.position.target
    return data | {
        "from": {
            "account": source.account,
            "balance": str(source.balance),
            "on_hold": str(source.credits_pending),
        },
        "to": {
            "account": target.account,
            "balance": str(target.balance),
            "room": str(found.position.room),
        },
    }
