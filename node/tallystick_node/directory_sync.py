"""Helpers for durable, atomic file writes.

An fsync of a file does not persist its directory entry, which a power failure can undo.
"""

import os
from pathlib import Path


def owner_only_opener(path: str, flags: int) -> int:
    """An `opener` for `open` that creates files accessible only to their owner."""
    return os.open(path, flags, 0o600)


def replace_file(path: Path, content: bytes, *, is_private: bool = False) -> None:
    """Replaces a file's content atomically and durably.

    If `is_private` is set, only the file's owner can read it.

    Raises:
        OSError: The write failed. The file keeps its previous content.
    """
    unfinished = path.with_suffix(".new")
    unfinished.unlink(missing_ok=True)  # a leftover file would keep its permissions
    with open(unfinished, "xb", opener=owner_only_opener if is_private else None) as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    unfinished.rename(path)
    sync_directory(path.parent)


def is_unused(directory: Path) -> bool:
    """Returns whether a directory is missing or empty, apart from a new volume's `lost+found`."""
    return not directory.exists() or all(each.name == "lost+found" for each in directory.iterdir())


def sync_directory(directory: Path) -> None:
    """Fsyncs a directory, so that created and renamed files survive a crash.

    Raises:
        OSError: The sync failed.
    """
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
