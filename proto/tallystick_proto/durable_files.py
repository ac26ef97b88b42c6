"""Writes files so that a crash or a power failure leaves either the old content or the new.

An fsync of a file does not persist its directory entry. A caller therefore ends with
`sync_directory`, once for all the files that it has written there.
"""

import errno
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

OWNER_ONLY: Final = 0o600
# The errors of file systems without hard links: exFAT, and some network and container mounts.
_NO_LINKS: Final = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK})
_REPLACE_PAUSES_S: Final = (0.05, 0.1, 0.25, 0.5, 1.0)


def owner_only_opener(path: str, flags: int) -> int:
    """An `opener` for `open` that creates files accessible only to their owner."""
    return os.open(path, flags, OWNER_ONLY)


@contextmanager
def new_file(path: Path, mode: int = OWNER_ONLY) -> Iterator[BinaryIO]:
    """Creates a file and fsyncs it after the `with` body, or deletes it if either fails.

    From the start, the file's permissions are `mode` minus the umask.

    Raises:
        FileExistsError: The file exists, and is left alone.
    """
    file = open(path, "xb", opener=lambda name, flags: os.open(name, flags, mode))  # noqa: SIM115
    try:
        with file:
            yield file
            file.flush()
            os.fsync(file.fileno())
    except BaseException:
        path.unlink(missing_ok=True)
        raise


@contextmanager
def atomic_write(
    path: Path, unfinished: Path, mode: int, *, replace: bool = True
) -> Iterator[BinaryIO]:
    """Yields the `new_file` called `unfinished`, and then moves it to `path`.

    Raises:
        FileExistsError: `unfinished` exists, or `path` exists and `replace` is false.
        OSError: The write failed. `path` keeps its previous content.
    """
    with new_file(unfinished, mode) as file:
        yield file
    try:
        (_replace if replace else _move_exclusive)(unfinished, path)
    except BaseException:
        unfinished.unlink(missing_ok=True)
        raise


def sync_directory(directory: Path) -> None:
    """Fsyncs a directory, so that created and renamed files survive a crash.

    Raises:
        OSError: The sync failed. Windows and some network mounts do not support it.
    """
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _replace(unfinished: Path, path: Path) -> None:
    """Renames a file. Windows refuses that while any program has `path` open."""
    for pause_s in _REPLACE_PAUSES_S if os.name == "nt" else ():
        with suppress(PermissionError):
            unfinished.replace(path)
            return
        time.sleep(pause_s)
    unfinished.replace(path)


def _move_exclusive(unfinished: Path, path: Path) -> None:
    """Renames a file, or raises FileExistsError if `path` already exists."""
    try:
        os.link(unfinished, path)  # atomic: the file appears with its full content
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, OWNER_ONLY))
        unfinished.replace(path)
    else:
        unfinished.unlink()
