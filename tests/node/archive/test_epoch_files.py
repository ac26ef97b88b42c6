"""Epochs answer as a node's store does, depend only on the log, and detect any changed byte."""

import hashlib
import io
import struct
from contextlib import suppress

import pytest
from tests.node.archive_tools import days_of_log, write_archive
from tests.node.store_tools import append, new_store, reopen

from tallystick_ledger.proofs import merkle
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node import limits
from tallystick_node.applying.applied_rows import AppliedBlock
from tallystick_node.applying.cited_payments import load_citations
from tallystick_node.applying.replay import rebuild_state
from tallystick_node.epochs.boundaries import EPOCH_HEADER, SnapshotRows, epoch_path, snapshot_path
from tallystick_node.epochs.builder import EpochBuilder
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.table_file import DamagedFileError, TableFile, TableWriter
from tallystick_node.object_store.storage import DirectoryStorage
from tallystick_node.storage import LogEntry
from tallystick_node.storage.row_encoding import index_of_key

pytestmark = pytest.mark.thorough


@pytest.fixture
def small(monkeypatch):
    monkeypatch.setattr(limits, "EPOCH_CHUNK_BYTES", 200)
    monkeypatch.setattr(limits, "EPOCH_RECORD_BITS", 8)
    monkeypatch.setattr(limits, "SNAPSHOT_EVERY_NS", DAY_NS * 3 // 2)


@pytest.fixture(scope="module")
def log():
    return days_of_log(6)


@pytest.mark.usefixtures("small")
async def test_epochs_answer_like_a_store(log, tmp_path):
    (book, blocks), storage = log, DirectoryStorage(tmp_path)
    written = write_archive(book.genesis, blocks, storage)
    count, end = len(written.summaries), written.end
    epochs = Epochs.load(storage.read_range, count, end.name)
    assert (epochs.summaries, count > 5) == (written.summaries, True)
    assert [*epochs.blocks()] == blocks[: end.blocks]
    store = new_store(tmp_path / "store")
    append(store, [LogEntry(at, 1, x) for at, x in enumerate(blocks, 1)], commit=len(blocks))
    store = reopen(store, tmp_path / "store")
    _, _, history = rebuild_state(book.genesis.encode(), store)
    for index, block in enumerate(blocks[: end.blocks], 1):
        assert (epochs.payload(index), epochs.applied_rows(index)) == (
            block,
            store.applied_rows(index),
        )
        found = AppliedBlock(block, None)
        for sequence, _, at in found.envelopes():
            assert epochs.index_of_sequence(sequence) == index
            assert epochs.first_leaf_index(sequence) == store.first_leaf_index(sequence)
            used = block[at + 80 : at + 96]
            assert epochs.uses_of_id(used) == [*store.uses_of_id(used)] != []
            assert epochs.uses_of_id(used, b"n" * 16) == epochs.uses_of_id(b"x" + used[1:]) == []
        for time_ns in (0, *(found.header.timestamp_ns + x for x in (-1, 0, 1, 500))):
            wanted = store.sequence_of_time(time_ns, end.next_sequence)
            assert epochs.sequence_of_time(time_ns) == wanted
    for size in range(end.tree_size + 1):
        assert epochs.tree_time_ns(size) == store.tree_time_ns(size)
    assert epochs.tree_hashes(0, 5, 400) == store.tree_hashes(0, 5, 400)
    for outside in (lambda: epochs.payload(end.blocks + 1), lambda: epochs.index_of_sequence(0)):
        with pytest.raises(ValueError, match="outside"):
            outside()

    snapshot = epochs.snapshot(epochs.newest_snapshot())
    rows = {each: dict(snapshot.file.rows(each)) for each in SnapshotRows}
    names, cards = rows[SnapshotRows.NAMES], rows[SnapshotRows.CARDS]
    assert b"".join(names.values()) == store.names_by_id(b"".join(names))
    assert (len(names), len(cards) > 2) == (store.name_count(), True)
    for card, value in cards.items():
        assert value[4:] == store.superseded_card(card) + store.superseded_lines(card)
    acts = store.operators_envelopes(0, snapshot.summary.next_sequence, 99, newest_first=False)
    assert [(index_of_key(x), y[0]) for x, y in rows[SnapshotRows.OPERATORS].items()] == acts
    assert [key[0] for key in rows[SnapshotRows.TREE]] == [0, 1, 255]
    for key, hashes in [*rows[SnapshotRows.TREE].items()][:2]:
        assert hashes == store.tree_hashes(key[0], index_of_key(key[1:]), len(hashes) // 32)
    await history.stop()
    store.close()


@pytest.mark.usefixtures("small")
def test_builder_resumed_from_any_snapshot_computes_the_same_names(log, tmp_path):
    book, blocks = log
    epochs = write_archive(book.genesis, blocks, DirectoryStorage(tmp_path))
    numbers = [at for at, each in enumerate(epochs.summaries, 1) if each.has_snapshot]
    assert 2 < len(numbers) < len(epochs.summaries)
    for start in (None, *map(epochs.snapshot, numbers)):
        builder = EpochBuilder(book.genesis, start, keep=False)
        for block in blocks[builder.blocks : epochs.end.blocks]:
            builder.cut_before(block)
            builder.add(block, load_citations(epochs, block))
        builder.cut_before(blocks[epochs.end.blocks])
        assert builder.summaries == epochs.summaries


def test_format_never_changes(log, tmp_path):
    """A release that computes other names can never sign an existing archive again."""
    book, blocks = log
    assert hashlib.sha256(b"".join(blocks)).hexdigest()[:16] == "1a1d2502b0d5c541", (
        "the test's log changed"
    )
    epochs = write_archive(book.genesis, blocks, DirectoryStorage(tmp_path))
    assert epochs.end.name.hex()[:32] == "2a8295ffe6843469469fd9a01b9f1687"


@pytest.mark.extended
def test_complete_tiles_are_stored_across_a_restart(tmp_path):
    book, blocks = days_of_log(24, envelopes=3_000)
    epochs = write_archive(book.genesis, blocks, DirectoryStorage(tmp_path))
    tile = epochs.tree_hashes(1, 0, 256)
    assert tile[-32:] == merkle.root_of_full(epochs.tree_hashes(0, 255 * 256, 256))
    tree = dict(epochs.snapshot(epochs.newest_snapshot()).file.rows(SnapshotRows.TREE))
    assert tree[b"\x02" + bytes(8)] == merkle.root_of_full(tile)
    builder = EpochBuilder(book.genesis, epochs.snapshot(epochs.newest_snapshot(21)), keep=False)
    for block in blocks[builder.blocks : epochs.end.blocks + 1]:
        builder.cut_before(block)
        builder.add(block, load_citations(epochs, block))
    assert builder.summaries == epochs.summaries


@pytest.mark.usefixtures("small")
def test_any_changed_or_missing_byte_is_detected():
    writer = TableWriter(keep=True)
    for number in range(12):
        writer.add(1 + number % 2, bytes([number]), hashlib.sha512(bytes([number])).digest())
    name, file = writer.finish(b"header")
    with file:
        content = file.read()

    def read(stored):
        def read_range(_, at, size):
            assert at < 3 * len(content)  # ext4 refuses a far seek with an error of its own
            return stored[at : at + size]

        file = TableFile(read_range, "x", name)
        assert file.size_bytes < 2 * len(content)  # or damage would be reported as a full disk
        assert stored != content or file.size_bytes == len(content)
        return sum(file.scrub()), file.header, [*file.rows(1)], [*file.rows(2)]

    intact, unnoticed = read(content), 0
    assert intact[0] == writer.raw_bytes
    for at in range(len(content)):
        with pytest.raises(DamagedFileError, match="x is"):
            read(content[:at])
        with suppress(DamagedFileError):
            assert read(content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :]) == intact
            unnoticed += 1
    assert unnoticed < 9  # bits that do not affect decompression


def test_hostile_files_with_matching_names_are_typed_errors(tmp_path):
    def store(content, path_of):
        name = hashlib.sha256(content[12 : 12 + struct.unpack_from("<I", content, 4)[0]]).digest()
        storage.put_file(path_of(1, name), io.BytesIO(content))
        return name

    def content_of(writer, header):
        with writer.finish(header)[1] as file:
            return file.read()

    def load(snapshot):
        links = (b"1" * 32, store(snapshot, snapshot_path), bytes(32), bytes(56))
        header = EPOCH_HEADER.pack(b"TSE1", bytes(32), 1, *links)
        Epochs.load(read, 1, store(content_of(TableWriter(keep=True), header), epoch_path))

    def read(path, offset, size):
        assert size < 1 << 28
        return storage.read_range(path, offset, size)

    storage, writer = DirectoryStorage(tmp_path), TableWriter(keep=True)
    writer.add(SnapshotRows.SUMMARIES, b"", b"too short")
    short_row = content_of(writer, b"")
    huge = struct.pack("<4sIIIBHI32sQI", b"TSA1", 43, 1, 0, 7, 0, 2**32 - 1, b"", 0, 2**32 - 1)
    for snapshot in (short_row, huge, b"TSA1" + struct.pack("<II", 4, 0)):
        with pytest.raises(DamagedFileError):
            load(snapshot)
