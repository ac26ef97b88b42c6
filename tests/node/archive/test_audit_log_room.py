"""On a full disk, reads by AUDIT keys are served and logged only while a step of deletion fits."""

import os
from contextlib import suppress
from types import SimpleNamespace

import pytest

from tallystick_node.errors import AuditLogError
from tallystick_node.reading.audit_log import AuditLog
from tallystick_node.storage import disk_space
from tallystick_node.storage.audit_log import AuditLogQuery, AuditRead

MIB, GIB = 1 << 20, 1 << 30
QUARTER_MARGIN = GIB // 4


@pytest.fixture
def full_disk(tmp_path, monkeypatch):
    """Returns a function that sets 3 GiB aside on a disk of 500 GiB, and then fills that disk."""

    def set_free(size_bytes):
        def statvfs(_):
            free = size_bytes - disk_space.total_bytes(tmp_path.iterdir())
            return SimpleNamespace(f_blocks=500 * GIB, f_frsize=1, f_bavail=free)

        monkeypatch.setattr(disk_space, "os", SimpleNamespace(**vars(os) | {"statvfs": statvfs}))

    def fill(free_bytes, step_file_bytes):
        space = disk_space.DiskSpace(tmp_path, lambda: 0)
        set_free(100 * GIB)
        space.measure()
        space.set_aside_for_deletion(3 * GIB, step_file_bytes)
        set_free(free_bytes)
        space.measure()
        return space

    return fill


@pytest.mark.parametrize(
    ("free", "step_files", "is_logged"),
    [
        (3 * GIB, GIB, True),  # another program has taken the whole margin
        (GIB + QUARTER_MARGIN + 4 * MIB, GIB, True),
        (GIB + QUARTER_MARGIN + 4 * MIB - 1, GIB, False),
        (3 * GIB + GIB // 2, 9 * GIB, True),  # no more than the room is ever kept free
        (QUARTER_MARGIN, -GIB, False),  # the step's files are downloaded
    ],
)
def test_the_log_may_use_the_room_that_a_step_does_not_need(full_disk, free, step_files, is_logged):
    space = full_disk(free, step_files)
    assert space.has_room_for_audit_log(0) == space.step_fits == is_logged


@pytest.mark.parametrize(("id_count", "reads_a_write"), [(256, 10_000), (130, 10_000), (256, 100)])
async def test_a_step_still_fits_after_a_flood(tmp_path, full_disk, id_count, reads_a_write):
    space = full_disk(GIB + QUARTER_MARGIN + 10 * MIB, GIB)
    audit_log = AuditLog(tmp_path / "reads.sqlite", space.has_room_for_audit_log)
    read, served = AuditRead(1, bytes(32), "GetAccounts", "", bytes(16 * id_count), False, True), 0
    for _ in range(50):
        with suppress(AuditLogError):
            for _ in range(reads_a_write):
                audit_log.append(read)
                served += 1
        newest = (await audit_log.page(AuditLogQuery(limit=1))).reads[0]  # which writes the queue
        space.measure()
        assert (disk_space.missing_bytes(tmp_path, GIB), newest.number) == (0, served)
    await audit_log.stop()
    assert served > 500
