"""Reads and writes the log files of a backup.

A compressed file is a series of gzip members (RFC 1952), called chunks here, so `zcat` prints its
log. Each chunk can be decompressed on its own, which allows appending and random access. Sizes and
checksums always describe the uncompressed log, so they do not depend on the compression library.
"""

import hashlib
import os
from array import array
from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import accumulate
from typing import IO, TYPE_CHECKING, Final, Protocol

from tallystick_ledger.ids import require_uint
from tallystick_ledger.limits import MAX_U64
from tallystick_node.compression import LEVEL, zlib

if TYPE_CHECKING:
    from hashlib import _Hash

# The most log in one chunk. Readers reject more, so this is part of the format.
CHUNK_BYTES: Final = 256 * 1024
_GZIP: Final = 16 + zlib.MAX_WBITS
_READ_BYTES: Final = 16 * 1024
# Recent chunks stay in memory, because most records that cite another one cite a recent one.
_CACHED_CHUNKS: Final = 64


@dataclass(frozen=True, slots=True)
class LogFileEntry:
    """The manifest entry for one log file of a backup.

    The file is named after `first_sequence`, or in format 3 after its `slot`, which is reused. The
    size and the hex SHA-256 cover the committed log, before compression.
    """

    first_sequence: int
    size_bytes: int
    sha256: str
    gzip: bool = False
    slot: int = 0

    def __post_init__(self) -> None:
        require_uint("first_sequence", self.first_sequence, MAX_U64, 1)
        require_uint("size_bytes", self.size_bytes, MAX_U64)
        require_uint("slot", self.slot, MAX_U64)

    @property
    def name(self) -> str:
        if self.slot:
            return f"open/{self.slot:06}.log.gz"
        return f"log/{self.first_sequence:020}.log{'.gz' if self.gzip else ''}"


class LogFileError(Exception):
    """A log file is missing, truncated or corrupt."""


class LogFileAppender:
    """Appends log to an open file. `hashed` and `size_bytes` cover all log in the file."""

    def __init__(self, file: IO[bytes], part: LogFileEntry) -> None:
        """Verifies that `file` starts with `part`, and discards whatever follows.

        Raises:
            LogFileError: The file is truncated or corrupt.
        """
        self.file = file
        self.hashed = verify(file, part) if part.size_bytes else hashlib.sha256()
        self.size_bytes = part.size_bytes
        self._part = part
        self._pending = bytearray()
        end = file.tell()
        file.truncate(end)
        file.seek(end)

    def write(self, log: bytes) -> None:
        self.hashed.update(log)
        self.size_bytes += len(log)
        self._pending += log
        while len(self._pending) >= CHUNK_BYTES:
            self._write_chunk()

    def flush(self) -> LogFileEntry:
        """Ends the current chunk, and returns the manifest entry for the file."""
        if self._pending:
            self._write_chunk()
        return replace(self._part, size_bytes=self.size_bytes, sha256=self.hashed.hexdigest())

    def _write_chunk(self) -> None:
        chunk = self._pending[:CHUNK_BYTES]
        self.file.write(zlib.compress(chunk, LEVEL, _GZIP) if self._part.gzip else chunk)
        del self._pending[:CHUNK_BYTES]


def verify(
    file: IO[bytes], part: LogFileEntry, on_chunk: Callable[[bytes], None] = lambda _: None
) -> "_Hash":
    """Reads `part` from the start of a file, and returns its hash object.

    `on_chunk` gets the log as it is read, before the checksum is compared.

    Raises:
        LogFileError: The file is truncated or corrupt.
    """
    found, left = hashlib.sha256(), part.size_bytes
    file.seek(0)
    while left > 0:
        chunk = _read_chunk(file, part, left)
        found.update(chunk)
        on_chunk(chunk)
        left -= len(chunk)
    if found.hexdigest() != part.sha256:
        raise LogFileError(f"{part.name} is corrupt: checksum mismatch")
    return found


def _read_chunk(file: IO[bytes], part: LogFileEntry, left: int) -> bytes:
    """Returns the next chunk of log, of which the file must have `left` more bytes."""
    try:
        chunk = _decompress(file) if part.gzip else file.read(min(left, CHUNK_BYTES))
    except zlib.error as error:
        raise LogFileError(f"{part.name} is corrupt: {error}") from error
    except OSError as error:
        raise unreadable_file_error(part, error) from error
    if not chunk:
        raise LogFileError(f"{part.name} is truncated: {left:,} bytes of log are missing")
    if len(chunk) > left:
        raise LogFileError(f"{part.name} is corrupt: it does not end where the manifest says")
    return chunk


