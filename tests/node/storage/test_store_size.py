"""The disk usage of payments, and that every release can read a compressed store."""

import random
import time
from pathlib import Path

import pytest
from tallystick_core import build_block
from tests.node.pipeline_world import make_world
from tests.node.store_tools import OWNER, append, entry, leave_uncompressed, new_store

from tallystick_node.applying.apply import apply_entry
from tallystick_node.storage import LogEntry, Store
from tallystick_node.storage.disk_space import total_bytes

pytestmark = pytest.mark.thorough

MAX_PAYMENT_BYTES = 300
CALLERS, BLOCKS = 64, 40


def tables_bytes(directory: Path) -> int:
    return total_bytes(directory.glob("rocks/*.sst"))


def test_a_small_payment_takes_little_disk(tmp_path: Path) -> None:
    """Measures the log, ids and hashes of individually signed transfers, 64 per block."""
    world, store, generator = make_world(), new_store(tmp_path), random.Random(1)
    store.flush_memtables()
    before = tables_bytes(tmp_path)
    for index in range(1, BLOCKS + 1):
        status = world.kernel.status()
        block = build_block(
            [world.traffic.envelope(generator) for _ in range(CALLERS)],
            timestamp_ns=max(time.time_ns(), status.min_next_timestamp_ns),
            first_sequence=status.next_sequence,
            rules_version=1,
            envelope_count=CALLERS,
            record_count=CALLERS,
        )
        append(store, [LogEntry(index, 1, block)], commit=index)
        assert apply_entry(world.kernel, store, index, block)
    store.flush_memtables()
    assert tables_bytes(tmp_path) - before < CALLERS * BLOCKS * MAX_PAYMENT_BYTES
    store.close()


def test_releases_with_and_without_compression_read_each_others_stores(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(store: Store, first: int) -> int:
        """Adds ten entries and returns their disk usage."""
        before = tables_bytes(tmp_path)
        append(store, [entry(index, size=10_000) for index in range(first, first + 10)])
        store.flush_memtables()
        return tables_bytes(tmp_path) - before

    with monkeypatch.context() as patch:
        leave_uncompressed(patch)
        store = new_store(tmp_path)
        assert write(store, 1) > 100_000
        store.close()
    store = Store.open(tmp_path, OWNER)
    assert write(store, 11) < 50_000
    store.close()
    leave_uncompressed(monkeypatch)
    store = Store.open(tmp_path, OWNER)
    assert store.entries(1, 21) == [entry(index, size=10_000) for index in range(1, 21)]
    store.close()
