"""Opens a gateway's database: `gateway.db` in its directory, or PostgreSQL by URL.

Everything here blocks. A running gateway calls it from threads: see `shared_state.py`.
"""

import json
import logging
import os
import re
import sqlite3
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import (
    URL,
    ColumnElement,
    Connection,
    Engine,
    Insert,
    Integer,
    Select,
    Table,
    bindparam,
    create_engine,
    event,
    select,
)
from sqlalchemy.exc import ArgumentError, DBAPIError, SQLAlchemyError

from tallystick.environment import MACHINE
from tallystick.texts.text_files import locked, read_text, read_toml, write_text
from tallystick_gateway import limits
from tallystick_gateway.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.settings import FILE_NAME
from tallystick_gateway.store import encryption, schema
from tallystick_gateway.store.directory import is_in_use, is_replica
from tallystick_gateway.store.encryption import SECRET_VARIABLE, Cipher
from tallystick_gateway.store.schema import API_KEYS, DOCUMENTS, PROVIDERS, STATE

if TYPE_CHECKING:
    from sqlalchemy.dialects import postgresql, sqlite

URL_VARIABLE: Final = "TALLYSTICK_GATEWAY_DATABASE"
SQLITE_FILE: Final = "gateway.db"
BOUND_SUFFIX: Final = ".bound"  # of the file which records that the database's rows are bound
Row = Mapping[Any, Any]
_LOG: Final = logging.getLogger("tallystick.gateway")
_MAX_LOGGED_ROWS: Final = 10_000
_MIN_SQLITE: Final = (3, 24)  # for ON CONFLICT. RETURNING needs 3.35, which RHEL 9 does not have.
_MIGRATION_LOCK: Final = 0x74616C6C79  # any number that other programs are unlikely to use
# Errors of PostgreSQL and SQLite that waiting does not fix.
_PERMANENT: Final = re.compile(
    "authentication failed|no password|pg_hba|does not exist|[Pp]ermission denied|invalid"
    "|not a database|malformed|unable to open|readonly|syntax error|already exists"
)


@dataclass(frozen=True, slots=True)
class WriteTransaction:
    """A transaction that excludes all other changes, with the revision to stamp its rows with."""

    connection: Connection
    revision: int
    database: "Database"
    entries: list[dict[str, object]] = field(default_factory=list)  # for the audit log
    before_commit: list[Callable[[], object]] = field(default_factory=list)
    on_commit: list[Callable[[], object]] = field(default_factory=list)


