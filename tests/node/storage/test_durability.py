"""What a node reports as stored survives a power cut, and a failed sync ends the node."""

import asyncio
from contextlib import contextmanager, nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from tests.node.fake_disks import NodeExit
from tests.node.store_tools import OWNER, append, entry, new_store

from tallystick_node.applying.segment_writer import SegmentBuilder
from tallystick_node.consensus import persist
from tallystick_node.consensus.actions import Persist
from tallystick_node.environment import THIS_MACHINE
from tallystick_node.errors import DamagedLogError
from tallystick_node.limits import SMALL_WORK_BYTES
from tallystick_node.storage import HardState, Store, sync_mark
from tallystick_node.storage.sync_mark import SyncMark


@pytest.fixture
def store(tmp_path, disks):
    made = new_store(tmp_path / "db")
    assert not disks.unsynced(tmp_path)
    append(made, [entry(1), entry(2)], commit=1)
    made.sync_mark()
    return made


def seal(store):
    builder = SegmentBuilder(store, segment_entries=1)
    while builder.write_next_batch(1):
        pass


def write_snapshot(store):
    store.record_applied(2)
    store.write_snapshot(2, b"state")


WRITES = {
    "close": (lambda x: x.write([([entry(3)], None)]) or x.close(), lambda x: x.last_index == 3),
    "pin": (lambda x: x.pin_incarnation(2, b"a"), lambda x: x.pin_incarnation(2, b"b") == b"a"),
    "recovery": (lambda x: x.save_recovery(b"signed", ()), lambda x: x.recovery == b"signed"),
    "epoch": (lambda x: x.write_verified_epoch(1, b"row"), lambda x: x.has_signed),
    "repair": (lambda x: x.restore_payloads({1: entry(1).payload}), lambda x: x.payload(1)),
    "segment": (seal, lambda x: x.first_unsealed_index == 2),
    "snapshot": (write_snapshot, lambda x: x.load_snapshot() == (x.commit_index, b"state")),
}


@pytest.mark.parametrize("name", WRITES)
def test_a_finished_write_survives_a_power_cut(store, disks, tmp_path, name):
    write, is_stored = WRITES[name]
    write(store)
    assert not disks.unsynced(tmp_path)
    disks.cut_power()
    assert is_stored(Store.open(tmp_path / "db", OWNER))


@pytest.mark.parametrize("name", WRITES)
def test_a_failed_sync_ends_the_node_and_leaves_the_mark(store, disks, tmp_path, name):
    disks.databases[0].is_broken = True
    with pytest.raises(NodeExit):
        WRITES[name][0](store)
    disks.cut_power()
    assert Store.open(tmp_path / "db", OWNER).last_index == 2


@pytest.mark.parametrize("indexes", [[1], [4], [3, 5]])
def test_a_gap_or_a_rewrite_of_a_committed_entry_ends_the_node(store, indexes):
    with pytest.raises(NodeExit):
        append(store, [*map(entry, indexes)])


@pytest.mark.parametrize("loss", ["vote", "last entry", "committed entry", "term"])
def test_a_store_that_has_lost_a_synced_write_does_not_open(store, disks, tmp_path, loss):
    (disk,) = disks.databases
    before = disk.copy()
    entries = [entry(3, term=0)] if loss == "term" else []
    append(store, entries, commit=3 if loss == "committed entry" else 1, term=2)
    disks.cut_power()
    if loss == "vote":
        disk.put_back(before)
    elif loss == "last entry":
        disk.get_column_family("meta").delete((2).to_bytes(8))
    with pytest.raises(DamagedLogError):
        Store.open(tmp_path / "db", OWNER, for_repair=True)


def test_the_mark_durably_keeps_its_group_and_its_highest_version(tmp_path, disks, monkeypatch):
    new_store(tmp_path).close()
    mark, file = SyncMark.open(tmp_path), tmp_path / "SYNCED"
    mark.advance(7)
    for require, version in (
        (mark.require_segments, b"TSM2"),
        (mark.require_archive, b"TSM3"),
        (mark.require_short_logs, b"TSM4"),
        (mark.require_segments, b"TSM4"),
    ):
        require()
        assert file.read_bytes()[:12] == version + (7).to_bytes(8, "little")
        assert not disks.unsynced(tmp_path)
    file.write_bytes(sync_mark._encode(7, b"TSM5"))
    with pytest.raises(DamagedLogError, match="unknown version"):
        SyncMark.open(tmp_path)
    monkeypatch.setattr("os.pwrite", lambda *_: 1)
    with pytest.raises(OSError, match="short write"):
        mark.advance(8)


