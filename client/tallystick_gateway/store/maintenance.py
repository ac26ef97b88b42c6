"""Backs up and restores a gateway's database, and rotates its secret."""

import shutil
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Final

from sqlalchemy import Connection, bindparam, select

from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.store import encryption
from tallystick_gateway.store.database import SQLITE_FILE, Database
from tallystick_gateway.store.encryption import SECRET_FILE, SECRET_VARIABLE, Cipher
from tallystick_gateway.store.schema import (
    API_KEYS,
    CODE_BATCHES,
    CODES,
    CREDITS,
    CUSTOMERS,
    DOCUMENTS,
    PROVIDERS,
    STATE,
    UNCHARGED_CALLS,
    refuse_foreign_tables,
)

_ENCRYPTED: Final = (API_KEYS, PROVIDERS, DOCUMENTS)
_TOP_UPS: Final = (CREDITS, CODE_BATCHES, CODES)
_BATCH: Final = 5_000


def back_up(database: Database, path: Path) -> None:
    """Writes a consistent copy to a new SQLite file. Private keys stay encrypted.

    Raises:
        ConfigurationError: The file exists, or cannot be created.
    """
    if path.exists():
        raise ConfigurationError(f"{path} already exists.", advice="Choose another file.")
    try:
        folder = tempfile.TemporaryDirectory(prefix=f".{path.name}.", dir=path.parent)
    except OSError as error:
        raise ConfigurationError(f"Cannot create {path}: {error.strerror}.") from error
    with folder:  # also removes SQLite's other files, and a partial copy
        partial = Path(folder.name, SQLITE_FILE)
        with (
            closing(Database(database.directory, file=partial)) as copy,
            database.connect(is_bulk=True) as source,
            copy.connect() as target,
        ):
            if database.is_remote:
                source.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            else:
                source.exec_driver_sql("BEGIN")
            _copy(source, target)
        partial.rename(path)


def restore(database: Database, path: Path) -> None:
    """Copies a backup, or a `gateway.db`, into an empty database.

    Raises:
        ConfigurationError: The file is missing or empty, or the database is in use.
    """
    if not path.is_file() or not path.stat().st_size:
        raise ConfigurationError(f"{path} is not a backup of a gateway's database.")
    with tempfile.TemporaryDirectory() as folder:  # opening the backup itself would migrate it
        for suffix in ("", "-wal"):
            if (part := Path(f"{path}{suffix}")).exists():
                shutil.copyfile(part, Path(folder, SQLITE_FILE + suffix))
        with closing(Database(database.directory, file=Path(folder, SQLITE_FILE))) as copy:
            _restore(database, copy)


def _restore(database: Database, copy: Database) -> None:
    with database.change(is_bulk=True) as change, copy.connect() as source:
        target = change.connection
        refuse_foreign_tables(target, is_new=False)  # release 0.4.0 adopted them
        tables = API_KEYS, PROVIDERS, *_TOP_UPS, UNCHARGED_CALLS
        if any(target.execute(select(each).limit(1)).first() for each in tables):
            raise ConfigurationError(
                "The gateway's database is not empty: it has API keys, providers, top-ups or "
                "uncharged calls.",
                advice=f"Restore into a new database, or move {SQLITE_FILE} away first.",
            )
        _copy(source, target)
        # Past both revisions, so that running gateways notice.
        target.execute(STATE.update().values(revision=STATE.c.revision + change.revision))


def rotate_secret(database: Database) -> int:
    """Encrypts all private keys with the environment's secret, in one transaction, and renames the
    secret file to `secret.old`, which earlier backups need. Returns the number of rows.

    Raises:
        ConfigurationError: The new secret or the old one is missing.
    """
    secret = encryption.from_environment(SECRET_VARIABLE)
    if not secret:
        raise ConfigurationError(f"Set {SECRET_VARIABLE} to the new secret.")
    new, count = Cipher(secret), 0
    with database.change(is_bulk=True) as change:
        old, connection = database.cipher(change), change.connection
        for table in _ENCRYPTED:
            (key,) = table.primary_key
            rows = [
                {"key": row[key.name], "sealed": new.encrypt(old.decrypt(row), row)}
                for row in connection.execute(select(table)).mappings()
            ]
            if rows:
                connection.execute(table.update().where(key == bindparam("key")), rows)
            count += len(rows)
        connection.execute(STATE.update().values(secret_check=new.check))
    if (file := database.directory / SECRET_FILE).exists():
        file.rename(file.with_suffix(".old"))
    return count


def _copy(source: Connection, target: Connection) -> None:
    target.execute(STATE.update().values(dict(source.execute(select(STATE)).mappings().one())))
    for table in (CUSTOMERS, *_ENCRYPTED, *_TOP_UPS, UNCHARGED_CALLS):
        target.execute(table.delete())
        for rows in source.execute(select(table)).mappings().partitions(_BATCH):
            target.execute(table.insert(), [dict(row) for row in rows])
