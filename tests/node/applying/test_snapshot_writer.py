"""Snapshots are written while blocks are applied, and hold the state at their own index."""

import asyncio
import threading
import weakref
from pathlib import Path
from types import SimpleNamespace

import pytest
from tallystick_core import Checkpoint, Kernel
from tests.core import ledger_world as world
from tests.node.archive_tools import days_of_log
from tests.node.store_tools import append, new_store, reopen

from tallystick_node.applying.apply import apply_entry
from tallystick_node.applying.history_index import HistoryIndex
from tallystick_node.applying.replay import rebuild_state
from tallystick_node.applying.snapshot_writer import SnapshotWriter
from tallystick_node.environment import THIS_MACHINE
from tallystick_node.storage import LogEntry, Store

GENESIS = world.GENESIS.encode()
NEVER_BYTES = 1 << 60


class Node:
    """A kernel that applies ticks, and its snapshot writer."""

    def __init__(self, directory: Path, checkpoint_every_bytes: int) -> None:
        self.store = new_store(directory)
        self.kernel = Kernel(GENESIS)
        self.checkpoint_every_bytes = checkpoint_every_bytes
        self.index = 0
        self.start()

    def start(self) -> None:
        self.history = HistoryIndex(self.kernel, self.store)
        self.saver = SnapshotWriter(
            self.kernel, self.store, self.history, self.checkpoint_every_bytes, THIS_MACHINE
        )

    def tick(self, log_bytes: int) -> bytes:
        """Applies one block and returns the resulting state digest."""
        self.index += 1
        status = self.kernel.status()
        block = world.build(
            world.tick(f"tick {self.index}"),
            timestamp_ns=status.min_next_timestamp_ns,
            first_sequence=status.next_sequence,
        )
        assert apply_entry(self.kernel, self.store, self.index, block) is not None
        digest = self.kernel.state_digest()
        self.saver.on_applied(self.index, log_bytes)
        return digest

    def stop(self) -> None:
        asyncio.run(self.saver.stop(self.index))


def saved(store: Store) -> tuple[int, bytes]:
    """Returns the index and digest of the newest snapshot."""
    found = store.load_snapshot()
    assert found is not None
    return found[0], Kernel.restore(GENESIS, found[1]).state_digest()


def test_blocks_are_applied_during_snapshot_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(tmp_path, checkpoint_every_bytes=100)
    may_write, write = threading.Event(), node.store.write_snapshot

    def write_later(index: int, state: bytes | Checkpoint) -> None:
        may_write.wait()
        write(index, state)

    monkeypatch.setattr(node.store, "write_snapshot", write_later)
    node.tick(99)
    digest = node.tick(1)
    for _ in range(5):
        assert node.tick(1) != digest
    assert node.store.load_snapshot() is None
    may_write.set()
    node.stop()
    assert saved(node.store) == (2, digest)
    node.store.close()


def test_shutdown_writes_snapshot_only_if_replay_would_be_slow(tmp_path: Path) -> None:
    node = Node(tmp_path, NEVER_BYTES)
    digest = node.tick(100)
    node.stop()
    assert saved(node.store) == (1, digest)
    node.start()
    node.tick(100)  # less than the state's size
    node.stop()
    assert saved(node.store) == (1, digest)
    node.start()
    digest = node.tick(1 << 20)
    node.stop()
    assert saved(node.store) == (3, digest)
    node.store.close()


def test_a_snapshot_that_is_not_written_is_freed_at_once(tmp_path: Path) -> None:
    """It would grow to a second copy of the state, because it keeps each row that changes."""
    node, is_freed = Node(tmp_path, checkpoint_every_bytes=0), threading.Event()

    class Snapshot:
        def __init__(self):
            weakref.finalize(self, is_freed.set)

    node.saver._kernel = SimpleNamespace(snapshot=Snapshot)
    node.tick(0)
    assert is_freed.wait(20)
    node.stop()
    node.store.close()


def test_replayed_log_counts_towards_the_next_snapshot(tmp_path: Path) -> None:
    (book, blocks), store = days_of_log(1, 3), new_store(tmp_path)
    append(store, [LogEntry(at, 1, x) for at, x in enumerate(blocks, 1)], commit=len(blocks))
    store = reopen(store, tmp_path)
    kernel, index, history = rebuild_state(book.genesis.encode(), store)
    asyncio.run(SnapshotWriter(kernel, store, history, 0, THIS_MACHINE).stop(index))
    assert store.load_snapshot()[0] == len(blocks)
    store.close()
