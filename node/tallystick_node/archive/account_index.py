"""A node's index of the epochs in which each account has records, in `db/accounts`.

Each node derives it from verified epochs, so nobody can hide a record by editing the archive. A
file that is missing, damaged or from another log only makes searches slower until it is rebuilt.

One file covers a *group* of 64 epochs. It is a table file, preceded by its own name. An *entry* has
the first eight bytes of an account's id, and a bit for each epoch. Accounts with the same prefix
share an entry, which at worst opens an epoch in vain.
"""

import heapq
import os
import shutil
import struct
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial, reduce
from itertools import groupby, islice, repeat
from operator import itemgetter, or_
from pathlib import Path
from typing import Final

from tallystick_ledger.limits import HASH_BYTES
from tallystick_node import limits
from tallystick_node.epochs.boundaries import EpochRows
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.table_file import DamagedFileError, TableFile, TableWriter
from tallystick_node.errors import ArchiveUnavailableError, HistoryLostError
from tallystick_proto.durable_files import owner_only_opener

GROUP_EPOCHS: Final = 64
_FAMILY: Final = 1
_HEADER: Final = struct.Struct("<Q32s")  # the indexed epochs, and the name of the last of them
_ENTRY: Final = struct.Struct(">QQ")
_PREFIX_BYTES: Final = 8
_ENTRIES_A_ROW: Final = 256
# The start of a history page and an entry of its directory, as in core/src/history/page.rs.
_PAGE_HEADER: Final = struct.Struct("<4xI8x")
_PAGE_ACCOUNT: Final = struct.Struct(">Q12x")

_Entries = Iterable[tuple[int, int]]
_Rest = Callable[[], None]
_Checked = Callable[[Callable[[], Iterable[int]]], Iterable[int]]


