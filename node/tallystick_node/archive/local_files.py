"""A node's copies of the archive's files in `db/epochs`, and its reads of the archive itself.

A copy gets its name only once it is synced and verified. A read that finds one damaged goes to the
archive instead, until the copy has been replaced.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Final, TypeVar

from tallystick_node.archive.account_index import AccountIndex
from tallystick_node.archive_jobs import idle, may_wait
from tallystick_node.epochs.lost_history import LostHistory
from tallystick_node.epochs.table_file import DamagedFileError, TableFile
from tallystick_node.errors import ArchiveNeededError, ArchiveUnavailableError, HistoryLostError
from tallystick_node.limits import (
    ACCOUNT_STARTS_KEPT,
    ARCHIVE_READ_ATTEMPTS,
    READ_CHUNK_BYTES,
)
from tallystick_node.object_store.storage import DirectoryStorage, Storage, StorageError
from tallystick_node.storage.disk_space import missing_bytes, total_bytes
from tallystick_proto.durable_files import owner_only_opener, sync_directory

_T = TypeVar("_T")
_FOLDER: Final = "epochs"
_UNFINISHED: Final = f"{_FOLDER}/unfinished"
Rest = Callable[[], None]
"""Called between the pieces of a long task, to limit its share of the processor."""


class NoRoomError(OSError):
    """A copy of an archive's file does not fit on the disk."""


@dataclass(slots=True)
class EpochSet:
    """Epoch numbers, as one bit each. Concurrent additions may be lost."""

    bits: int = 0


