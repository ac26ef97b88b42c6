"""Gives a database the schema of an earlier release, and rows that release 0.5.0 has written.

`rows_of_0_5_0.jsonl` starts with the secrets that open its rows.
"""

import json
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

from sqlalchemy import LargeBinary, inspect, select

from tallystick_gateway.store import encryption, migrations, schema
from tallystick_gateway.store.engine import DatabaseEngine

_LINES = Path(__file__).with_name("rows_of_0_5_0.jsonl").read_text().splitlines()
SECRETS = SimpleNamespace(**json.loads(_LINES[0]))
WRITTEN_AT_NS = 1_700_000_000 * 10**9


def install(database: DatabaseEngine, version: int, *, keeps_marker: bool = False) -> None:
    """Leaves the database, and its directory, as an earlier release would have written them."""
    tables = migrations.tables_of(version)
    cipher = encryption.ciphers(database.directory)[0]
    is_bound = version >= schema.FIRST_BOUND_VERSION
    drop_tables(database)
    with database.transaction(is_bulk=True) as connection:
        database.lock_schema(connection)
        migrations.create_tables(connection, version)
        check = cipher.check if is_bound else cipher.unbound_check
        connection.execute(schema.STATE.update().values(secret_check=check))
        for name, row in map(json.loads, _LINES[1:]):
            if name in tables:
                values = {x.name: _decode(x, row[x.name]) for x in tables[name].columns}
                connection.execute(tables[name].insert(), values)
    if not keeps_marker:
        marker = database.path.with_suffix(".bound")
        marker.unlink(missing_ok=True)
        if is_bound:
            marker.write_text("The database's rows are bound to its secret. Keep this file.\n")


def drop_tables(database: DatabaseEngine) -> None:
    with database.transaction(is_bulk=True) as connection:
        database.lock_schema(connection)
        for name in inspect(connection).get_table_names():
            connection.exec_driver_sql(f"DROP TABLE {name}")


def contents(engine):
    """Returns all rows except the logins, which no backup has."""
    with engine.transaction() as connection:
        tables = migrations.tables_of(schema.version_of(connection))
        tables.pop("logins", None)
        return {x: sorted(map(repr, connection.execute(select(tables[x])))) for x in tables}


def contents_of_file(path):
    with closing(DatabaseEngine(path.parent, file=path)) as engine:
        return contents(engine)


def _decode(column, value):
    return bytes.fromhex(value) if isinstance(column.type, LargeBinary) else value
