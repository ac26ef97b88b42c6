"""Backup storage in an S3-compatible bucket.

Objects cannot be appended to, so a writer starts a new log file, or uploads a small last file again
with the committed log unchanged at its start. There are no locks either. Conditional writes take
their place:

1. A small file is replaced only if it has not changed since this process read it. Of two runs that
   started from the same manifest, only one can commit.
2. To upload a log file, a writer notes the object's ETag, *claims* the manifest by rewriting it
   with a random token, and then uploads on the condition that the ETag is unchanged. After the
   claim, no other running writer can commit. If a later writer uploads first, this upload fails.
3. Every upload of a compressed file ends with a random, empty gzip member, so no ETag recurs.

A stalled writer therefore cannot overwrite what another one has committed, and a killed writer
leaves nothing to clean up. Nothing is ever deleted.
"""

import gzip
import io
import json
import os
import secrets
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from http import HTTPStatus
from typing import IO, Any, Final

from tallystick_node.object_store.storage import (
    CONTENTS_FILE,
    NoConditionalWritesError,
    StorageError,
    StorageInUseError,
)
from tallystick_node.peers.identity import GENESIS_FILE
from tallystick_proto.transport.s3 import S3Client, S3Error

# Smaller than in a directory, because a log file is uploaded from memory in one request.
PART_BYTES: Final = 32 * 1024 * 1024
_RANGE_BYTES: Final = 1024 * 1024
# Room for a manifest that lists 10 TB of log.
_MAX_SMALL_FILE_BYTES: Final = 64 * 1024 * 1024
_WRONG_ETAG: Final = f'"{"0" * 32}"'


class _ConflictError(StorageInUseError):
    """The condition of a write was not met."""


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except S3Error as error:
        if error.code == "PreconditionFailed":
            raise _ConflictError from None
        if error.code == "ConditionalRequestConflict":
            raise StorageInUseError from None
        raise StorageError(str(error)) from None


