"""Backup storage in an S3-compatible bucket, configured like any other AWS client.

Objects cannot be appended to, so a writer uploads the last log file again, with the committed log
unchanged at its start. There are no locks either. Conditional writes take their place:

1. A small file is replaced only if it has not changed since this process read it. Of two runs that
   started from the same manifest, only one can commit.
2. To upload a log file, a writer notes the object's ETag, *claims* the manifest by rewriting it
   with a random token, and then uploads on the condition that the ETag is unchanged. After the
   claim, no other running writer can commit. If a later writer uploads first, this upload fails.
3. Every upload of a compressed file ends with a random, empty gzip member, so no ETag recurs.

A stalled writer therefore cannot overwrite what another one has committed, and a killed writer
leaves nothing to clean up. Nothing is ever deleted.

Messages never quote the library or the server, whose texts may contain credentials.
"""

import base64
import errno
import gzip
import hashlib
import io
import json
import os
import re
import secrets
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from http import HTTPStatus
from typing import IO, Any, Final

import boto3
from boto3.s3.transfer import TransferConfig
from botocore import exceptions
from botocore.config import Config
from urllib3.exceptions import HTTPError

from tallystick_node.object_store.storage import CONTENTS_FILE, IN_USE, StorageError
from tallystick_node.peers.identity import GENESIS_FILE

# Smaller than in a directory, because every run downloads and uploads the last file.
PART_BYTES: Final = 32 * 1024 * 1024
_RANGE_BYTES: Final = 1024 * 1024
# Room for a manifest that lists 10 TB of log.
_MAX_SMALL_FILE_BYTES: Final = 64 * 1024 * 1024
_CONFIG: Final = Config(
    connect_timeout=10,
    read_timeout=60,
    retries={"mode": "standard"},
    # Not all servers support the library's checksums. Uploads carry Content-MD5 instead.
    request_checksum_calculation="when_required",
    response_checksum_validation="when_required",
)
# Large files are uploaded in parts, one at a time.
_TRANSFER: Final = TransferConfig(PART_BYTES, multipart_chunksize=PART_BYTES, use_threads=False)
# Cloudflare R2 allows one write to a key per second, and the library retries sooner than that.
_THROTTLED_PAUSE_S: Final = 1.0
_MAX_THROTTLED_ATTEMPTS: Final = 5
_THROTTLED: Final = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)
_WRONG_ETAG: Final = f'"{"0" * 32}"'
_NO_CONDITIONS: Final = (
    "the S3 server {} conditional writes, so overlapping runs could damage the backup: back up to "
    "a directory, and copy that to the bucket"
)
_CREDENTIALS: Final = "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
_ADVICE: Final = {
    "NoSuchBucket": "create the bucket first",
    "AccessDenied": f"{_CREDENTIALS}, and that they may list, read and write the bucket",
    "TooManyRequests": "try again later",
    "InvalidAccessKeyId": _CREDENTIALS,
    "SignatureDoesNotMatch": _CREDENTIALS,
}
_CAUSES: Final = (
    (
        (exceptions.NoCredentialsError, exceptions.PartialCredentialsError),
        f"no S3 credentials were found: {_CREDENTIALS}",
    ),
    (exceptions.SSLError, "the S3 server's TLS certificate was rejected: check AWS_CA_BUNDLE"),
    (exceptions.ConnectionError, "the S3 server is unreachable: check AWS_ENDPOINT_URL"),
    (
        (exceptions.ReadTimeoutError, exceptions.ConnectionClosedError, HTTPError),
        "the connection to the S3 server was lost",
    ),
)


class _ConflictError(StorageError):
    """The condition of a write was not met."""


@contextmanager
def _translate_errors() -> Iterator[None]:
    """Converts the library's errors to `FileNotFoundError` or `StorageError`."""
    try:
        yield
    except exceptions.ClientError as error:
        code = str(error.response.get("Error", {}).get("Code"))
        if code in {"NoSuchKey", "404"}:
            raise FileNotFoundError(errno.ENOENT, "No such object") from None
        if code == "PreconditionFailed":
            raise _ConflictError(IN_USE) from None
        if code == "ConditionalRequestConflict":
            raise StorageError(IN_USE) from None
        code = code if re.fullmatch(r"(?:[A-Z][a-z]+){1,6}|\d{3}", code) else "an error"
        advice = _ADVICE.get(code, "check the server and the AWS_* environment variables")
        raise StorageError(f"the S3 server returned {code}: {advice}") from None
    except (exceptions.BotoCoreError, HTTPError, ValueError) as error:
        other = f"the S3 request failed ({type(error).__name__}): check the AWS_* settings"
        causes = (text for kinds, text in _CAUSES if isinstance(error, kinds))
        raise StorageError(next(causes, other)) from None