def test_a_thread_that_waits_for_the_mark_does_not_lower_its_version(store):
    @contextmanager
    def overtaken():
        mark._lock = nullcontext()
        mark.require_short_logs()
        yield

    mark = store._mark
    mark._lock = overtaken()
    mark.require_segments()
    assert mark.allows_short_logs


@pytest.mark.parametrize(("has_sent", "size"), [(False, 1), (True, 1), (True, SMALL_WORK_BYTES)])
async def test_writes_are_reported_once_synced_and_only_blocks_wait_for_room(
    store, disks, tmp_path, monkeypatch, has_sent, size
):
    async def put(*writes):
        for each in writes:
            persister.put(each, has_sent=has_sent)
        for _ in range(30):
            await asyncio.sleep(0)

    def report(number):
        disks.cut_power()
        found = Store.open(tmp_path / "db", OWNER).recovered
        reports.append((number, found.hard_state.vote, found.last_index))

    for name in "MARK_SYNC_S", "DISK_CHECK_S":
        monkeypatch.setattr(persist, name, 0)
    worker = SimpleNamespace(
        put=lambda job, **_: asyncio.get_running_loop().call_soon(job),
        post_callback=lambda callback, *arguments: callback(*arguments),
    )
    environment, reports = SimpleNamespace(monotonic_s=lambda: 5, worker=lambda _: worker), []
    asyncio.get_running_loop().set_exception_handler(lambda _, error: reports.append(error))
    persister = persist.Persister(store, Mock(), report, environment)
    store.disk_space.has_room = lambda _: False
    await put(Persist(1, (), HardState(2, 3, 1)))
    await put(*(Persist(x, (entry(x + 1, size=size + 1),), None) for x in (2, 3)))
    assert reports == [(1, 3, 2)]
    store.disk_space.has_room = lambda _: True
    await put()
    assert (reports[1:], disks.unsynced(tmp_path)) == ([(3, 3, 4)], set())
    assert persister.pending_fsync_ns == 0


async def test_a_hanging_or_slow_sync_is_measured_so_that_another_node_can_lead(store):
    def sync():
        clock.return_value += 3
        assert persister.pending_fsync_ns == 3 * 10**9

    clock, store.sync = Mock(return_value=100), sync
    persister = persist.Persister(store, Mock(), Mock(), Mock(monotonic_s=clock))
    for index in 3, 4:
        persister.put(Persist(index, (entry(index),), None))
        persister._write_group()
    assert persister.median_fsync_ns == 3 * 10**9


async def test_stopping_finishes_the_queued_writes(store):
    reports = []
    persister = persist.Persister(store, Mock(), reports.append, THIS_MACHINE)
    persister.put(Persist(1, (entry(3, size=SMALL_WORK_BYTES + 1),), None))
    await persister.stop()
    assert reports == [1]


@pytest.mark.parametrize("terms", [(3, 0, 0), (2, 3, 0), (2, 0, 3)])
def test_a_group_keeps_its_last_vote_and_its_last_entries(store, disks, tmp_path, terms):
    entries = [entry(3), entry(4), entry(5)], [entry(4, term=2)], []
    states = [HardState(term, term + 4, 2) if term else None for term in terms]
    store.write([*zip(entries, states, strict=True)])
    store.sync()
    disks.cut_power()
    found = Store.open(tmp_path / "db", OWNER)
    assert (found.recovered.hard_state, found.last_index) == (HardState(3, 7, 2), 4)
    assert found.entries(2, 9) == [entry(2), entry(3), entry(4, term=2)]


def test_a_recovery_unpins_exactly_the_lost_peers(store):
    for peer in 2, 3, 4:
        store.pin_incarnation(peer, b"old")
    store.save_recovery(b"signed", (2, 4))
    assert [store.pin_incarnation(x, b"new") for x in (2, 3, 4)] == [b"new", b"old", b"new"]
