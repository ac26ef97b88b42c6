"""Reads of the indexes, which are derived from the log and can be built from it again.

Theory of operation
-------------------
RocksDB's cursor looks the same at its end and at a block that it cannot read: only `status` tells
them apart. An index that answers "not there" for "not readable" would have clients pay twice. So
indexes are read through `Index` and its `Cursor` alone, which ask each time: a read that fails ends
the process.

Where the disk has damaged the index, another start would end the same way. So the file `REBUILD` is
left beside the database first, and the next start throws all indexes away and applies the log anew.
"""

from pathlib import Path
from typing import Final, NoReturn

import structlog
from rocksdict import Rdict

from tallystick_node.directory_sync import sync_directory
from tallystick_node.fatal_errors import fatal

REBUILD_FILE: Final = "REBUILD"
# What RocksDB says of content that is wrong, and of a sector that cannot be read. Anything else,
# such as too many open files, leaves the index as good as it was.
_DAMAGE: Final = ("Corruption", "Input/output error")

_log = structlog.get_logger(__name__)


class Cursor:
    """A place in an index as it was when the cursor was made, whatever is written meanwhile."""

    def __init__(self, index: "Index", rocks: Rdict) -> None:
        self._index = index
        self._rows = rocks.iter()
        self.seek = self._rows.seek
        self.seek_for_prev = self._rows.seek_for_prev
        self.next = self._rows.next
        self.prev = self._rows.prev

    def valid(self) -> bool:
        """Whether there is a row here. Fatal if that cannot be read."""
        if self._rows.valid():
            return True
        try:
            self._rows.status()
        except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more precise
            self._index.unreadable(error)
        return False

    def key(self) -> bytes:
        """Of the row here."""
        key: bytes = self._rows.key()
        return key

    def value(self) -> bytes:
        """Of the row here."""
        value: bytes = self._rows.value()
        return value


class Index:
    """One family of derived rows, for reading. Usable from any thread."""

    def __init__(self, name: str, rocks: Rdict, directory: Path) -> None:
        """Make it.

        Args:
            name: of the family.
            rocks: the family.
            directory: where the file `REBUILD` belongs.
        """
        self._name = name
        self._rocks = rocks
        self._directory = directory

    def cursor(self) -> Cursor:
        """A new cursor; it stands nowhere yet."""
        return Cursor(self, self._rocks)

    def get(self, key: bytes) -> bytes | None:
        """The value of a key; None if there is none. Fatal if that cannot be read."""
        try:
            value: bytes | None = self._rocks.get(key)
        except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more precise
            self.unreadable(error)
        return value

    def unreadable(self, error: Exception) -> NoReturn:
        """End the process; the next start builds the indexes anew if this one is damaged."""
        note_damage(self._directory, error)
        fatal(f"index {self._name}", error)


def note_damage(directory: Path, error: Exception) -> None:
    """Have the next start build the indexes anew, if this error says that one is damaged.

    Args:
        directory: of the store.
        error: what RocksDB raised.
    """
    if not any(word in str(error) for word in _DAMAGE):
        return
    _log.error("an index is damaged; the next start builds all indexes anew", why=str(error))
    (directory / REBUILD_FILE).touch(mode=0o600)
    sync_directory(directory)


def must_rebuild(directory: Path) -> bool:
    """Whether the indexes of the store in this directory are to be thrown away."""
    return (directory / REBUILD_FILE).exists()


def rebuild_began(directory: Path) -> None:
    """The indexes are empty, durably: from now on any start continues."""
    (directory / REBUILD_FILE).unlink()
    sync_directory(directory)
