"""Connects to a gateway's database: `gateway.db` in its directory, or PostgreSQL by URL.

Nothing here knows the schema or changes it, so backups and upgrades can use any release's database.
"""

import json
import logging
import os
import re
import sqlite3
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import (
    URL,
    Connection,
    Engine,
    Insert,
    Table,
    create_engine,
    event,
)
from sqlalchemy.exc import ArgumentError, DBAPIError, SQLAlchemyError

from tallystick.environment import MACHINE
from tallystick.texts.text_files import locked, read_text, read_toml
from tallystick_gateway import limits
from tallystick_gateway.problems.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.settings import FILE_NAME
from tallystick_gateway.store import encryption, shared_clock
from tallystick_gateway.store.encryption import SECRET_VARIABLE, Cipher

if TYPE_CHECKING:
    from sqlalchemy.dialects import postgresql, sqlite

URL_VARIABLE: Final = "TALLYSTICK_GATEWAY_DATABASE"
SQLITE_FILE: Final = "gateway.db"
Row = Mapping[Any, Any]
_LOG: Final = logging.getLogger("tallystick.gateway")
_MAX_LOGGED_ROWS: Final = 10_000
_MIN_SQLITE: Final = (3, 24)  # for ON CONFLICT. RETURNING needs 3.35, which RHEL 9 does not have.
_MIGRATION_LOCK: Final = 0x74616C6C79  # any number that other programs are unlikely to use
# Errors of PostgreSQL and SQLite that waiting does not fix.
_PERMANENT: Final = re.compile(
    "authentication failed|no password|pg_hba|does not exist|[Pp]ermission denied|invalid"
    "|not a database|malformed|unable to open|readonly|syntax error|already exists|sslmode"
)


class DatabaseEngine:
    """The connections to a database, and its secrets.

    Attributes:
        directory: The gateway's directory.
        path: The SQLite file, which does not exist with PostgreSQL.
        is_remote: Whether gateways on other machines may share the database.
        is_auxiliary: Whether it is a file that no gateway serves from, such as a backup.
    """

    def __init__(
        self,
        directory: Path,
        url: str | None = None,
        *,
        file: Path | None = None,
        now_ns: Callable[[], int] = MACHINE.now_ns,
        has_own_secret: bool = False,
    ) -> None:
        """Finds the database.

        The URL comes from the environment, else from `url`, else from `gateway.toml`. `file` opens
        that SQLite file instead. `has_own_secret` makes a new database use the file `secret`, not
        the environment's.

        Raises:
            ConfigurationError: The URL or the file is invalid.
        """
        url = None if file else os.environ.get(URL_VARIABLE) or url or _configured_url(directory)
        if file is None:
            shared_clock.follow(directory)
        self.directory = directory
        self.path = file or directory / SQLITE_FILE
        self.now_ns = now_ns
        self.is_remote = bool(url)
        self.is_auxiliary = file is not None
        self._has_own_secret = has_own_secret
        self._ciphers: dict[bytes, Cipher] = {}
        self._set_deadlines: Callable[[Connection, float], None] | None
        self._engine, self._set_deadlines = _postgresql(url) if url else (_sqlite(self.path), None)
        self._finalizer = weakref.finalize(self, self._engine.dispose)
        self._is_open = False  # until then, a permanent error is one of the configuration
        self._logged: set[str] = set()

    def now_s(self) -> int:
        return self.now_ns() // 10**9

    def close(self) -> None:
        self._finalizer()

    @contextmanager
    def transaction(self, *, is_bulk: bool = False) -> Iterator[Connection]:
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

    def lock_schema(self, connection: Connection) -> None:
        """Makes a new transaction the only one that may change the schema."""
        if self.is_remote:
            connection.exec_driver_sql(f"SELECT pg_advisory_xact_lock({_MIGRATION_LOCK})")
            return
        with locked(self.path):  # SQLite does not wait for its own lock here
            connection.exec_driver_sql("PRAGMA journal_mode = WAL")
        connection.exec_driver_sql("BEGIN IMMEDIATE")

    def first_cipher(self) -> Cipher:
        """Returns the cipher for a database that has no secret yet."""
        if self.is_remote and not encryption.from_environment(SECRET_VARIABLE):
            raise ConfigurationError(
                f"A gateway with PostgreSQL needs {SECRET_VARIABLE}, which is not set.",
                advice="Create it with `openssl rand -hex 32`, and set it on every machine.",
            )
        available = encryption.ciphers(self.directory, only_file=self._has_own_secret)
        return available[0] if available else encryption.create_secret_file(self.directory)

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

    def is_genuine(self, table: Table, row: Row, check: bytes | None) -> bool:
        """Verifies a row's MAC, and logs a failure once."""
        if check is None:  # nothing was written yet, or somebody has cleared it
            check = next((each.check for each in encryption.ciphers(self.directory)), None)
        if check is not None and self.cipher_for(check).is_genuine(table, row):
            return True
        self._log_forgery(table, row)
        return False

    def _log_forgery(self, table: Table, row: Row) -> None:
        name = describe_row(table, row)
        if name not in self._logged and len(self._logged) < _MAX_LOGGED_ROWS:
            self._logged.add(name)
            _LOG.error("Ignoring a forged or altered row in the gateway's database: %s", name)


def describe_row(table: Table, row: Row) -> str:
    """Returns a row's table and primary key, in a form that is safe to log."""
    return " ".join([table.name, *(f"{row[x.name]!a:.80}" for x in table.primary_key)])


def insert(dialect: str, table: Table) -> "postgresql.Insert | sqlite.Insert":
    """Returns an INSERT that supports ON CONFLICT and `rowcount`."""
    module = import_module(f"sqlalchemy.dialects.{dialect}")  # the other one takes 2 MB
    statement: postgresql.Insert | sqlite.Insert = module.insert(table)
    return statement.execution_options(preserve_rowcount=True)


@lru_cache
def upsert(dialect: str, table: Table) -> Insert:
    """Returns an INSERT that replaces the row with the same primary key."""
    statement = insert(dialect, table)
    new = {x.name: statement.excluded[x.name] for x in table.columns if not x.primary_key}
    return statement.on_conflict_do_update(index_elements=[*table.primary_key], set_=new)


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
    event.listen(engine, "connect", lambda new, _: new.create_function("lower", 1, _lower))
    return engine


def _lower(value: object) -> object:
    """Replaces SQLite's `lower`, with which a search ignores the case of ASCII letters only."""
    return value.lower() if isinstance(value, str) else value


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
