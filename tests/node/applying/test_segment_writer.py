"""The sealer follows the applied log, throttles itself, and never crashes its node."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from tests.node.applying.workers import until
from tests.node.store_tools import append, break_payload, entry, new_store

from tallystick_node.applying import segment_writer
from tallystick_node.applying.segment_writer import SegmentBuilder, SegmentSealer
from tallystick_node.environment import THIS_MACHINE
from tallystick_node.storage import Store

pytestmark = pytest.mark.thorough


@pytest.fixture
def store(tmp_path: Path) -> Store:
    made = new_store(tmp_path)
    append(made, [entry(index) for index in range(1, 41)], commit=40)
    return made


async def test_sealer_seals_only_applied_entries(store: Store) -> None:
    running = SegmentSealer(store, 17, THIS_MACHINE, segment_entries=5)
    await until(lambda: store.first_unsealed_index == 16)
    for index in range(18, 33):
        running.on_applied(index, 100)
    await until(lambda: store.first_unsealed_index == 31)
    await running.stop()
    assert [payload for _, payload in store.payloads(1, 41)] == [
        entry(index).payload for index in range(1, 41)
    ]
    store.close()


async def test_sealer_takes_more_of_a_core_while_it_lags(store: Store, monkeypatch) -> None:
    worker, now_s, has_backlog = Mock(), 1_000.0, True

    def write_for_a_second(*_) -> bool:
        nonlocal now_s
        now_s += 1
        return has_backlog

    def next_share() -> float:
        nonlocal now_s
        sealer._write_batch()
        pause_s = worker.post_callback.call_args.args[1]
        now_s += pause_s
        return round(1 / (1 + pause_s), 3)

    monkeypatch.setattr(SegmentBuilder, "write_next_batch", write_for_a_second)
    environment = SimpleNamespace(monotonic_s=lambda: now_s, worker=lambda _: worker)
    sealer = SegmentSealer(store, 40, environment)
    shares = [next_share() for _ in range(60)]
    assert shares == sorted(shares)
    assert (shares[0], shares[-1]) == (0.1, 0.3)
    has_backlog = False
    sealer._write_batch()
    has_backlog = True
    sealer.on_applied(41, 4 << 20)
    assert next_share() == 0.1
    store.close()


def test_segment_ends_at_payload_size_threshold(store: Store) -> None:
    cutter = SegmentBuilder(store, segment_entries=25, segment_bytes=950)
    while cutter.write_next_batch(35):
        pass
    cutter.close()
    assert store.first_unsealed_index == 31
    assert len(store.segments.paths()) == 3
    store.close()


async def test_corrupt_entry_stops_sealing_but_not_node(store: Store) -> None:
    break_payload(store, 8, None)
    running = SegmentSealer(store, 40, THIS_MACHINE, segment_entries=5)
    await asyncio.sleep(0.1)
    running.on_applied(41, 100)
    await running.stop()
    assert store.first_unsealed_index == 1
    store.close()


async def test_sealer_waits_for_disk_space(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment_writer, "DISK_CHECK_S", 0.05)
    monkeypatch.setattr(store.disk_space, "has_room", lambda _: False)
    running = SegmentSealer(store, 40, THIS_MACHINE, segment_entries=5)
    await asyncio.sleep(0.2)
    assert store.first_unsealed_index == 1
    monkeypatch.undo()
    await until(lambda: store.first_unsealed_index == 41)
    await running.stop()
    store.close()