class AccountIndex:
    """Any thread may search the index, but only one may update it.

    Epoch `n` is bit `n % GROUP_EPOCHS` of group `n // GROUP_EPOCHS`.
    """

    def __init__(self, directory: Path, checked: _Checked) -> None:
        """Keeps its files in `directory`.

        `checked` runs a read of an epoch, and repeats it on the archive if the node's copy is
        damaged (`EpochFiles.checked`).
        """
        self._directory, self._checked = directory, checked
        # Bits of epochs, by group: those in the group's file, those that were declared lost, and
        # those whose read has failed, which are tried again after all others.
        self._done: dict[int, int] = {}
        self._lost, self._unreadable = defaultdict[int, int](int), defaultdict[int, int](int)
        self._damaged: set[int] = set()  # the groups whose files a search could not read

    def epochs_without(self, account: bytes, epochs: Epochs, group: int) -> int:
        """Returns the bits of a group's epochs that are known to have no record of an account.

        If the group's file is missing or damaged, the result is 0, so that no epoch is skipped.
        """
        prefix = account[:_PREFIX_BYTES]
        try:
            with self._open(epochs, group) as (file, indexed):
                cursor = file.cursor(_FAMILY)
                # A row has many entries, and its key is the prefix of the first.
                cursor.seek_for_prev(prefix)
                entries = dict(_ENTRY.iter_unpack(cursor.value() if cursor.valid() else b""))
                return indexed & ~int(entries.get(int.from_bytes(prefix), 0))
        except (DamagedFileError, OSError):
            # `update` would not look at this group's file again unless it is marked.
            if group in self._done:
                self._damaged.add(group)
            return 0

    def update(self, epochs: Epochs, rest: _Rest) -> Iterator[None]:
        """Indexes the missing epochs, newest first. The caller may stop at any yield.

        It first deletes the files that searches could not read, so that they are rebuilt.

        Raises:
            ArchiveUnavailableError: An epoch is unreadable. The next call goes on with the others.
            OSError: The index cannot be written.
        """
        last = len(epochs.summaries)
        while self._damaged:
            self._done.pop(group := self._damaged.pop(), None)
            self._path(group).unlink(missing_ok=True)
        for group in range(last // GROUP_EPOCHS, -1, -1):
            count = min(last + 1 - group * GROUP_EPOCHS, GROUP_EPOCHS)
            wanted = (1 << count) - (1 if group else 2)  # there is no epoch 0
            if group not in self._done:
                self._done[group] = self._indexed(epochs, group)
            while missing := wanted & ~(
                self._done[group] | self._lost[group] | self._unreadable[group]
            ):
                self._extend(epochs, group, missing, rest)
                yield
            rest()
        self._unreadable.clear()  # all others are done, so the next call tries these again

    def _path(self, group: int) -> Path:
        return self._directory / f"{group:08}.index"

    @contextmanager
    def _open(self, epochs: Epochs, group: int) -> Iterator[tuple[TableFile, int]]:
        """Yields a group's file and the bits of its indexed epochs.

        The bits are 0 if the file is from another log, which shows in the name of its last epoch.
        """
        with self._path(group).open("rb", buffering=0) as raw:
            # The table file starts after its name, which is the hash that verifies it.
            def read(_path: str, offset: int, size: int) -> bytes:
                return os.pread(raw.fileno(), size, HASH_BYTES + offset)

            file = TableFile(read, str(raw.name), raw.read(HASH_BYTES))
            indexed, name = _HEADER.unpack(file.header)
            yield file, indexed if name == _last_name(epochs, group, indexed) else 0

    def _indexed(self, epochs: Epochs, group: int) -> int:
        with suppress(DamagedFileError, OSError), self._open(epochs, group) as (_, indexed):
            return indexed
        return 0

    def _stored_entries(self, epochs: Epochs, group: int) -> tuple[int, bytes]:
        """Returns the bits of the indexed epochs and all entries, or none from an unusable file."""
        with suppress(DamagedFileError, OSError), self._open(epochs, group) as (file, indexed):
            if indexed:
                return indexed, b"".join(row for _, row in file.rows(_FAMILY))
        return 0, b""

    def _extend(self, epochs: Epochs, group: int, missing: int, rest: _Rest) -> None:
        """Adds some of the `missing` epochs to a group's file, newest first.

        An epoch that was declared lost is skipped from now on. An unreadable one ends the batch,
        and raises `ArchiveUnavailableError` only if no other epoch waits to be stored.
        """
        places = [at for at in reversed(range(GROUP_EPOCHS)) if missing >> at & 1]
        added = dict[int, Iterable[int]]()  # each new epoch's account prefixes, by the epoch's bit
        for at in places[: limits.EPOCHS_INDEXED_AT_ONCE]:
            read = partial(_account_prefixes, epochs, group * GROUP_EPOCHS + at, rest)
            try:
                added[1 << at] = self._checked(read)
            except HistoryLostError:
                self._lost[group] |= 1 << at
            except ArchiveUnavailableError:
                if added:  # store them first
                    break
                self._unreadable[group] |= 1 << at
                raise
        indexed, stored = self._stored_entries(epochs, group)
        indexed |= sum(added)
        new = (zip(prefixes, repeat(bit)) for bit, prefixes in added.items())
        header = _HEADER.pack(indexed, _last_name(epochs, group, indexed))
        self._write(group, header, heapq.merge(_ENTRY.iter_unpack(stored), *new), rest)
        self._done[group] = indexed

    def _write(self, group: int, header: bytes, entries: _Entries, rest: _Rest) -> None:
        """Replaces a group's file. It needs no sync, because readers verify it.

        `entries` must be sorted by prefix. Those with the same prefix are merged into one.
        """
        self._directory.mkdir(mode=0o700, exist_ok=True)
        merged = (
            _ENTRY.pack(prefix, reduce(or_, map(itemgetter(1), same)))
            for prefix, same in groupby(entries, itemgetter(0))
        )
        with closing(TableWriter(keep=True, directory=self._directory)) as table:
            while row := b"".join(islice(merged, _ENTRIES_A_ROW)):
                table.add(_FAMILY, row[:_PREFIX_BYTES], row)
                rest()
            name, content = table.finish(header)
        if content is not None:  # always true with `keep=True`
            unfinished = self._directory / "unfinished"
            with content, open(unfinished, "wb", opener=owner_only_opener) as file:
                file.write(name)
                shutil.copyfileobj(content, file)
            unfinished.rename(self._path(group))


def _last_name(epochs: Epochs, group: int, indexed: int) -> bytes:
    """Returns the name of the last indexed epoch, which identifies the whole log up to it."""
    number = group * GROUP_EPOCHS + indexed.bit_length() - 1
    return epochs.summary(number).name if 0 < number <= len(epochs.summaries) else b""


def _account_prefixes(epochs: Epochs, number: int, rest: _Rest) -> Iterable[int]:
    """Returns the sorted prefixes of the accounts that have records in an epoch."""
    prefixes = array("Q")
    # A history page starts with a header and a directory of its accounts. The rest is not needed.
    for _, page in epochs.file(number).rows(EpochRows.HISTORY):
        (count,) = _PAGE_HEADER.unpack_from(page)
        directory = page[_PAGE_HEADER.size :][: count * _PAGE_ACCOUNT.size]
        prefixes.extend(map(itemgetter(0), _PAGE_ACCOUNT.iter_unpack(directory)))
        rest()
    return prefixes