class Database:
    """A gateway's database. `is_remote` if gateways on other machines may share it."""

    def __init__(
        self,
        directory: Path,
        url: str | None = None,
        *,
        file: Path | None = None,
        now_ns: Callable[[], int] = MACHINE.now_ns,
        trusts_unbound: bool = False,
        is_visitor: bool = False,
        has_own_secret: bool = False,
    ) -> None:
        """Connects, and migrates the schema if necessary.

        The URL comes from the environment, else from `url`, else from `gateway.toml`. `file` opens
        that SQLite file instead. `trusts_unbound` binds the rows of an earlier release even where
        that is not known to be safe. `is_visitor` if the caller is not the directory's gateway.
        `has_own_secret` makes a new database use the file `secret`, not the environment's.

        Raises:
            ConfigurationError: The URL or the file is invalid, or the schema is newer than this
                release, or may have been lowered.
            DatabaseUnavailable: It does not answer.
        """
        url = None if file else os.environ.get(URL_VARIABLE) or url or _configured_url(directory)
        self.directory = directory
        self.now_ns = now_ns
        self.is_remote = bool(url)
        self._has_own_secret = has_own_secret
        self._ciphers: dict[bytes, Cipher] = {}
        path = file or directory / SQLITE_FILE
        self._set_deadlines: Callable[[Connection, float], None] | None
        self._engine, self._set_deadlines = _postgresql(url) if url else (_sqlite(path), None)
        self._finalizer = weakref.finalize(self, self._engine.dispose)
        self._is_open = False
        self._thread = threading.local()  # has the thread's running `change`
        self._logged: set[str] = set()
        self._migrate(path, trusts_unbound=trusts_unbound, is_visitor=is_visitor)
        with suppress(OSError):
            if not (marker := path.with_suffix(BOUND_SUFFIX)).exists():
                marker.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                write_text(marker, "The database's rows are bound to its secret. Keep this file.\n")
        self._is_open = True

    def _migrate(self, path: Path, *, trusts_unbound: bool, is_visitor: bool) -> None:
        with self.connect() as connection:
            if (version := schema.version_of(connection)) == len(schema.MIGRATIONS):
                return
        with self.connect(is_bulk=version > 0) as connection:
            if self.is_remote:
                connection.exec_driver_sql(f"SELECT pg_advisory_xact_lock({_MIGRATION_LOCK})")
            else:
                with locked(path):  # SQLite does not wait for its own lock here
                    connection.exec_driver_sql("PRAGMA journal_mode = WAL")
                connection.exec_driver_sql("BEGIN IMMEDIATE")
            is_unbound = 0 < schema.version_of(connection) < schema.FIRST_BOUND_VERSION
            if is_unbound:
                if not trusts_unbound:
                    self._require_first_upgrade(path)
                if is_visitor and is_in_use(self.directory):  # its writes would count as forged
                    raise ConfigurationError(
                        f"A gateway of an earlier release is running in {self.directory}.",
                        advice="Stop it and its replicas first.",
                    )
                self._upgrade_check(connection)
            schema.migrate(connection)
            for table in schema.BOUND if is_unbound else ():
                rows = connection.execute(select(table)).mappings().all()
                self.put(WriteTransaction(connection, 0, self), table, rows)

    def _require_first_upgrade(self, path: Path) -> None:
        """A writer of the database can make it look old, so only files can vouch that it is."""
        folder = path.parent
        is_first = not self.is_remote or ((folder / FILE_NAME).exists() and not is_replica(folder))
        if path.with_suffix(BOUND_SUFFIX).exists():
            raise _lowered_error()
        if not (is_first and os.access(folder, os.W_OK)):
            raise ConfigurationError(
                "The gateway's database has the schema of an earlier release.",
                advice="Stop all gateways of that release, and start the first gateway before its "
                "replicas, or run `tallystick gateway upgrade-database`. If the database was "
                "already upgraded, somebody has tampered with it: restore a backup instead.",
            )

    def _upgrade_check(self, connection: Connection) -> None:
        """Replaces `secret_check` with one that no earlier release can have written."""
        check = connection.execute(select(STATE.c.secret_check)).scalar_one()
        if check is None:
            sealed = (select(x.c.name).limit(1) for x in (API_KEYS, PROVIDERS, DOCUMENTS))
            if any(connection.execute(each).first() for each in sealed):
                raise _lowered_error()
            return
        new = {x.unbound_check: x.check for x in encryption.ciphers(self.directory)}.get(check)
        if new is None:
            self.cipher_for(check)  # raises unless the check is already the new one
            raise _lowered_error()
        connection.execute(STATE.update().values(secret_check=new))

    def prune(self) -> None:
        """Deletes expired rows."""
        for table in schema.EXPIRING:
            with self.connect() as connection:  # one table at a time, so that it cannot deadlock
                connection.execute(table.delete().where(table.c.expires_at < self.now_s()))

    def now_s(self) -> int:
        return self.now_ns() // 10**9

    def close(self) -> None:
        self._finalizer()

    @contextmanager
    def connect(self, *, is_bulk: bool = False) -> Iterator[Connection]:
        """Runs the `with` body in one transaction. `is_bulk` gives it minutes instead of seconds.

        Raises:
            DatabaseUnavailable: The database does not answer, or refuses a statement.
        """
        timeout_s = limits.DATABASE_BULK_TIMEOUT_S if is_bulk else limits.DATABASE_TIMEOUT_S
        try:
            with self._engine.begin() as connection:
                if self._set_deadlines:
                    self._set_deadlines(connection, timeout_s)
                yield connection
        except SQLAlchemyError as error:
            cause = error.orig if isinstance(error, DBAPIError) else error
            reason = str(cause).partition("\n")[0].rstrip(".")
            is_permanent = _PERMANENT.search(reason)
            kind = ConfigurationError if is_permanent and not self._is_open else DatabaseUnavailable
            raise kind(f"Cannot use the gateway's database: {reason}.") from None

    @contextmanager
    def change(
        self, *, is_bulk: bool = False, is_quiet: bool = False
    ) -> Iterator[WriteTransaction]:
        """Like `connect`, but excludes all other changes, including a rotation of the secret.
        Running gateways notice it unless it `is_quiet`. Within another change, it is part of that.
        """
        outer = getattr(self._thread, "change", None)
        with nullcontext(outer.connection) if outer else self.connect(is_bulk=is_bulk) as own:
            own.execute(STATE.update().values(revision=STATE.c.revision + int(not is_quiet)))
            revision = own.execute(select(STATE.c.revision)).scalar_one()
            change = replace(outer or WriteTransaction(own, 0, self), revision=revision)
            self._thread.change = change
            try:
                yield change
                for callback in () if outer else change.before_commit:
                    callback()
            finally:
                self._thread.change = outer
        for callback in () if outer else change.on_commit:
            callback()

    def rows(
        self,
        table: Table,
        /,
        *where: ColumnElement[bool],
        order: Sequence[ColumnElement[Any]] = (),
        limit: int | None = None,
        offset: int = 0,
        **equal: object,
    ) -> list[Row]:
        """Returns a bound table's genuine rows, and logs the forged ones. Within a `change`, it
        reads in that transaction.

        A writer of the database can also redefine its comparisons. So a condition that grants
        something belongs in `equal`, which is checked again here, and not in `where`.
        """
        query, size = _select_bound(table, *equal), limit
        if where or order or offset:
            query = query.where(*where).order_by(*order).offset(offset or None)
        own = getattr(self._thread, "change", None)
        with nullcontext(own.connection) if own else self.connect() as connection:
            while True:
                result = connection.execute(query if size is None else query.limit(size), equal)
                fetched = result.mappings().all()
                found: list[Row] = [
                    row
                    for row in fetched
                    if self.is_genuine(table, row, row["secret_check"])
                    and all(row[name] == value for name, value in equal.items())
                ]
                if not (limit and size and len(found) < limit and len(fetched) == size):
                    return found[:limit]
                size *= 4  # forged rows must not crowd out the others

    def is_genuine(self, table: Table, row: Row, check: bytes | None) -> bool:
        """Verifies a row's MAC, and logs a failure once."""
        if check is None:  # nothing was written yet, or somebody has cleared it
            check = next((each.check for each in encryption.ciphers(self.directory)), None)
        if check is not None and self.cipher_for(check).is_genuine(table, row):
            return True
        self._log_forgery(table, row)
        return False

    def _log_forgery(self, table: Table, row: Row) -> None:
        name = f"{table.name} " + " ".join(f"{row[x.name]!a:.80}" for x in table.primary_key)
        if name not in self._logged and len(self._logged) < _MAX_LOGGED_ROWS:
            self._logged.add(name)
            _LOG.error("Ignoring a forged or altered row in the gateway's database: %s", name)

    def put(
        self, change: WriteTransaction, table: Table, rows: Iterable[Row], /, **values: object
    ) -> int:
        """Inserts or replaces rows of a bound table, each with `values`, and returns their number.
        The rows must be new, or come from `rows` in the same change.
        """
        new = [{**encryption.defaults_of(table), **row, **values, "mac": None} for row in rows]
        if new:
            cipher = self.cipher(change)
            new = [{x.name: _as_stored(x, row[x.name]) for x in table.columns} for row in new]
            signed = [row | {"mac": cipher.mac(table, row)} for row in new]
            change.connection.execute(self.upsert(table), signed)
        return len(new)

    def insert(self, table: Table) -> "postgresql.Insert | sqlite.Insert":
        """Returns an INSERT that supports ON CONFLICT and `rowcount`."""
        dialect = import_module(f"sqlalchemy.dialects.{self._engine.name}")  # the other takes 2 MB
        insert: postgresql.Insert | sqlite.Insert = dialect.insert(table)
        return insert.execution_options(preserve_rowcount=True)

    def upsert(self, table: Table) -> Insert:
        """Returns an INSERT that replaces the row with the same primary key."""
        insert = self.insert(table)
        new = {x.name: insert.excluded[x.name] for x in table.columns if not x.primary_key}
        return insert.on_conflict_do_update(index_elements=[*table.primary_key], set_=new)

    def is_read_only(self) -> bool:
        """Returns whether PostgreSQL refuses writes. If so, it closes the pooled connections,
        because new ones may reach the new primary.
        """
        if not self.is_remote:
            return False
        with self.connect() as connection:
            if connection.exec_driver_sql("SHOW transaction_read_only").scalar() == "off":
                return False
        self._engine.dispose()
        return True

    def cipher(self, change: WriteTransaction) -> Cipher:
        """Returns the cipher to encrypt with. The first use chooses the database's secret."""
        check = change.connection.execute(select(STATE.c.secret_check)).scalar_one()
        if check is None:
            if self.is_remote and not encryption.from_environment(SECRET_VARIABLE):
                raise ConfigurationError(
                    f"A gateway with PostgreSQL needs {SECRET_VARIABLE}, which is not set.",
                    advice="Create it with `openssl rand -hex 32`, and set it on every machine.",
                )
            available = encryption.ciphers(self.directory, only_file=self._has_own_secret)
            check = (available or [encryption.create_secret_file(self.directory)])[0].check
            change.connection.execute(STATE.update().values(secret_check=check))
        return self.cipher_for(check)

    def cipher_for(self, check: bytes) -> Cipher:
        """Returns the cipher of the secret that a `secret_check` identifies.

        Raises:
            ConfigurationError: This process does not have that secret.
        """
        if check not in self._ciphers:
            self._ciphers |= {each.check: each for each in encryption.ciphers(self.directory)}
        if check not in self._ciphers:
            state = "does not match its secret" if os.environ.get(SECRET_VARIABLE) else "is not set"
            raise ConfigurationError(
                f"The gateway's database is encrypted, but {SECRET_VARIABLE} {state}.",
                advice="Set it to the database's secret, or restore the file `secret`.",
            )
        return self._ciphers[check]

    def decrypted(self, table: Table, rows: Iterable[Row]) -> list[tuple[Row, bytes]]:
        """Pairs the results of `rows` with their decrypted `sealed` columns."""
        found = []
        for row in rows:
            check = row["secret_check"] or encryption.ciphers(self.directory)[0].check
            if (content := self.cipher_for(check).decrypt(row)) is None:
                self._log_forgery(table, row)  # altered before it was bound
            else:
                found.append((row, content))
        return found

    def bind(self, account: str) -> None:
        """Checks that the database belongs to the gateway with this account, and that this process
        has its secret. An unused database becomes that gateway's.
        """
        with self.change() as change:
            self.cipher(change)
            known = change.connection.execute(select(STATE.c.account)).scalar_one()
            if self.is_remote and known not in {None, account}:
                raise ConfigurationError(
                    f"The database belongs to another gateway, whose account is {known}.",
                    advice="Use another database. To add a replica of that gateway, run it in an "
                    "empty directory.",
                )
            change.connection.execute(STATE.update().values(account=account))

    def bound_account(self) -> str | None:
        """Returns the account of the gateway that the database belongs to, if one has started."""
        with self.connect() as connection:
            return connection.scalar(select(STATE.c.account))

    def read_document(self, name: str) -> Any:  # noqa: ANN401 - any JSON
        """Returns a decrypted JSON document, or None if it does not exist."""
        found = self.decrypted(DOCUMENTS, self.rows(DOCUMENTS, name=name))
        return json.loads(found[0][1]) if found else None

    def write_document(self, name: str, content: object) -> None:
        with self.change() as change:
            self._write_document(change, name, content)

    def update_document(self, name: str, update: Callable[[Any], object], default: object) -> None:
        """Replaces a document, or else `default`, with what `update` makes of it, atomically."""
        with self.change() as change:
            found = self.decrypted(DOCUMENTS, self.rows(DOCUMENTS, name=name))
            old = json.loads(found[0][1]) if found else default
            self._write_document(change, name, update(old))

    def _write_document(self, change: WriteTransaction, name: str, content: object) -> None:
        sealed = self.cipher(change).encrypt(json.dumps(content).encode(), {"name": name})
        self.put(change, DOCUMENTS, [{"name": name, "sealed": sealed}])


