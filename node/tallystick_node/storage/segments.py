"""Segment files: pieces of the old log, compressed, that never change and check themselves.

Theory of operation
-------------------
A segment holds consecutive entries of the log: index, term and payload. Its *chunks* have the
payloads, and its *table* has everything else, with a SHA-256 of each chunk. A segment is named by
the SHA-256 of its table, so the name covers all content. The table also has the name of the segment
before: one name vouches for the whole log up to there.

| part | bytes, integers little-endian |
|---|---|
| each chunk | zlib of: u32 length of each payload, then the payloads |
| table | `TSG1`, u32 runs, u32 chunks, u32 0, u64 first index, u64 last index, ledger id (32), |
| | name of the segment before (32; zeros for the first one), |
| | for each run of entries with one term: u64 first index, u64 term, |
| | for each chunk: u64 first index, SHA-256 of it before compression |
| places | u32 compressed size of each chunk |
| foot | u32 bytes of the table, u32 chunks, `TSG1` |

A name does not cover how the chunks were compressed: another library may give other bytes
for the same content, and the segment is the same.

A file is written as `unfinished`, synced and renamed, so under its own name it is whole. Nothing
here knows RocksDB: sealed_log.py says which segments a store relies on.
"""

import hashlib
import os
import struct
import zlib
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Final, Self

from tallystick_ledger.limits import BLOCK_HEADER_BYTES, MAX_BLOCK_BODY_BYTES
from tallystick_node.directory_sync import private, sync_directory
from tallystick_node.errors import DamagedLogError
from tallystick_node.limits import CHECKPOINT_SYNC_BYTES, READ_CHUNK_BYTES, SEGMENT_CHUNK_BYTES
from tallystick_node.storage.rows import LogEntry

try:  # writes zlib's format in a sixth of the time, but has no wheels for rare processors
    from isal.isal_zlib import compress
except ImportError:
    from zlib import compress

NO_SEGMENT: Final = bytes(32)
"""Stands for the name of the segment before the first one."""

_MAGIC: Final = b"TSG1"
_HEAD: Final = struct.Struct("<4sIIIQQ32s32s")
_RUN: Final = struct.Struct("<QQ")
_CHUNK: Final = struct.Struct("<Q32s")
_FOOT: Final = struct.Struct("<II4s")
_SIZE: Final = struct.Struct("<I")
_SUFFIX: Final = ".segment"
_UNFINISHED: Final = "unfinished"
# Higher levels take several times as long for some hundredths of the size.
_ZLIB_LEVEL: Final = 1
_MAX_CHUNK_BYTES: Final = SEGMENT_CHUNK_BYTES + BLOCK_HEADER_BYTES + MAX_BLOCK_BODY_BYTES

Runs = tuple[tuple[int, int], ...]
"""(first index, term) of each run of entries with one term, ascending."""


@dataclass(frozen=True, slots=True)
class Table:
    """What a segment has apart from the payloads.

    Attributes:
        first: Index of its first entry.
        last: Index of its last entry.
        ledger_id: 32 bytes.
        previous: Name of the segment before, or `NO_SEGMENT`.
        runs: Terms of its entries; the first run begins at `first`.
        chunks: (first index, SHA-256) of each chunk, ascending.
    """

    first: int
    last: int
    ledger_id: bytes
    previous: bytes
    runs: Runs
    chunks: tuple[tuple[int, bytes], ...]

    @property
    def name(self) -> bytes:
        """The name of the segment, 32 bytes."""
        return hashlib.sha256(self.encode()).digest()

    def encode(self) -> bytes:
        """The bytes that the name is the digest of."""
        counts = len(self.runs), len(self.chunks), 0
        return b"".join(
            (
                _HEAD.pack(_MAGIC, *counts, self.first, self.last, self.ledger_id, self.previous),
                *(_RUN.pack(*run) for run in self.runs),
                *(_CHUNK.pack(*chunk) for chunk in self.chunks),
            )
        )

    @classmethod
    def decode(cls, content: bytes) -> Self:
        """Reads what `encode` wrote.

        Raises:
            ValueError: It is no table, whoever made it.
        """
        if len(content) < _HEAD.size:
            raise ValueError("the table is cut off")
        magic, runs, chunks, _, first, last, ledger_id, previous = _HEAD.unpack_from(content)
        middle = _HEAD.size + runs * _RUN.size
        if magic != _MAGIC or len(content) != middle + chunks * _CHUNK.size:
            raise ValueError("the table has an unknown version or a wrong size")
        table = cls(
            first,
            last,
            ledger_id,
            previous,
            tuple(_RUN.iter_unpack(content[_HEAD.size : middle])),
            tuple(_CHUNK.iter_unpack(content[middle:])),
        )
        for parts in (table.runs, table.chunks):
            starts = [start for start, _ in parts]
            rising = all(one < other for one, other in pairwise(starts))
            if not starts or not rising or starts[0] != first or starts[-1] > last:
                raise ValueError("the table contradicts itself")
        return table


