"""State snapshot files, written atomically and protected by SHA-256.

The newest two are kept. Each is written in chunks under a temporary name, synced and renamed, so a
file with its final name is complete. If the trailing SHA-256 reveals later corruption, the older
snapshot is used. Snapshots are files rather than rows because they can reach a gigabyte, are
written and read once sequentially, and plain file writes release the GIL.

| offset | size | field |
|---|---|---|
| 0 | 4 | magic `TSK1` |
| 4 | 4 | reserved |
| 8 | 8 | applied log index |
| 16 | 8 | size of the state in bytes |
| 24 | … | state |
| … | 32 | SHA-256 of all preceding bytes |
"""

import hashlib
import os
import struct
from pathlib import Path
from typing import Final

from tallystick_core import Checkpoint

from tallystick_node.limits import CHECKPOINT_CHUNK_BYTES, CHECKPOINT_SYNC_BYTES, CHECKPOINTS_KEPT
from tallystick_proto.durable_files import sync_directory

_HEAD: Final = struct.Struct("<4sIQQ")
_MAGIC: Final = b"TSK1"
_DIGEST_BYTES: Final = 32
_SUFFIX: Final = ".checkpoint"
_UNFINISHED: Final = "unfinished"


class Snapshots:
    """A node's directory of state snapshots. Supports one writer at a time."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def write(self, index: int, state: bytes | Checkpoint) -> None:
        """Durably writes the snapshot for log index `index` and deletes old ones.

        Raises:
            OSError: The file cannot be written or synced.
        """
        if not self._directory.exists():
            self._directory.mkdir(mode=0o700)
            sync_directory(self._directory.parent)
        unfinished = self._directory / _UNFINISHED
        with unfinished.open("wb", buffering=0) as file:
            writer = _HashingWriter(file.fileno())
            writer.write(_HEAD.pack(_MAGIC, 0, index, len(state)))
            if isinstance(state, Checkpoint):
                state.write_to(writer.write, CHECKPOINT_CHUNK_BYTES)
            else:
                writer.write(state)
            writer.finish()
        unfinished.rename(self._directory / f"{index:020}{_SUFFIX}")
        sync_directory(self._directory)
        for path in self._paths()[CHECKPOINTS_KEPT:]:
            path.unlink()

    def newest(self) -> tuple[int, bytes] | None:
        """Returns the index and state of the newest intact snapshot, or None."""
        for path in self._paths():
            found = _read(path)
            if found is not None:
                return found
        return None

    def newest_bytes(self) -> int:
        """Returns the size of the newest snapshot file, or 0 if there is none."""
        return next((path.stat().st_size for path in self._paths()), 0)

    def damaged_files(self) -> list[Path]:
        return [path for path in self._paths() if _read(path) is None]

    def _paths(self) -> list[Path]:
        """Returns the snapshot files, newest first."""
        return sorted(self._directory.glob(f"*{_SUFFIX}"), reverse=True)


class _HashingWriter:
    """Writes a file that ends with its SHA-256."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._digest = hashlib.sha256()
        self._unsynced_bytes = 0

    def write(self, chunk: bytes) -> None:
        self._digest.update(chunk)
        rest = memoryview(chunk)
        while rest:
            rest = rest[os.write(self._descriptor, rest) :]
        self._unsynced_bytes += len(chunk)
        # limits the dirty data that a log sync may wait for
        if self._unsynced_bytes >= CHECKPOINT_SYNC_BYTES:
            os.fsync(self._descriptor)
            self._unsynced_bytes = 0

    def finish(self) -> None:
        self.write(self._digest.digest())
        os.fsync(self._descriptor)


def _read(path: Path) -> tuple[int, bytes] | None:
    with path.open("rb") as file:
        head = file.read(_HEAD.size)
        if len(head) < _HEAD.size:
            return None
        magic, _, index, length = _HEAD.unpack(head)
        if magic != _MAGIC or path.stat().st_size != _HEAD.size + length + _DIGEST_BYTES:
            return None
        state, digest = file.read(length), hashlib.sha256(head)
        digest.update(state)
        return (index, state) if digest.digest() == file.read() else None
