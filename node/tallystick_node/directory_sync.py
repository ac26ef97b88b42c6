"""Replaces the small files of a node's directory, and recognizes an unused directory."""

from pathlib import Path

from tallystick_proto.durable_files import OWNER_ONLY, atomic_write, sync_directory


def replace_file(path: Path, content: bytes, *, is_private: bool = False) -> None:
    """Replaces a file's content atomically and durably.

    If `is_private` is set, only the file's owner can read it.

    Raises:
        OSError: The write failed. The file keeps its previous content.
    """
    unfinished = path.with_suffix(".new")
    unfinished.unlink(missing_ok=True)  # a leftover file would keep its permissions
    with atomic_write(path, unfinished, OWNER_ONLY if is_private else 0o666) as file:
        file.write(content)
    sync_directory(path.parent)


def is_unused(directory: Path) -> bool:
    """Returns whether a directory is missing or empty, apart from a new volume's `lost+found`."""
    return not directory.exists() or all(each.name == "lost+found" for each in directory.iterdir())
