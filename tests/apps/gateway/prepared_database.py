"""An empty gateway database that tests copy, which takes a tenth of the time of the migrations."""

import os
import tempfile
from functools import cache
from pathlib import Path

from sqlalchemy import Engine, event

from tallystick_gateway.store.database import URL_VARIABLE, Database


class _SharedStatements(dict):
    """A cache of compiled SQL that ignores the first part of each key, the engine's own dialect."""

    def get(self, key):
        return super().get(key[1:])

    def __setitem__(self, key, compiled):
        super().__setitem__(key[1:], compiled)


_STATEMENTS = _SharedStatements()


@event.listens_for(Engine, "engine_connect")
def _share_statements(connection) -> None:
    """Saves each test's new SQLite database from compiling the same statements again."""
    if connection.dialect.name == "sqlite":
        connection.execution_options(compiled_cache=_STATEMENTS)


def copy_empty_database(directory: Path) -> None:
    """Does nothing in a test that uses PostgreSQL."""
    if not os.environ.get(URL_VARIABLE):
        for name, content in prepared_files().items():
            (directory / name).touch(mode=0o600, exist_ok=False)
            (directory / name).write_bytes(content)


@cache
def prepared_files() -> dict[str, bytes]:
    with tempfile.TemporaryDirectory() as folder:
        Database(Path(folder)).close()
        return {path.name: path.read_bytes() for path in Path(folder).iterdir()}
