"""Only blocks known to be small are written and applied on the event loop."""

import asyncio
import os
import time
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from tallystick_core import Kernel, is_light
from tests.core import ledger_world as world
from tests.node.applying.workers import noting
from tests.node.store_tools import entry, new_store

from tallystick_ledger.encoding import envelope
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.records import Kind
from tallystick_node.applying import apply
from tallystick_node.applying.apply import Applier
from tallystick_node.applying.history_index import HistoryIndex
from tallystick_node.consensus import persist
from tallystick_node.consensus.actions import CommittedEntry, Persist
from tallystick_node.consensus.persist import Persister
from tallystick_node.environment import THIS_MACHINE, Worker
from tallystick_node.limits import (
    CACHED_WAL_BYTES,
    GATHERED_BLOCKS,
    LONG_SYNC_S,
    SHORT_SYNC_S,
    SMALL_WORK_BYTES,
)
from tallystick_node.metrics import NodeMetrics
from tallystick_node.storage import Store
from tallystick_node.writing.verify import Verifier

pytestmark = pytest.mark.thorough


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    made = new_store(tmp_path)
    yield made
    made.close()


def let_finish(worker: Worker) -> None:
    """Blocks the event loop until the worker is idle."""
    until_s = time.monotonic() + 10
    while worker._put_count != worker._done_count:
        assert time.monotonic() < until_s
        time.sleep(0.001)


async def test_inline_job_callback_runs_immediately_but_after_pending_ones() -> None:
    worker, heard = Worker("test"), list[str]()

    def put_more() -> None:
        worker.put(worker.post_callback, heard.append, "fourth", is_small=True)
        heard.append("second")

    def tell_two() -> None:
        worker.post_callback(put_more)
        worker.post_callback(heard.append, "third")

    worker.put(worker.post_callback, heard.append, "first")
    let_finish(worker)
    assert not heard
    worker.put(tell_two, is_small=True)
    assert heard == ["first", "second", "third", "fourth"]
    await worker.stop()
    assert len(heard) == 4


