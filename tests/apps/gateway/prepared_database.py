"""An empty gateway database that tests copy, which takes a tenth of the time of the migrations."""

import os
import tempfile
from functools import cache
from pathlib import Path

from tallystick_gateway.store.database import URL_VARIABLE, Database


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
