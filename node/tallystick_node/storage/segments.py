"""Segment files: immutable, compressed, content-addressed ranges of the log.

A segment holds consecutive log entries: index, term and payload. Its *chunks* contain the payloads.
Its *table* contains everything else, including each chunk's SHA-256. The segment's *name* is the
SHA-256 of the table, and so covers all content. The table also contains the previous segment's
name, so one name authenticates the whole log up to that point.

| part | bytes, integers little-endian |
|---|---|
| each chunk | zlib of: u32 length of each payload, then the payloads |
| table | `TSG1`, u32 runs, u32 chunks, u32 0, u64 first index, u64 last index, ledger id (32), |
| | name of the previous segment (32; zeros for the first one), |
| | for each run of entries with one term: u64 first index, u64 term, |
| | for each chunk: u64 first index, SHA-256 of the uncompressed chunk |
| sizes | u32 compressed size of each chunk |
| footer | u32 bytes of the table, u32 chunks, `TSG1` |

The name does not cover the compressed bytes, so different compression libraries produce the same
segment.

A page of history needs one block from each of many chunks. Once a chunk has matched its SHA-256,
the process remembers a *fingerprint* of its compressed bytes. If a later read finds the same
bytes, it decompresses only up to its block. Scrubbing always checks the SHA-256.

A file is written as `unfinished`, synced and then renamed, so a file with its final name is
complete. This module is independent of RocksDB; segment_chain.py tracks which segments a store
uses.
"""

import hashlib
import os
import struct
import threading
from array import array
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Final, Self

from tallystick_ledger.limits import BLOCK_HEADER_BYTES, MAX_BLOCK_BODY_BYTES
from tallystick_node.compression import LEVEL, zlib
from tallystick_node.errors import DamagedLogError
from tallystick_node.limits import (
    CACHED_CHUNKS,
    CHECKPOINT_SYNC_BYTES,
    FINGERPRINTED_SEGMENTS,
    READ_CHUNK_BYTES,
    SEGMENT_CHUNK_BYTES,
)
from tallystick_node.storage.row_encoding import LogEntry
from tallystick_proto.durable_files import owner_only_opener, sync_directory

NO_SEGMENT: Final = bytes(32)
"""The predecessor hash of the first segment."""

_MAGIC: Final = b"TSG1"
_HEAD: Final = struct.Struct("<4sIIIQQ32s32s")
_RUN: Final = struct.Struct("<QQ")
_CHUNK: Final = struct.Struct("<Q32s")
_FOOT: Final = struct.Struct("<II4s")
_SIZE: Final = struct.Struct("<I")
_SUFFIX: Final = ".segment"
_UNFINISHED: Final = "unfinished"
_REPAIRING: Final = "repairing"
_MAX_CHUNK_BYTES: Final = SEGMENT_CHUNK_BYTES + BLOCK_HEADER_BYTES + MAX_BLOCK_BODY_BYTES
_MIN_INFLATED_BYTES: Final = 16 * 1024

Runs = tuple[tuple[int, int], ...]
"""The (first index, term) of each run of entries with the same term."""


@dataclass(frozen=True, slots=True)
class SegmentTable:
    """A segment's table of contents, for log indexes `first` to `last`. The table's hash is the
    segment's name.

    `previous` is the previous segment's name, or `NO_SEGMENT`. `runs` has the entries' terms, from
    `first`. `chunks` has each chunk's (first index, SHA-256), ascending.
    """

    first: int
    last: int
    ledger_id: bytes
    previous: bytes
    runs: Runs
    chunks: tuple[tuple[int, bytes], ...]

    @property
    def name(self) -> bytes:
        """The segment's name: the SHA-256 of the encoded table."""
        return hashlib.sha256(self.encode()).digest()

    def encode(self) -> bytes:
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
        """Parses a table, raising ValueError if it is malformed."""
        if len(content) < _HEAD.size:
            raise ValueError("the log segment's table of contents is truncated")
        magic, runs, chunks, _, first, last, ledger_id, previous = _HEAD.unpack_from(content)
        middle = _HEAD.size + runs * _RUN.size
        if magic != _MAGIC or len(content) != middle + chunks * _CHUNK.size:
            raise ValueError(
                "the log segment's table of contents has an unknown version or an invalid size"
            )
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
                raise ValueError("the log segment's table of contents is inconsistent")
        return table


class Chunk:
    """A verified chunk, which is decompressed only as far as it is read. Thread-safe."""

    def __init__(self, entry_count: int, *, content: bytes = b"", packed: bytes = b"") -> None:
        """Takes either the chunk's content or its compressed bytes."""
        self._content, self._packed = content, packed
        self._inflater = zlib.decompressobj()
        self._lock = threading.Lock()
        head_bytes = entry_count * _SIZE.size
        lengths = struct.unpack(f"<{entry_count}I", self._slice(0, head_bytes))
        self._offsets = list(accumulate(lengths, initial=head_bytes))

    def payload(self, place: int) -> bytes:
        return self._slice(self._offsets[place], self._offsets[place + 1])

    def _slice(self, start: int, end: int) -> bytes:
        with self._lock:
            if end > len(self._content):
                size_bytes = max(end - len(self._content), _MIN_INFLATED_BYTES)
                self._content += self._inflater.decompress(self._packed, size_bytes)
                self._packed = self._inflater.unconsumed_tail
            return self._content[start:end]