class Segment:
    """One segment file, for reading from any thread. It keeps no file open.

    Attributes:
        path: Where it is.
        table: Its table, which matches its name.
    """

    def __init__(self, path: Path, table: Table, sizes: tuple[int, ...]) -> None:
        """Made by `open`.

        Args:
            path: Of the file.
            table: What it has.
            sizes: Compressed bytes of each chunk.
        """
        self.path = path
        self.table = table
        self._starts = [start for start, _ in table.chunks]
        self._offsets = [0, *accumulate(sizes)]

    @classmethod
    def open(cls, path: Path) -> Self:
        """Reads the table of a segment and checks it against the name of the file.

        Raises:
            DamagedLogError: The file is missing, damaged or no segment.
        """
        first, name = _parse(path)
        try:
            with path.open("rb") as file:
                end = file.seek(-_FOOT.size, os.SEEK_END)
                table_bytes, chunks, magic = _FOOT.unpack(file.read())
                start = end - table_bytes - chunks * _SIZE.size
                if magic != _MAGIC or start < 0:
                    raise ValueError("its end is damaged")
                file.seek(start)
                content = file.read(table_bytes)
                sizes = tuple(size for (size,) in _SIZE.iter_unpack(file.read(end - file.tell())))
            if hashlib.sha256(content).digest() != name:
                raise ValueError("its table does not match its name")
            table = Table.decode(content)
            if len(sizes) != len(table.chunks) or sum(sizes) != start or table.first != first:
                raise ValueError("its parts do not fit together")
        except (OSError, ValueError, struct.error) as error:
            raise DamagedLogError(f"{path} is damaged: {error}", first) from error
        return cls(path, table, sizes)

    @property
    def first(self) -> int:
        """Index of its first entry."""
        return self.table.first

    @property
    def last(self) -> int:
        """Index of its last entry."""
        return self.table.last

    @property
    def name(self) -> bytes:
        """32 bytes that no other content has."""
        return self.table.name

    def entries(self, low: int, high: int, max_bytes: int = READ_CHUNK_BYTES) -> list[LogEntry]:
        """Entries from `low` on, which is one of the segment, up to `high` (exclusive).

        Args:
            low: First index.
            high: First index not wanted; may be behind the end of the segment.
            max_bytes: The second and later entries are left out above this sum of payloads.

        Raises:
            DamagedLogError: A chunk is damaged; names its first entry.
        """
        found: list[LogEntry] = []
        size = 0
        for at in range(bisect_right(self._starts, low) - 1, len(self._starts)):
            if self._starts[at] >= high:
                break
            for entry in self._entries_of(at):
                if not low <= entry.index < high:
                    continue
                size += len(entry.payload)
                if found and size > max_bytes:
                    return found
                found.append(entry)
        return found

    def salvage(self) -> dict[int, bytes]:
        """Reads everything; returns the payloads by index, without those of damaged chunks."""
        found: dict[int, bytes] = {}
        for at in range(len(self._starts)):
            with suppress(DamagedLogError):
                found |= {entry.index: entry.payload for entry in self._entries_of(at)}
        return found

    def verify(self) -> None:
        """Reads and checks everything.

        Raises:
            DamagedLogError: A chunk is damaged; names its first entry.
        """
        for at in range(len(self._starts)):
            self._read(at)

    def _indexes_of(self, at: int) -> range:
        end = self._starts[at + 1] if at + 1 < len(self._starts) else self.last + 1
        return range(self._starts[at], end)

    def _entries_of(self, at: int) -> Iterator[LogEntry]:
        chunk = self._read(at)
        indexes, runs = self._indexes_of(at), self.table.runs
        place = len(indexes) * _SIZE.size
        run = bisect_right(runs, indexes[0], key=lambda each: each[0]) - 1
        for index, (length,) in zip(indexes, _SIZE.iter_unpack(chunk[:place]), strict=True):
            if run + 1 < len(runs) and index >= runs[run + 1][0]:
                run += 1
            yield LogEntry(index, runs[run][1], chunk[place : place + length])
            place += length

    def _read(self, at: int) -> bytes:
        """A chunk as it was before compression, checked."""
        first, digest = self.table.chunks[at]
        try:
            with self.path.open("rb") as file:
                file.seek(self._offsets[at])
                packed = file.read(self._offsets[at + 1] - self._offsets[at])
            chunk = zlib.decompressobj().decompress(packed, _MAX_CHUNK_BYTES)
            if hashlib.sha256(chunk).digest() != digest:
                raise ValueError("a chunk does not match its digest")
        except (OSError, ValueError, zlib.error) as error:
            raise DamagedLogError(
                f"{self.path} is damaged from entry {first} on: {error}; `tallystick node repair` "
                "puts it back",
                first,
            ) from error
        return chunk