@cache  # building a query costs as much as running it
def _select_bound(table: Table, *equal: str) -> Select[Any]:
    """Selects a table's rows with the secret's check, so that no rotation can come between them."""
    check = select(STATE.c.secret_check).scalar_subquery().label("secret_check")
    return select(table, check).where(*(table.c[name] == bindparam(name) for name in equal))


def _as_stored(column: ColumnElement[Any], value: object) -> object:
    return (
        int(value)
        if isinstance(column.type, Integer) and isinstance(value, float | bool)
        else value
    )


def _lowered_error() -> ConfigurationError:
    return ConfigurationError(
        "The gateway's database was upgraded, but now has the schema of an earlier release. "
        "Somebody has put back an old copy, or has tampered with it.",
        advice="Restore a backup that you trust into an empty database, with `tallystick gateway "
        "restore`.",
    )


def _load_json(content: str | bytes) -> object:
    """Returns None for invalid JSON, so that one forged row cannot fail a whole query."""
    with suppress(ValueError, TypeError, RecursionError):
        return json.loads(content)
    return None


def _configured_url(directory: Path) -> str | None:
    path = directory / FILE_NAME
    if not path.is_file() or "database" not in read_text(path):  # parsing many routes is slow
        return None
    url = read_toml(path).get("database")
    return None if url is None else str(url)


