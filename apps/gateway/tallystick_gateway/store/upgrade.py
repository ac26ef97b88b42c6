"""Brings a database to the current schema, if that is safe.

An upgrade is one transaction. It refuses while a worker of the earlier release is alive, and first
saves a copy that the earlier release can restore.

A writer of the database can make it look old, to have rows converted a second time or bound without
a check. So a marker file beside the gateway records the newest schema that the database has had,
and only the operator can upgrade a database that has gone back.
"""

import logging
import os
import re
import shutil
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from sqlalchemy import Connection, select

from tallystick.texts.text_files import read_text, write_text
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import FILE_NAME
from tallystick_gateway.store import encryption, migrations, schema
from tallystick_gateway.store.backup import write_backup
from tallystick_gateway.store.directory import is_replica
from tallystick_gateway.store.encryption import Cipher
from tallystick_gateway.store.engine import DatabaseEngine
from tallystick_gateway.store.live_workers import require_no_workers
from tallystick_gateway.store.migrations.migration import Migration
from tallystick_gateway.store.schema import FIRST_BOUND_VERSION, STATE

MARKER_SUFFIX: Final = ".bound"
_COPY_PREFIX: Final = "before-upgrade-"
_LOG: Final = logging.getLogger("tallystick.gateway")


def stored_version(engine: DatabaseEngine) -> int:
    """Returns the schema version, or 0 for an empty database."""
    with engine.transaction() as connection:
        return schema.version_of(connection)


def upgrade(engine: DatabaseEngine, *, is_visitor: bool, is_explicit: bool = False) -> Path | None:
    """Creates or migrates the schema if necessary. Returns the copy that it has saved, if any.

    Args:
        engine: The database.
        is_visitor: Whether the caller is not the gateway that has locked the directory.
        is_explicit: Whether the operator vouches that an earlier release has written the database.

    Raises:
        ConfigurationError: An upgrade is not safe, or the schema is newer than this release.
        DatabaseUnavailable: The database does not answer.
    """
    current = len(migrations.STEPS)
    copy = None
    version = stored_version(engine)
    if version < current:
        with engine.transaction(is_bulk=version > 0) as connection:
            engine.lock_schema(connection)
            version = schema.version_of(connection)  # another process may have been faster
            if not version:
                schema.refuse_foreign_tables(connection, is_new=True)
                migrations.create_tables(connection, current)
            elif version < current:
                require_no_workers(engine, connection, version, is_visitor=is_visitor)
                if not is_explicit:
                    _require_first_upgrade(engine, version)
                copy = _copy_and_migrate(engine, connection, version)
    if copy and not is_explicit:
        _LOG.warning(
            "Upgraded the gateway's database. Its earlier state is in %s.", copy.absolute()
        )
    _write_marker(engine, current)
    return copy


def _copy_and_migrate(engine: DatabaseEngine, connection: Connection, version: int) -> Path | None:
    if engine.is_remote:  # so that no change falls between the copy and the migration
        connection.exec_driver_sql(f"LOCK TABLE {', '.join(migrations.tables_of(version))}")
    cipher = _find_cipher(engine, connection, version)
    copy = None if engine.is_auxiliary else _save_copy(engine, connection)
    try:
        with migrations.open_blueprint(version) as blueprint:
            migration = Migration(connection, blueprint, cipher, engine.now_s())
            for step in migrations.STEPS[version:]:
                step(migration)
    except BaseException:
        if copy:  # nothing has changed, and a service that restarts would fill the disk
            copy.unlink()
        raise
    check = cipher.check if cipher else None
    connection.execute(
        STATE.update().values(schema_version=len(migrations.STEPS), secret_check=check)
    )
    return copy


def _save_copy(engine: DatabaseEngine, connection: Connection) -> Path:
    for partial in engine.directory.glob(f".{_COPY_PREFIX}*"):  # of an upgrade that was killed
        shutil.rmtree(partial, ignore_errors=True)
    time_s = engine.now_s()
    while (path := engine.directory / _copy_name(time_s)).exists():
        time_s += 1
    with suppress(OSError):  # `write_backup` reports it
        engine.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_backup(engine, connection, path)
    return path


def _copy_name(time_s: int) -> str:
    return f"{_COPY_PREFIX}{datetime.fromtimestamp(time_s, UTC):%Y%m%dT%H%M%SZ}.db"


def _require_first_upgrade(engine: DatabaseEngine, version: int) -> None:
    """Only the files of the first gateway can vouch that the database was never upgraded."""
    is_bound = version >= FIRST_BOUND_VERSION
    if engine.is_auxiliary and is_bound:
        return
    if version < _marked_version(engine):
        warning = "" if is_bound else ", which trusts every row that it finds"
        raise _lowered_error(
            "If you went back to that release yourself, run `tallystick gateway "
            f"upgrade-database`{warning}. Otherwise restore"
        )
    folder = engine.path.parent
    is_first = not engine.is_remote or ((folder / FILE_NAME).exists() and not is_replica(folder))
    if not (is_first and os.access(folder, os.W_OK)):
        raise ConfigurationError(
            "The gateway's database has the schema of an earlier release.",
            advice="Stop all gateways of that release, and start the first gateway before its "
            "replicas, or run `tallystick gateway upgrade-database`. If the database was "
            "already upgraded, somebody has tampered with it: restore a backup instead.",
        )


def _find_cipher(engine: DatabaseEngine, connection: Connection, version: int) -> Cipher | None:
    """Returns the cipher of the database's secret, or None if the database needs none yet."""
    check = connection.execute(select(STATE.c.secret_check)).scalar_one()
    if check is None:
        for table in migrations.tables_of(version).values():
            if "sealed" in table.columns and connection.execute(select(table).limit(1)).first():
                raise _lowered_error()
        return None if version >= FIRST_BOUND_VERSION else engine.first_cipher()
    if version >= FIRST_BOUND_VERSION:
        return engine.cipher_for(check)
    for cipher in encryption.ciphers(engine.directory):
        if cipher.unbound_check == check:
            return cipher
    engine.cipher_for(check)  # raises unless the check belongs to a bound database
    raise _lowered_error()


def _lowered_error(start_of_advice: str = "Restore") -> ConfigurationError:
    return ConfigurationError(
        "The gateway's database was upgraded, but now has the schema of an earlier release. "
        "Somebody has put back an old copy, or has tampered with it.",
        advice=f"{start_of_advice} a backup that you trust into an empty database, with "
        "`tallystick gateway restore`.",
    )


def _marked_version(engine: DatabaseEngine) -> int:
    """Returns the version in the marker file, or 0 without one. Release 0.5.0 wrote no number."""
    marker = engine.path.with_suffix(MARKER_SUFFIX)
    if not marker.exists():
        return 0
    found = re.search(r"schema version (\d+)", read_text(marker))
    return int(found[1]) if found else FIRST_BOUND_VERSION


def _write_marker(engine: DatabaseEngine, version: int) -> None:
    marker = engine.path.with_suffix(MARKER_SUFFIX)
    with suppress(OSError, ConfigurationError):  # the directory may be read-only
        if _marked_version(engine) < version:
            marker.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_text(marker, f"The database has had schema version {version}. Keep this file.\n")
