"""Gives a node a disk whose size the test sets, without a mount.

Only segments and copies of the archive's files take space on it, because the database's own files
change by more than a small test writes.
"""

import os
from contextlib import suppress
from pathlib import Path

from tallystick_node.storage import disk_space
from tallystick_node.storage.database import Database

SIZE_FILE = "disk-size"  # beside `db`. Without it, the disk is the real one.
_statvfs = os.statvfs


def used_bytes(store: Path) -> int:
    files = [*store.glob("segments/*.segment"), *store.glob("epochs/*-*")]
    return disk_space.total_bytes(files)


def _small_statvfs(path):
    with suppress(FileNotFoundError, StopIteration):
        store = next(x for x in (Path(path), *Path(path).parents) if x.name == "db")
        free = max(0, int(store.with_name(SIZE_FILE).read_text()) - used_bytes(store))
        return os.statvfs_result((1, 1, 2**40, free, free, *_statvfs(path)[5:]))
    return _statvfs(path)


def apply() -> None:
    os.statvfs = _small_statvfs
    Database.unwritten_bytes = lambda _: 0