def _decompress(file: IO[bytes]) -> bytes:
    """Reads exactly one gzip member and returns its content, or b"" if it is truncated."""
    member, chunk = zlib.decompressobj(_GZIP), bytearray()
    while not member.eof:
        if not (packed := file.read(_READ_BYTES)):
            return b""
        chunk += member.decompress(packed, CHUNK_BYTES + 1 - len(chunk))
        if len(chunk) > CHUNK_BYTES:
            raise zlib.error("a decompressed chunk is too large")
    file.seek(-len(member.unused_data), os.SEEK_CUR)
    return bytes(chunk)


def unreadable_file_error(part: LogFileEntry, error: OSError) -> LogFileError:
    return LogFileError(f"failed to read {part.name}: {error.strerror}")


class UnlistedFile:
    """Reads the log in a file without its manifest entry, forwards, up to the first damage."""

    def __init__(self, file: IO[bytes], name: str) -> None:
        self._file, self._is_compressed = file, name.endswith(".gz")
        self._buffer, self._position = bytearray(), 0
        self.has_met_damage = False

    def seek(self, at: int) -> int:
        self.read(at - self._position)
        return self._position

    def read(self, size: int) -> bytes:
        while len(self._buffer) < size and (chunk := self._next_chunk()):
            self._buffer += chunk
        found = bytes(self._buffer[:size])
        del self._buffer[:size]
        self._position += len(found)
        return found

    def _next_chunk(self) -> bytes:
        if not self._is_compressed:
            return self._file.read(CHUNK_BYTES)
        start = self._file.tell()
        try:
            chunk = _decompress(self._file)
        except zlib.error:
            chunk = b""
        if not chunk and self._file.tell() > start:
            self.has_met_damage = True
        return chunk


class _Files(Protocol):
    def open(self, name: str) -> IO[bytes]:
        """Opens a log file for reading."""


class JoinedFiles:
    """A seekable view of the log in several files, with one file open at a time."""

    def __init__(self, storage: _Files, parts: Sequence[LogFileEntry]) -> None:
        self._storage = storage
        self._parts = parts
        self._part_starts = [0, *accumulate(part.size_bytes for part in parts)]
        # Where each chunk starts in the log and in its file, up to the first unread chunk.
        self._starts, self._offsets = array("Q", [0]), array("Q", [0])
        self._hashed = hashlib.sha256()
        self._digests: list[bytes] = []  # of each chunk as it was first read
        self._chunk = lru_cache(_CACHED_CHUNKS)(self._load)
        self._open: tuple[LogFileEntry, IO[bytes]] | None = None
        self.position = 0

    def seek(self, at: int) -> int:
        self.position = at
        return at

    def read(self, size: int) -> bytes:
        """Reads up to `size` bytes, crossing file boundaries as needed.

        Raises:
            LogFileError: A file is missing, truncated or corrupt.
        """
        found = bytearray()
        while len(found) < size and self.position < self._part_starts[-1]:
            number = bisect_right(self._starts, self.position) - 1
            within = self.position - self._starts[number]
            piece = self._chunk(number)[within : within + size - len(found)]
            found += piece
            self.position += len(piece)
        return bytes(found)

    @property
    def digest(self) -> bytes | None:
        """The SHA-256 of the log as it was first read, or None if it was not read to its end."""
        return self._hashed.digest() if self._starts[-1] == self._part_starts[-1] else None

    def close(self) -> None:
        if self._open is not None:
            self._open[1].close()
            self._open = None

    def _load(self, number: int) -> bytes:
        start = self._starts[number]
        at = bisect_right(self._part_starts, start) - 1
        part, left = self._parts[at], self._part_starts[at + 1] - start
        file = self._open_file(part)
        file.seek(self._offsets[number])
        chunk = _read_chunk(file, part, left)
        if number + 1 == len(self._starts):
            self._starts.append(start + len(chunk))
            self._offsets.append(file.tell() if len(chunk) < left else 0)
            self._hashed.update(chunk)
            self._digests.append(hashlib.sha256(chunk).digest())
        elif hashlib.sha256(chunk).digest() != self._digests[number]:
            raise LogFileError(f"{part.name} changed while it was being read")
        return chunk

    def _open_file(self, part: LogFileEntry) -> IO[bytes]:
        if self._open is None or self._open[0] is not part:
            self.close()
            try:
                self._open = (part, self._storage.open(part.name))
            except OSError as error:
                raise unreadable_file_error(part, error) from error
        return self._open[1]