@lru_cache(FINGERPRINTED_SEGMENTS)
def _fingerprints(_name: bytes, chunk_count: int) -> "array[int]":
    """Returns the fingerprints of a segment's chunks, which outlive its cached table.

    A fingerprint is Python's keyed 64-bit `hash`, which is never -1.
    """
    return array("q", [-1]) * chunk_count


class Segment:
    """A thread-safe reader for one segment file. It does not keep the file open.

    `table` is verified against the file name.
    """

    def __init__(self, path: Path, table: SegmentTable, sizes: tuple[int, ...]) -> None:
        """Wraps a parsed table and the compressed chunk sizes. Use `open` instead."""
        self.path = path
        self.table = table
        self._starts = [start for start, _ in table.chunks]
        self._offsets = [0, *accumulate(sizes)]
        self._fingerprints = _fingerprints(table.name, len(table.chunks))

    @classmethod
    def open(cls, path: Path) -> Self:
        """Reads a segment's table and verifies it against the hash in the file name.

        Raises:
            DamagedLogError: The file is missing, corrupt or not a segment.
        """
        first, name = _parse(path)
        try:
            with path.open("rb") as file:
                end = file.seek(-_FOOT.size, os.SEEK_END)
                table_bytes, chunks, magic = _FOOT.unpack(file.read())
                start = end - table_bytes - chunks * _SIZE.size
                if magic != _MAGIC or start < 0:
                    raise ValueError("the log segment has an invalid footer")
                file.seek(start)
                content = file.read(table_bytes)
                sizes = tuple(size for (size,) in _SIZE.iter_unpack(file.read(end - file.tell())))
            if hashlib.sha256(content).digest() != name:
                raise ValueError(
                    "the log segment's table of contents does not match the hash in the file name"
                )
            table = SegmentTable.decode(content)
            if len(sizes) != len(table.chunks) or sum(sizes) != start or table.first != first:
                raise ValueError(
                    "the log segment's table of contents is inconsistent with the file"
                )
        except (OSError, ValueError, struct.error) as error:
            raise DamagedLogError(f"{path} is corrupt: {error}", first) from error
        return cls(path, table, sizes)

    @property
    def first(self) -> int:
        return self.table.first

    @property
    def last(self) -> int:
        return self.table.last

    @property
    def name(self) -> bytes:
        """The segment's hash, which covers its entries and all earlier segments."""
        return self.table.name

    def entries(self, low: int, high: int, max_bytes: int = READ_CHUNK_BYTES) -> list[LogEntry]:
        """Returns verified entries from [low, high), up to `max_bytes` but at least one.

        `low` must be in this segment. `high` may be past its end.

        Raises:
            DamagedLogError: A chunk is corrupt. The error has the chunk's first index.
        """
        found: list[LogEntry] = []
        size = 0
        for at in range(bisect_right(self._starts, low) - 1, len(self._starts)):
            if self._starts[at] >= high:
                break
            for entry in self._chunk_entries(at, _cached_chunk(self, at), low, high):
                size += len(entry.payload)
                if found and size > max_bytes:
                    return found
                found.append(entry)
        return found

    def salvage(self) -> dict[int, bytes]:
        """Returns the payloads of all intact chunks, by index."""
        found: dict[int, bytes] = {}
        for at in range(len(self._starts)):
            with suppress(DamagedLogError):
                entries = self._chunk_entries(at, self.chunk(at), self.first, self.last + 1)
                found |= {entry.index: entry.payload for entry in entries}
        return found

    def verify(self) -> None:
        """Reads every chunk and raises DamagedLogError if one is corrupt."""
        sum(self.scrub())

    def scrub(self) -> Iterator[int]:
        """Verifies one chunk at a time and yields its size. Raises like `verify`."""
        return (len(self._verified_content(at, self._read(at))) for at in range(len(self._starts)))

    def _chunk_indexes(self, at: int) -> range:
        end = self._starts[at + 1] if at + 1 < len(self._starts) else self.last + 1
        return range(self._starts[at], end)

    def _chunk_entries(self, at: int, chunk: Chunk, low: int, high: int) -> Iterator[LogEntry]:
        """Yields the entries in [low, high) of the chunk numbered `at`."""
        indexes, runs = self._chunk_indexes(at), self.table.runs
        for index in range(max(low, indexes.start), min(high, indexes.stop)):
            _, term = runs[bisect_right(runs, index, key=lambda run: run[0]) - 1]
            yield LogEntry(index, term, chunk.payload(index - indexes.start))

    def chunk(self, at: int) -> Chunk:
        """Reads the chunk numbered `at` from the file. Raises like `verify`."""
        packed, count = self._read(at), len(self._chunk_indexes(at))
        if hash(packed) == self._fingerprints[at]:
            return Chunk(count, packed=packed)
        return Chunk(count, content=self._verified_content(at, packed))

    def _read(self, at: int) -> bytes:
        """Returns the compressed bytes of the chunk numbered `at`."""
        with self._reporting_damage(at), self.path.open("rb") as file:
            file.seek(self._offsets[at])
            return file.read(self._offsets[at + 1] - self._offsets[at])

    def _verified_content(self, at: int, packed: bytes) -> bytes:
        with self._reporting_damage(at):
            content = zlib.decompressobj().decompress(packed, _MAX_CHUNK_BYTES)
            if hashlib.sha256(content).digest() != self.table.chunks[at][1]:
                raise ValueError("a compressed chunk of the log segment does not match its digest")
        self._fingerprints[at] = hash(packed)
        return content

    @contextmanager
    def _reporting_damage(self, at: int) -> Iterator[None]:
        first = self._starts[at]
        try:
            yield
        except (OSError, ValueError, zlib.error) as error:
            raise DamagedLogError(
                f"{self.path} is corrupt from entry {first} on: {error}; run `tallystick node "
                "repair` to restore it",
                first,
            ) from error


