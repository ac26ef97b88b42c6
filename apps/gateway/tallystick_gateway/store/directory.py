"""Ensures that only one gateway at a time uses a directory, and names the journals there."""

import os
import socket
from hashlib import sha256
from pathlib import Path
from typing import Final

from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_proto.file_locks import holding_lock, lock

_JOURNAL: Final = "journal"
_LOCK: Final = "lock"
REPLICA_MARKER: Final = "replica"


def is_replica(directory: Path) -> bool:
    return (directory / REPLICA_MARKER).exists()


def replica_id(directory: Path) -> str:
    """Identifies the gateway in a directory among all replicas, which can share a host."""
    return sha256(os.fsencode(f"{socket.gethostname()} {directory.resolve()}")).hexdigest()


def journal_path(directory: Path, worker: int) -> Path:
    return directory / (f"{_JOURNAL}-{worker}" if worker else _JOURNAL)


def other_journals(directory: Path) -> list[Path]:
    """Returns the journals of all workers but the first."""
    return [x for x in directory.glob(f"{_JOURNAL}-*") if x.name.partition("-")[2].isdigit()]


def is_in_use(directory: Path) -> bool:
    """Whether a gateway has locked a directory."""
    return is_locked(directory / _LOCK)


def is_locked(path: Path) -> bool:
    try:
        with holding_lock(path, is_shared=True, wait=False):
            return False
    except OSError as error:
        return isinstance(error, BlockingIOError)


def lock_directory(directory: Path, *, was_moved: bool = False) -> int:
    """Locks a gateway's directory until the returned file descriptor is closed.

    The lock file contains its own inode number, which reveals a copy. Two gateways with one journal
    would end each other's holds. `was_moved` accepts a copy whose original is no longer used.

    Raises:
        ConfigurationError: Another process has the lock, or the directory is a copy.
    """
    path = directory / _LOCK
    try:
        file = os.open(path, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise ConfigurationError(f"Cannot open {path}: {error.strerror}.") from error
    try:
        lock(file, wait=False)
    except OSError as error:
        os.close(file)
        raise ConfigurationError(f"Another gateway is already running in {directory}.") from error
    inode = str(os.fstat(file).st_ino).encode()
    if was_moved or not os.fstat(file).st_size:
        os.ftruncate(file, 0)
        os.pwrite(file, inode, 0)
    if os.pread(file, len(inode) + 1, 0) != inode:
        os.close(file)
        raise ConfigurationError(
            f"{directory} was copied from another gateway, and has the same account.",
            advice="Create each gateway with `tallystick gateway init`, and each replica in an "
            "empty directory. If the original will never run again, start this one once with "
            "--release.",
        )
    return file
