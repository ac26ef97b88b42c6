"""Derived rows, snapshots and pinned incarnations on a real RocksDB."""

import random
import subprocess
import sys
from pathlib import Path

import pytest
from rocksdict import Options, Rdict
from tests.node.store_tools import OWNER, append, entry, flip, new_store, reopen

from tallystick_node.storage import Store
from tallystick_node.storage.database import FAMILIES
from tallystick_node.storage.indexes import Cursor
from tallystick_node.storage.snapshots import Snapshots

ALICE, BOB = b"A" * 16, b"B" * 16


def envelope_id(time_ms: int, tail: int) -> bytes:
    """Encodes an id as in a header: u128 little-endian."""
    return (time_ms << 80 | tail).to_bytes(16, "little")


def run_of(rows: list[tuple[bytes, bytes, int]]) -> bytes:
    """(id as in the header, principal, first sequence) as the kernel packs them."""
    packed = [one[::-1] + principal + seq.to_bytes(8, "big") for one, principal, seq in rows]
    return b"".join(sorted(packed))


@pytest.mark.usefixtures("each_database")
def test_a_block_is_found_by_its_sequence_numbers(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    for index, first in ((2, 1), (3, 11), (7, 500)):
        store.write_applied(index, first_sequence=first, timestamp_ns=1, rows=b"", ids=b"")
    assert store.index_of_sequence(0) is None
    assert [store.index_of_sequence(number) for number in (1, 10, 11, 499, 500, 10**9)] == [
        *(2, 2, 3, 3, 7, 7)
    ]
    store.close()


@pytest.mark.usefixtures("each_database")
def test_applied_rows_are_omitted_for_blocks_of_simple_successes(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    append(store, [entry(1), entry(2), entry(3)])
    store.write_applied(2, first_sequence=1, timestamp_ns=1, rows=b"", ids=b"")
    store.write_applied(3, first_sequence=9, timestamp_ns=1, rows=b"what applying made", ids=b"")
    store = reopen(store, tmp_path)
    assert store.applied_rows(2) is None
    assert store.applied_rows(3) == b"what applying made"
    assert store.commit_index == 3
    store.close()


@pytest.mark.usefixtures("each_database")
def test_replay_does_not_lower_commit_index(tmp_path: Path) -> None:
    """Raft's internal entries write no rows, so only the snapshot shows they were applied."""
    store = new_store(tmp_path)
    append(store, [entry(1), entry(2), entry(3)], commit=1)
    store.record_applied(3)
    store.write_snapshot(3, b"state")
    store = reopen(store, tmp_path)
    store.write_applied(2, first_sequence=1, timestamp_ns=1, rows=b"", ids=b"")
    store = reopen(store, tmp_path)
    assert store.commit_index == 3
    store.close()


@pytest.mark.usefixtures("each_database")
def test_ids_are_found_by_principal_and_id(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    same = envelope_id(1000, 5)
    ids = run_of([(same, ALICE, 1), (same, BOB, 2), (envelope_id(1001, 0), ALICE, 3)])
    store.write_applied(1, first_sequence=1, timestamp_ns=1, rows=b"", ids=ids)
    assert store.find_id(ALICE, same) == 1
    assert store.find_id(BOB, same) == 2
    assert store.find_id(ALICE, envelope_id(1001, 0)) == 3
    assert store.find_id(BOB, envelope_id(1001, 0)) is None
    assert store.find_id(ALICE, envelope_id(1000, 4)) is None
    assert store.find_id(ALICE, envelope_id(999, 5)) is None
    store.close()


@pytest.mark.usefixtures("each_database")
def test_id_lookup_without_principal_returns_first_envelope(tmp_path: Path) -> None:
    """The lookup returns the first envelope, even if others have reused the id."""
    store = new_store(tmp_path)
    repeated, other = envelope_id(1000, 5), envelope_id(1001, 0)
    store.write_applied(
        1, first_sequence=1, timestamp_ns=1, rows=b"", ids=run_of([(repeated, BOB, 3)])
    )
    later = run_of([(repeated, ALICE, 9), (repeated, bytes(16), 8), (other, ALICE, 7)])
    store.write_applied(2, first_sequence=7, timestamp_ns=2, rows=b"", ids=later)
    assert store.find_first_id(repeated) == 3
    assert store.find_first_id(other) == 7
    assert store.find_first_id(envelope_id(1000, 4)) is None
    store.close()


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.thorough
def test_envelopes_of_operators_are_found(tmp_path: Path, *, is_older: bool) -> None:
    """This includes a store written before the index of operator envelopes existed."""
    store, (first, second) = new_store(tmp_path), (b"1" * 16, b"2" * 16)
    append(store, [entry(index) for index in range(1, 7)], commit=6)
    if not is_older:
        store.index_operators([first, second])
    no_id, stranger = bytes(15) + b"\x01", b"x" * 16
    signed = [(no_id, second), (no_id, stranger), (no_id, first), (second, stranger)]
    for index, (envelope_id, principal) in enumerate([*signed, (no_id, second)], start=1):
        ids = envelope_id + principal + (index * 10).to_bytes(8, "big")
        store.write_applied(index, first_sequence=index * 10, timestamp_ns=index, rows=b"", ids=ids)
    store.close()
    if is_older:
        families = {name: Options(raw_mode=True) for name in FAMILIES}
        rocks = Rdict(str(tmp_path / "rocks"), Options(raw_mode=True), families)
        rocks.drop_column_family("operators")
        rocks.close()
    store = Store.open(tmp_path, OWNER)
    store.index_operators([first, second])

    def found(low: int, high: int, limit: int = 9, *, newest_first: bool = False) -> object:
        return store.operators_envelopes(low, high, limit, newest_first=newest_first)

    assert found(1, 99) == [(10, 2), (30, 1), (50, 2)]
    assert found(1, 99, newest_first=True) == [(50, 2), (30, 1), (10, 2)]
    assert found(11, 50) == found(11, 50, newest_first=True) == [(30, 1)]
    assert found(1, 99, 1, newest_first=True) == [(50, 2)]
    store.update_operators(first + stranger + second)  # a new operator
    ids = no_id + stranger + (60).to_bytes(8, "big")
    store.write_applied(6, first_sequence=60, timestamp_ns=6, rows=b"", ids=ids)
    assert found(31, 99) == [(50, 2), (60, 0)]
    store.close()


@pytest.mark.thorough
def test_id_index_matches_dict_model(tmp_path: Path) -> None:
    """Covers overlapping blocks, old and new ids, and blocks that cross a span boundary."""
    rng = random.Random(7)
    store = new_store(tmp_path)
    known: dict[tuple[bytes, bytes], int] = {}
    sequence = 1
    for index in range(1, 61):
        rows = []
        now_ms = 10_000_000 + index * 700
        for _ in range(rng.randrange(1, 40)):
            age_ms = rng.choice((0, rng.randrange(300), rng.randrange(600_000)))
            row = (envelope_id(now_ms - age_ms, rng.getrandbits(20)), rng.choice((ALICE, BOB)))
            if row not in known:
                known[row] = sequence
                rows.append((*row, sequence))
                sequence += 1
        store.write_applied(
            index, first_sequence=sequence, timestamp_ns=1, rows=b"", ids=run_of(rows)
        )
    for (one, principal), first in known.items():
        assert store.find_id(principal, one) == first
        owners = (known.get((one, each)) for each in (ALICE, BOB))
        assert store.find_first_id(one) == min(each for each in owners if each)
        other = envelope_id(int.from_bytes(one, "little") >> 80, rng.getrandbits(80))
        assert store.find_id(principal, other) == known.get((other, principal))
    store.close()


@pytest.mark.thorough
def test_a_lookup_does_not_read_runs_that_cannot_match(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = new_store(tmp_path)
    for index in range(1, 50):
        ids = run_of([(envelope_id(5000 + index * 10, tail), ALICE, 1) for tail in range(9)])
        store.write_applied(index, first_sequence=index, timestamp_ns=1, rows=b"", ids=ids)
    values_read: list[bytes] = []
    value = Cursor.value

    def counted(cursor: Cursor) -> bytes:
        values_read.append(value(cursor))
        return values_read[-1]

    monkeypatch.setattr(Cursor, "value", counted)
    assert store.find_id(ALICE, envelope_id(5100, 3)) == 1
    assert len(values_read) == 1
    store.close()


# -- snapshots -------------------------------------------------------------------------------------


@pytest.mark.usefixtures("each_database")
def test_newest_snapshot_is_loaded_and_two_are_kept(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    append(store, [entry(index) for index in range(1, 10)])
    assert store.load_snapshot() is None
    for index in (3, 5, 8):
        store.record_applied(index)
        store.write_snapshot(index, b"state %d " % index * 1000)
    assert store.load_snapshot() == (8, b"state 8 " * 1000)
    assert len(list((tmp_path / "checkpoints").iterdir())) == 2
    store = reopen(store, tmp_path)
    assert store.commit_index == 8
    assert store.load_snapshot() == (8, b"state 8 " * 1000)
    store.close()


@pytest.mark.parametrize("damage", ["flipped", "cut", "longer", "empty"])
def test_corrupt_snapshot_falls_back_to_older_one(tmp_path: Path, damage: str) -> None:
    checkpoints = Snapshots(tmp_path)
    checkpoints.write(3, b"older state" * 100)
    checkpoints.write(5, b"newer state" * 100)
    newest = max(tmp_path.iterdir())
    content = newest.read_bytes()
    newest.write_bytes(
        {
            "flipped": content[:50] + bytes([content[50] ^ 1]) + content[51:],
            "cut": content[:-1],
            "longer": content + b"x",
            "empty": b"",
        }[damage]
    )
    assert checkpoints.damaged_files() == [newest]
    assert checkpoints.newest() == (3, b"older state" * 100)


@pytest.mark.thorough
def test_kill_during_snapshot_write_keeps_previous_snapshot(tmp_path: Path) -> None:
    code = """
import os, signal, sys
from pathlib import Path
import tallystick_node.storage.snapshots as module
checkpoints = module.Snapshots(Path(sys.argv[1]))
checkpoints.write(3, b"older state" * 100)
def dying(descriptor):
    os.ftruncate(descriptor, 500)
    os.kill(os.getpid(), signal.SIGKILL)
os.fsync = dying
checkpoints.write(5, b"newer state" * 100)
"""
    done = subprocess.run([sys.executable, "-c", code, str(tmp_path)], check=False)
    assert done.returncode == -9
    checkpoints = Snapshots(tmp_path)
    assert checkpoints.newest() == (3, b"older state" * 100)
    assert checkpoints.damaged_files() == []
    checkpoints.write(6, b"next")
    assert checkpoints.newest() == (6, b"next")


# -- pins ------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("each_database")
def test_the_first_incarnation_stays_pinned(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    assert store.pin_incarnation(2, b"x" * 16) == b"x" * 16
    assert store.pin_incarnation(2, b"y" * 16) == b"x" * 16
    assert store.pin_incarnation(3, b"y" * 16) == b"y" * 16
    store = reopen(store, tmp_path)
    assert store.pin_incarnation(2, b"z" * 16) == b"x" * 16
    store.close()


@pytest.mark.usefixtures("each_database")
def test_store_ignores_snapshot_with_flipped_bit(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    append(store, [entry(1)])
    store.write_snapshot(1, b"only state" * 50)
    flip(next((tmp_path / "checkpoints").iterdir()), b"only state")
    assert store.load_snapshot() is None
    store = reopen(store, tmp_path)
    assert store.recovered.last_index == 1
    store.close()


@pytest.mark.usefixtures("each_database")
def test_ids_are_found_in_overlapping_blocks_across_time_spans(tmp_path: Path) -> None:
    store, times_ms = new_store(tmp_path), (5, 8_191, 8_192, 9_000, 30_000)
    uses = [
        (envelope_id(x, tail), who) for x in times_ms for tail in (1, 2) for who in (ALICE, BOB)
    ]
    rows = [(*use, sequence) for sequence, use in enumerate(uses, 1)]
    for index in 1, 2, 3:
        ids = run_of(rows[index - 1 :: 3])
        store.write_applied(index, first_sequence=index, timestamp_ns=1, rows=b"", ids=ids)
    assert [(x, store.find_principal(x, at), store.find_id(who, x)) for x, who, at in rows] == rows
    store.close()


@pytest.mark.usefixtures("each_database")
def test_a_time_leads_to_the_first_record_that_is_not_older(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    for index, (first, time_ns) in enumerate([(1, 100), (4, 200), (6, 300)], 1):
        store.write_applied(index, first_sequence=first, timestamp_ns=time_ns, rows=b"", ids=b"")
    expected = {99: 1, 100: 1, 102: 3, 150: 4, 200: 4, 201: 5, 300: 6, 301: 7, 999: 8}
    assert {x: store.sequence_of_time(x, 8) for x in expected} == expected
    store.close()
