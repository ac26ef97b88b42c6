"""As its disk fills, a node rejects new work while it still has space for everything else."""

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs
from tests.node.store_tools import OWNER, append, entry, new_store

from tallystick_node.consensus.actions import Persist
from tallystick_node.consensus.persist import Persister
from tallystick_node.environment import THIS_MACHINE
from tallystick_node.metrics import NodeMetrics
from tallystick_node.storage import HardState, Store, disk_space
from tallystick_node.storage.disk_monitor import DiskMonitor
from tallystick_node.storage.disk_space import RESERVE_FILE, UsageLevel

pytestmark = pytest.mark.thorough

GIB = 1 << 30
SIZE = 500 * GIB


class Disk:
    """A fake 500 GiB disk."""

    def __init__(self) -> None:
        self.free = 100 * GIB
        self.free_now = lambda: self.free

    def statvfs(self, _path: Path) -> SimpleNamespace:
        free = self.free_now() // 4096
        return SimpleNamespace(f_blocks=SIZE // 4096, f_frsize=4096, f_bavail=free)


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    disk = Disk()
    monkeypatch.setattr(disk_space, "os", SimpleNamespace(**vars(os) | {"statvfs": disk.statvfs}))
    return disk


async def test_filling_disk_warns_rejects_reports_and_recovers(tmp_path: Path, disk: Disk) -> None:
    store = new_store(tmp_path)
    can_append = []
    watch = DiskMonitor(store, NodeMetrics(), can_append.append)
    with capture_logs() as logs:
        for free, is_full in ((100, False), (2.5, False), (0.9, True), (0.9, True), (2.5, False)):
            disk.free = int(free * GIB)
            await watch.check_space()
            assert watch.is_full == is_full, free
    assert [log["event"] for log in logs] == [
        "the disk is getting full",
        "the disk is full: the node rejects new writes",
        "the disk has room again: the node accepts writes",
    ]
    assert can_append == [True, True]
    disk.free = GIB // 8
    with capture_logs() as logs:
        await watch.check_space()
    assert logs[0]["event"] == "the disk has no room: the node falls behind its leader"
    assert can_append == [True, True, False]
    store.close()


async def test_unflushed_data_counts_toward_required_disk_space(tmp_path: Path, disk: Disk) -> None:
    store = new_store(tmp_path)
    store.write([([entry(index, size=1 << 20) for index in range(1, 21)], None)])
    assert store.unwritten_bytes() > 20 << 20
    disk.free = GIB + (10 << 20)
    assert store.disk_space.measure() is UsageLevel.FULL
    store.flush_memtables()
    assert store.disk_space.measure() is UsageLevel.LOW
    store.close()


async def test_reserved_space_allows_flush_when_disk_fills_externally(
    tmp_path: Path, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Flushing the data in memory needs the reserved space."""
    store = new_store(tmp_path)
    watch = DiskMonitor(store, NodeMetrics(), lambda _: None)
    store.write([([entry(index, size=1 << 20) for index in range(1, 21)], None)])
    await watch.check_space()
    reserve = tmp_path / RESERVE_FILE
    kept = reserve.stat().st_size
    assert kept > store.unwritten_bytes()
    written_out_with: list[int] = []
    monkeypatch.setattr(store, "flush_memtables", lambda: written_out_with.append(disk.free_now()))
    disk.free = 50 << 20  # the program is still writing and would take the reserve
    await watch.check_space()
    disk.free = 0
    await watch.check_space()
    assert reserve.exists()
    disk.free_now = lambda: 0 if reserve.exists() else kept
    await watch.check_space()
    assert written_out_with == [kept], "without room a write would end the node"
    assert watch.is_full
    disk.free_now = lambda: 0
    await watch.check_space()
    await watch.check_space()
    assert written_out_with == [kept]
    monkeypatch.undo()
    store.close()


async def test_full_disk_defers_blocks_but_persists_votes(tmp_path: Path, disk: Disk) -> None:
    store = new_store(tmp_path)
    durable: asyncio.Queue[int] = asyncio.Queue()
    persist = Persister(store, NodeMetrics(), durable.put_nowait, THIS_MACHINE)
    disk.free = GIB // 8
    store.disk_space.measure()
    persist.put(Persist(1, (), HardState(2, 3, 0)))
    assert await asyncio.wait_for(durable.get(), 10) == 1
    persist.put(Persist(2, (entry(1),), None))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(durable.get(), 0.2)
    disk.free = GIB
    assert await asyncio.wait_for(durable.get(), 10) == 2
    disk.free = GIB // 8
    persist.put(Persist(3, (entry(2),), None))
    await asyncio.wait_for(persist.stop(), 10)
    assert store.last_index == 1
    store.close()


def test_reserve_file_is_freed_for_startup_on_full_disk(tmp_path: Path, disk: Disk) -> None:
    store = new_store(tmp_path)
    append(store, [entry(1)])
    store.disk_space.measure()
    store.disk_space.grow_reserve()
    reserve = tmp_path / RESERVE_FILE
    assert reserve.stat().st_blocks * 512 >= 8 << 20
    store.close()
    Store.open(tmp_path, OWNER).close()
    assert reserve.exists()
    disk.free = 0
    store = Store.open(tmp_path, OWNER)
    assert not reserve.exists()
    store.disk_space.measure()
    store.disk_space.grow_reserve()
    assert not reserve.exists()
    store.write_snapshot(1, b"state")
    assert store.load_snapshot() is None
    store.close()


def test_payments_stop_while_a_step_of_deletion_still_fits(tmp_path: Path, disk: Disk) -> None:
    space = disk_space.DiskSpace(tmp_path, lambda: 0)
    space.measure()
    space.set_aside_for_deletion(3 * GIB, GIB)
    for free, level in ((6, "AMPLE"), (5.5, "LOW"), (3.5, "FULL"), (3.125, "OUT")):
        disk.free = int(free * GIB)
        space.set_aside_for_deletion(3 * GIB, GIB)
        assert (space.measure().name, space.deletion_bytes) == (level, 3 * GIB)
    assert disk_space.missing_bytes(tmp_path, 2 * GIB) == 0
    assert disk_space.missing_bytes(tmp_path, 3 * GIB) == GIB // 8


def test_a_disk_that_is_already_full_can_still_store_a_change_of_members(
    tmp_path: Path, disk: Disk
) -> None:
    disk.free = GIB - 4096
    space = disk_space.DiskSpace(tmp_path, lambda: 0)
    space.measure()
    space.set_aside_for_deletion(3 * GIB, GIB)
    assert space.measure() is UsageLevel.FULL
    assert space.has_room(GIB // 8 + space.deletion_bytes)