class Writer:
    """A persister and the results that it reports."""

    def __init__(self, store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
        self.on_loop: list[bool] = []
        self.durable: asyncio.Queue[tuple[int, int]] = asyncio.Queue()
        monkeypatch.setattr(store, "sync", noting(self.on_loop, store.sync))
        self.persist = Persister(
            store,
            NodeMetrics(),
            lambda number: self.durable.put_nowait((number, store.sync_count)),
            THIS_MACHINE,
        )
        self.persist._syncs_s.extend([SHORT_SYNC_S / 2] * 5)

    async def write(self, index: int, size: int = 100) -> bool:
        """Writes an entry; returns whether the event loop's thread did it."""
        self.persist.put(Persist(index, (entry(index, size=size),), None), has_sent=True)
        assert True not in self.on_loop, "what was sent before has to leave first"
        assert await asyncio.wait_for(self.durable.get(), 10) == (index, index)  # after the sync
        return self.on_loop.pop()


async def test_small_write_runs_on_event_loop_when_eligible(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = Writer(store, monkeypatch)
    assert await writer.write(1)
    assert not await writer.write(2, SMALL_WORK_BYTES + 1)
    writer.persist._syncs_s.extend([SHORT_SYNC_S / 2] * 5)
    monkeypatch.setattr(store, "is_flushing", lambda: True)
    assert not await writer.write(3)
    monkeypatch.undo()
    await writer.persist.stop()


@pytest.mark.parametrize(
    ("syncs_s", "on_loop"),
    [([SHORT_SYNC_S * 2] * 2, True), ([SHORT_SYNC_S * 2] * 3, False), ([LONG_SYNC_S], False)],
    ids=["few are slower", "most are slower", "one is long"],
)
async def test_slow_syncs_move_later_writes_to_worker(
    store: Store, monkeypatch: pytest.MonkeyPatch, syncs_s: list[float], on_loop: bool
) -> None:
    writer = Writer(store, monkeypatch)
    writer.persist._syncs_s.extend(syncs_s)
    assert await writer.write(1) == on_loop
    monkeypatch.undo()
    await writer.persist.stop()


async def test_write_deferred_by_full_disk_runs_on_worker(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = Writer(store, monkeypatch)
    with monkeypatch.context() as full:
        full.setattr(store.disk_space, "has_room", lambda _: False)
        writer.persist.put(Persist(1, (entry(1, size=SMALL_WORK_BYTES + 1),), None))
        let_finish(writer.persist._worker)
    writer.persist.put(Persist(2, (entry(2),), None))
    assert await asyncio.wait_for(writer.durable.get(), 10) == (2, 1)  # one sync for both
    assert writer.on_loop == [False]
    monkeypatch.undo()
    await writer.persist.stop()


async def test_durability_callback_never_fires_before_write_call_returns(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = Writer(store, monkeypatch)
    # the large one was just dequeued
    monkeypatch.setattr(writer.persist, "_is_small", lambda: True)
    writer.persist.put(Persist(1, (entry(1, size=SMALL_WORK_BYTES + 1),), None), has_sent=True)
    assert writer.durable.empty()
    monkeypatch.undo()
    await writer.persist.stop()
    assert writer.durable.get_nowait() == (1, 1)


class Applying:
    """An applier, small blocks for it, and the indexes that it reports."""

    def __init__(self, store: Store, monkeypatch: pytest.MonkeyPatch, count: int) -> None:
        kernel = Kernel(world.GENESIS.encode())
        self.heard: asyncio.Queue[int] = asyncio.Queue()
        self.applier = Applier(
            kernel=kernel,
            store=store,
            history=HistoryIndex(kernel, store),
            applied_index=0,
            on_applied=lambda index, *_: self.heard.put_nowait(index),
            metrics=NodeMetrics().write_path,
            checkpoint_every_bytes=1 << 40,
            threads=1,
            environment=THIS_MACHINE,
        )
        self.on_loop: list[bool] = []
        monkeypatch.setattr(store, "write_applied", noting(self.on_loop, store.write_applied))
        status = kernel.status()
        self.entries = [
            CommittedEntry(
                number + 1,
                1,
                world.build(
                    world.tick(f"tick {number}"),
                    timestamp_ns=status.min_next_timestamp_ns + number * 1_000,
                    first_sequence=status.next_sequence + number,
                ),
            )
            for number in range(count)
        ]
        self.heavy: set[bytes] = set()
        monkeypatch.setattr(apply, "is_light", lambda block: block not in self.heavy)

    async def hear(self, first: int, last: int) -> None:
        """Waits until these indexes are applied, in order."""
        for index in range(first, last + 1):
            assert await asyncio.wait_for(self.heard.get(), 10) == index


async def test_blocks_apply_in_order_across_loop_and_worker(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    applying = Applying(store, monkeypatch, 41)
    applying.heavy = {entry.payload for entry in applying.entries[3:40:7]}
    for number, committed in enumerate(applying.entries[:40]):
        applying.applier.put([committed])
        if number % 5 == 4:
            await asyncio.sleep(0.001)
    await applying.hear(1, 40)
    let_finish(applying.applier._worker)
    applying.applier.put(applying.entries[40:])
    await applying.hear(41, 41)
    await applying.applier.stop()
    assert applying.on_loop.count(False) >= len(applying.heavy)
    assert applying.on_loop[-1]


async def test_small_block_apply_is_deferred_unless_no_output_is_pending(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    applying = Applying(store, monkeypatch, 3)
    applier = applying.applier
    applier.put(applying.entries[:1])
    assert applier.applied_index == 0
    await applying.hear(1, 1)
    applier.may_apply_now = lambda: True
    applier.put(applying.entries[1:2])
    assert applying.heard.get_nowait() == 2
    applying.heavy = {applying.entries[2].payload}
    applier.put(applying.entries[2:])
    await applier.stop()
    assert applying.on_loop == [True, True, False]


async def test_burst_of_small_blocks_is_applied_on_worker(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    applying = Applying(store, monkeypatch, 50)
    applying.applier.put(applying.entries)
    await applying.hear(1, 50)
    await applying.applier.stop()
    assert applying.on_loop.count(True) <= 1  # the last one, if the worker was quick


async def test_expensive_block_is_not_applied_on_event_loop(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    applying = Applying(store, monkeypatch, 2)
    applying.heavy = {applying.entries[1].payload}
    applying.applier.put(applying.entries)
    let_finish(applying.applier._worker)  # it applies the first before the loop can
    await applying.hear(1, 2)
    await applying.applier.stop()
    assert applying.on_loop == [False, False]


async def test_blocks_without_waiters_are_applied_in_batches(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(apply, "GATHER_S", 60.0)
    applying = Applying(store, monkeypatch, GATHERED_BLOCKS + 7)
    applier, entries = applying.applier, iter(applying.entries)
    applier.is_awaited = lambda: False

    async def gather(count: int) -> None:
        before = applier.applied_index
        for _ in range(count):
            applier.put([next(entries)])
            await asyncio.sleep(0.001)
        assert applier.applied_index == before

    await gather(GATHERED_BLOCKS - 1)
    applier.put([next(entries)])  # reaches the batch limit
    await applying.hear(1, GATHERED_BLOCKS)
    assert all(applying.on_loop)
    await gather(2)
    applier.flush_batch()
    await applying.hear(GATHERED_BLOCKS + 1, GATHERED_BLOCKS + 2)
    await gather(1)
    with monkeypatch.context() as leading:
        leading.setattr(applier, "is_awaited", lambda: True)
        applier.put([next(entries)])
    await applying.hear(GATHERED_BLOCKS + 3, GATHERED_BLOCKS + 4)
    with monkeypatch.context() as soon:
        soon.setattr(apply, "GATHER_S", 0.01)
        applier.put([next(entries)])
    await applying.hear(GATHERED_BLOCKS + 5, GATHERED_BLOCKS + 5)
    await gather(2)
    await applier.stop()
    assert applier.applied_index == len(applying.entries)


async def test_synced_wal_is_dropped_from_page_cache(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    told: asyncio.Queue[tuple[str, int]] = asyncio.Queue()
    advise, loop = os.posix_fadvise, asyncio.get_running_loop()

    def note(descriptor: int, start: int, size: int, advice: int) -> None:
        advise(descriptor, start, size, advice)
        name = Path(f"/proc/self/fd/{descriptor}").readlink().name
        loop.call_soon_threadsafe(told.put_nowait, (name, size))

    monkeypatch.setattr(os, "posix_fadvise", note)
    monkeypatch.setattr(persist, "MARK_SYNC_S", 0.01)
    writer = Writer(store, monkeypatch)
    await writer.write(1, CACHED_WAL_BYTES)
    name, size = await asyncio.wait_for(told.get(), 10)
    assert CACHED_WAL_BYTES // 2 < size < (tmp_path / "rocks" / name).stat().st_size - 4096
    await writer.write(2, SMALL_WORK_BYTES + 1)
    await asyncio.sleep(0.05)
    await writer.persist.stop()
    assert told.empty(), "little is not worth looking for the files"
    assert store.payload(1) == entry(1, size=CACHED_WAL_BYTES).payload


@pytest.mark.parametrize(
    ("kind", "light"),
    [
        *((kind, True) for kind in (Kind.TRANSFER, Kind.RESERVE, Kind.CAPTURE, Kind.RELEASE)),
        *((kind, False) for kind in (Kind.VOUCHER, Kind.REFUND, Kind.REPRICE, Kind.FAIL)),
    ],
)
def test_block_is_light_only_if_size_bounds_its_cost(kind: Kind, light: bool) -> None:
    records = [world.Tick().encode(b"nonce" * 3 + b"!"), kind.to_bytes(2, "little") + bytes(126)]
    until = TimestampNs(world.NOW_NS + world.SECOND_NS)
    ident = world.envelope_id("mixed", world.NOW_NS)
    signed = envelope.seal(world.NODE, world.LEDGER_ID, ident, until, b"".join(records))
    assert is_light(world.build(signed)) is light


@pytest.mark.parametrize(("registers_keys", "threads"), [(False, 4), (True, 2)])
async def test_fast_path_verification_uses_more_threads(registers_keys: bool, threads: int) -> None:
    admission = Mock(**{"registers_keys.return_value": registers_keys, "verify.return_value": 1})
    kernel = Mock(**{"admit.return_value": admission})
    verifier = Verifier(kernel, threads=2, entropy=bytes, fast_path_threads=4)
    await verifier.check_fast_path([b"message"], 0)
    verifier.close()
    admission.verify.assert_called_once_with(bytes(32), threads)


async def test_write_quota_is_charged_before_a_block_can_evict_its_signer(store, monkeypatch):
    applying, charged = Applying(store, monkeypatch, 1), []
    applier = applying.applier
    before = applier.kernel.status().next_sequence
    monkeypatch.setattr(apply, "_CHARGED_NS", 2**64)
    applier.count_quota = lambda _: charged.append(applier.kernel.status().next_sequence)
    applier.put(applying.entries)
    await applier.stop()
    assert charged == [before]
