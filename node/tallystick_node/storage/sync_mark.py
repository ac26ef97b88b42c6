"""The sync mark: a lower bound, kept outside RocksDB, of what was made durable.

Theory of operation
-------------------
RocksDB's write-ahead log cannot tell a torn tail (writes that were never synced when the power
went, acknowledged to nobody) from a tail that somebody cut off or that the disk lost after it was
synced: the store just ends early. So each group of log writes carries a running number inside its
batch, and after the sync of group *n*, but before anything is acknowledged, *n* is written to this
file. On start the store must hold at least that group; if not, acknowledged data is missing.

The file itself is synced about once a second (consensus/persist.py), since one fsync per group is
enough: after a power cut it may lag behind so much, never lead. It is a lower bound; that suffices
to refuse, never to accept.

The file also says who can read the store. Releases that know nothing of segments (sealed_log.py)
refuse a mark of version 2, before they look for rows that are no longer there.
"""

import errno
import os
import struct
import threading
from pathlib import Path
from typing import Final, Self

from tallystick_node.errors import DamagedLogError, NotInitialisedError
from tallystick_node.storage.rows import checked, checksum

MARK_FILE: Final = "SYNCED"
_MARK: Final = struct.Struct("<4sQ")
_ALL_IN_ROWS: Final = b"TSM1"
_HAS_SEGMENTS: Final = b"TSM2"


class SyncMark:
    """The open mark file of one store. `advance` and `sync` belong to one thread."""

    def __init__(self, descriptor: int, magic: bytes, group: int) -> None:
        self._descriptor = descriptor
        self._magic = magic
        self._group = group
        self._lock = threading.Lock()

    @classmethod
    def create(cls, directory: Path) -> None:
        """Write the mark of a store in which nothing was synced yet.

        Raises:
            FileExistsError: there is a mark already.
        """
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        descriptor = os.open(directory / MARK_FILE, flags, 0o600)
        try:
            os.write(descriptor, _encode(0))
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    @classmethod
    def open(cls, directory: Path) -> Self:
        """Open the mark of a store.

        Raises:
            NotInitialisedError: there is none.
            DamagedLogError: it cannot be read.
        """
        path = directory / MARK_FILE
        try:
            descriptor = os.open(path, os.O_RDWR)
        except FileNotFoundError as error:
            raise NotInitialisedError(f"{path} is missing: what was synced is unknown") from error
        try:
            row = checked(os.pread(descriptor, 64, 0), _MARK.size)
        except ValueError as error:
            os.close(descriptor)
            raise DamagedLogError(f"{path} is damaged: what was synced is unknown") from error
        magic, group = _MARK.unpack(row)
        if magic not in {_ALL_IN_ROWS, _HAS_SEGMENTS}:
            os.close(descriptor)
            raise DamagedLogError(f"{path} has an unknown version")
        return cls(descriptor, magic, group)

    @property
    def group(self) -> int:
        """The group that is known to be durable."""
        return self._group

    def advance(self, group: int) -> None:
        """Note that this group and all before it are durable. No fsync.

        Raises:
            OSError: the file cannot be written.
        """
        with self._lock:
            self._write(group)

    def require_segments(self) -> None:
        """Have releases that cannot read segments refuse the store, durably. From any thread.

        Raises:
            OSError: the file cannot be written.
        """
        if self._magic != _HAS_SEGMENTS:
            with self._lock:
                self._magic = _HAS_SEGMENTS
                self._write(self._group)
            self.sync()

    def sync(self) -> None:
        """Make the mark itself durable.

        Raises:
            OSError: the sync failed.
        """
        os.fsync(self._descriptor)

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)

    def _write(self, group: int) -> None:
        row = _encode(group, self._magic)
        if os.pwrite(self._descriptor, row, 0) != len(row):
            raise OSError(errno.EIO, "the sync mark was written in part")
        self._group = group


def _encode(group: int, magic: bytes = _ALL_IN_ROWS) -> bytes:
    row = _MARK.pack(magic, group)
    return row + checksum(row)
