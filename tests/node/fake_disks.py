"""Replaces RocksDB with the simulator's disk, and tracks which files a power cut would lose."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.simulator.disk import Batch, SimDisk

from tallystick_node import fatal_errors
from tallystick_node.storage import database
from tallystick_node.storage.row_encoding import index_key


class NodeExit(BaseException):
    """Raised where a node would end its process."""


class _Database(SimDisk):
    is_open = False

    def flush_wal(self, is_sync):
        if is_sync:
            super().flush_wal()

    def close(self):
        self.is_open = False


class Disks:
    def __init__(self):
        self.databases, self._synced = [], {}

    def open(self, path, *, create, **_):
        if create:
            path.mkdir()
            (path / "CURRENT").write_text(str(len(self.databases)))
            self.databases.append(_Database(lambda: 0, lambda: 0))
        found = self.databases[int((path / "CURRENT").read_text())]
        if found.is_open:
            raise OSError("While lock file")
        found.is_open = True
        return found

    def fsync(self, descriptor):
        path = Path(f"/proc/self/fd/{descriptor}")
        content = _inodes_in(path) if path.is_dir() else path.read_bytes()
        self._synced[path.stat().st_ino] = content

    def unsynced(self, directory):
        """Returns the names below a directory whose entry or content is not durable."""
        found, entries = set(), self._synced.get(directory.stat().st_ino)
        for name, inode in _inodes_in(directory).items():
            path = directory / name
            is_listed = isinstance(entries, dict) and entries.get(name) == inode
            if not is_listed or (path.is_file() and self._synced.get(inode) != path.read_bytes()):
                found.add(name)
            elif path.is_dir() and name != "rocks":
                found |= self.unsynced(path)
        return found

    def cut_power(self):
        """Undoes the databases' unsynced writes, and releases their locks."""
        for each in self.databases:
            each.lose(lambda _: 0)
            each.close()


def _inodes_in(directory):
    return {each.name: each.lstat().st_ino for each in directory.iterdir()}


def _free_payloads(rows, low, high):
    for index in range(low, high):
        rows.log.delete(index_key(index))


def _exit(code):
    raise NodeExit(code)


@pytest.fixture
def disks(monkeypatch):
    made = Disks()
    monkeypatch.setattr(database, "_open", made.open)
    monkeypatch.setattr(database, "WriteBatch", lambda **_: Batch())
    monkeypatch.setattr(database.Database, "free_payloads", _free_payloads)
    monkeypatch.setattr(fatal_errors, "os", SimpleNamespace(write=os.write, _exit=_exit))
    monkeypatch.setattr(os, "fsync", made.fsync)
    return made


@pytest.fixture(params=["simulated", pytest.param("rocksdb", marks=pytest.mark.thorough)])
def each_database(request):
    """Runs a test on `disks` in `make test`, and on RocksDB in CI."""
    if request.param == "simulated":
        request.getfixturevalue("disks")