class Bucket:
    """Backup storage under a key prefix, which is empty or ends with a slash."""

    part_bytes = PART_BYTES
    can_append = False

    def __init__(self, bucket: str, prefix: str) -> None:
        # The ETag of each small file as last read or written, or None if it did not exist.
        self._etags: dict[str, str | None] = {}
        self._manifest = b""
        self._has_conditions = False
        self._quotes_etags = True
        with _translate_errors():
            self._client = S3Client(bucket, prefix)

    def __str__(self) -> str:
        return str(self._client)

    def lock(self) -> AbstractContextManager[None]:
        return nullcontext()

    def require_conditional_writes(self) -> None:
        """Tries writes that must fail, because some servers ignore conditions without an error."""
        if self._has_conditions:
            return
        genesis = self.read(GENESIS_FILE)  # it never changes, so rewriting it is harmless
        if genesis is None:
            raise StorageError(f"{GENESIS_FILE} is missing from {self}")
        for etag in (None, _WRONG_ETAG):
            with suppress(_ConflictError):
                self._upload(GENESIS_FILE, genesis, etag)
                raise NoConditionalWritesError("ignores")
        self._has_conditions = True

    def names(self) -> Iterator[str]:
        with _translate_errors():
            yield from (name for name, _ in self._client.sizes())

    def sizes(self, folder: str) -> dict[str, int]:
        with _translate_errors():
            return {x: size for x, size in self._client.sizes() if x.startswith(f"{folder}/")}

    def read(self, name: str) -> bytes | None:
        try:
            with _translate_errors():
                content, etag = self._client.get(name, _MAX_SMALL_FILE_BYTES + 1)
        except FileNotFoundError:
            self._etags[name] = None
            return None
        if len(content) > _MAX_SMALL_FILE_BYTES:
            raise StorageError(f"{name} is larger than {_MAX_SMALL_FILE_BYTES:,} bytes")
        self._cache_etag(name, etag, content)
        return content

    def write(self, name: str, content: bytes) -> None:
        if name != GENESIS_FILE:
            self.require_conditional_writes()
        if name not in self._etags:
            self.read(name)
        self._cache_etag(name, self._put(name, content, self._etags[name]), content)

    def open(self, name: str) -> IO[bytes]:
        return io.BufferedReader(_ObjectReader(self, name), _RANGE_BYTES)

    def edit(self, name: str, *, is_new: bool) -> IO[bytes]:
        file = tempfile.TemporaryFile()  # noqa: SIM115 - the caller closes it
        try:
            if not is_new:
                with _translate_errors():
                    file.write(self._client.get(name)[0])
        except BaseException:
            file.close()
            raise
        return file

    def save(self, name: str, file: IO[bytes]) -> None:
        etag = None
        with suppress(FileNotFoundError), _translate_errors():
            etag = self._client.etag(name)
        token = secrets.token_hex(16)
        claimed = json.loads(self._manifest) | {"writer": token}
        self.write(CONTENTS_FILE, json.dumps(claimed, indent=1).encode() + b"\n")
        end = file.seek(0, os.SEEK_END)
        if name.endswith(".gz"):
            gzip.GzipFile(token, "wb", fileobj=file).close()
        file.seek(0)
        self._put(name, file.read(), etag)
        file.truncate(end)
        file.seek(end)

    replace = save

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        with _translate_errors():
            return self._client.get_range(name, offset, size)

    def evict(self, name: str) -> None:
        """Does nothing, because every read goes to the server."""

    def size(self, name: str) -> int:
        with _translate_errors():
            return self._client.size(name)

    def put_file(self, name: str, file: IO[bytes]) -> None:
        with _translate_errors():
            self._client.put_file(name, file)

    def _cache_etag(self, name: str, etag: str, content: bytes) -> None:
        self._etags[name] = etag
        if name == CONTENTS_FILE:
            self._manifest = content

    def _put(self, name: str, body: bytes, etag: str | None) -> str:
        """Writes an object if it has this ETag, or for None if it is missing. Returns its ETag."""
        with suppress(_ConflictError):
            return self._upload(name, body, etag)
        with _translate_errors():
            stored, stored_etag = self._client.get(name, len(body) + 1)
        # The library repeats a write whose response was lost, and that conflicts with it.
        if stored == body:
            return stored_etag
        if stored_etag != etag:
            raise StorageInUseError
        if not self._quotes_etags:
            raise NoConditionalWritesError("rejects valid")
        # The condition was true. Some Ceph servers match only ETags without quotes.
        self._quotes_etags = self._has_conditions = False
        self.require_conditional_writes()
        return self._put(name, body, etag)

    def _upload(self, name: str, body: bytes, etag: str | None) -> str:
        """Sends a conditional write, with the ETag in the form that the server accepts."""
        if etag is not None and not self._quotes_etags:
            etag = etag.strip('"')
        with _translate_errors():
            try:
                return self._client.put_if(name, body, etag)
            except S3Error as error:
                if error.status == HTTPStatus.NOT_IMPLEMENTED:
                    raise NoConditionalWritesError("does not support") from None
                raise


class _ObjectReader(io.RawIOBase):
    """A seekable reader of one object, which requests one range within it for each read."""

    def __init__(self, bucket: Bucket, name: str) -> None:
        self._bucket = bucket
        self._name = name
        self._at = 0
        self._size = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._at = offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._at}[whence]
        return self._at

    def readinto(self, buffer: Any) -> int:  # noqa: ANN401 - any writable buffer
        if self._at >= self._size:  # the size is not known yet, or the object may have grown
            self._size = self._bucket.size(self._name)
        wanted = min(len(buffer), self._size - self._at)
        content = self._bucket.read_range(self._name, self._at, wanted)
        buffer[: len(content)] = content
        self._at += len(content)
        return len(content)
