"""The commands for a gateway's audit log and admin tokens."""

import json
import os
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer
from pydantic import ValidationError

from tallystick import ConfigurationError
from tallystick.texts.text_files import atomic_replace, locked, read_bytes
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.options import JsonOption
from tallystick_cli.support.output import Report, Table
from tallystick_gateway import limits, revocations
from tallystick_gateway.cli.shared import DIRECTORY, KEEP_IT, Directory, keys_in
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.admin_tokens import ALL, AdminScope, AdminTokens
from tallystick_gateway.store.audit_log import Entry

app = typer.Typer()
_Name = Annotated[str, typer.Argument(help="The token's name.")]
_EXPORT_HELP = "A file from `gateway export-audit-log`."


def command_actor() -> str:
    user = os.environ.get("SUDO_USER") or os.environ.get("USER") or os.environ.get("USERNAME")
    return f"command:{user or os.getuid()}"


def act_as_user(context: typer.Context) -> None:
    """Attributes a command's changes to the operating system's user."""
    if context.invoked_subcommand != "run":
        context.with_resource(audit_log.acting_as(command_actor()))


@app.command("audit-log")
def show_audit_log(
    search: Annotated[str, typer.Argument(help="Text that the entries contain.")] = "",
    limit: Annotated[int, typer.Option(min=1, max=10**6, help="The number of entries.")] = 50,
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """List who changed what, newest first."""
    found = audit_log.page(keys_in(directory).database, limit, search=search)
    summary = f"Entries: {len(found):,}."
    Report({"entries": [*map(dict, found)]}, summary, table=_table(found)).print(as_json=as_json)


@app.command()
def export_audit_log(
    file: Annotated[Path, typer.Argument(help="The JSON Lines file to create or extend.")],
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Add the audit log's new entries to a file. Keep it on another machine."""
    database, count = keys_in(directory).database, 0
    with locked(file), atomic_replace(file, mode=0o600) as temporary, temporary.open("w") as out:
        old = {each.id: each for each in (_read(file) if file.exists() else ())}
        out.writelines(each.line for each in old.values())
        for entry in (each for each in audit_log.entries(database) if each.id not in old):
            out.write(entry.line)
            count += 1
    Report({"added": count}, f"New entries in {file}: {count:,}.").print(as_json=as_json)


@app.command()
def verify_audit_log(
    file: Annotated[Path | None, typer.Argument(help=_EXPORT_HELP)] = None,
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Exit with code 1 if an entry was forged, altered or removed."""
    problems = audit_log.verify(keys_in(directory).database, _read(file) if file else [])
    summary = f"Found {counted(len(problems), 'problem')}."
    Report({"problems": problems}, summary, [("problem", x) for x in problems]).print(
        as_json=as_json
    )
    if problems:
        raise typer.Exit(1)


@app.command()
def repeat_revocations(
    file: Annotated[Path, typer.Argument(help=_EXPORT_HELP)],
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """After a restore, repeat the revocations and restrictions since the backup. It is safe to
    repeat.
    """
    repeated, others = revocations.repeat(keys_in(directory), _read(file))
    advice = "has a secret that nobody knows. Replace it with `tallystick gateway rotate`."
    Report(
        {"repeated": [*map(dict, repeated)], "not_repeated": [*map(dict, others)]},
        f"Repeated {counted(len(repeated), 'revocation')}. Other entries that the restore has "
        f"lost: {len(others):,}; --json lists them.",
        [("warning", f"{x.subject} {advice}") for x in repeated if x.action == "key.rotated"],
        _table(repeated),
    ).print(as_json=as_json)


@app.command()
def new_token(
    name: _Name,
    scopes: Annotated[str, typer.Option(help=f"With commas: {', '.join((*AdminScope, ALL))}.")],
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Create a token for the admin API."""
    wanted = (each.strip() for each in scopes.split(","))
    token = AdminTokens(keys_in(directory).database).create(name, wanted)
    Report({"name": name, "token": token}, KEEP_IT, [("token", token)]).print(as_json=as_json)


@app.command()
def tokens(directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """List the admin API's named tokens."""
    found = AdminTokens(keys_in(directory).database).all().values()
    rows = [
        (x.name, " ".join(x.scopes), *(_time(at) for at in (x.created_at, x.revoked_at)))
        for x in found
    ]
    table, summary = (
        Table(("name", "scopes", "created", "revoked"), rows),
        counted(len(rows), "token"),
    )
    Report({"tokens": [*map(asdict, found)]}, f"{summary}.", table=table).print(as_json=as_json)


@app.command()
def revoke_token(
    name: _Name, directory: Directory = DIRECTORY, as_json: JsonOption = False
) -> None:
    """Revoke a token of the admin API, from its next request on."""
    AdminTokens(keys_in(directory).database).revoke(name)
    Report({"name": name}, f"Revoked {name}.").print(as_json=as_json)


def _time(at: int) -> str:
    return moment(at * 10**9) if at else "-"


def _table(found: list[Entry]) -> Table:
    rows = [(str(x.number), _time(x.time), x.actor, x.action, x.subject, x.summary) for x in found]
    return Table(("number>", "time", "who", "action", "subject", "details"), rows)


def _read(file: Path) -> list[Entry]:
    """Reads an export, or the bodies of webhook requests, one on each line."""
    found = list[Entry]()
    try:
        lines = read_bytes(file, limits.MAX_AUDIT_EXPORT_BYTES).splitlines()
        for fields in (json.loads(each) for each in lines if each.strip()):
            found.append(Entry.model_validate(fields.get("data", fields)))
    except OSError as error:
        raise ConfigurationError(f"Cannot read {file}: {error.strerror}.") from error
    except (ValueError, ValidationError, AttributeError, RecursionError) as error:
        raise ConfigurationError(
            f"{file} is not an export of an audit log: its entry {len(found) + 1} is invalid."
        ) from error
    return found
