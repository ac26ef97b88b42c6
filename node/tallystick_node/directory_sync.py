"""What fsync of a file leaves out: that its directory names it, which a power cut can undo."""

import os
from pathlib import Path


def private(path: str, flags: int) -> int:
    """An `opener` for files that only their owner may read."""
    return os.open(path, flags, 0o600)


def replace_file(path: Path, content: bytes, *, is_private: bool = False) -> None:
    """Gives a file new content, all of it or none, also if the power fails.

    Args:
        path: Of the file.
        content: What it is to have.
        is_private: Whether only its owner may read it.

    Raises:
        OSError: It has the content that it had.
    """
    unfinished = path.with_suffix(".new")
    unfinished.unlink(missing_ok=True)  # a file that was left would keep its mode
    with open(unfinished, "xb", opener=private if is_private else None) as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    unfinished.rename(path)
    sync_directory(path.parent)


def sync_directory(directory: Path) -> None:
    """Has the disk keep which files a directory holds.

    Raises:
        OSError: it could not be synced.
    """
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
