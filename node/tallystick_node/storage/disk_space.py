"""How much room the disk of a store has, and what a node keeps back of it.

Theory of operation
-------------------
A write that fails for want of room ends the node, and RocksDB writes even to open: a full node
would neither answer nor start. So a node stops taking work before. What has to stay free is the
*margin*: a tenth of the disk, at most `MAX_MARGIN_BYTES`, and once more what the store has in
memory, since that goes into files sooner or later.

| free | the node |
|---|---|
| less than three margins | warns |
| less than one | takes no new work as leader, merges no indexes |
| less than a quarter of one | takes no blocks from its leader either; votes and reads go on |

Other programs may fill the disk all the same. For that the file `RESERVE` holds room for one start:
it grows with what the store has in memory, and goes when a start or a running node needs its room.
"""

import contextlib
import os
from collections.abc import Callable
from enum import IntEnum
from pathlib import Path
from typing import Final

from tallystick_node.limits import MARGIN_SHARE, MAX_MARGIN_BYTES, RESERVE_STEP_BYTES

RESERVE_FILE: Final = "RESERVE"
_LOW_MARGINS: Final = 3
_OUT_SHARE: Final = 4


class Fill(IntEnum):
    """How full a disk is."""

    AMPLE = 0
    LOW = 1
    FULL = 2
    OUT = 3


class DiskSpace:
    """The room of one store. `measure` and the reserve belong to one task, the rest to any thread.

    Attributes:
        fill: As of the last `measure`.
        free_bytes: Likewise.
    """

    def __init__(self, directory: Path, unwritten_bytes: Callable[[], int]) -> None:
        """Make it.

        Args:
            directory: of the store.
            unwritten_bytes: what the store has in memory only, apart from its write-ahead log.
        """
        self._directory = directory
        self._name = str(directory)  # asked about for each write
        self._unwritten_bytes = unwritten_bytes
        self._margin_bytes = 0
        self.fill = Fill.AMPLE
        self.free_bytes = 0

    def measure(self) -> Fill:
        """Looks how full the disk is now."""
        disk = os.statvfs(self._directory)
        self.free_bytes = disk.f_bavail * disk.f_frsize
        share = disk.f_blocks * disk.f_frsize // MARGIN_SHARE
        self._margin_bytes = min(share, MAX_MARGIN_BYTES) + self._unwritten_bytes()
        if self.free_bytes < self._margin_bytes // _OUT_SHARE:
            self.fill = Fill.OUT
        elif self.free_bytes < self._margin_bytes:
            self.fill = Fill.FULL
        else:
            is_low = self.free_bytes < _LOW_MARGINS * self._margin_bytes
            self.fill = Fill.LOW if is_low else Fill.AMPLE
        return self.fill

    def has_room(self, size_bytes: int) -> bool:
        """Whether so much may be written now; looks at the disk itself."""
        return _free_bytes(self._name) - size_bytes >= self._margin_bytes // _OUT_SHARE

    def keep_reserve(self) -> None:
        """Holds room for the next start, where the disk has it to spare."""
        wanted = (self._unwritten_bytes() // RESERVE_STEP_BYTES + 1) * RESERVE_STEP_BYTES
        path = self._directory / RESERVE_FILE
        if self.reserve_bytes() >= wanted or self.free_bytes - wanted < self._margin_bytes:
            return
        # A file system that cannot reserve room has none to keep back.
        with contextlib.suppress(OSError), path.open("ab") as file:
            os.posix_fallocate(file.fileno(), 0, wanted)

    def reserve_bytes(self) -> int:
        """How much room is held."""
        path = self._directory / RESERVE_FILE
        return path.stat().st_size if path.exists() else 0

    def release_reserve(self) -> None:
        """Gives the room back."""
        (self._directory / RESERVE_FILE).unlink(missing_ok=True)


def make_room_to_open(directory: Path, log_bytes: int) -> None:
    """Gives the reserve up if the disk has no room for opening a store.

    Args:
        directory: of the store.
        log_bytes: what its write-ahead log has: opening writes as much.
    """
    if _free_bytes(directory) < log_bytes + RESERVE_STEP_BYTES:
        (directory / RESERVE_FILE).unlink(missing_ok=True)


def _free_bytes(directory: Path | str) -> int:
    disk = os.statvfs(directory)
    return disk.f_bavail * disk.f_frsize
