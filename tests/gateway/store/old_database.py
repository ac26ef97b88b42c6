"""Gives a database the schema of an earlier release."""

from sqlalchemy import create_engine, inspect

from tallystick_gateway.store import encryption, migrations, schema
from tallystick_gateway.store.database import Database


def lower_schema(database: Database, version: int = 2) -> None:
    """Does what anybody with write access can."""
    with create_engine("sqlite://").begin() as old:
        for step in migrations.STEPS[:version]:
            step(old)
        found = inspect(old)
        kept = {x: {y["name"] for y in found.get_columns(x)} for x in found.get_table_names()}
    statements = [
        "CREATE TABLE leases (name TEXT PRIMARY KEY, value TEXT, count BIGINT, expires_at BIGINT)"
    ]
    for name, table in schema.METADATA.tables.items():
        if name not in kept:
            statements.append(f"DROP TABLE {name}")
        for column in (x for x in table.columns if x.name not in kept.get(name, [x.name])):
            statements += [f"DROP INDEX ix_{name}_{column.name}"] * bool(column.index)
            statements.append(f"ALTER TABLE {name} DROP COLUMN {column.name}")
    with database.connect() as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)
        connection.execute(schema.STATE.update().values(schema_version=version))


def make_old(database: Database, version: int = 2, *, keeps_marker: bool = False) -> None:
    """Leaves the database, and its directory, as the earlier release would have written them."""
    lower_schema(database, version)
    check = encryption.ciphers(database.directory)[0].unbound_check
    with database.connect() as connection:
        connection.execute(schema.STATE.update().values(secret_check=check))
    if not keeps_marker:
        (database.directory / "gateway.bound").unlink()
