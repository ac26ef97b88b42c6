"""Nodes with the same log stagger their large writes, and store the same data."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tallystick_core import Kernel
from tests.core import ledger_world as world
from tests.node.store_tools import Owner, entry

from tallystick_node.applying.apply import apply_entry
from tallystick_node.applying.history_index import HistoryIndex
from tallystick_node.applying.snapshot_writer import SnapshotWriter
from tallystick_node.environment import Environment
from tallystick_node.storage import Store, database

pytestmark = pytest.mark.thorough

NODES = (1, 2, 3)
GENESIS = world.GENESIS.encode()


class AtOnce:
    """A worker that runs each job immediately."""

    def __init__(self, *_: object, **__: object) -> None:
        self.stop = None

    def put(self, work: Callable[..., object], *what: Any) -> None:
        work(*what)


class OneThread(Environment):
    worker = AtOnce  # type: ignore[assignment]


def store_of(directory: Path, raft_id: int) -> Store:
    Store.create(directory / str(raft_id), Owner(raft_id=raft_id))
    return Store.open(directory / str(raft_id), Owner(raft_id=raft_id))


def test_history_and_snapshot_writes_are_staggered_across_nodes(tmp_path: Path) -> None:
    chunks, checkpoints, stored = [], [], []
    for raft_id in NODES:
        store, kernel = store_of(tmp_path, raft_id), Kernel(GENESIS)
        history = HistoryIndex(kernel, store, chunk_records=6, environment=OneThread())
        saver = SnapshotWriter(kernel, store, history, 1 << 40, OneThread())
        covered = []
        for index in range(1, 18):
            status = kernel.status()
            block = world.build(
                world.tick(f"tick {index}"),
                timestamp_ns=status.min_next_timestamp_ns,
                first_sequence=status.next_sequence,
            )
            apply_entry(kernel, store, index, block)
            history.on_applied(status.next_sequence + 1)
            covered.append(index - history.unwritten_records)
        chunks.append([covered.index(end) + 1 for end in (6, 12)])
        stored.append(store.read_catalogue())
        saver.on_applied(17, (1 << 40) // 2)
        checkpoints.append(store.load_snapshot() is not None)
        store.close()
    assert chunks == [[6, 12], [8, 14], [10, 16]]
    assert checkpoints == [False, False, True]
    assert stored[0] == stored[1] == stored[2]


def test_log_flushes_are_staggered_across_nodes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "LOG_WRITE_BUFFER_BYTES", 640_000)
    monkeypatch.setattr(database, "LOG_WRITE_BUFFER_STEP_BYTES", 100_000)
    flushed = []
    for raft_id in NODES:
        store = store_of(tmp_path, raft_id)
        count = size = last = 0
        while size >= last:
            count += 1
            store.write([([entry(count, size=10_000)], None)])
            name = "rocksdb.cur-size-active-mem-table"
            last, size = size, store._database.log.property_int_value(name) or 0
        flushed.append(count)
        store.close()
    assert flushed[0] > flushed[1] + 5 > flushed[2] + 10
