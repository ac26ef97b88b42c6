"""Compressed log files, backups in the uncompressed format, and overlapping runs on disk."""

import gzip
import hashlib
import io
import json
import random
from contextlib import closing
from pathlib import Path

import pytest
from tests.node.backup_tools import SignedLog

from tallystick import InvalidArgument
from tallystick_admin.backup.archive.files import Backup, DamagedBackupError
from tallystick_admin.backup.archive.log_files import (
    CHUNK_BYTES,
    JoinedFiles,
    LogFileAppender,
    LogFileEntry,
    LogFileError,
    verify,
)
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.locations import open_storage
from tallystick_node.object_store.storage import CONTENTS_FILE, DirectoryStorage
from tallystick_node.storage.damage_reports import DamageReports


@pytest.fixture(scope="module")
def log() -> SignedLog:
    return SignedLog(3)


def extend(log: SignedLog, backup: Backup, count: int) -> None:
    with closing(BackupWriter(backup)) as writer:
        log.extend(writer, count)


def test_multi_chunk_log_files_support_random_access(tmp_path: Path) -> None:
    chance, storage, parts = random.Random(1), DirectoryStorage(tmp_path), []
    piece = chance.randbytes(CHUNK_BYTES).hex().encode() + b"end"
    for first, is_compressed in enumerate((True, False, True), 1):
        part = LogFileEntry(first, 0, "", is_compressed)
        with storage.edit(part.name, is_new=True) as file:
            appender = LogFileAppender(file, part)
            appender.write(piece)
            parts.append(appender.flush())
            file.write(b"not committed")
    assert (tmp_path / parts[0].name).stat().st_size < 0.7 * len(piece)
    whole = 3 * piece
    with closing(JoinedFiles(storage, parts)) as joined:
        for _ in range(50):
            at, size = joined.seek(chance.randrange(len(whole))), chance.randrange(len(piece))
            assert joined.read(size) == whole[at : at + size]
        assert joined.digest == hashlib.sha256(whole).digest()


def test_an_oversized_chunk_is_not_decompressed() -> None:
    zeros = bytes(2 * CHUNK_BYTES)
    part = LogFileEntry(1, len(zeros), hashlib.sha256(zeros).hexdigest(), gzip=True)
    with pytest.raises(LogFileError, match="too large"):
        verify(io.BytesIO(gzip.compress(zeros)), part)


def test_a_chunk_cannot_change_between_two_reads(tmp_path: Path) -> None:
    part = LogFileEntry(1, 4, "", gzip=False)
    (path := tmp_path / part.name).parent.mkdir()
    path.write_bytes(b"real")
    with closing(JoinedFiles(DirectoryStorage(tmp_path), [part])) as joined:
        assert joined.read(4) == b"real"
        joined.close()
        path.write_bytes(b"fake")
        with pytest.raises(LogFileError, match="changed while"):
            joined._load(0)  # as after its eviction from the cache


def test_missing_log_file_is_reported_as_damage(
    log: SignedLog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DirectoryStorage, "part_bytes", 1)
    backup = Backup.create(tmp_path, log.genesis)
    for count in (1, 2):
        extend(log, backup, count)
    backup.require_files()
    first, _ = backup.contents.parts
    (tmp_path / first.name).unlink()
    with pytest.raises(DamagedBackupError, match="--repair"):
        backup.require_files()


def test_waiting_for_a_repair_starts_an_attempt() -> None:
    reports = DamageReports()
    reports.report(1)
    reports.on_new = lambda: reports.finish(1, is_repaired=True)
    assert reports.wait(1)


def test_a_backup_of_format_1_is_continued_in_format_2(log: SignedLog, tmp_path: Path) -> None:
    extend(log, Backup.create(tmp_path, log.genesis), 1)
    manifest, (compressed,) = tmp_path / CONTENTS_FILE, tmp_path.glob("log/*")
    compressed.with_suffix("").write_bytes(gzip.decompress(compressed.read_bytes()))
    compressed.unlink()
    old = json.loads(manifest.read_text()) | {"format": 1}
    del old["parts"][0]["gzip"]
    manifest.write_text(json.dumps(old))
    extend(log, Backup(tmp_path), 1)
    assert json.loads(manifest.read_text()) == old
    moved = compressed.with_suffix("").rename(tmp_path / "moved")
    with pytest.raises(DamagedBackupError):
        BackupWriter(Backup(tmp_path))
    moved.rename(compressed.with_suffix(""))
    for count in (2, 3):
        extend(log, Backup(tmp_path), count)
        assert log.blocks_in(Backup(tmp_path)) == count
    assert json.loads(manifest.read_text())["format"] == 2
    assert [each.suffix for each in sorted(tmp_path.glob("log/*"))] == [".log", ".gz"]


def test_backup_run_keeps_blocks_committed_by_concurrent_run(
    log: SignedLog, tmp_path: Path
) -> None:
    extend(log, Backup.create(tmp_path, log.genesis), 1)
    slow = Backup(tmp_path)
    extend(log, Backup(tmp_path), 3)
    BackupWriter(slow).close()
    assert log.blocks_in(Backup(tmp_path)) == 3


def test_an_interrupted_first_run_can_be_repeated(log: SignedLog, tmp_path: Path) -> None:
    Backup.create(tmp_path, log.genesis)
    (tmp_path / CONTENTS_FILE).rename(tmp_path / "backup.new")
    extend(log, Backup.create(tmp_path, log.genesis), 1)


def test_the_log_cannot_be_swapped_after_it_was_verified(log: SignedLog, tmp_path: Path) -> None:
    backup = Backup.create(tmp_path, log.genesis)
    extend(log, backup, 1)
    assert log.blocks_in(backup) == 1
    (tmp_path / backup.contents.parts[0].name).write_bytes(gzip.compress(log.blocks[1]))
    with pytest.raises(DamagedBackupError, match="changed while"), backup.log() as joined:
        joined.read(CHUNK_BYTES)


@pytest.mark.parametrize(
    "location", ["s3://", "s3:/bucket/x", "s3://bucket//x", "s3://bucket/../x", "gs://bucket/x"]
)
def test_a_mistyped_url_is_not_taken_for_a_directory(location: str) -> None:
    with pytest.raises(InvalidArgument, match="Expected a directory or s3://BUCKET/PREFIX"):
        open_storage(location)
