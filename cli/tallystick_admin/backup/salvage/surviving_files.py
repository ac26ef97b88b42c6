"""A view of a backup and its other copies, whose changes are temporary until they are committed."""

import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import IO

from tallystick_node.epochs.excerpts import excerpted_file, read_excerpt
from tallystick_node.epochs.table_file import DamagedFileError, TableFile
from tallystick_node.object_store.storage import (
    CONTENTS_FILE,
    DirectoryStorage,
    Storage,
    StorageInUseError,
)
from tallystick_node.peers.identity import GENESIS_FILE


class SurvivingFiles(DirectoryStorage):
    """Reads `original`, takes the `epochs/` that it lacks from `copies`, and writes to `scratch`.

    Attributes:
        listed: The files that `original` had at the start.
        damage: What is wrong with the files of `original`, by path.
    """

    def __init__(self, original: Storage, copies: Sequence[Storage], scratch: Path) -> None:
        super().__init__(scratch)
        self.original, self.copies = original, copies
        self.listed = frozenset(original.names())
        self.damage: dict[str, str] = {}
        self._scratch = DirectoryStorage(scratch)
        self._manifest = original.read(CONTENTS_FILE)
        self._sources = {
            path: copy
            for copy in copies
            for path in copy.names()
            if path.startswith("epochs/") and path not in self.listed
        }
        self._is_intact: dict[str, bool] = {}
        self._changed: set[str] = set()

    def __str__(self) -> str:
        return str(self.original)

    def names(self) -> Iterator[str]:
        return iter({*self.listed, *self._sources})

    def sizes(self, folder: str) -> dict[str, int]:
        """Returns the size of each file in a folder, in the storage from which the file is read.

        That is `original`, unless `_sources` names a copy or the scratch directory.
        """
        return {
            path: size
            for source in (self.original, *self.copies, self._scratch)
            for path, size in source.sizes(folder).items()
            if self._sources.get(path, self.original) is source
        }

    def read(self, name: str) -> bytes | None:
        return self._source(name).read(name)

    def open(self, name: str) -> IO[bytes]:
        return self._source(name).open(name)

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        return self._source(name).read_range(name, offset, size)

    def evict(self, name: str) -> None:
        self._source(name).evict(name)

    def write(self, name: str, content: bytes) -> None:
        self._scratch.write(name, content)
        self._take(name, self._scratch)

    def put_file(self, name: str, file: IO[bytes]) -> None:
        self._scratch.put_file(name, file)
        self._take(name, self._scratch)

    def keep(self, path: str) -> None:
        """Adds a file to the next commit, if it is read from a copy."""
        self._take(path, self._source(path))

    def find_intact(self, path: str, name: bytes) -> bool:
        """Returns whether any source has an epoch's file intact, and reads it there from now on."""
        if path not in self._is_intact:
            self._is_intact[path] = False
            for source in (self.original, *self.copies):
                source.evict(path)
                try:
                    sum(TableFile(source.read_range, path, name).scrub())
                except DamagedFileError as error:
                    self.damage.setdefault(path, str(error))
                else:
                    self._take(path, source)
                    break
        return self._is_intact[path]

    def has_new_manifest(self) -> bool:
        """Returns whether a writer has replaced the manifest of `original` since the start."""
        return self.original.read(CONTENTS_FILE) != self._manifest

    def commit(self) -> list[str]:
        """Writes the changes to `original`, the manifest last, and returns their paths.

        Raises:
            StorageInUseError: A writer has changed the manifest that this would replace.
        """
        paths = sorted(self._changed, key=lambda x: (x != GENESIS_FILE, x == CONTENTS_FILE, x))
        has_manifest = CONTENTS_FILE in paths
        with self.original.lock() if has_manifest else nullcontext():
            if has_manifest and self.has_new_manifest():
                raise StorageInUseError
            for path in paths:
                self._commit_file(path)
                self._changed.remove(path)
        return paths

    def _commit_file(self, path: str) -> None:
        with self.open(path) as source:
            if "/" not in path:
                self.original.write(path, source.read())
                return
            with tempfile.TemporaryFile() as file:
                shutil.copyfileobj(source, file)
                self.original.put_file(path, file)

    def _source(self, path: str) -> Storage:
        if excerpted_file(path):
            # An excerpt's path has its hash, so any source with an intact copy will do.
            intact = (x for x in (self.original, *self.copies) if read_excerpt(x.read_range, path))
            return next(intact, self.original)
        return self._sources.get(path, self.original)

    def _take(self, path: str, source: Storage) -> None:
        self._sources[path], self._is_intact[path] = source, True
        if source is not self.original:
            self._changed.add(path)
