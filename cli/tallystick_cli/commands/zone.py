"""`tallystick zone`: publishes time zone tables for spending limits."""

import json
import time
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer
from pydantic import BaseModel, ValidationError

from tallystick.client import Client
from tallystick.texts.text_files import read_text
from tallystick.texts.time_zones import database
from tallystick.texts.timestamps import in_zone, parse_instant
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.options import JsonOption, Options
from tallystick_cli.support.output import CommandFailed, Report, Table
from tallystick_ledger.config.settings import format_validation_error
from tallystick_ledger.config.toml_json_parsing import parse_json
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.state_rows import ZoneRow
from tallystick_ledger.time_zones import ZoneTable

app = typer.Typer(
    no_args_is_help=True, help="Publish time zones for daily and monthly spending limits."
)

_Name = Annotated[str, typer.Argument(help="IANA time zone name, such as Asia/Shanghai.")]


@app.command()
def make(
    name: _Name,
    since: Annotated[
        str,
        typer.Option("--from", help="First date that the offset table covers, such as 2026-01-01."),
    ],
    until: Annotated[
        str,
        typer.Option("--until", help="Date on which the offset table ends, such as 2036-01-01."),
    ],
    out: Annotated[Path, typer.Option("--out", "-o", help="Time zone file to write.")],
    as_json: JsonOption = False,
) -> None:
    """Write a time zone's UTC offsets for a date range to a JSON file.

    Uses the newest time zone database on this machine.
    """
    from tallystick.texts import zone_tables  # noqa: PLC0415 - loads the database's reader

    table = zone_tables.make(name, in_zone(parse_instant(since)), in_zone(parse_instant(until)))
    out.write_text(json.dumps({"name": name, **asdict(table)}, indent=2) + "\n", encoding="utf-8")
    count = len(table.transitions)
    Report(
        {"name": name, "path": str(out), "transitions": count, "database": database()},
        f"Wrote {name} with {counted(count, 'change')} of its offset to {out}; from version "
        f"{database()} of the time-zone database.",
    ).print(as_json=as_json)


@app.command()
def publish(
    options: Options,
    path: Annotated[Path, typer.Argument(help="Time zone file written by `tallystick zone make`.")],
) -> None:
    """Publish a time zone, or a new version of one. Requires an operator key."""
    name, table = _read(path)
    with options.session(sends=True) as opened:
        (row,) = opened.client.zones([name])
        version = 1 if row is None else row.version + 1
        receipt = opened.client.zones.publish(name, version, table)
    options.signed(receipt, f"Published version {version} of {name}.", name=name, version=version)


@app.command()
def renew(
    options: Options,
    name: _Name,
    years: Annotated[int, typer.Option(min=1, max=30, help="Years to cover after this one.")] = 10,
) -> None:
    """Extend a published time zone from this machine's database. Requires an operator key."""
    from tallystick.texts import zone_tables  # noqa: PLC0415 - loads the database's reader

    year = in_zone(time.time_ns()).year  # whole years, so that all operators sign the same table
    since, until = (datetime(each, 1, 1, tzinfo=UTC) for each in (year - 1, year + years + 1))
    table = zone_tables.make(name, since, until)
    with options.session(sends=True) as opened:
        row = _fetch_zone(opened.client, name)
        if row.table.horizon_ns > table.horizon_ns:
            raise CommandFailed(
                f"{name} already lasts until {moment(row.table.horizon_ns)}.",
                advice="Pass more --years.",
            )
        receipt = opened.client.zones.publish(name, row.version + 1, table)
    summary = f"{name} now lasts until {moment(table.horizon_ns)}."
    options.signed(receipt, summary, name=name, version=row.version + 1)


@app.command()
def show(options: Options, name: _Name) -> None:
    """Show a published time zone and its UTC offsets."""
    with options.session() as opened:
        row = _fetch_zone(opened.client, name)
    spans = row.table.spans()
    options.report(
        {"name": name, "version": row.version, **asdict(row.table)},
        f"Version {row.version} of {name}, until {moment(row.table.horizon_ns)}.",
        table=Table(
            ("from", "offset>"),
            [(moment(start), _format_offset(offset)) for start, _, offset in spans],
        ),
    )


def _fetch_zone(client: Client, name: str) -> ZoneRow:
    (row,) = client.zones([name])
    if row is None:
        raise CommandFailed(
            f"Time zone {name} not found on the ledger.",
            advice="An operator must publish it first.",
        )
    return row


class _ZoneFile(BaseModel):
    """The JSON schema of a file written by `tallystick zone make`.

    Also accepts numbers that another program saved as `"3600"` or `3600.0`.
    """

    name: str
    from_ns: int
    horizon_ns: int
    first_offset_s: int
    transitions: list[tuple[int, int]]


def _read(path: Path) -> tuple[str, ZoneTable]:
    text = read_text(path, error_type=CommandFailed)
    try:
        read = _ZoneFile.model_validate(parse_json(text))
    except SavedTextError as error:
        found = f"{path}: {error}"
    except ValidationError as error:
        found = format_validation_error(_ZoneFile, error.errors(), path=path)
    else:
        transitions = tuple((TimestampNs(at), offset) for at, offset in read.transitions)
        ends = TimestampNs(read.from_ns), TimestampNs(read.horizon_ns)
        return read.name, ZoneTable(*ends, read.first_offset_s, transitions)
    raise CommandFailed(f"{found}.", advice="Create the file with `tallystick zone make`.")


def _format_offset(seconds: int) -> str:
    minutes, rest = divmod(abs(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    sign = "-" if seconds < 0 else "+"
    return f"{sign}{hours:02}:{minutes:02}" + (f":{rest:02}" if rest else "")
