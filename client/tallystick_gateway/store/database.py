"""Opens a gateway's database: `gateway.db` in its directory, or PostgreSQL by URL.

Everything here blocks. A running gateway calls it from threads: see `shared_state.py`.
"""

import json
import os
import re
import sqlite3
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import URL, Connection, Engine, Insert, Select, Table, create_engine, select
from sqlalchemy.exc import ArgumentError, DBAPIError, SQLAlchemyError

from tallystick.environment import MACHINE
from tallystick.texts.text_files import locked, read_text, read_toml
from tallystick_gateway import limits
from tallystick_gateway.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.settings import FILE_NAME
from tallystick_gateway.store import encryption, leases, schema
from tallystick_gateway.store.encryption import SECRET_VARIABLE, Cipher
from tallystick_gateway.store.schema import DOCUMENTS, STATE, UNCHARGED_CALLS

if TYPE_CHECKING:
    from sqlalchemy.dialects import postgresql, sqlite

URL_VARIABLE: Final = "TALLYSTICK_GATEWAY_DATABASE"
SQLITE_FILE: Final = "gateway.db"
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


class Database:
    """A gateway's database. `is_remote` if gateways on other machines may share it."""

    def __init__(
        self,
        directory: Path,
        url: str | None = None,
        *,
        file: Path | None = None,
        now_ns: Callable[[], int] = MACHINE.now_ns,
    ) -> None:
        """Connects, and migrates the schema if necessary.

        The URL comes from the environment, else from `url`, else from `gateway.toml`. `file` opens
        that SQLite file instead.

        Raises:
            ConfigurationError: The URL or the file is invalid, or the schema is newer than this
                release.
            DatabaseUnavailable: It does not answer.
        """
        url = None if file else os.environ.get(URL_VARIABLE) or url or _configured_url(directory)
        self.directory = directory
        self.now_ns = now_ns
        self.is_remote = bool(url)
        self._ciphers: dict[bytes, Cipher] = {}
        path = file or directory / SQLITE_FILE
        self._set_deadlines: Callable[[Connection, float], None] | None
        self._engine, self._set_deadlines = _postgresql(url) if url else (_sqlite(path), None)
        self._finalizer = weakref.finalize(self, self._engine.dispose)
        self._is_open = False
        self._migrate(path)
        self._copy_uncharged_leases()
        self._is_open = True

    def _migrate(self, path: Path) -> None:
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
            schema.migrate(connection)

    def _copy_uncharged_leases(self) -> None:
        with self.connect() as connection:
            if rows := leases.new_uncharged_calls(connection):
                connection.execute(self.insert(UNCHARGED_CALLS).on_conflict_do_nothing(), rows)

    def prune(self) -> None:
        """Deletes expired rows, after it has saved the uncharged calls among them."""
        self._copy_uncharged_leases()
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
    def change(self, *, is_bulk: bool = False) -> Iterator[WriteTransaction]:
        """Like `connect`, for changes that running gateways must notice."""
        with self.connect(is_bulk=is_bulk) as connection:
            connection.execute(STATE.update().values(revision=STATE.c.revision + 1))
            yield WriteTransaction(
                connection, connection.execute(select(STATE.c.revision)).scalar_one()
            )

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
            available = encryption.ciphers(self.directory)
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

    def decrypted(self, query: Select[Any], **values: object) -> list[tuple[Any, bytes]]:
        """Runs a query from `select_sealed`. Returns its rows as mappings, each with its decrypted
        `sealed` column.
        """
        with self.connect() as connection:
            rows = connection.execute(query, values).mappings().all()
        return [(row, self.cipher_for(row["secret_check"]).decrypt(row)) for row in rows]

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
        found = self.decrypted(select_sealed(DOCUMENTS).where(DOCUMENTS.c.name == name))
        return json.loads(found[0][1]) if found else None

    def write_document(self, name: str, content: object) -> None:
        with self.change() as change:
            self._write_document(change, name, content)

    def update_document(self, name: str, update: Callable[[Any], object], default: object) -> None:
        """Replaces a document, or else `default`, with what `update` makes of it, atomically."""
        with self.change() as change:
            query = select(DOCUMENTS).where(DOCUMENTS.c.name == name)
            row = change.connection.execute(query).mappings().first()
            old = default if row is None else json.loads(self.cipher(change).decrypt(row))
            self._write_document(change, name, update(old))

    def _write_document(self, change: WriteTransaction, name: str, content: object) -> None:
        sealed = self.cipher(change).encrypt(json.dumps(content).encode(), {"name": name})
        change.connection.execute(DOCUMENTS.delete().where(DOCUMENTS.c.name == name))
        change.connection.execute(DOCUMENTS.insert().values(name=name, sealed=sealed))


def select_sealed(table: Table) -> Select[Any]:
    """Selects a table's rows with the secret's check, so that no rotation can come between them."""
    return select(table, select(STATE.c.secret_check).scalar_subquery().label("secret_check"))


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
    return create_engine(
        URL.create("sqlite", database=str(path.absolute())),
        hide_parameters=True,
        pool_timeout=limits.DATABASE_TIMEOUT_S,
        connect_args={"timeout": limits.DATABASE_LOCK_S},
    )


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
            return driver.open_engine(url), driver.set_deadlines
    raise ConfigurationError(  # without the value, which can contain a password
        f"Invalid `database` or {URL_VARIABLE}. Expected postgresql://USER@HOST/NAME.",
        advice=f"Leave it unset to use SQLite, in the file {SQLITE_FILE}.",
    )
