"""What a step of a migration can do to the database."""

import json
import logging
from collections.abc import Iterable, Sequence
from typing import Any, Final

from sqlalchemy import Column, Connection, MetaData, Table, inspect, select

from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store.encryption import SECRET_VARIABLE, Cipher
from tallystick_gateway.store.engine import Row, describe_row, upsert

_LOG: Final = logging.getLogger("tallystick.gateway")


class Migration:
    """Changes a database within one exclusive transaction.

    A MAC omits default values, and a writer of the database can alter those. So the layout of a
    table comes from `blueprint`, an empty database in memory that gets the same DDL. A new database
    has no rows, and needs no blueprint.

    Attributes:
        connection: For the rows of tables without a MAC.
        now_s: The time of the migration.
    """

    def __init__(
        self,
        connection: Connection,
        blueprint: Connection | None = None,
        cipher: Cipher | None = None,
        now_s: int = 0,
    ) -> None:
        self.connection = connection
        self.now_s = now_s
        self._blueprint = blueprint
        self._cipher = cipher

    def run(self, script: str) -> None:
        """Runs statements that are separated by semicolons. `{bytes}` is the binary type."""
        for connection in filter(None, (self.connection, self._blueprint)):
            binary = "BLOB" if connection.dialect.name == "sqlite" else "BYTEA"
            for statement in filter(str.strip, script.format(bytes=binary).split(";")):
                connection.exec_driver_sql(statement.strip())

    def rows(self, name: str) -> list[dict[str, Any]]:
        """Returns a bound table's genuine rows, and logs the others."""
        if self._cipher is None:
            return []
        table = self._table(name)
        genuine = []
        for row in self.connection.execute(select(table)).mappings():
            if self._cipher.is_genuine(table, row):
                genuine.append(dict(row))
            else:
                _LOG.error("Not migrating a forged or altered row: %s", describe_row(table, row))
        return genuine

    def put(self, name: str, rows: Iterable[Row]) -> None:
        """Inserts or replaces rows of a bound table, with new MACs."""
        if rows := list(rows):
            table = self._table(name)
            signed = [self._require_cipher().sign(table, row) for row in rows]
            self.connection.execute(upsert(self.connection.dialect.name, table), signed)

    def trust(self, names: Sequence[str]) -> None:
        """Gives every row of these tables a MAC, without verifying anything."""
        if self._blueprint is not None:
            for name in names:
                self.put(name, self.connection.execute(select(self._table(name))).mappings())

    def encrypt(self, data: bytes, row: Row) -> bytes:
        """Returns the value for a row's `sealed` column."""
        return self._require_cipher().encrypt(data, row)

    def decrypt(self, row: Row) -> bytes | None:
        """Returns the content of a row's `sealed` column, or None if the row was altered."""
        return self._require_cipher().decrypt(row)

    def documents(self, prefix: str) -> dict[str, Any]:
        """Returns the documents of schema 5 that have a prefix, by the rest of their names."""
        return {
            row["name"].removeprefix(prefix): json.loads(content)
            for row in self.rows("documents")
            if row["name"].startswith(prefix) and (content := self.decrypt(row)) is not None
        }

    def _table(self, name: str) -> Table:
        return read_layout(self._blueprint or self.connection, name)

    def _require_cipher(self) -> Cipher:
        if self._cipher is None:
            raise ConfigurationError(f"The upgrade needs {SECRET_VARIABLE}, which is not set.")
        return self._cipher


def read_layout(blueprint: Connection, name: str) -> Table:
    """Returns a table of a SQLite database, with types that also suit PostgreSQL."""
    columns = [
        Column(
            each["name"],
            each["type"].as_generic(),
            primary_key=bool(each.get("primary_key")),
            autoincrement=False,
            server_default=each["default"] and each["default"].strip("'"),
        )
        for each in inspect(blueprint).get_columns(name)
    ]
    return Table(name, MetaData(), *columns)
