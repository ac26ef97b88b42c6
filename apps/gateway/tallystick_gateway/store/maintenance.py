"""Backs up and restores a gateway's database, and rotates its secret."""

import hashlib
import shutil
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Final

from sqlalchemy import func, select

from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store import audit_log, encryption
from tallystick_gateway.store.backup import copy_rows, write_backup
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.encryption import SECRET_FILE, SECRET_VARIABLE, Cipher
from tallystick_gateway.store.engine import SQLITE_FILE, DatabaseEngine
from tallystick_gateway.store.schema import (
    API_KEYS,
    AUDIT_CURSORS,
    AUDIT_LOG,
    BOUND,
    CODE_BATCHES,
    CODES,
    CREDITS,
    FLOAT_PROGRESS,
    FLOAT_TRANSFERS,
    LOGINS,
    PROVIDERS,
    STATE,
    UNCHARGED_CALLS,
    refuse_foreign_tables,
    version_of,
)
from tallystick_gateway.store.upgrade import MARKER_SUFFIX

_TOP_UPS: Final = (CREDITS, CODE_BATCHES, CODES)
# Caches and leases, and the large tables that change only with the audit log's last number.
_NOT_FINGERPRINTED: Final = (
    LOGINS,
    FLOAT_TRANSFERS,
    FLOAT_PROGRESS,
    AUDIT_CURSORS,
    AUDIT_LOG,
    CODES,
)


def back_up(database: DatabaseEngine, path: Path) -> None:
    """Writes a consistent copy to a new SQLite file, in the schema that the database has.
    Private keys stay encrypted.

    Raises:
        ConfigurationError: The file exists, or cannot be created.
    """
    if path.exists():
        raise ConfigurationError(f"{path} already exists.", advice="Choose another file.")
    with database.transaction(is_bulk=True) as source:
        if database.is_remote:
            source.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        else:
            source.exec_driver_sql("BEGIN")
        write_backup(database, source, path)


def fingerprint(database: Database) -> bytes:
    """Returns a hash that changes whenever the database needs a new backup."""
    digest = hashlib.sha256(b"%d " % audit_log.last_number(database))
    with database.connect(is_bulk=True) as connection:
        uncharged = connection.scalar(select(func.count()).select_from(UNCHARGED_CALLS))
        digest.update(f"{uncharged} ".encode())
        for table in (each for each in BOUND if each not in _NOT_FINGERPRINTED):
            for mac in connection.scalars(select(table.c.mac).order_by(*table.primary_key)):
                digest.update(mac if isinstance(mac, bytes) else b"forged")
    return digest.digest()


def check_integrity(database: Database) -> None:
    """Raises `ConfigurationError` if the secret is wrong, or a SQLite file is damaged."""
    with database.connect(is_bulk=True) as connection:
        if check := connection.scalar(select(STATE.c.secret_check)):
            database.cipher_for(check)
        if database.is_remote:
            return
        if connection.exec_driver_sql("PRAGMA quick_check(1)").scalar() != "ok":
            raise ConfigurationError(f"{database.path} is damaged.")


def require_known_schema(path: Path) -> None:
    """Raises `ConfigurationError` if a later release has written a backup."""
    with closing(DatabaseEngine(path.parent, file=path)) as engine, engine.transaction() as opened:
        version_of(opened)


def restore(database: Database, path: Path) -> None:
    """Copies a backup, or a `gateway.db`, into an empty database. The rows of an earlier
    release are migrated, which needs the secret.

    Raises:
        ConfigurationError: The file is missing or empty, or the database is in use.
    """
    if not path.is_file() or not path.stat().st_size:
        raise ConfigurationError(f"{path} is not a backup of a gateway's database.")
    with tempfile.TemporaryDirectory() as folder:  # opening the backup itself would migrate it
        for suffix in ("", "-wal"):
            if (part := Path(f"{path}{suffix}")).exists():
                shutil.copyfile(part, Path(folder, SQLITE_FILE + suffix))
        if (marker := path.with_suffix(MARKER_SUFFIX)).exists():
            shutil.copyfile(marker, Path(folder, SQLITE_FILE).with_suffix(MARKER_SUFFIX))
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
        copy_rows(copy, source, target, version_of(source))
        # Past both revisions, so that running gateways notice.
        revision = STATE.c.revision + change.revision
        target.execute(STATE.update().values(revision=revision, restored_at_ns=database.now_ns()))
        if encryption.has_secret(database.directory, target.scalar(select(STATE.c.secret_check))):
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
