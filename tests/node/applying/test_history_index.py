"""Compares the history index with the full log while live, restarted, rebuilt and merging."""

import random
import threading
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest
import pytest_asyncio
from rocksdict import Options, Rdict
from tallystick_core import Kernel, block_header
from tests.node.history_tools import (
    CHUNK_RECORDS,
    client_of,
    finish_merges,
    new_market,
    node_at,
    pay,
    pay_oneself,
    searched,
)
from tests.node.store_tools import new_store, write_index

from tallystick_cluster.layout import create_cluster
from tallystick_node import app
from tallystick_node.applying.apply import apply_entry
from tallystick_node.applying.history_index import HistoryIndex, first_unindexed_sequence
from tallystick_node.limits import HISTORY_FANOUT
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.storage import Store
from tallystick_node.storage.history import RunCatalog, SortedRun
from tallystick_node.storage.indexes import REBUILD_FILE

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.extended]


@dataclass(frozen=True)
class Ledger:
    """A log and the expected history of each account."""

    genesis: bytes
    blocks: list[bytes]
    histories: dict[bytes, list[int]]

    @property
    def end(self) -> int:
        header = block_header(self.blocks[-1])
        return header.first_sequence + header.record_count


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ledger(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Ledger]:
    """About 300 records, one per block, created by a real node."""
    layout = create_cluster(
        tmp_path_factory.mktemp("index") / "cluster", node_count=1, now_ns=time.time_ns()
    )
    async with node_at(layout.node_directory(1)) as node, client_of(layout) as client:
        market = await new_market(client)
        for number in range(40):
            await pay(client, market, 7)
            if number % 8 == 0:
                await pay_oneself(client, market)
        found = [payload for _, payload in node.store.payloads(1, node.store.last_index + 1)]
        named: dict[bytes, list[int]] = {
            market.accounts[name]: sequences for name, sequences in market.histories.items()
        }
        yield Ledger(node.identity.genesis_bytes, [block for block in found if block], named)


def apply_one(
    store: Store, history: HistoryIndex, kernel: Kernel, index: int, block: bytes
) -> None:
    applied = apply_entry(kernel, store, index, block)
    assert applied is not None
    history.on_applied(applied.first_sequence + applied.record_count)


def replay(store: Store, ledger: Ledger, history: HistoryIndex, kernel: Kernel, low: int) -> None:
    for index, block in enumerate(ledger.blocks[low:], low + 1):
        apply_one(store, history, kernel, index, block)


def check_all(history: HistoryIndex, ledger: Ledger, end: int | None = None) -> None:
    """Checks full searches in both directions, and random ranges."""
    chance = random.Random(7)
    end = ledger.end if end is None else end
    for account, expected in ledger.histories.items():
        known = [sequence for sequence in expected if sequence < end]
        assert searched(history, account, 0, end, newest_first=False) == known
        assert searched(history, account, 0, end, newest_first=True) == known[::-1]
        for _ in range(20):
            low, high = sorted(chance.choices(range(end + 1), k=2))
            limit = chance.randrange(1, 30)
            part = [sequence for sequence in known if low <= sequence < high]
            for newest_first in (False, True):
                wanted = (part[::-1] if newest_first else part)[:limit]
                assert wanted == searched(
                    history, account, low, high, newest_first=newest_first, limit=limit
                )
    assert searched(history, bytes(16), 0, end, newest_first=True) == []


def contents(store: Store) -> list[tuple[bytes, bytes]]:
    """Returns all pages of the complete runs."""
    runs = store.read_catalogue()
    assert runs is not None
    return [(run.prefix, page) for run in runs.runs if run.level for page in store.run_pages(run)]


