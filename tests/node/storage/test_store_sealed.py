"""Log segments read like the rest of the log, survive crashes, and detect damage."""

import os
import subprocess
import sys
import zlib
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.node.store_tools import (
    OWNER,
    append,
    break_payload,
    entry,
    lacks_old_log,
    new_store,
    reopen,
    wal_files,
)
from tests.node.store_tools import cut as shorten
from tests.tiers import first_in_ci

from tallystick_node.errors import DamagedLogError
from tallystick_node.storage import HardState, LogEntry, Store
from tallystick_node.storage.disk_space import total_bytes
from tallystick_node.storage.row_encoding import index_key
from tallystick_node.storage.segments import Segment

LAST = 30
TERMS = ((1, 1), (8, 2), (25, 3))


def each_entry() -> list[LogEntry]:
    """The entries in these tests' stores. Terms change within and between segments."""
    terms = dict(TERMS)
    found, term = [], 1
    for index in range(1, LAST + 1):
        term = terms.get(index, term)
        found.append(entry(index, term, size=2000 if index % 5 else 0))
    return found


def filled(directory: Path) -> Store:
    store = new_store(directory)
    for one in each_entry():
        store.write([([one], HardState(one.term, 1, one.index - 1))])
    store.write([([], HardState(3, 1, 28))])
    store.sync()
    return store


def write_next(store: Store, last: int) -> Segment:
    """Writes the next segment file."""
    writer = store.segments.start_segment()
    for one in store.entries(store.first_unsealed_index, last + 1, max_bytes=1 << 40):
        writer.add(one)
    return writer.finish()


def seal(store: Store, *ends: int) -> None:
    for last in ends:
        store.seal(write_next(store, last))


def read_all(store: Store) -> list[LogEntry]:
    found: list[LogEntry] = []
    while piece := store.entries(len(found) + 1, LAST + 1):
        found += piece
    return found


def test_sealed_entries_are_read_like_others(tmp_path: Path) -> None:
    store = filled(tmp_path)
    seal(store, 9, 10, 24)
    store.free_rows(min_bytes=0)
    for _ in range(2):
        assert (store.is_whole, store.first_unsealed_index, store.last_index) == (True, 25, LAST)
        assert read_all(store) == each_entry()
        assert [index for index, _ in store.payloads(5, 28)] == list(range(5, 28))
        assert store.payload(10) == each_entry()[9].payload
        assert store.payload(LAST + 1) is None
        store = reopen(store, tmp_path)
        assert store.recovered.runs == TERMS
    store.close()


@pytest.mark.usefixtures("each_database")
def test_sealing_removes_per_entry_metadata_rows(tmp_path: Path) -> None:
    store = filled(tmp_path)
    seal(store, 9, 24)
    meta = store._database.meta
    assert [meta.get(index_key(index)) is None for index in (1, 9, 24, 25)] == [True] * 3 + [False]
    meta.put(index_key(20), b"nobody reads this")
    reopen(store, tmp_path).close()


@pytest.mark.usefixtures("each_database")
def test_unlisted_segment_files_are_ignored(tmp_path: Path) -> None:
    store = filled(tmp_path)
    seal(store, 9)
    write_next(store, 20)  # the process died before the store relied on it
    store = reopen(store, tmp_path)
    assert store.first_unsealed_index == 10
    seal(store, 24)
    assert read_all(store) == each_entry()
    assert [path.name[:20] for path in store.segments.paths()] == ["0" * 19 + "1", "0" * 18 + "10"]
    store.close()


@pytest.mark.usefixtures("each_database")
def test_sealed_entries_are_committed(tmp_path: Path) -> None:
    """Applying Raft's internal entries leaves no row."""
    store = filled(tmp_path)
    seal(store, 29)
    store = reopen(store, tmp_path)
    assert store.commit_index == 29
    store.close()


@pytest.mark.usefixtures("each_database")
def test_log_prefix_never_stored_is_not_reported_as_damage(tmp_path: Path) -> None:
    store = filled(tmp_path)
    seal(store, 9)
    lacks_old_log(store)
    assert not store.is_whole
    assert store.entries(1, 5) == []
    assert store.payload(1) is None
    assert store.payload(2) == each_entry()[1].payload
    store.close()