class SegmentWriter:
    """Writes one segment, entry by entry. A folder has one writer at a time."""

    def __init__(self, directory: Path, ledger_id: bytes, previous: bytes, first: int) -> None:
        """Begins a file; makes the folder if it is missing.

        Args:
            directory: Of the segments.
            ledger_id: 32 bytes.
            previous: Name of the segment before, or `NO_SEGMENT`.
            first: Index of the first entry.

        Raises:
            OSError: It cannot be written.
        """
        if not directory.exists():
            directory.mkdir(mode=0o700)
            sync_directory(directory.parent)
        self._directory = directory
        self._ledger_id = ledger_id
        self._previous = previous
        self._first = self.next_index = first
        self._file = open(directory / _UNFINISHED, "wb", opener=private)  # noqa: SIM115
        self._lengths: list[int] = []
        self._payloads: list[bytes] = []
        self._waiting_bytes = self._unsynced_bytes = 0
        self._runs: list[tuple[int, int]] = []
        self._chunks: list[tuple[int, bytes]] = []
        self._sizes: list[int] = []

    def add(self, entry: LogEntry) -> None:
        """Adds the next entry.

        Raises:
            ValueError: It does not continue the segment.
            OSError: It cannot be written.
        """
        term = self._runs[-1][1] if self._runs else 0
        if entry.index != self.next_index or entry.term < term:
            raise ValueError(f"entry {entry.index} does not follow entry {self.next_index - 1}")
        if entry.term > term or not self._runs:
            self._runs.append((entry.index, entry.term))
        self._lengths.append(len(entry.payload))
        self._payloads.append(entry.payload)
        self._waiting_bytes += _SIZE.size + len(entry.payload)
        self.next_index += 1
        if self._waiting_bytes >= SEGMENT_CHUNK_BYTES:
            self._write_chunk()

    def finish(self) -> Segment:
        """Writes the rest durably and gives the file its name.

        Raises:
            ValueError: Nothing was added.
            OSError: It cannot be written.
        """
        if self._lengths:
            self._write_chunk()
        if not self._chunks:
            raise ValueError("a segment has at least one entry")
        table = Table(
            self._first,
            self.next_index - 1,
            self._ledger_id,
            self._previous,
            tuple(self._runs),
            tuple(self._chunks),
        )
        content = table.encode()
        with self._file as file:
            file.write(content)
            file.write(struct.pack(f"<{len(self._sizes)}I", *self._sizes))
            file.write(_FOOT.pack(len(content), len(self._sizes), _MAGIC))
            file.flush()
            os.fsync(file.fileno())
        path = self._directory / file_name(table.first, table.name)
        (self._directory / _UNFINISHED).rename(path)
        sync_directory(self._directory)
        return Segment(path, table, tuple(self._sizes))

    def close(self) -> None:
        """Gives up what was not finished."""
        self._file.close()

    def _write_chunk(self) -> None:
        lengths = struct.pack(f"<{len(self._lengths)}I", *self._lengths)
        chunk = b"".join((lengths, *self._payloads))
        self._chunks.append((self.next_index - len(self._lengths), hashlib.sha256(chunk).digest()))
        packed = compress(chunk, _ZLIB_LEVEL)
        self._sizes.append(len(packed))
        self._file.write(packed)
        self._lengths, self._payloads, self._waiting_bytes = [], [], 0
        self._unsynced_bytes += len(packed)
        if self._unsynced_bytes >= CHECKPOINT_SYNC_BYTES:  # a sync of the log waits for all of it
            self._file.flush()
            os.fsync(self._file.fileno())
            self._unsynced_bytes = 0


def write_segment(
    directory: Path, ledger_id: bytes, previous: bytes, entries: Iterable[LogEntry]
) -> Segment:
    """Writes a segment of some entries, durably.

    Args:
        directory: Of the segments.
        ledger_id: 32 bytes.
        previous: Name of the segment before, or `NO_SEGMENT`.
        entries: At least one, in their order.

    Raises:
        ValueError: They do not follow each other, or there is none.
        OSError: It cannot be written.
    """
    writer: SegmentWriter | None = None
    for entry in entries:
        writer = writer or SegmentWriter(directory, ledger_id, previous, entry.index)
        writer.add(entry)
    if writer is None:
        raise ValueError("a segment has at least one entry")
    return writer.finish()


def file_name(first: int, name: bytes) -> str:
    """What the file of a segment is called.

    Args:
        first: Index of its first entry.
        name: 32 bytes.
    """
    return f"{first:020}-{name.hex()}{_SUFFIX}"


def _parse(path: Path) -> tuple[int, bytes]:
    """First index and name of a segment, as the name of its file has them."""
    first, _, name = path.name.removesuffix(_SUFFIX).partition("-")
    try:
        return int(first), bytes.fromhex(name)
    except ValueError as error:
        raise DamagedLogError(f"{path} is not the file of a segment") from error
