"""Free disk space thresholds, and a file that reserves space so that a node with a full disk can
restart.

A write that fails for lack of space terminates the node, and RocksDB needs to write even to open. A
node with a full disk could thus neither serve nor restart, so it stops accepting writes earlier.
The *margin* to keep free is a tenth of the disk, at most `MAX_MARGIN_BYTES`, plus the size of the
memtables, which will be flushed eventually. A node that deletes old log also sets aside the *room
for deletion*, which only its copies of the archive's files may use (archive/deletion_room.py).

| free space, less that room | the node |
|---|---|
| under three margins | warns |
| under one margin | accepts no new writes as leader, and merges no indexes |
| under a quarter margin | also accepts no blocks as follower, but still votes and serves reads |

Deletion waits for the archive's writer, whose reads must be in the audit log. That log may
therefore use the part of the room that a step does not need.

Other programs may still fill the disk, so the `RESERVE` file holds the space for one start. It
grows with the memtables, and is deleted when a starting or running node needs the space.
"""

import contextlib
import os
from collections.abc import Callable, Iterable
from enum import IntEnum
from pathlib import Path
from typing import Final

from tallystick_node.limits import (
    MARGIN_SHARE,
    MAX_MARGIN_BYTES,
    RESERVE_STEP_BYTES,
    TRAIL_MARGIN_SHARE,
    TRAIL_WAL_BYTES,
)
from tallystick_node.portability import preallocate

RESERVE_FILE: Final = "RESERVE"
_LOW_MARGINS: Final = 3
_OUT_SHARE: Final = 4


class UsageLevel(IntEnum):
    AMPLE = 0
    LOW = 1
    FULL = 2
    OUT = 3


class DiskSpace:
    """Measures the free space for a node's directory and manages its reserve file.

    `fill` and `free_bytes` are as of the last `measure`. Only one task may call `measure` and
    manage the reserve. The rest is thread-safe.

    Attributes:
        deletion_bytes: The room for deletion, which is part of `free_bytes`.
    """

    def __init__(self, directory: Path, unwritten_bytes: Callable[[], int]) -> None:
        """Monitors the store's `directory`. `unwritten_bytes` returns the memtables' size."""
        self._directory = directory
        self._name = str(directory)  # cached, as it is used on every write
        self._unwritten_bytes = unwritten_bytes
        self.margin_bytes = 0
        self.fill = UsageLevel.AMPLE
        self.free_bytes = 0
        self.deletion_bytes = 0
        self._step_file_bytes = 0

    def measure(self) -> UsageLevel:
        disk = os.statvfs(self._directory)
        self.free_bytes = disk.f_bavail * disk.f_frsize
        self.margin_bytes = _least_margin_bytes(disk) + self._unwritten_bytes()
        usable_bytes = self.free_bytes - self.deletion_bytes
        if usable_bytes < self.margin_bytes // _OUT_SHARE:
            self.fill = UsageLevel.OUT
        elif usable_bytes < self.margin_bytes:
            self.fill = UsageLevel.FULL
        else:
            is_low = usable_bytes < _LOW_MARGINS * self.margin_bytes
            self.fill = UsageLevel.LOW if is_low else UsageLevel.AMPLE
        return self.fill

    def set_aside_for_deletion(self, size_bytes: int, step_file_bytes: int) -> None:
        """Sets the room for deletion, of which a step's files will probably take `step_file_bytes`.

        The room never grows into the last half of the margin. On a disk that is already full, it
        would otherwise keep out the operators' changes that let deletion go on.
        """
        spare_bytes = free_bytes(self._name) - self.margin_bytes // 2
        self.deletion_bytes = max(0, min(size_bytes, max(self.deletion_bytes, spare_bytes)))
        self._step_file_bytes = max(0, min(step_file_bytes, self.deletion_bytes))

    def has_room(self, size_bytes: int) -> bool:
        """Returns whether a quarter of the margin stays free after `size_bytes` are written.

        A caller that must leave the room for deletion adds `deletion_bytes`.
        """
        return free_bytes(self._name) - size_bytes >= self.margin_bytes // _OUT_SHARE

    def has_room_for_audit_log(self, size_bytes: int) -> bool:
        """Returns whether a step of deletion still fits once the audit log has grown this much."""
        return self.has_room(self._kept_from_audit_log_bytes + size_bytes)

    @property
    def step_fits(self) -> bool:
        """Whether a step of deletion fitted beside the audit log, as of the last `measure`."""
        return self.free_bytes - self._kept_from_audit_log_bytes >= self.margin_bytes // _OUT_SHARE

    @property
    def _kept_from_audit_log_bytes(self) -> int:
        return self._step_file_bytes + min(TRAIL_WAL_BYTES, self.margin_bytes // TRAIL_MARGIN_SHARE)

    def grow_reserve(self) -> None:
        """Grows the reserve file to cover the unflushed data, if there is room."""
        wanted = (self._unwritten_bytes() // RESERVE_STEP_BYTES + 1) * RESERVE_STEP_BYTES
        path = self._directory / RESERVE_FILE
        usable_bytes = self.free_bytes - self.deletion_bytes
        if self.reserve_bytes() >= wanted or usable_bytes - wanted < self.margin_bytes:
            return
        # If the file system cannot preallocate, run without a reserve.
        with contextlib.suppress(OSError), path.open("ab") as file:
            preallocate(file.fileno(), wanted)

    def reserve_bytes(self) -> int:
        """Returns the size of the reserve file, or 0 if there is none."""
        return total_bytes([self._directory / RESERVE_FILE])

    def release_reserve(self) -> None:
        (self._directory / RESERVE_FILE).unlink(missing_ok=True)


def make_room_to_open(directory: Path, log_bytes: int) -> None:
    """Deletes the reserve file if its space is needed to open the database.

    `log_bytes` is the size of the write-ahead log. Opening the database writes as much again.
    """
    if free_bytes(directory) < log_bytes + RESERVE_STEP_BYTES:
        (directory / RESERVE_FILE).unlink(missing_ok=True)


def missing_bytes(directory: Path, size_bytes: int) -> int:
    """Returns the space that a copy of an archive's file lacks, or 0 if it fits.

    A copy may take the room for deletion, and all but a quarter of the margin.
    """
    floor_bytes = _least_margin_bytes(os.statvfs(directory)) // _OUT_SHARE
    return max(0, size_bytes + floor_bytes - free_bytes(directory))


def total_bytes(files: Iterable[Path]) -> int:
    """Returns the total size of files, skipping any that a running node has deleted meanwhile."""
    total = 0
    for path in files:
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def free_bytes(directory: Path | str) -> int:
    disk = os.statvfs(directory)
    return disk.f_bavail * disk.f_frsize


def _least_margin_bytes(disk: os.statvfs_result) -> int:
    return min(disk.f_blocks * disk.f_frsize // MARGIN_SHARE, MAX_MARGIN_BYTES)
