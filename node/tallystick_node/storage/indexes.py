"""Read access to the indexes derived from the log.

A RocksDB iterator looks the same at the end of the data and at an unreadable block; only `status`
distinguishes them. Reporting "not found" for "unreadable" could make clients pay twice. Indexes are
therefore read only through `Index` and `Cursor`, which always check the status and raise
UnreadableIndexError. That fails the request, or stops the node if it was applying a block.

If the index is corrupt, a restart would fail the same way. So a `REBUILD` file is created first,
and the next start discards all indexes and replays the log.
"""

from pathlib import Path
from typing import Final, NoReturn

import structlog
from rocksdict import Rdict
from tallystick_core import HistoryPageError

from tallystick_node.errors import UnreadableIndexError
from tallystick_proto.durable_files import sync_directory

REBUILD_FILE: Final = "REBUILD"
# RocksDB's messages for corrupt data and unreadable sectors. Other errors, such as too many open
# files, leave the index intact.
_DAMAGE: Final = ("Corruption", "Input/output error")

_log = structlog.get_logger(__name__)


class Cursor:
    """An iterator over a snapshot of an index, which checks for read errors."""

    def __init__(self, index: "Index", rocks: Rdict) -> None:
        self._index = index
        self._rows = rocks.iter()
        self.seek = self._rows.seek
        self.seek_for_prev = self._rows.seek_for_prev
        self.next = self._rows.next
        self.prev = self._rows.prev

    def valid(self) -> bool:
        """Returns whether the cursor is on a row. Raises UnreadableIndexError."""
        if self._rows.valid():
            return True
        try:
            self._rows.status()
        except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more precise
            self._index.raise_unreadable(error)
        return False

    def key(self) -> bytes:
        key: bytes = self._rows.key()
        return key

    def value(self) -> bytes:
        value: bytes = self._rows.value()
        return value


class Index:
    """Thread-safe read access to one column family of derived rows."""

    def __init__(self, name: str, rocks: Rdict, directory: Path) -> None:
        """Wraps the column family `rocks`. If it is corrupt, a `REBUILD` marker file is created in
        `directory`.
        """
        self._name = name
        self._rocks = rocks
        self._directory = directory

    def cursor(self) -> Cursor:
        """Returns a new cursor, which is unpositioned until its first seek."""
        return Cursor(self, self._rocks)

    def get(self, key: bytes) -> bytes | None:
        """Returns the value for `key`, or None. Raises UnreadableIndexError."""
        try:
            value: bytes | None = self._rocks.get(key)
        except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more precise
            self.raise_unreadable(error)
        return value

    def raise_unreadable(self, error: Exception) -> NoReturn:
        """Raises UnreadableIndexError, after scheduling a rebuild if the index is corrupt."""
        schedule_rebuild(self._directory, error)
        raise UnreadableIndexError(f"index {self._name}: {error}; restart the node") from error


def schedule_rebuild(directory: Path, error: Exception) -> None:
    """Schedules an index rebuild for the next start if `error` indicates corruption."""
    is_damage = isinstance(error, HistoryPageError) or any(word in str(error) for word in _DAMAGE)
    if not is_damage or must_rebuild(directory):
        return
    _log.error("an index is damaged; all indexes will be rebuilt at the next start", why=str(error))
    (directory / REBUILD_FILE).touch(mode=0o600)
    sync_directory(directory)


def must_rebuild(directory: Path) -> bool:
    return (directory / REBUILD_FILE).exists()


def clear_rebuild_marker(directory: Path) -> None:
    """Removes the rebuild marker. Call once the indexes are durably empty."""
    (directory / REBUILD_FILE).unlink()
    sync_directory(directory)
