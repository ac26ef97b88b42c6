"""Backups in a fake bucket that deviates from Amazon's defaults as other services do."""

import base64
import hashlib
import io
from collections import Counter
from contextlib import closing
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError
from tests.node.backup_tools import SignedLog

from tallystick_node.backups.files import Backup
from tallystick_node.backups.writer import BackupWriter
from tallystick_node.object_store import s3_storage
from tallystick_node.object_store.storage import CONTENTS_FILE, StorageError


def error(status, code):
    return ClientError(
        {"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": status}}, ""
    )


class Service:
    """Replaces the library's client. It always requires a checksum, as Object Lock does."""

    def __init__(self, traits):
        self.traits, self.objects, self.attempts = traits.split(), {}, Counter()

    def get_paginator(self, _):
        return Mock(paginate=lambda **_: [{"Contents": [{"Key": x} for x in self.objects]}])

    def get_object(self, **request):
        if (content := self.objects.get(request["Key"])) is None:
            raise error(404, "NoSuchKey")
        first, last = request.get("Range", f"bytes=0-{len(content)}")[6:].split("-")
        body = io.BytesIO(content[int(first) : int(last) + 1])
        return {"ETag": f'"{hashlib.sha1(content).hexdigest()}"', "Body": body}

    head_object = get_object

    def put_object(self, **request):
        key, body = request["Key"], request["Body"]
        assert base64.b64decode(request["ContentMD5"]) == hashlib.md5(body).digest()
        self.attempts[key] += 1
        if "unconditional" in self.traits:
            raise error(501, "NotImplemented")
        if "overloaded" in self.traits or ("throttles" in self.traits and self.attempts[key] % 3):
            raise error(429, "TooManyRequests")
        if key in self.objects and not self._matches(key, request.get("IfMatch")):
            raise error(412, "PreconditionFailed")
        self.objects[key] = body
        if "loses-responses" in self.traits:  # the result of the library's retry
            raise error(412, "PreconditionFailed")
        return self.get_object(Key=key)

    def _matches(self, key, wanted):
        if wanted is None or "never-matches" in self.traits:
            return False
        if "ignores-unquoted" in self.traits:
            return '"' not in wanted
        etag = self.get_object(Key=key)["ETag"]
        return wanted == (etag.strip('"') if "unquoted" in self.traits else etag)


@pytest.fixture
def bucket(traits, monkeypatch):
    """Returns a function that opens the same bucket each time, as a new run would."""
    session = Mock(client=Mock(return_value=Service(traits)))
    monkeypatch.setattr(s3_storage.boto3, "Session", lambda: session)
    monkeypatch.setattr(s3_storage, "_THROTTLED_PAUSE_S", 0)
    return lambda: s3_storage.Bucket("backups", "")


def back_up_twice(bucket):
    log = SignedLog(2)
    Backup.create(bucket(), log.genesis)
    for count in (1, 2):
        with closing(BackupWriter(Backup(bucket()))) as writer:
            log.extend(writer, count)
    return log.blocks_in(Backup(bucket()))


@pytest.mark.parametrize(
    "traits", ["", "unquoted", "throttles", "loses-responses", "unquoted throttles loses-responses"]
)
def test_a_backup_continues_and_a_second_writer_is_still_detected(bucket):
    assert back_up_twice(bucket) == 2
    stalled = bucket()
    stalled.read(CONTENTS_FILE)
    bucket().write(CONTENTS_FILE, b"12")
    with pytest.raises(StorageError, match="another process"):
        stalled.write(CONTENTS_FILE, b"1")
    assert bucket().read(CONTENTS_FILE) == b"12"


@pytest.mark.parametrize(
    ("traits", "message"),
    [
        ("unconditional", "does not support conditional writes"),
        ("never-matches", "rejects valid conditional writes"),
        ("ignores-unquoted", "ignores conditional writes"),
        ("overloaded", "TooManyRequests: try again later"),
    ],
)
def test_an_unusable_service_is_reported_with_its_cause(bucket, message):
    with pytest.raises(StorageError, match=message):
        back_up_twice(bucket)
