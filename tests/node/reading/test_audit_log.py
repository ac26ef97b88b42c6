"""The audit log of reads by AUDIT keys: searching, dropping entries, and a full disk."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from tallystick_ledger.ids import PublicKey
from tallystick_node.errors import AuditLogError
from tallystick_node.reading import audit_log as read_trail
from tallystick_node.reading.audit_log import AuditLog
from tallystick_node.storage.audit_log import AuditLogFile, AuditLogQuery, AuditRead

KEY, OTHER_KEY = PublicKey(b"K" * 32), PublicKey(b"O" * 32)
ALICE, BOB = b"A" * 16, b"B" * 16


def read(at_ns: int, *concerned: bytes, key: PublicKey = KEY, more: bool = False) -> AuditRead:
    return AuditRead(at_ns, key, "GetAccounts", "ids=…", b"".join(concerned), more, True)


def times(file: AuditLogFile, wanted: AuditLogQuery) -> list[int]:
    return [each.at_ns for each in file.page(wanted).reads]


def test_audit_log_filters_by_subject_key_and_time(tmp_path: Path) -> None:
    path = tmp_path / "reads.sqlite"
    file = AuditLogFile(path, 5)
    file.append([read(10, ALICE), read(20, BOB, ALICE), read(30, BOB), read(40, BOB, more=True)])
    file.append([read(50, ALICE, key=OTHER_KEY)])
    file.close()
    file = AuditLogFile(path, 99)  # as after a restart
    assert times(file, AuditLogQuery()) == [50, 40, 30, 20, 10]
    assert times(file, AuditLogQuery(about=ALICE)) == [50, 40, 20, 10]  # 40 may have been about her
    assert times(file, AuditLogQuery(about=ALICE, key=KEY, oldest_first=True)) == [10, 20, 40]
    assert times(file, AuditLogQuery(since_ns=20, until_ns=40)) == [30, 20]
    newest = file.page(AuditLogQuery(limit=2))
    assert times(file, AuditLogQuery(behind=newest.reads[-1].number)) == [30, 20, 10]
    assert times(file, AuditLogQuery(behind=2, oldest_first=True)) == [30, 40, 50]
    assert newest.complete_since_ns == 5
    assert newest.reads[1].concerned == BOB
    assert path.stat().st_mode & 0o077 == 0


def test_audit_log_prunes_oldest_entries_and_reports_cutoff(tmp_path: Path) -> None:
    file = AuditLogFile(tmp_path / "reads.sqlite", 0, max_bytes=200_000)
    for start in range(0, 5_000, 100):
        file.append([read(start + each, ALICE) for each in range(100)])
    page = file.page(AuditLogQuery(oldest_first=True, limit=10_000))
    kept = [each.at_ns for each in page.reads]
    assert kept == [*range(kept[0], 5_000)]
    assert 500 < len(kept) < 4_000
    assert page.complete_since_ns == kept[0]
    file.close()
    assert (tmp_path / "reads.sqlite").stat().st_size < 300_000


class Disk:
    """A fake disk that reports whether it has free space."""

    has_room = True

    def __call__(self, _size_bytes: int) -> bool:
        return self.has_room


@pytest_asyncio.fixture
async def trail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[AuditLog]:
    monkeypatch.setattr(read_trail, "TRAIL_INTERVAL_S", 0.01)
    made = AuditLog(tmp_path / "reads.sqlite", Disk())
    yield made
    await made.stop()


async def test_page_includes_all_previously_recorded_reads(trail: AuditLog) -> None:
    for at_ns in range(50):
        trail.append(read(at_ns))
        assert len((await trail.page(AuditLogQuery())).reads) == at_ns + 1


@pytest.mark.parametrize("oldest_first", [False, True])
async def test_the_largest_page_token_does_not_stop_the_node(trail, oldest_first):
    trail.append(read(1))
    page = await trail.page(AuditLogQuery(behind=2**64 - 1, oldest_first=oldest_first))
    assert len(page.reads) == (0 if oldest_first else 1)


async def test_queued_entries_are_flushed_on_shutdown(tmp_path: Path) -> None:
    trail = AuditLog(tmp_path / "reads.sqlite", Disk())
    for at_ns in range(50):
        trail.append(read(at_ns))
    await trail.stop()
    assert len(times(AuditLogFile(tmp_path / "reads.sqlite", 0), AuditLogQuery())) == 50


async def test_recording_fails_when_disk_is_full(tmp_path: Path) -> None:
    disk = Disk()
    trail = AuditLog(tmp_path / "reads.sqlite", disk)
    disk.has_room = False
    with pytest.raises(AuditLogError, match="its disk is full; try another node"):
        trail.append(read(1))
    disk.has_room = True
    trail.append(read(2))
    await trail.stop()


async def test_failed_entries_are_written_after_disk_recovers(
    trail: AuditLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise sqlite3.OperationalError("database or disk is full")

    with monkeypatch.context() as broken:
        broken.setattr(AuditLogFile, "append", fail)
        trail.append(read(1))
        await trail.page(AuditLogQuery())
        with pytest.raises(AuditLogError, match="disk is full"):
            trail.append(read(2))
    while True:
        try:
            trail.append(read(3))
            break
        except AuditLogError:
            await asyncio.sleep(0.01)
    found = await trail.page(AuditLogQuery(oldest_first=True))
    assert [each.at_ns for each in found.reads] == [1, 3]


async def test_a_damaged_file_is_set_aside(tmp_path: Path) -> None:
    path = tmp_path / "reads.sqlite"
    path.write_bytes(b"no database" * 1_000)
    trail = AuditLog(path, Disk())
    assert (await trail.page(AuditLogQuery())).complete_since_ns > 0
    trail.append(read(1))
    await trail.stop()
    assert times(AuditLogFile(path, 0), AuditLogQuery()) == [1]
    assert (tmp_path / "reads.sqlite.damaged").read_bytes().startswith(b"no database")
