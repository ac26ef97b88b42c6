"""Reads and writes a gateway's database, which must have the current schema.

Everything here blocks. A running gateway calls it from threads: see `async_database.py`.
"""

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import (
    ColumnElement,
    Connection,
    FromClause,
    Insert,
    Select,
    Table,
    bindparam,
    select,
)

from tallystick.environment import MACHINE
from tallystick_gateway.problems.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.store import encryption, migrations, schema
from tallystick_gateway.store.encryption import Cipher
from tallystick_gateway.store.engine import SQLITE_FILE as SQLITE_FILE  # noqa: PLC0414
from tallystick_gateway.store.engine import URL_VARIABLE as URL_VARIABLE  # noqa: PLC0414
from tallystick_gateway.store.engine import DatabaseEngine, insert, upsert
from tallystick_gateway.store.engine import Row as Row  # noqa: PLC0414
from tallystick_gateway.store.schema import STATE
from tallystick_gateway.store.upgrade import upgrade

if TYPE_CHECKING:
    from sqlalchemy.dialects import postgresql, sqlite

_VALUES_PER_QUERY: Final = 500  # SQLite 3.24 allows 999 parameters
_SELECT_VERSION: Final = "SELECT schema_version FROM gateway_state"


@dataclass(frozen=True, slots=True)
class WriteTransaction:
    """A transaction that excludes all other changes, with the revision to stamp its rows with."""

    connection: Connection
    revision: int
    database: "Database"
    entries: list[dict[str, object]] = field(default_factory=list)  # for the audit log
    before_commit: list[Callable[[], object]] = field(default_factory=list)
    on_commit: list[Callable[[], object]] = field(default_factory=list)


class JoinedTables:
    """An outer join of bound tables, each with its condition. No first column may be null."""

    def __init__(self, conditions: Mapping[Table, ColumnElement[bool]]) -> None:
        self.columns = {table: [each.name for each in table.columns] for table in conditions}
        source: FromClause = STATE
        for table, condition in conditions.items():
            source = source.outerjoin(table, condition)
        state = STATE.c.schema_version, STATE.c.secret_check
        self.query = select(*state, *conditions).select_from(source)


