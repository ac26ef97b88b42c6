"""Copies a database in the schema that it has, so that the release that wrote it can restore it."""

import sqlite3
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Final

from sqlalchemy import Connection, select

from tallystick.texts.text_files import sync_directory_if_supported
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store import encryption, migrations, schema
from tallystick_gateway.store.engine import SQLITE_FILE, DatabaseEngine

_BATCH: Final = 5_000


def write_backup(engine: DatabaseEngine, source: Connection, path: Path) -> None:
    """Writes what a transaction sees to a SQLite file, which appears once it is complete.

    Raises:
        ConfigurationError: The file cannot be written.
    """
    version = schema.version_of(source)
    try:
        # The folder also takes SQLite's other files with it, and a partial copy.
        with tempfile.TemporaryDirectory(prefix=f".{path.name}.", dir=path.parent) as folder:
            copy = DatabaseEngine(engine.directory, file=Path(folder, SQLITE_FILE))
            with closing(copy), copy.transaction() as target:
                target.exec_driver_sql("BEGIN")
                migrations.create_tables(target, version)
                copy_rows(engine, source, target, version)
            # Last, so that the commit has reported a full disk, and no row is left in the WAL.
            with closing(sqlite3.connect(copy.path)) as finished:
                finished.execute("PRAGMA journal_mode = WAL")
            copy.path.rename(path)
        sync_directory_if_supported(path.parent)
    except OSError as error:
        raise ConfigurationError(f"Cannot create {path}: {error.strerror}.") from error


def copy_rows(engine: DatabaseEngine, source: Connection, target: Connection, version: int) -> None:
    """Copies rows with their MACs. If the secret is available, it leaves out the forged ones."""
    tables = migrations.tables_of(version)
    state_table = tables.pop(schema.STATE.name)
    state = dict(source.execute(select(state_table)).mappings().one())
    target.execute(state_table.update().values(state))
    check = state["secret_check"]
    has_secret = encryption.has_secret(engine.directory, check)
    short_lived = {each.name for each in (schema.LOGINS, *schema.EXPIRING)}
    for table in (each for each in tables.values() if each.name not in short_lived):
        target.execute(table.delete())
        verifies = has_secret and "mac" in table.columns
        for part in source.execute(select(table)).mappings().partitions(_BATCH):
            if rows := [
                dict(x) for x in part if not verifies or engine.is_genuine(table, x, check)
            ]:
                target.execute(table.insert(), rows)
    if (problems := tables.get(schema.PROBLEMS.name)) is not None:
        is_finding = problems.c.replica.startswith(schema.FINDING_PREFIX)
        target.execute(problems.delete().where(is_finding))
        for finding in source.execute(select(problems).where(is_finding)).mappings():
            target.execute(problems.insert(), dict(finding))
