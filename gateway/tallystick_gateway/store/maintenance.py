"""Backs up and restores a gateway's database, and rotates its secret."""

import shutil
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Final

from sqlalchemy import Connection, select

from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.store import audit_log, encryption
from tallystick_gateway.store.database import BOUND_SUFFIX, SQLITE_FILE, Database
from tallystick_gateway.store.encryption import SECRET_FILE, SECRET_VARIABLE, Cipher
from tallystick_gateway.store.schema import (
    API_KEYS,
    BOUND,
    CODE_BATCHES,
    CODES,
    CREDITS,
    LOGINS,
    PROVIDERS,
    STATE,
    UNCHARGED_CALLS,
    refuse_foreign_tables,
)

_NOT_BACKED_UP: Final = (LOGINS,)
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
            _copy(database, source, target)
        partial.rename(path)


def restore(database: Database, path: Path) -> None:
    """Copies a backup, or a `gateway.db`, into an empty database. The rows of an earlier
    release are bound as they are, which needs the secret.

    Raises:
        ConfigurationError: The file is missing or empty, or the database is in use.
    """
    if not path.is_file() or not path.stat().st_size:
        raise ConfigurationError(f"{path} is not a backup of a gateway's database.")
    with tempfile.TemporaryDirectory() as folder:  # opening the backup itself would migrate it
        for suffix in ("", "-wal"):
            if (part := Path(f"{path}{suffix}")).exists():
                shutil.copyfile(part, Path(folder, SQLITE_FILE + suffix))
        if (marker := path.with_suffix(BOUND_SUFFIX)).exists():
            shutil.copyfile(marker, Path(folder, SQLITE_FILE).with_suffix(BOUND_SUFFIX))
        with closing(Database(database.directory, file=Path(folder, SQLITE_FILE))) as copy:
            _restore(database, copy, path.name)


def _restore(database: Database, copy: Database, name: str) -> None:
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
        _copy(copy, source, target)
        # Past both revisions, so that running gateways notice.
        target.execute(STATE.update().values(revision=STATE.c.revision + change.revision))
        if _has_secret(database, target.scalar(select(STATE.c.secret_check))):
            audit_log.record(change, "database.restored", name)


def rotate_secret(database: Database) -> int:
    """Encrypts all private keys with the environment's secret and binds all genuine rows to it, in
    one transaction. Renames the secret file to `secret.old`, which earlier backups need. Returns
    the number of encrypted rows.

    Raises:
        ConfigurationError: The new secret or the old one is missing.
    """
    secret = encryption.from_environment(SECRET_VARIABLE)
    if not secret:
        raise ConfigurationError(f"Set {SECRET_VARIABLE} to the new secret.")
    new, count = Cipher(secret), 0
    with database.change(is_bulk=True) as change:
        database.cipher(change)  # raises without the old secret
        genuine = {table: database.rows(table) for table in BOUND}
        for table in (each for each in BOUND if "sealed" in each.columns):
            rows = database.decrypted(table, genuine[table])
            genuine[table] = [{**row, "sealed": new.encrypt(data, row)} for row, data in rows]
            count += len(rows)
        change.connection.execute(STATE.update().values(secret_check=new.check))
        for table, renewed in genuine.items():
            database.put(change, table, renewed)
        audit_log.record(change, "secret.rotated", "database")
    if (file := database.directory / SECRET_FILE).exists():
        file.rename(file.with_suffix(".old"))
    return count


def _has_secret(database: Database, check: bytes | None) -> bool:
    return any(each.check == check for each in encryption.ciphers(database.directory))


def _copy(database: Database, source: Connection, target: Connection) -> None:
    """Copies rows with their MACs. If the secret is available, it leaves out the forged ones."""
    state = dict(source.execute(select(STATE)).mappings().one())
    target.execute(STATE.update().values(state))
    check = state["secret_check"]
    has_secret = _has_secret(database, check)
    for table in (*(x for x in BOUND if x not in _NOT_BACKED_UP), UNCHARGED_CALLS):
        target.execute(table.delete())
        verifies = has_secret and table in BOUND
        for part in source.execute(select(table)).mappings().partitions(_BATCH):
            if rows := [
                dict(x) for x in part if not verifies or database.is_genuine(table, x, check)
            ]:
                target.execute(table.insert(), rows)