class EpochFiles:
    """Reads files by their paths in the archive. Only one thread may change the copies.

    Attributes:
        damaged: The paths of the copies that need to be replaced.
        empty_epochs: Returns the epochs in which an account is known to have no records.
        accounts: The index that finds such epochs without opening them.
    """

    def __init__(
        self, directory: Path, open_storage: Callable[[], Storage], *, always_waits: bool
    ) -> None:
        """Keeps copies under `directory`, the store's. Without `always_waits`, only an `ArchiveJob`
        reads the archive.
        """
        self._directory, self._local = directory, DirectoryStorage(directory)
        self._open_storage, self._always_waits = open_storage, always_waits
        self.damaged: set[str] = set()
        self.empty_epochs = lru_cache(ACCOUNT_STARTS_KEPT)(lambda _account: EpochSet())
        self.accounts = AccountIndex(directory / "accounts", self.checked)

    def read(self, path: str, offset: int, size: int) -> bytes:
        """Reads part of a file, from its copy if there is one."""
        try:
            if path not in self.damaged:
                return self._local.read_range(path, offset, size)
        except FileNotFoundError:
            pass
        except OSError:
            self.damaged.add(path)
        return self.read_remote(path, offset, size)

    def read_remote(self, path: str, offset: int, size: int) -> bytes:
        with self.archive() as storage, suppress(FileNotFoundError):
            return storage.read_range(path, offset, size)
        missing = DamagedFileError(path, "missing")
        raise self._damage_error(missing) from missing

    def _read_with_retries(self, path: str, offset: int, size: int) -> bytes:
        """Like `read_remote`, but retries, so that one failed request does not end a long copy."""
        for _ in range(ARCHIVE_READ_ATTEMPTS - 1):
            with suppress(ArchiveUnavailableError):
                return self.read_remote(path, offset, size)
        return self.read_remote(path, offset, size)

    def read_if_present(self, path: str, offset: int, size: int) -> bytes:
        """Like `read_remote`, but returns b"" for a missing file."""
        with self.archive() as storage, suppress(FileNotFoundError):
            return storage.read_range(path, offset, size)
        return b""

    def _damage_error(self, error: DamagedFileError) -> ArchiveUnavailableError:
        with self.archive() as storage:
            if LostHistory.read(storage).covers(error.path):
                return HistoryLostError(f"the archive's {error.path} was declared lost")
        return ArchiveUnavailableError(f"the archive's {error}")

    @contextmanager
    def archive(self) -> Iterator[Storage]:
        """Yields the archive, and turns its errors into `ArchiveUnavailableError`."""
        if not self._may_wait:
            raise ArchiveNeededError("this part of the log is only in the archive")
        try:
            with idle():
                yield self._storage
        except (OSError, StorageError) as error:
            raise ArchiveUnavailableError(f"cannot read the archive: {error}") from error

    @contextmanager
    def checking(self) -> Iterator[None]:
        """Reports a damaged copy as `ArchiveNeededError`, and other damage as unavailable."""
        try:
            yield
        except DamagedFileError as error:
            if not self.has(error.path):
                raise self._damage_error(error) from error
            self.damaged.add(error.path)
            raise ArchiveNeededError(f"this node's copy of {error}") from error

    def checked(self, read: Callable[[], _T]) -> _T:
        """Returns `read()`, which is repeated on the archive if a copy is damaged."""
        while True:
            try:
                with self.checking():
                    return read()
            except ArchiveNeededError:
                if not self._may_wait:
                    raise

    def has(self, path: str) -> bool:
        return path not in self.damaged and (self._directory / path).exists()

    def read_back(self, path: str, name: bytes, rest: Rest) -> None:
        """Verifies every byte of the archive's file, or raises `ArchiveUnavailableError`."""
        with self.archive() as storage:
            storage.evict(path)
        try:
            for _ in TableFile(self._read_with_retries, path, name).scrub():
                rest()
        except DamagedFileError as error:
            raise ArchiveUnavailableError(f"the archive's {error}") from error

    def scrub(self, path: str, name: bytes, rest: Rest) -> None:
        """Verifies every byte of a copy, and adds it to `damaged` if that fails."""
        try:
            self._verify(path, name, rest)
        except (DamagedFileError, OSError):
            self.damaged.add(path)

    def download(self, path: str, name: bytes, rest: Rest) -> None:
        """Copies a file from the archive, unless the node has it.

        Raises:
            ArchiveUnavailableError: The archive did not supply the right bytes.
            NoRoomError: The copy would leave too little room for the node's own writes.
            OSError: The copy cannot be written.
        """
        if self.has(path):
            return
        unfinished = self._directory / _UNFINISHED
        unfinished.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        unfinished.unlink(missing_ok=True)  # an interrupted copy must not count as used space
        try:
            size = TableFile(self._read_with_retries, path, name).size_bytes
            self._require_room(path, size)
            with open(unfinished, "wb", opener=owner_only_opener) as file:
                for at in range(0, size, READ_CHUNK_BYTES):
                    file.write(self._read_with_retries(path, at, min(READ_CHUNK_BYTES, size - at)))
                    file.flush()
                    os.fsync(file.fileno())  # limits the dirty data that a log sync may wait for
                    rest()
            self._verify(_UNFINISHED, name, rest)
        except DamagedFileError as error:
            raise ArchiveUnavailableError(f"the archive's {path} is corrupt") from error
        unfinished.rename(self._directory / path)
        for each in (unfinished.parent, self._directory):
            sync_directory(each)
        self.damaged.discard(path)

    def require_room(self, wanted: Sequence[tuple[str, bytes]]) -> None:
        """Raises `NoRoomError` unless all these files fit that the node lacks. Each has a name."""
        lacking = [(path, name) for path, name in wanted if not self.has(path)]
        try:
            sizes = [TableFile(self._read_with_retries, *each).size_bytes for each in lacking]
        except DamagedFileError as error:
            raise ArchiveUnavailableError(f"the archive's {error}") from error
        if lacking:
            more = " and the step's other files" if len(lacking) > 1 else ""
            self._require_room(lacking[0][0] + more, sum(sizes))

    def _require_room(self, what: str, size_bytes: int) -> None:
        if missing := missing_bytes(self._directory, size_bytes):
            raise NoRoomError(
                f"the disk has no room for a copy of {what}: it lacks {missing:,} bytes"
            )

    def paths(self) -> list[str]:
        """Returns the paths of all copies of epochs and snapshots, oldest first."""
        files = (self._directory / _FOLDER).glob("*-*")
        return sorted(f"{_FOLDER}/{x.name}" for x in files if x.suffix in {".epoch", ".snapshot"})

    def remove(self, path: str) -> None:
        (self._directory / path).unlink(missing_ok=True)
        self.damaged.discard(path)

    def size_bytes(self, first_epoch: int = 0) -> int:
        """Returns the size of the copies of the epochs from `first_epoch`, and their snapshots."""
        first = f"{_FOLDER}/{first_epoch:010}"
        return total_bytes(self._directory / path for path in self.paths() if path >= first)

    @cached_property
    def _storage(self) -> Storage:
        return self._open_storage()

    @property
    def _may_wait(self) -> bool:
        return self._always_waits or may_wait()

    def _verify(self, path: str, name: bytes, rest: Rest) -> None:
        self._local.evict(path)
        for _ in TableFile(self._local.read_range, path, name).scrub():
            rest()