class Bucket:
    """Backup storage under a key prefix, which is empty or ends with a slash."""

    part_bytes = PART_BYTES

    def __init__(self, bucket: str, prefix: str) -> None:
        self._bucket, self._prefix = bucket, prefix
        # The ETag of each small file as last read or written, or None if it did not exist.
        self._etags: dict[str, str | None] = {}
        self._manifest = b""
        self._has_conditions = False
        self._quotes_etags = True
        with _translate_errors():
            self._client = boto3.Session().client("s3", config=_CONFIG)

    def __str__(self) -> str:
        return f"s3://{self._bucket}/{self._prefix}".removesuffix("/")

    def lock(self) -> AbstractContextManager[None]:
        return nullcontext()

    def names(self) -> Iterator[str]:
        with _translate_errors():
            pages = self._client.get_paginator("list_objects_v2")
            for page in pages.paginate(Bucket=self._bucket, Prefix=self._prefix):
                keys = (each["Key"] for each in page.get("Contents", ()))
                yield from (key.removeprefix(self._prefix) for key in keys if key[-1] != "/")

    def read(self, name: str) -> bytes | None:
        try:
            with _translate_errors():
                response = self._client.get_object(**self._key(name))
                content: bytes = response["Body"].read(_MAX_SMALL_FILE_BYTES + 1)
        except FileNotFoundError:
            self._etags[name] = None
            return None
        if len(content) > _MAX_SMALL_FILE_BYTES:
            raise StorageError(f"{name} is larger than {_MAX_SMALL_FILE_BYTES:,} bytes")
        self._cache_etag(name, response["ETag"], content)
        return content

    def write(self, name: str, content: bytes) -> None:
        if name != GENESIS_FILE:
            self._require_conditions()
        if name not in self._etags:
            self.read(name)
        self._cache_etag(name, self._put(name, content, self._etags[name]), content)

    def open(self, name: str) -> IO[bytes]:
        return io.BufferedReader(_ObjectReader(self._client, self._key(name)), _RANGE_BYTES)

    def edit(self, name: str, *, is_new: bool) -> IO[bytes]:
        file = tempfile.TemporaryFile()  # noqa: SIM115 - the caller closes it
        try:
            if not is_new:
                with _translate_errors():
                    shutil.copyfileobj(self._client.get_object(**self._key(name))["Body"], file)
        except BaseException:
            file.close()
            raise
        return file

    def save(self, name: str, file: IO[bytes]) -> None:
        etag = None
        with suppress(FileNotFoundError), _translate_errors():
            etag = self._client.head_object(**self._key(name))["ETag"]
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
        buffer = bytearray(size)
        reader = _ObjectReader(self._client, self._key(name))
        reader.seek(offset)
        return bytes(buffer[: reader.readinto(buffer)]) if size else b""

    def put_file(self, name: str, file: IO[bytes]) -> None:
        file.seek(0)
        with _translate_errors():
            self._client.upload_fileobj(file, **self._key(name), Config=_TRANSFER)

    def _key(self, name: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": self._prefix + name}

    def _cache_etag(self, name: str, etag: str, content: bytes) -> None:
        self._etags[name] = etag
        if name == CONTENTS_FILE:
            self._manifest = content

    def _put(self, name: str, body: bytes, etag: str | None) -> str:
        """Writes an object if it has this ETag, or for None if it is missing. Returns its ETag."""
        with suppress(_ConflictError):
            return self._upload(name, body, etag)
        with _translate_errors():
            found = self._client.get_object(**self._key(name))
            with closing(found["Body"]) as stored:
                # The library repeats a write whose response was lost, and that conflicts with it.
                if stored.read(len(body) + 1) == body:
                    return str(found["ETag"])
        if found["ETag"] != etag:
            raise StorageError(IN_USE)
        if not self._quotes_etags:
            raise StorageError(_NO_CONDITIONS.format("rejects valid"))
        # The condition was true. Some Ceph servers match only ETags without quotes.
        self._quotes_etags = self._has_conditions = False
        self._require_conditions()
        return self._put(name, body, etag)

    def _upload(self, name: str, body: bytes, etag: str | None) -> str:
        """Sends a conditional write, and repeats it while the server throttles."""
        digest = hashlib.md5(body, usedforsecurity=False).digest()
        request = self._key(name) | {"ContentMD5": base64.b64encode(digest).decode()}
        if etag is None:
            request["IfNoneMatch"] = "*"
        else:
            request["IfMatch"] = etag if self._quotes_etags else etag.strip('"')
        attempts = 0
        with _translate_errors():
            while True:
                try:
                    return str(self._client.put_object(**request, Body=body)["ETag"])
                except exceptions.ClientError as error:
                    status = error.response["ResponseMetadata"]["HTTPStatusCode"]
                    if status == HTTPStatus.NOT_IMPLEMENTED:
                        raise StorageError(_NO_CONDITIONS.format("does not support")) from None
                    attempts += 1
                    if status not in _THROTTLED or attempts == _MAX_THROTTLED_ATTEMPTS:
                        raise
                time.sleep(_THROTTLED_PAUSE_S)

    def _require_conditions(self) -> None:
        """Raises `StorageError` if the server ignores conditions, as some do without an error."""
        if self._has_conditions:
            return
        genesis = self.read(GENESIS_FILE)  # it never changes, so rewriting it is harmless
        if genesis is None:
            raise StorageError(f"{GENESIS_FILE} is missing from {self}")
        for etag in (None, _WRONG_ETAG):
            with suppress(_ConflictError):
                self._upload(GENESIS_FILE, genesis, etag)
                raise StorageError(_NO_CONDITIONS.format("ignores"))
        self._has_conditions = True


class _ObjectReader(io.RawIOBase):
    """A seekable reader of one object, which makes one range request for each read."""

    def __init__(self, client: Any, key: dict[str, str]) -> None:  # noqa: ANN401 - untyped library
        self._client, self._key, self._at = client, key, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._at = offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._at}[whence]
        return self._at

    def readinto(self, buffer: Any) -> int:  # noqa: ANN401 - any writable buffer
        wanted = f"bytes={self._at}-{self._at + len(buffer) - 1}"
        with _translate_errors():
            try:
                body = self._client.get_object(**self._key, Range=wanted)["Body"]
                content = body.read(len(buffer) + 1)
            except exceptions.ClientError as error:
                if error.response.get("Error", {}).get("Code") != "InvalidRange":
                    raise
                return 0  # the range starts after the end of the object
        if len(content) > len(buffer):
            raise StorageError("the S3 server ignores range requests")
        buffer[: len(content)] = content
        self._at += len(content)
        return len(content)