async def test_history_index_matches_log(tmp_path: Path, ledger: Ledger) -> None:
    store, kernel = new_store(tmp_path), Kernel(ledger.genesis)
    history = HistoryIndex(kernel, store, chunk_records=CHUNK_RECORDS)
    replay(store, ledger, history, kernel, 0)
    check_all(history, ledger)
    assert history.unwritten_records <= CHUNK_RECORDS * 6
    write_index(history)
    assert history.unwritten_records == 0
    check_all(history, ledger)
    await history.stop()
    finish_merges(history)
    check_all(history, ledger)
    levels = [run.level for run in history._catalogue.runs]
    assert max(levels) >= 2
    assert all(levels.count(level) < HISTORY_FANOUT for level in set(levels) - {0})
    store.close()


@pytest.mark.parametrize("seed", range(4))
async def test_interrupted_indexing_matches_single_rebuild(
    tmp_path: Path, ledger: Ledger, seed: int
) -> None:
    """Compares a single rebuild with one interrupted by snapshots, restarts and lost tails."""
    (tmp_path / "whole").mkdir()
    whole, kernel = new_store(tmp_path / "whole"), Kernel(ledger.genesis)
    history = HistoryIndex(kernel, whole, chunk_records=CHUNK_RECORDS)
    replay(whole, ledger, history, kernel, 0)
    await history.stop()
    finish_merges(history)

    chance = random.Random(seed)
    (tmp_path / "parts").mkdir()
    store, kernel, applied = new_store(tmp_path / "parts"), Kernel(ledger.genesis), 0
    while True:
        history = HistoryIndex(kernel, store, chunk_records=CHUNK_RECORDS)
        stop = min(applied + chance.randrange(1, 40), len(ledger.blocks))
        for index in range(applied, stop):
            apply_one(store, history, kernel, index + 1, ledger.blocks[index])
        write_index(history)
        state = kernel.checkpoint(stop)
        saved, applied = stop, stop
        if applied == len(ledger.blocks):
            break
        # Apply some blocks after the snapshot. Those already in the index are skipped.
        for index in range(stop, min(stop + chance.randrange(30), len(ledger.blocks))):
            apply_one(store, history, kernel, index + 1, ledger.blocks[index])
        await history.stop()
        kernel, applied = Kernel.restore(ledger.genesis, state), saved
    await history.stop()
    finish_merges(history)
    check_all(history, ledger)
    assert contents(store) == contents(whole)
    whole.close()
    store.close()


async def test_search_is_complete_during_flushes_and_merges(tmp_path: Path, ledger: Ledger) -> None:
    store, kernel = new_store(tmp_path), Kernel(ledger.genesis)
    history = HistoryIndex(kernel, store, chunk_records=4)
    failures: list[str] = []
    applied = threading.Event()
    looked = 0

    def look(newest_first: bool) -> None:
        nonlocal looked
        while not applied.is_set() and not failures:
            end = kernel.status().next_sequence
            for account, expected in ledger.histories.items():
                found = searched(history, account, 0, end, newest_first=newest_first)
                known = [sequence for sequence in expected if sequence < end]
                if found != (known[::-1] if newest_first else known):
                    failures.append(f"{newest_first} before {end}: {found} for {known}")
            looked += 1

    readers = [threading.Thread(target=look, args=(order,)) for order in (False, True)]
    for reader in readers:
        reader.start()
    replay(store, ledger, history, kernel, 0)
    write_index(history)
    applied.set()
    for reader in readers:
        reader.join()
    assert not failures
    assert looked > 2
    await history.stop()
    store.close()


async def test_changed_chunk_size_rebuilds_index(tmp_path: Path, ledger: Ledger) -> None:
    store, kernel = new_store(tmp_path), Kernel(ledger.genesis)
    history = HistoryIndex(kernel, store, chunk_records=CHUNK_RECORDS)
    replay(store, ledger, history, kernel, 0)
    write_index(history)
    await history.stop()
    assert first_unindexed_sequence(store, CHUNK_RECORDS) == ledger.end
    assert first_unindexed_sequence(store, CHUNK_RECORDS + 1) == 1
    kernel = Kernel(ledger.genesis)
    history = HistoryIndex(kernel, store, chunk_records=CHUNK_RECORDS + 1)
    replay(store, ledger, history, kernel, 0)
    check_all(history, ledger)
    await history.stop()
    store.close()