def _sqlite(path: Path) -> Engine:
    if sqlite3.sqlite_version_info < _MIN_SQLITE:
        raise ConfigurationError(
            f"This Python has SQLite {sqlite3.sqlite_version}. The gateway needs 3.24 or later.",
            advice="Use another build of Python.",
        )
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        # Never open an existing file: closing it would drop this process's SQLite locks.
        with suppress(FileExistsError):
            os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
    except OSError as error:
        raise ConfigurationError(f"Cannot create {path}: {error.strerror}.") from error
    engine = create_engine(
        URL.create("sqlite", database=str(path.absolute())),
        hide_parameters=True,
        pool_timeout=limits.DATABASE_TIMEOUT_S,
        connect_args={"timeout": limits.DATABASE_LOCK_S},
        json_deserializer=_load_json,
    )
    lenient = partial(str, encoding="utf-8", errors="replace")  # likewise for invalid text
    event.listen(engine, "connect", lambda new, _: setattr(new, "text_factory", lenient))
    return engine


def _postgresql(url: str) -> tuple[Engine, Callable[[Connection, float], None]]:
    if re.match(r"postgres(ql)?(\+\w+)?://", url):
        try:
            from tallystick_gateway.store import postgresql as driver  # noqa: PLC0415 - an extra
        except ImportError as error:
            raise ConfigurationError(
                "PostgreSQL needs psycopg, which is not installed.",
                advice="Run: pip install 'psycopg[binary]'",
            ) from error
        with suppress(ArgumentError, ValueError):
            return driver.open_engine(url, _load_json), driver.set_deadlines
    raise ConfigurationError(  # without the value, which can contain a password
        f"Invalid `database` or {URL_VARIABLE}. Expected postgresql://USER@HOST/NAME.",
        advice=f"Leave it unset to use SQLite, in the file {SQLITE_FILE}.",
    )
