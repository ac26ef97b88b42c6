"""Backups in a fake bucket that deviates from Amazon's defaults as other services do."""

import math
from contextlib import closing
from unittest.mock import Mock

import pytest
from tests.node.backup_tools import SignedLog
from tests.node.backups.fake_ledger import FakeLedger
from tests.node.backups.fake_s3 import Service, serve
from tests.node.backups.verification import FAST, size_of

from tallystick_admin.backup.archive.archiver import Archiver
from tallystick_admin.backup.archive.files import Backup, DamagedBackupError
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.archiving import extend_archive
from tallystick_admin.backup.copying import back_up
from tallystick_admin.backup.repair import repair
from tallystick_node.object_store import s3_storage
from tallystick_node.object_store.storage import CONTENTS_FILE, StorageError, StorageInUseError
from tallystick_proto.transport.s3 import S3Client, S3Error

pytestmark = pytest.mark.thorough


@pytest.fixture
def traits():
    return ""


@pytest.fixture
def service(traits):
    return Service(traits)


@pytest.fixture
def bucket(service, monkeypatch):
    """Returns a function that opens the same bucket each time, as a new run would."""
    serve(service, monkeypatch)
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
    with pytest.raises(StorageInUseError, match="another process"):
        stalled.write(CONTENTS_FILE, b"1")
    assert bucket().read(CONTENTS_FILE) == b"12"


def test_a_simultaneous_conditional_write_means_that_the_backup_is_in_use(bucket, monkeypatch):
    storage = bucket()
    Backup.create(storage, SignedLog(2).genesis)
    conflict = S3Error("conflict", "try again", "ConditionalRequestConflict", 409)
    monkeypatch.setattr(S3Client, "put_if", Mock(side_effect=conflict))
    with pytest.raises(StorageInUseError):
        storage.write(CONTENTS_FILE, b"1")


@pytest.mark.parametrize(
    ("traits", "message"),
    [
        ("unconditional", "does not support conditional writes"),
        ("never-matches", "rejects valid conditional writes"),
        ("ignores-unquoted", "ignores conditional writes"),
        ("cold", "move the files from cold storage"),
        ("overloaded", "TooManyRequests: try again later"),
    ],
)
def test_an_unusable_service_is_reported_with_its_cause(bucket, message):
    with pytest.raises(StorageError, match=message):
        back_up_twice(bucket)


@pytest.fixture
def ledger():
    return FakeLedger(0)


@pytest.fixture
def follow(bucket, ledger):
    """Returns a function that runs a round at each given log size, and returns the log files."""
    backup = Backup.create(bucket(), ledger.genesis)

    def run_rounds(*sizes):
        for ledger.size in sizes:
            extend_archive(ledger, backup, archiver, FAST)
        return backup.contents.parts

    with closing(Archiver(backup)) as archiver:
        yield run_rounds


def test_a_round_transfers_only_its_new_blocks(follow, service, ledger):
    follow(30)
    service.log_traffic.clear()
    follow(30, 30)
    assert not service.log_traffic
    _, new = follow(31)
    assert ({*service.log_traffic}, new.size_bytes) == ({new.name}, len(ledger.log[30]))


def test_a_plain_backup_uploads_only_a_small_file_again(bucket, service, ledger):
    backup = Backup.create(bucket(), ledger.genesis)
    transferred = []
    for ledger.size in (30, 30, 31, 32, 32):
        service.log_traffic.clear()
        with closing(BackupWriter(backup)) as writer:
            back_up(ledger, backup, writer, FAST)
        transferred.append({*service.log_traffic})
    large, small = ({part.name} for part in backup.contents.parts)
    assert transferred == [large, set(), small, small, set()]
    assert size_of(bucket(), ledger) == 32
    assert {*bucket().names()} == {*service.objects}


def test_merges_keep_the_manifest_short_and_an_earlier_one_readable(follow, bucket, ledger):
    follow(*range(1, 8))
    earlier = Backup(bucket())
    assert len(follow(*range(8, 49))) == 6
    assert size_of(bucket(), ledger) == 48
    earlier.verify_checksums()


def test_a_reader_moves_on_when_a_merged_files_slot_is_reused(follow, bucket, ledger, monkeypatch):
    monkeypatch.setattr("tallystick_admin.backup.archive.writer.ROTATING_SLOTS", 10)
    follow(1, 2, 3)
    reader = Backup(bucket())
    follow(*range(4, 20))
    with reader.pinned(), reader.blocks() as blocks:
        assert [*blocks] == ledger.log[:19]


@pytest.mark.parametrize("writes", range(6))
def test_a_round_that_merges_can_fail_at_each_write(writes, follow, service, bucket, ledger):
    follow(*range(1, 8))
    service.writes_left = writes
    with pytest.raises(StorageError):
        follow(8)
    assert size_of(bucket(), ledger) == (7 if writes < 3 else 8)
    service.writes_left = math.inf
    assert (len(follow(8)), size_of(bucket(), ledger)) == (1, 8)


@pytest.mark.parametrize("is_missing", [False, True])
def test_a_damaged_file_is_merged_only_after_a_repair(is_missing, follow, service, bucket, ledger):
    first, second, *_ = follow(*range(1, 8))
    service.objects[first.name] = service.objects[second.name]
    if is_missing:
        del service.objects[first.name]
    with pytest.raises(DamagedBackupError, match="--repair"):
        follow(8)
    assert repair(ledger, bucket(), FAST)
    assert (len(follow(8)), size_of(bucket(), ledger)) == (1, 8)
