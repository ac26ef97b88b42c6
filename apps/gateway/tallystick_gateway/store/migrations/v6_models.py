"""Schema version 6: the tables with which the console manages servers and models."""

from typing import Final

from tallystick_gateway.store.migrations.migration import Migration

_TABLES: Final = """
CREATE TABLE server_keys (name TEXT NOT NULL PRIMARY KEY, sealed {bytes} NOT NULL, mac {bytes});
CREATE TABLE name_owner (
    name TEXT NOT NULL PRIMARY KEY, principal TEXT NOT NULL, sealed {bytes} NOT NULL, mac {bytes});
CREATE TABLE running_routes (
    id TEXT NOT NULL PRIMARY KEY, routes JSON NOT NULL, expires_at BIGINT NOT NULL)
"""


def migrate(migration: Migration) -> None:
    migration.run(_TABLES)