class Database(DatabaseEngine):
    """A gateway's database.

    Attributes:
        is_incompatible: Whether the latest transaction found the schema of another release.
    """

    def __init__(
        self,
        directory: Path,
        url: str | None = None,
        *,
        file: Path | None = None,
        now_ns: Callable[[], int] = MACHINE.now_ns,
        is_visitor: bool = False,
        has_own_secret: bool = False,
    ) -> None:
        """Connects, and migrates the schema if necessary.

        `is_visitor` if the caller is not the directory's gateway. For the other arguments, see
        `DatabaseEngine`.

        Raises:
            ConfigurationError: The URL or the file is invalid, the schema is newer than this
                release, or an upgrade is not safe.
            DatabaseUnavailable: It does not answer.
        """
        super().__init__(directory, url, file=file, now_ns=now_ns, has_own_secret=has_own_secret)
        self.is_incompatible = False
        self._thread = threading.local()  # has the thread's running `change`
        try:
            upgrade(self, is_visitor=is_visitor)
        except BaseException:
            self.close()
            raise
        self._is_open = True

    def prune(self) -> None:
        """Deletes expired rows."""
        for table in schema.EXPIRING:
            with self.connect() as connection:  # one table at a time, so that it cannot deadlock
                connection.execute(table.delete().where(table.c.expires_at < self.now_s()))

    @contextmanager
    def connect(self, *, is_bulk: bool = False) -> Iterator[Connection]:
        """Like `transaction`, but refuses once the database has the schema of another release."""
        with self.transaction(is_bulk=is_bulk) as connection:
            self._require_current(connection.exec_driver_sql(_SELECT_VERSION).scalar_one())
            yield connection

    def _require_current(self, version: int) -> None:
        is_incompatible = self.is_incompatible = version != len(migrations.STEPS)
        if is_incompatible:
            raise DatabaseUnavailable(
                f"The gateway's database now has schema version {version}, but this release needs "
                f"{len(migrations.STEPS)}.",
                advice="Restart this process with the release that has written the database.",
            )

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
            version, revision = own.execute(select(STATE.c.schema_version, STATE.c.revision)).one()
            self._require_current(version)  # it may have waited for an upgrade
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

    def joined_rows(self, join: JoinedTables, **parameters: object) -> list[Row | None]:
        """Returns one row of each table from a single statement, or None where there is no genuine
        row. As for `rows`, the caller must check the join's conditions again.
        """
        with self.transaction() as connection:
            version, check, *values = connection.execute(join.query, parameters).first() or (0, b"")
        self._require_current(version)
        found: list[Row | None] = []
        remaining = iter(values)
        for table, names in join.columns.items():
            row = dict(zip(names, remaining, strict=False), secret_check=check)
            is_missing = row[names[0]] is None
            found.append(None if is_missing or not self.is_genuine(table, row, check) else row)
        return found

    def row(self, table: Table, /, **key: Any) -> Row | None:  # noqa: ANN401 - any column's type
        """Returns the genuine row with this primary key, if any."""
        return next(iter(self.rows(table, **key)), None)

    def save(self, table: Table, *rows: Row) -> None:
        """Like `put`, in the running change or else in a new one."""
        with self.change() as change:
            self.put(change, table, rows)

    def rows_in(self, table: Table, column: str, values: Iterable[str]) -> list[Row]:
        """Returns a bound table's genuine rows that have any of these values in a column."""
        wanted = set(values)
        if len(wanted) == 1:  # a prepared query
            equal: dict[str, Any] = {column: wanted.pop()}
            return self.rows(table, **equal)
        remaining = iter(wanted)
        found: list[Row] = []
        while part := [*islice(remaining, _VALUES_PER_QUERY)]:
            found += self.rows(table, table.c[column].in_(part))
        return [row for row in found if row[column] in wanted]

    def put(
        self, change: WriteTransaction, table: Table, rows: Iterable[Row], /, **values: object
    ) -> int:
        """Inserts or replaces rows of a bound table, each with `values`, and returns their number.
        The rows must be new, or come from `rows` in the same change.
        """
        new = [{**row, **values} for row in rows]
        if new:
            cipher = self.cipher(change)
            change.connection.execute(self.upsert(table), [cipher.sign(table, x) for x in new])
        return len(new)

    def insert(self, table: Table) -> "postgresql.Insert | sqlite.Insert":
        return insert(self._engine.dialect.name, table)

    def upsert(self, table: Table) -> Insert:
        return upsert(self._engine.dialect.name, table)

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
            check = self.first_cipher().check
            change.connection.execute(STATE.update().values(secret_check=check))
        return self.cipher_for(check)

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

    def bind(self, account: str) -> Cipher:
        """Checks that the database belongs to the gateway with this account, and that this process
        has its secret. An unused database becomes that gateway's. Returns the secret's cipher.
        """
        with self.change() as change:
            cipher = self.cipher(change)
            known = change.connection.execute(select(STATE.c.account)).scalar_one()
            if self.is_remote and known not in {None, account}:
                raise ConfigurationError(
                    f"The database belongs to another gateway, whose account is {known}.",
                    advice="Use another database. To add a replica of that gateway, run it in an "
                    "empty directory.",
                )
            change.connection.execute(STATE.update().values(account=account))
        return cipher

    def bound_account(self) -> str | None:
        """Returns the account of the gateway that the database belongs to, if one has started."""
        with self.connect() as connection:
            return connection.scalar(select(STATE.c.account))


@cache  # building a query costs as much as running it
def _select_bound(table: Table, *equal: str) -> Select[Any]:
    """Selects a table's rows with the secret's check, so that no rotation can come between them."""
    check = select(STATE.c.secret_check).scalar_subquery().label("secret_check")
    return select(table, check).where(*(table.c[name] == bindparam(name) for name in equal))
