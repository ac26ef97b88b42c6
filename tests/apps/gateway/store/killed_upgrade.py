"""Kills upgrades at ever later statements until one completes, and prints the number of kills.

    python -m tests.apps.gateway.store.killed_upgrade DIRECTORY STRIDE

After each kill, the database and every copy must have exactly the earlier contents.
"""

import os
import signal
import sys
from contextlib import closing
from itertools import count
from multiprocessing import get_context
from pathlib import Path

from sqlalchemy import Engine, event
from tests.apps.gateway.store.old_database import contents, contents_of_file

from tallystick_gateway import ApiKeys, limits
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.engine import DatabaseEngine
from tallystick_gateway.store.schema import EXPIRING


def upgrade_until(directory: Path, last_statement: int) -> None:
    numbers = count(1)

    def after_statement(connection, *_):
        is_in_memory = not connection.engine.url.database
        if not is_in_memory and next(numbers) == last_statement:
            os.kill(os.getpid(), signal.SIGKILL)

    event.listen(Engine, "after_cursor_execute", after_statement)
    limits.UPGRADE_WATCH_S = 0
    with closing(Database(directory)) as database:
        if (directory / "api-keys.json").exists():  # of release 0.3.0
            ApiKeys(directory, database=database)


def read(directory: Path):
    with closing(DatabaseEngine(directory)) as engine:
        return contents(engine)


def main(directory: Path, stride: int) -> None:
    before = read(directory)
    for kills in count():
        arguments = directory, (kills + 1) * stride
        process = get_context("fork").Process(target=upgrade_until, args=arguments)
        process.start()
        process.join()
        if process.exitcode == 0:
            break
        assert process.exitcode == -signal.SIGKILL
        assert read(directory) == before
    not_copied = {table.name: [] for table in EXPIRING if table.name in before}
    for copy in directory.glob("before-upgrade-*.db"):
        assert contents_of_file(copy) == before | not_copied
    print(kills)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
