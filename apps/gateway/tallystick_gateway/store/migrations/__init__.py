"""The steps that create the database's tables and convert their rows.

A released step never changes, so each has its own DDL, and uses neither `schema.py` nor the stores.
`upgrade.py` decides when the steps may run.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from sqlalchemy import Connection, NullPool, Table, create_engine, inspect, text

from tallystick_gateway.store.migrations import (
    released,
    v6_customers,
    v6_documents,
    v6_models,
    v6_people,
    v7_wanted,
)
from tallystick_gateway.store.migrations.migration import Migration, read_layout

# Releases up to 0.5.0 check the schema version only when they start, but use `revision` in every
# poll and every change. Renaming that column stops a worker that was cut off during the upgrade.
_FENCE_OLD_WORKERS: Final = """
CREATE TABLE previous_state AS SELECT * FROM gateway_state;
DROP TABLE gateway_state;
CREATE TABLE gateway_state (
    schema_version INTEGER NOT NULL PRIMARY KEY, last_revision BIGINT NOT NULL, account TEXT,
    secret_check {bytes});
INSERT INTO gateway_state
    SELECT schema_version, revision, account, secret_check FROM previous_state;
DROP TABLE previous_state
"""


def _version_6(migration: Migration) -> None:
    migration.run(_FENCE_OLD_WORKERS)
    v6_customers.migrate(migration)
    v6_people.migrate(migration)
    v6_documents.migrate(migration)
    v6_models.migrate(migration)


# A database of version N has had the first N of these.
STEPS: Final[list[Callable[[Migration], None]]] = [*released.STEPS, _version_6, v7_wanted.migrate]


def create_tables(connection: Connection, version: int) -> None:
    """Gives an empty database the schema of a version."""
    for step in STEPS[:version]:
        step(Migration(connection))
    connection.execute(text("UPDATE gateway_state SET schema_version = :new"), {"new": version})


@contextmanager
def open_blueprint(version: int) -> Iterator[Connection]:
    """Yields an empty database in memory, with the schema of a version."""
    with create_engine("sqlite://", poolclass=NullPool).begin() as connection:
        create_tables(connection, version)
        yield connection


def tables_of(version: int) -> dict[str, Table]:
    with open_blueprint(version) as blueprint:
        return {x: read_layout(blueprint, x) for x in inspect(blueprint).get_table_names()}
