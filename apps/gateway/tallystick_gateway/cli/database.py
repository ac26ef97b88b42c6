"""The commands for a gateway's database."""

import os
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.options import JsonOption
from tallystick_cli.support.output import Report, Table
from tallystick_gateway.cli.shared import DIRECTORY, Directory, keys_in
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import FILE_NAME
from tallystick_gateway.store import maintenance, migrations, uncharged_calls
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.engine import URL_VARIABLE, DatabaseEngine
from tallystick_gateway.store.upgrade import stored_version, upgrade

app = typer.Typer()


@app.command()
def uncharged(
    directory: Directory = DIRECTORY,
    limit: Annotated[
        int, typer.Option(min=1, max=10**9, help="The number of calls to list.")
    ] = 100,
    as_json: JsonOption = False,
) -> None:
    """List the calls that were served but not charged, newest first."""
    found = uncharged_calls.latest(keys_in(directory).database, limit)
    calls = [asdict(x) | {"amount": None if x.amount is None else str(x.amount)} for x in found]
    names = "hold", "account", "model", "amount", "reason"
    rows = [(moment(x["time"] * 10**9), *(x[name] or "-" for name in names)) for x in calls]
    table = Table(("time", "hold", "provider's account", "model", "minor units>", "reason"), rows)
    Report({"calls": calls}, f"{counted(len(calls), 'call')}.", table=table).print(as_json=as_json)


@app.command()
def backup(
    file: Annotated[Path, typer.Argument(help="The file to write.")],
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Back up the API keys, customers, providers, top-ups and the audit log, at any time."""
    with closing(_open_without_upgrade(directory)) as database:
        maintenance.back_up(database, file)
    headline = f"Wrote {file}. A restore also needs the database's secret: keep that elsewhere."
    Report({"file": str(file)}, headline).print(as_json=as_json)


def _open_without_upgrade(directory: Path) -> DatabaseEngine:
    if not (directory / FILE_NAME).is_file():
        keys_in(directory)  # reports the missing gateway
    engine = DatabaseEngine(directory)
    version = stored_version(engine)
    if 0 < version < len(migrations.STEPS):
        return engine
    engine.close()
    if not version and (directory / "api-keys.json").exists():
        raise ConfigurationError(
            f"The gateway in {directory} is of release 0.3.0, which has no database.",
            advice="Copy the whole directory instead.",
        )
    return keys_in(directory).database


@app.command()
def restore(
    file: Annotated[
        Path, typer.Argument(help="A backup, or the gateway.db to move to PostgreSQL.")
    ],
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Restore a backup into an empty database."""
    maintenance.restore(Database(directory, is_visitor=True), file)
    headline = f"Restored {file}. Next, run `tallystick gateway repeat-revocations EXPORT`."
    Report({"file": str(file)}, headline).print(as_json=as_json)


@app.command()
def upgrade_database(directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """Save a copy of an earlier release's database, and upgrade it. Stop that release's gateways
    first. Needed after going back to that release, or without the first gateway's directory.
    """
    if not os.environ.get(URL_VARIABLE) and not (directory / FILE_NAME).is_file():
        keys_in(directory)  # reports the missing gateway
    with closing(DatabaseEngine(directory)) as engine:
        copy = upgrade(engine, is_visitor=True, is_explicit=True)
    headline = "The database is up to date."
    if copy:
        headline += f" Its earlier state is in {copy}."
    Report({"upgraded": True, "copy": copy and str(copy)}, headline).print(as_json=as_json)


@app.command()
def rotate_secret(directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """Encrypt the database with TALLYSTICK_GATEWAY_SECRET. The previous secret must be in
    TALLYSTICK_GATEWAY_OLD_SECRET, or in the file `secret`.
    """
    count = maintenance.rotate_secret(keys_in(directory).database)
    Report({"rows": count}, f"Encrypted {counted(count, 'row')} with the new secret.").print(
        as_json=as_json
    )
