"""The interface to the place that holds a backup's files, and its implementation for a directory.

A backup has the same files in a directory as in object storage (s3_storage.py).
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Final, Protocol

from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import NodeError
from tallystick_node.portability import evict_from_page_cache
from tallystick_proto.durable_files import owner_only_opener, sync_directory
from tallystick_proto.file_locks import holding_lock

CONTENTS_FILE: Final = "backup.json"
# Limits the file size, because every run rereads the last file.
PART_BYTES: Final = 256 * 1024 * 1024
IN_USE: Final = "another process is writing to this backup"


class StorageError(NodeError):
    """A backup's storage is unreachable or in use. This does not mean that it is damaged."""


class StorageInUseError(StorageError):
    """Another process holds a backup's lock, or has changed a file that this one would replace."""

    def __init__(self, message: str = IN_USE) -> None:
        super().__init__(message)


class NoConditionalWritesError(StorageError):
    """A bucket's server cannot keep concurrent writers apart. `flaw` says what it does instead."""

    def __init__(self, how: str) -> None:
        self.flaw = f"the S3 server {how} conditional writes"
        super().__init__(
            f"{self.flaw}, so overlapping runs could damage the backup: back up to a directory, "
            "and copy that to the bucket"
        )


class InvalidLocationError(StorageError):
    """A location is neither a directory nor an S3 URL."""


class Storage(Protocol):
    """The files of one backup, by relative name. `str` returns the location as the user types it.

    Every method may raise `StorageError` or `OSError`.

    Attributes:
        part_bytes: The amount of log at which a log file is full.
        can_append: Whether a log file can grow without being transferred again.
    """

    part_bytes: int
    can_append: bool

    def lock(self) -> AbstractContextManager[None]:
        """Keeps concurrent writers from damaging the backup. Read the manifest again inside."""

    def require_conditional_writes(self) -> None:
        """Raises `NoConditionalWritesError` if `write` would. It changes no file's content."""

    def names(self) -> Iterator[str]:
        """Yields the names of all files."""

    def sizes(self, folder: str) -> dict[str, int]:
        """Returns the size of each file in a folder by name, without reading the files."""

    def read(self, name: str) -> bytes | None:
        """Returns the content of a small file, or None if it does not exist."""

    def write(self, name: str, content: bytes) -> None:
        """Replaces a small file atomically and durably."""

    def open(self, name: str) -> IO[bytes]:
        """Opens a log file for reading."""

    def edit(self, name: str, *, is_new: bool) -> IO[bytes]:
        """Opens a log file for reading and appending. Changes are durable only after `save`."""

    def save(self, name: str, file: IO[bytes]) -> None:
        """Durably stores a file from `edit`, which stays open and positioned at its end."""

    def replace(self, name: str, file: IO[bytes]) -> None:
        """Replaces a log file with the content of `file`, atomically and durably."""

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        """Reads part of a file, or less at its end. Raises `FileNotFoundError` if it is missing."""

    def evict(self, name: str) -> None:
        """Drops a file from the page cache, which would hide a bad disk. It may be missing."""

    def put_file(self, name: str, file: IO[bytes]) -> None:
        """Stores a file of any size that is named after its content, atomically and durably."""


class DirectoryStorage:
    """Backup storage in a local directory."""

    part_bytes = PART_BYTES
    can_append = True

    def __init__(self, path: Path) -> None:
        self.path = path

    def __str__(self) -> str:
        return str(self.path)

    @contextmanager
    def lock(self) -> Iterator[None]:
        self.path.mkdir(parents=True, exist_ok=True)
        with ExitStack() as stack:
            try:
                stack.enter_context(holding_lock(self.path, wait=False))
            except BlockingIOError as error:
                raise StorageInUseError from error
            yield

    def require_conditional_writes(self) -> None:
        """Does nothing, because a directory has `lock` instead."""

    def names(self) -> Iterator[str]:
        files = (each for each in self.path.rglob("*") if not each.is_dir())
        names = (str(each.relative_to(self.path)) for each in files)
        return (each for each in names if not each.startswith("lost+found/"))

    def sizes(self, folder: str) -> dict[str, int]:
        sizes = {}
        for file in self.path.glob(f"{folder}/*"):
            with suppress(FileNotFoundError):  # a writer has renamed its unfinished file
                sizes[f"{folder}/{file.name}"] = file.stat().st_size
        return sizes

    def read(self, name: str) -> bytes | None:
        try:
            return (self.path / name).read_bytes()
        except FileNotFoundError:
            return None

    def write(self, name: str, content: bytes) -> None:
        replace_file(self.path / name, content)

    def open(self, name: str) -> IO[bytes]:
        return (self.path / name).open("rb")

    def edit(self, name: str, *, is_new: bool) -> IO[bytes]:
        path = self.path / name
        path.parent.mkdir(mode=0o700, exist_ok=True)
        # Private, as the log is not encrypted. `Path.open` accepts no opener.
        return open(path, "w+b" if is_new else "r+b", opener=owner_only_opener)

    def save(self, name: str, file: IO[bytes]) -> None:
        file.flush()
        os.fsync(file.fileno())
        # The caller verifies the file next, which must read the disk instead of the page cache.
        evict_from_page_cache(file.fileno())
        sync_directory((self.path / name).parent)
        sync_directory(self.path)

    def replace(self, name: str, file: IO[bytes]) -> None:
        unfinished = f"{name}.new"
        file.seek(0)
        try:
            with self.edit(unfinished, is_new=True) as copy:
                shutil.copyfileobj(file, copy)
                self.save(unfinished, copy)
            (self.path / unfinished).rename(self.path / name)
        finally:  # on a full disk, new log needs the space
            (self.path / unfinished).unlink(missing_ok=True)
        sync_directory((self.path / name).parent)

    def put_file(self, name: str, file: IO[bytes]) -> None:
        folder = (self.path / name).parent
        if folder == self.path:
            # `lock` protects this folder with its own flock, which a second one would wait for.
            self.replace(name, file)
            return
        # Two writers may store the same epoch without `lock`, and would share its unfinished file.
        folder.mkdir(mode=0o700, exist_ok=True)
        with holding_lock(folder):
            self.replace(name, file)

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        with self.open(name) as file:
            file.seek(offset)
            return file.read(size)

    def evict(self, name: str) -> None:
        with suppress(OSError), self.open(name) as file:  # the next read reports the error
            evict_from_page_cache(file.fileno())