# A chunk holds hundreds of small blocks, and a history page reads them one at a time.
_cached_chunk: Final = lru_cache(CACHED_CHUNKS)(Segment.chunk)


class SegmentWriter:
    """Writes one segment file, which gets its final name only when finished.

    Only one writer per directory and temporary name may be active at a time.
    """

    def __init__(
        self,
        directory: Path,
        ledger_id: bytes,
        previous: bytes,
        first: int,
        temporary: str = _UNFINISHED,
    ) -> None:
        """Starts a segment at log index `first`. `previous` is the hash of the preceding segment.

        Creates `directory` if necessary. `previous` is `NO_SEGMENT` for the first segment.

        Raises:
            OSError: The file cannot be created.
        """
        if not directory.exists():
            directory.mkdir(mode=0o700)
            sync_directory(directory.parent)
        self._directory = directory
        self._ledger_id = ledger_id
        self._previous = previous
        self._first = self.next_index = first
        self._temporary = directory / temporary
        self._file = open(self._temporary, "wb", opener=owner_only_opener)  # noqa: SIM115
        self._lengths: list[int] = []
        self._payloads: list[bytes] = []
        self._waiting_bytes = self._unsynced_bytes = 0
        self._runs: list[tuple[int, int]] = []
        self._chunks: list[tuple[int, bytes]] = []
        self._sizes: list[int] = []

    def add(self, entry: LogEntry) -> None:
        """Appends the next entry.

        Raises:
            ValueError: The entry does not continue the segment.
            OSError: The file cannot be written.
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
        """Writes the table, syncs and renames the file, and returns the segment.

        Raises:
            ValueError: No entry was added.
            OSError: The file cannot be written.
        """
        if self._lengths:
            self._write_chunk()
        if not self._chunks:
            raise ValueError("a segment must have at least one entry")
        table = SegmentTable(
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
        self._temporary.rename(path)
        sync_directory(self._directory)
        return Segment(path, table, tuple(self._sizes))

    def close(self) -> None:
        """Abandons the unfinished segment."""
        self._file.close()

    def _write_chunk(self) -> None:
        lengths = struct.pack(f"<{len(self._lengths)}I", *self._lengths)
        chunk = b"".join((lengths, *self._payloads))
        self._chunks.append((self.next_index - len(self._lengths), hashlib.sha256(chunk).digest()))
        packed = zlib.compress(chunk, LEVEL)
        self._sizes.append(len(packed))
        self._file.write(packed)
        self._lengths, self._payloads, self._waiting_bytes = [], [], 0
        self._unsynced_bytes += len(packed)
        # limits the dirty data that a log sync may wait for
        if self._unsynced_bytes >= CHECKPOINT_SYNC_BYTES:
            self._file.flush()
            os.fsync(self._file.fileno())
            self._unsynced_bytes = 0


def write_segment(
    directory: Path, ledger_id: bytes, previous: bytes, entries: Iterable[LogEntry]
) -> Segment:
    """Writes consecutive entries as one segment and returns it.

    `previous` is the previous segment's name, or `NO_SEGMENT`. The sealer may be writing the next
    segment at the same time.

    Raises:
        ValueError: `entries` is empty or not consecutive.
        OSError: The file cannot be written.
    """
    writer: SegmentWriter | None = None
    for entry in entries:
        writer = writer or SegmentWriter(directory, ledger_id, previous, entry.index, _REPAIRING)
        writer.add(entry)
    if writer is None:
        raise ValueError("a segment must have at least one entry")
    return writer.finish()


def file_name(first: int, name: bytes) -> str:
    return f"{first:020}-{name.hex()}{_SUFFIX}"


def _parse(path: Path) -> tuple[int, bytes]:
    first, _, name = path.name.removesuffix(_SUFFIX).partition("-")
    try:
        return int(first), bytes.fromhex(name)
    except ValueError as error:
        raise DamagedLogError(f"invalid segment file name: {path}") from error
