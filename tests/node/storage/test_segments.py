"""Segment files round-trip, are identical on all nodes, and detect any damaged byte."""

import random
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.node.store_tools import entry

from tallystick_node.errors import DamagedLogError
from tallystick_node.storage import LogEntry
from tallystick_node.storage.segments import (
    NO_SEGMENT,
    Segment,
    file_name,
    write_segment,
)

LEDGER = b"L" * 32
# Three chunks and two terms, with Raft's internal entries at both ends.
ENTRIES = [
    LogEntry(8, 2, b""),
    *(entry(index, term=2 if index < 200 else 5, size=1500) for index in range(9, 400)),
    LogEntry(400, 5, b""),
]


@pytest.fixture
def segment(tmp_path: Path) -> Segment:
    return write_segment(tmp_path / "segments", LEDGER, NO_SEGMENT, ENTRIES)


def test_segment_round_trips(segment: Segment) -> None:
    found = Segment.open(segment.path)
    assert (found.first, found.last, found.name) == (8, 400, segment.name)
    assert found.table.runs == ((8, 2), (200, 5))
    assert len(found.table.chunks) == 3
    assert found.entries(8, 1000) == ENTRIES
    assert found.entries(150, 300) == ENTRIES[142:292]
    assert len(found.entries(9, 1000, max_bytes=4000)) == 2
    assert len(found.entries(9, 1000, max_bytes=1)) == 1
    found.verify()
    assert found.salvage() == {each.index: each.payload for each in ENTRIES}


def test_segment_hash_matches_fixed_vector(segment: Segment) -> None:
    """All nodes, and all later releases, have to give this content the same name."""
    assert segment.name.hex() == "91883c77cd26a2292a19a7edf8d0fed51438d1b4ccc52dcfea4e16dbfa6bf63c"
    assert segment.path.name == file_name(8, segment.name)


def test_segment_hash_depends_on_previous_segment(tmp_path: Path, segment: Segment) -> None:
    other = write_segment(tmp_path / "other", LEDGER, b"p" * 32, ENTRIES)
    assert other.name != segment.name


def test_non_contiguous_entry_is_rejected(tmp_path: Path) -> None:
    for wrong in ([], [entry(1), entry(3)], [entry(1, term=2), entry(2)]):
        with pytest.raises(ValueError, match="entry"):
            write_segment(tmp_path, LEDGER, NO_SEGMENT, wrong)
    assert not list(tmp_path.glob("*.segment"))


def test_corrupt_chunk_affects_only_its_own_entries(segment: Segment) -> None:
    content = bytearray(segment.path.read_bytes())
    content[len(content) // 2] ^= 1
    segment.path.write_bytes(content)
    found = Segment.open(segment.path)
    second, third = (first for first, _ in found.table.chunks[1:])
    with pytest.raises(DamagedLogError) as caught:
        found.verify()
    assert caught.value.index == second
    assert set(range(8, 401)) - found.salvage().keys() == set(range(second, third))
    assert found.entries(8, second) == ENTRIES[: second - 8]
    assert found.entries(third, 401) == ENTRIES[third - 8 :]


def test_corrupt_segment_table_or_footer_is_detected(segment: Segment) -> None:
    """Any change to the table, offsets or footer is detected before an entry is returned."""
    whole = segment.path.read_bytes()
    for at in range(len(whole) - 300, len(whole), 7):
        segment.path.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        with pytest.raises(DamagedLogError):
            Segment.open(segment.path).verify()
    for size in (0, 5, len(whole) // 2, len(whole) - 1):
        segment.path.write_bytes(whole[:size])
        with pytest.raises(DamagedLogError):
            Segment.open(segment.path)


def test_segment_with_mismatched_hash_name_is_rejected(segment: Segment) -> None:
    for name in (file_name(8, b"n" * 32), file_name(9, segment.name), "notes.segment"):
        path = segment.path.with_name(name)
        path.write_bytes(segment.path.read_bytes())
        with pytest.raises(DamagedLogError):
            Segment.open(path)


def test_reading_entries_one_by_one_decompresses_each_chunk_once(segment, monkeypatch) -> None:
    monkeypatch.setattr(segment, "_read", read := Mock(wraps=segment._read))
    assert [segment.entries(each.index, each.index + 1)[0] for each in ENTRIES] == ENTRIES
    assert read.call_count == len(segment.table.chunks)


def test_scrub_finds_damage_in_a_cached_chunk(segment: Segment) -> None:
    assert segment.entries(8, 1000) == ENTRIES
    segment.path.write_bytes(b"")
    with pytest.raises(DamagedLogError):
        segment.verify()
    assert segment.salvage() == {}


@pytest.mark.parametrize("seed", range(6))
def test_a_verified_chunk_is_read_in_any_order_without_hashing(tmp_path, monkeypatch, seed) -> None:
    rng = random.Random(seed)
    sizes = [rng.choice((0, 1, 300, 20_000, 70_000)) for _ in range(60)]
    entries = [
        LogEntry(n, 1, rng.choice((bytes, rng.randbytes))(x)) for n, x in enumerate(sizes, 1)
    ]
    written = write_segment(tmp_path / "segments", LEDGER, NO_SEGMENT, entries)
    written.verify()
    monkeypatch.delattr(Segment, "_verified_content")
    for order in (entries, rng.sample(entries, len(entries))):
        found = Segment.open(written.path)
        assert [found.entries(each.index, each.index + 1)[0] for each in order] == order


def test_a_chunk_that_changes_after_its_verification_is_not_read(segment: Segment) -> None:
    segment.verify()
    content = bytearray(segment.path.read_bytes())
    content[segment._offsets[1] - 10] ^= 1  # far behind the entry that is read
    segment.path.write_bytes(content)
    with pytest.raises(DamagedLogError):
        Segment.open(segment.path).entries(9, 10)