@pytest.mark.parametrize(
    "damage",
    [pytest.param("catalogue", marks=pytest.mark.extended), "version", "family", "gap", "any"],
)
async def test_missing_index_is_rebuilt_from_log(tmp_path: Path, damage: str) -> None:
    layout = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    home = layout.node_directory(1)
    async with node_at(home), client_of(layout) as client:
        market = await new_market(client)
        await pay(client, market, 60)
    rocks = home / DATABASE_DIRECTORY / "rocks"
    options = Options(raw_mode=True)
    raw = Rdict(
        str(rocks), options, {name: Options(raw_mode=True) for name in Rdict.list_cf(str(rocks))}
    )
    row = raw[b"history"] or b""
    if damage == "version":
        raw[b"history"] = b"\xee" + row[1:]
    elif damage == "gap":  # the index ends before the snapshot
        catalogue = RunCatalog.decode(row)
        assert catalogue is not None
        assert len(catalogue.runs) > 2
        raw[b"history"] = RunCatalog(catalogue.chunk_records, catalogue.runs[:-1]).encode()
    elif damage == "any":
        (rocks.parent / REBUILD_FILE).touch()
    else:
        del raw[b"history"]
    if damage == "family":
        raw.drop_column_family("history")
    raw.close()
    async with node_at(home) as node, client_of(layout) as client:
        await pay(client, market, 3)
        end = node.reads.next_sequence
        assert all(node.reads.find(sequence) for sequence in range(1, end))
        for name, expected in market.histories.items():
            for newest_first in (False, True):
                assert searched(
                    node.history, market.accounts[name], 0, end, newest_first=newest_first
                ) == (expected[::-1] if newest_first else expected)


async def test_intact_index_is_reused_after_restart(tmp_path: Path, ledger: Ledger) -> None:
    del ledger
    layout = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    home = layout.node_directory(1)
    async with node_at(home), client_of(layout) as client:
        await pay(client, await new_market(client), 20)
    identity = NodeIdentity.load(home, 1)
    store = Store.open(home / DATABASE_DIRECTORY, identity)
    kernel, applied, history = app.rebuild_state(
        identity.genesis_bytes, store, chunk_records=CHUNK_RECORDS
    )
    # Nothing was replayed: the state comes from the snapshot.
    assert applied == store.commit_index
    assert history._catalogue.end(1) == kernel.status().next_sequence
    await history.stop()
    store.close()


async def test_catalogue_round_trips_and_rejects_malformed_rows() -> None:
    runs = (SortedRun(2, 1, 40, True), SortedRun(1, 40, 50, True), SortedRun(0, 50, 52, False))
    catalogue = RunCatalog(16, runs)
    row = catalogue.encode()
    assert RunCatalog.decode(row) == catalogue
    assert (catalogue.end(1), catalogue.chunk_first(1)) == (52, 50)
    assert (RunCatalog(16).end(1), RunCatalog(16).chunk_first(1)) == (1, 1)
    for bad in (b"", row[:-1], row + b"\0", b"\x02" + row[1:], RunCatalog(16, runs[::2]).encode()):
        assert RunCatalog.decode(bad) is None


async def test_snapshot_that_the_kernel_rejects_is_replaced_by_a_replay(tmp_path, monkeypatch):
    layout = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    async with node_at(layout.node_directory(1)) as node, client_of(layout) as client:
        await new_market(client)
    monkeypatch.setattr(Store, "load_snapshot", lambda _: (3, b"invalid"))
    async with node_at(layout.node_directory(1)) as restarted:
        assert restarted.kernel.state_digest() == node.kernel.state_digest()
