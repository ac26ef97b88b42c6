"""Advisory locks between processes, which the operating system releases when a process ends.

On Unix they are flock(2) locks. That must not change, because processes of two releases can share a
directory during an upgrade.
"""

import errno
import importlib
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def lock(descriptor: int, *, is_shared: bool = False, wait: bool = True) -> None:
    """Locks an open file until it is closed.

    Raises:
        BlockingIOError: Another process has the lock, and `wait` is false.
    """
    try:
        import fcntl  # noqa: PLC0415 - Windows has none
    except ImportError:
        # A shared lock only keeps an open database from being deleted, which Windows does itself.
        if not is_shared:
            _lock_on_windows(descriptor, wait=wait)
    else:
        kind = fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX
        fcntl.flock(descriptor, kind if wait else kind | fcntl.LOCK_NB)


@contextmanager
def holding_lock(
    path: Path, *, create: bool = False, is_shared: bool = False, wait: bool = True
) -> Iterator[None]:
    """Holds the lock of a file, or on Unix of a directory. `create` creates a missing file.

    Raises:
        BlockingIOError: Another process has the lock, and `wait` is false.
    """
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT if create else os.O_RDONLY, 0o600)
    try:
        lock(descriptor, is_shared=is_shared, wait=wait)
        yield
    finally:
        os.close(descriptor)


def _lock_on_windows(descriptor: int, *, wait: bool) -> None:
    msvcrt = importlib.import_module("msvcrt")
    while True:
        try:
            msvcrt.locking(descriptor, msvcrt.LK_LOCK, 1)
        except OSError as error:
            if error.errno != errno.EDEADLK:  # it stops waiting after ten seconds
                raise
            if not wait:
                raise BlockingIOError from error
        else:
            return
