"""Gives a database the schema of an earlier release."""

from tallystick_gateway.store import encryption, schema
from tallystick_gateway.store.database import Database

_VERSION_1 = {"gateway_state", "api_keys", "customers", "providers", "documents"}
_TABLES = {
    1: _VERSION_1,
    2: _VERSION_1 | {"logins", "credits", "float_transfers", "code_batches", "codes"},
}


def lower_schema(database: Database, version: int = 2) -> None:
    """Does what anybody with write access can."""
    kept = _TABLES[version]
    statements = [
        *(f"DROP TABLE {name}" for name in schema.METADATA.tables.keys() - kept),
        *(f"ALTER TABLE {x.name} DROP COLUMN mac" for x in schema.BOUND if x.name in kept),
        "ALTER TABLE api_keys DROP COLUMN max_price",
        "CREATE TABLE leases (name TEXT PRIMARY KEY, value TEXT, count BIGINT, expires_at BIGINT)",
    ]
    if version == 1:
        statements += ["DROP INDEX ix_api_keys_parent"]
        statements += [f"ALTER TABLE api_keys DROP COLUMN {x}" for x in ("parent", "label")]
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