@pytest.mark.extended
def test_sealing_reclaims_database_space(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    for index in range(1, 41):
        payload = os.urandom(500_000)
        store.write([([LogEntry(index, 1, payload)], HardState(1, 1, index - 1))])
    kept = store.payload(31)
    seal(store, 10, 30)
    store.free_rows(min_bytes=1 << 40)
    assert store._database.log.get(index_key(30)) is not None
    store.free_rows(min_bytes=0)
    store.free_rows(min_bytes=0)  # nothing is left to do
    assert store._database.log.get(index_key(30)) is None
    assert total_bytes((tmp_path / "rocks").glob("*.sst")) < 6_000_000
    assert store.payload(31) == kept
    store = reopen(store, tmp_path)
    assert len([*store.payloads(1, 41)]) == 40
    store.close()


# -- crashes ---------------------------------------------------------------------------------------

_PRELUDE = """
import os, signal, sys
from pathlib import Path
from tests.node.storage.test_store_sealed import *
def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)
class Log:
    compact_range = die
    def __getattr__(self, name):
        return getattr(rows, name)
store = filled(Path(sys.argv[1]))
seal(store, 9)
rows = store._database.log
"""
# Each crash point, and the first unsealed index after it.
CRASHES = {
    "in the middle of the file": (
        "store.segments.start_segment().add(store.entries(10, 11)[0])",
        10,
    ),
    "before the file has its name": ("Path.rename = die; write_next(store, 24)", 10),
    "before the batch": ("store._database.write = die; seal(store, 24)", 10),
    "before the batch is durable": ("store._database.sync = die; seal(store, 24)", 25),
    "there, and power fails": ("store._database.sync = die; seal(store, 24)", 10),
    "before rows are removed": ("seal(store, 24)", 25),
    "in the middle of that": ("seal(store, 24); store._database.log = Log(); free(store)", 25),
}


def free(store: Store) -> None:
    store.free_rows(min_bytes=0)


@pytest.mark.parametrize("when", first_in_ci(CRASHES))
@pytest.mark.thorough
def test_crash_at_any_sealing_step_loses_no_entries(tmp_path: Path, when: str) -> None:
    code, open_from = CRASHES[when]
    done = subprocess.run(
        [sys.executable, "-c", f"{_PRELUDE}{code}\ndie()", str(tmp_path)], check=False
    )
    assert done.returncode == -9
    if "power fails" in when:
        shorten(wal_files(tmp_path)[-1], 10)
    store = Store.open(tmp_path, OWNER)
    assert store.first_unsealed_index == open_from
    assert read_all(store) == each_entry()
    if open_from == 10:
        seal(store, 24)
    free(store)
    store = reopen(store, tmp_path)
    assert store.first_unsealed_index == 25
    assert read_all(store) == each_entry()
    store.close()


# -- damage ----------------------------------------------------------------------------------------


def lose(path: Path) -> None:
    path.unlink()


def cut(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-1])


def change(path: Path) -> None:
    content = path.read_bytes()
    path.write_bytes(content[:9] + bytes([content[9] ^ 1]) + content[10:])


@pytest.mark.parametrize("damage", [lose, cut, change])
@pytest.mark.usefixtures("each_database")
def test_damaged_segment_is_detected_and_repaired(
    tmp_path: Path, damage: Callable[[Path], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    # The rebuilt file is compared byte for byte, and isal may compress the same input differently.
    monkeypatch.setattr("tallystick_node.storage.segments.zlib", zlib)
    store = filled(tmp_path)
    seal(store, 9, 24)
    whole = store.segments.paths()[1].read_bytes()
    damage(store.segments.paths()[1])
    store = reopen(store, tmp_path)  # the rest of the ledger needs this node
    assert store.payload(9) == each_entry()[8].payload
    with pytest.raises(DamagedLogError) as caught:
        read_all(store)
    lost = store.indexes_to_repair(caught.value.index)
    assert lost == [*range(10, 25)]
    payloads = {index: each_entry()[index - 1].payload for index in lost}
    assert not store.restore_payloads(payloads | {12: b"something else"})
    assert store.restore_payloads(payloads)
    assert store.segments.paths()[1].read_bytes() == whole
    assert read_all(store) == each_entry()
    store.close()


@pytest.mark.usefixtures("each_database")
def test_a_damaged_row_is_not_sealed(tmp_path: Path) -> None:
    store = filled(tmp_path)
    break_payload(store, 7, b"something else")
    with pytest.raises(DamagedLogError):
        seal(store, 9)
    assert store.first_unsealed_index == 1
    store.close()


@pytest.mark.usefixtures("each_database")
def test_corrupt_segment_list_row_is_detected(tmp_path: Path) -> None:
    store = filled(tmp_path)
    seal(store, 9)
    row = bytearray(store._database.rows.get(b"sealed") or b"")
    row[20] ^= 1
    store._database.rows.put(b"sealed", bytes(row))
    store.close()
    with pytest.raises(DamagedLogError, match="lists the log segments"):
        Store.open(tmp_path, OWNER)


@pytest.mark.usefixtures("each_database")
def test_releases_without_segments_refuse_the_store(tmp_path: Path) -> None:
    """Those releases read the marker first, and accept only version 1."""
    store = filled(tmp_path)
    assert (tmp_path / "SYNCED").read_bytes()[:4] == b"TSM1"
    seal(store, 9)
    append(store, [entry(LAST + 1, 3)], commit=29, term=3)
    assert (tmp_path / "SYNCED").read_bytes()[:4] == b"TSM2"
    store = reopen(store, tmp_path)
    append(store, [entry(LAST + 2, 3)], commit=29, term=3)
    assert (tmp_path / "SYNCED").read_bytes()[:4] == b"TSM2"
    store.close()
