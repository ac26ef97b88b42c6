"""A corrupt index never produces a response, and is rebuilt on the next start."""

from collections.abc import Callable
from pathlib import Path

import pytest
from tests.node.store_tools import OWNER, append, entry, flip, leave_uncompressed, new_store, reopen

from tallystick_node.errors import UnreadableIndexError
from tallystick_node.storage import Store
from tallystick_node.storage.history import RunCatalog, SortedRun
from tallystick_node.storage.indexes import REBUILD_FILE
from tallystick_node.storage.merkle_tree import AppendedLeaves

ALICE = b"A" * 16
ID = (1000 << 80 | 5).to_bytes(16, "little")
NAME = b"N" * 16
RUN = SortedRun(1, 1, 9, is_complete=True)
# The content of each column family, and every function that reads it.
READS: dict[str, tuple[bytes, tuple[Callable[[Store], object], ...]]] = {
    "applied": (b"what applying made", (lambda store: store.applied_rows(2),)),
    "sequence": (
        (77_777).to_bytes(8, "big"),
        (
            lambda store: store.index_of_sequence(5),
            lambda store: store.first_leaf_index(5),
            lambda store: store.sequence_of_time(77_777, 9),
        ),
    ),
    "ids": (
        ID[::-1] + ALICE,
        (lambda store: store.find_id(ALICE, ID), lambda store: store.find_first_id(ID)),
    ),
    "names": (
        b"gpt",
        (
            lambda store: store.name_count(),
            lambda store: store.names_by_id(NAME),
            lambda store: store.names_by_text(1, b"g", b"", 9),
        ),
    ),
    "tree": (
        b"H" * 32,
        (
            lambda store: store.tree_leaf_count(),
            lambda store: store.tree_hashes(0, 0, 1),
            lambda store: store.tree_time_ns(1),
        ),
    ),
    "operators": (
        (7_777).to_bytes(8, "big"),
        (lambda store: store.operators_envelopes(1, 9_999, 9, newest_first=False),),
    ),
    "history": (b"a page", (lambda store: list(store.run_pages(RUN)),)),
}


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Store:
    leave_uncompressed(monkeypatch)
    store = new_store(tmp_path)
    append(store, [entry(1), entry(2)], commit=1)
    store.index_operators([ALICE])
    store.write_applied(
        2,
        first_sequence=1,
        timestamp_ns=77_777,
        rows=b"what applying made",
        ids=ID[::-1] + ALICE + (7_777).to_bytes(8, "big"),
        names=NAME + ALICE + b"\x01\x00\x03\x00" + b"gpt",
        leaves=AppendedLeaves(0, b"H" * 32, b""),
    )
    store.write_pages(RUN, [(b"K" * 24, b"a page", 1)])
    store.publish(RunCatalog(8, (RUN,)))
    return reopen(store, tmp_path)  # flushes all column families


@pytest.mark.extended
@pytest.mark.parametrize("family", READS)
def test_corrupt_index_fails_reads_and_is_cleared_on_restart(
    tmp_path: Path, store: Store, family: str
) -> None:
    content, reads = READS[family]
    assert all(read(store) is not None for read in reads)
    store.close()
    tables = [path for path in (tmp_path / "rocks").glob("*.sst") if content in path.read_bytes()]
    assert tables
    for path in tables:
        flip(path, content)
    damaged = Store.open(tmp_path, OWNER)
    for read in reads:
        with pytest.raises(UnreadableIndexError, match=family):
            read(damaged)
    damaged.close()
    assert (tmp_path / REBUILD_FILE).exists()
    emptied = Store.open(tmp_path, OWNER)
    assert not (tmp_path / REBUILD_FILE).exists()
    assert emptied.read_catalogue() is None
    assert emptied.tree_leaf_count() == emptied.name_count() == 0
    assert emptied.find_id(ALICE, ID) is None
    assert emptied.entries(1, 9) == [entry(1), entry(2)]
    assert emptied.commit_index == 2
    emptied.close()


def test_corruption_found_by_compaction_triggers_rebuild_on_restart(
    tmp_path: Path, store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RocksDB then rejects all writes, and would do so again after a restart on the same files."""

    class Refusing:
        def write(self, batch: object) -> None:
            raise OSError(f"Corruption: block checksum mismatch, at {batch}")

    with monkeypatch.context() as patch:
        patch.setattr(store._database, "rows", Refusing())
        with pytest.raises(OSError, match="Corruption"):
            store._database.write(store._database.batch())
    assert (tmp_path / REBUILD_FILE).exists()
    store.close()


def test_an_index_that_could_not_be_opened_is_kept(tmp_path: Path, store: Store) -> None:
    with pytest.raises(UnreadableIndexError):
        store._database.ids.raise_unreadable(OSError("IO error: Too many open files"))
    assert not (tmp_path / REBUILD_FILE).exists()
    store.close()
