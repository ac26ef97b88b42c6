"""The index of accounts, and the rounds' work, on a log of 70 epochs."""

from contextlib import suppress
from unittest.mock import AsyncMock, Mock

import pytest
from tallystick_core import HistorySearch, Kernel
from tests.node.archive_tools import days_of_log, recorded_book, write_archive

from tallystick_ledger.cited_payments import Postings
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node import limits
from tallystick_node.archive.copy_checks import CopyChecks
from tallystick_node.archive.local_files import EpochFiles
from tallystick_node.archive.node_archive import NodeArchive, time_share
from tallystick_node.archive.old_log import _ALL_RECORDS, ArchivedLog
from tallystick_node.epochs import table_file
from tallystick_node.epochs.notes import RESTORED_RUNS
from tallystick_node.errors import ArchiveUnavailableError, HistoryLostError
from tallystick_node.object_store.storage import DirectoryStorage
from tallystick_node.storage.disk_space import UsageLevel

ACTIVE = {1, 17, 63, 64, 69}


def rest():
    pass


@pytest.fixture(autouse=True)
def _without_syncs(monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _: None)


class Ledger:
    """Has an epoch for each day. Bob's account has records only in the `active` ones."""

    def __init__(self, directory, active=ACTIVE):
        book, blocks = recorded_book()
        busy, self.quiet = book.alice.account, book.bob.account
        for number in range(1, 72):
            book.issue(self.quiet if number in active else busy, 1)
            book.now_ns += DAY_NS
        self.directory, self.storage = directory, DirectoryStorage(directory)
        self.summaries = write_archive(book.genesis, blocks, self.storage).summaries
        (directory / "node").mkdir(exist_ok=True)

    def start(self, base=70):
        """Returns the log of a node that has just started."""
        table_file.clear_cache()
        files = EpochFiles(self.directory / "node", lambda: self.storage, always_waits=True)
        self.opened, read = set(), files.read
        files.read = lambda path, *span: self.opened.add(int(path[7:17])) or read(path, *span)
        return ArchivedLog.ending_with(
            files, self.summaries[:base], 1, RESTORED_RUNS, is_restored=True
        )

    def search(self, log=None, *, newest_first=False):
        """Returns the epochs in which it finds the quiet account."""
        log, order = log or self.start(), {"newest_first": newest_first}
        search = HistorySearch(self.quiet, 1, 2**40, limit=99, **order, **_ALL_RECORDS)
        log.search(search, self.quiet, lambda _: False, **order)
        return {*map(log.epochs.number_of_sequence, memoryview(search.sequences).cast("Q"))}


def update(log):
    return len([*log.files.accounts.update(log.epochs, rest)])


def test_a_search_opens_only_unindexed_epochs_and_those_with_the_account(tmp_path):
    ledger = Ledger(tmp_path)
    for base in 20, 64, 70:
        update(ledger.start(base))
        for newest_first in False, True:
            assert ledger.search(newest_first=newest_first) == ACTIVE
            assert ledger.opened == ACTIVE | {*range(base + 1, 71)}
    assert update(ledger.start()) == 0


def test_a_damaged_index_hides_nothing_and_is_rebuilt(tmp_path):
    ledger, path = Ledger(tmp_path), tmp_path / "node/accounts/00000001.index"
    update(ledger.start())
    whole = path.read_bytes()
    for damaged in b"", whole[:-9] + bytes(9), whole[:48] + b"\xff" + whole[49:]:
        update(log := ledger.start())
        path.write_bytes(damaged)
        assert ledger.search(log) == ACTIVE
        assert update(log) == 1
        assert ledger.search() == ledger.opened == ACTIVE


def test_the_index_of_a_log_that_a_restore_discarded_is_replaced(tmp_path):
    update(Ledger(tmp_path).start())
    restored = Ledger(tmp_path, active := {1, 30, 66})
    assert restored.search() == active
    update(restored.start())
    assert restored.search() == restored.opened == active


def test_lost_and_unreadable_epochs_do_not_hold_up_the_others(tmp_path):
    ledger = Ledger(tmp_path)
    missing, *lost = sorted(tmp_path.glob("epochs/00000000[346]0-*.epoch"))
    for path in missing, *lost:
        path.rename(path.with_suffix(".away"))
    (tmp_path / "lost.json").write_text('{"epochs": [40, 60], "snapshots": []}')
    with pytest.raises(ArchiveUnavailableError, match="missing"):
        update(log := ledger.start())
    assert update(log) == 2
    missing.with_suffix(".away").rename(missing)
    assert (update(log), update(log)) == (1, 0)
    with pytest.raises(HistoryLostError):
        ledger.search()
    assert ledger.opened == {1, 17, 40}


def test_rounds_look_for_a_few_copies_each_and_replace_a_missing_one(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "COPIES_CHECKED_A_ROUND", 4)
    log, visited = Ledger(tmp_path).start(10), []
    for each in log.local_files():
        log.files.download(*each, rest)
    checks, has, (lost, _) = CopyChecks(log), log.files.has, log.epochs.path(5)
    (tmp_path / "node" / lost).unlink()
    log.files.has = lambda path: visited.append(path) or has(path)
    checks.run_round(0, rest)
    assert len(visited) == 4
    with pytest.raises(ArchiveUnavailableError, match="replaced"):
        checks.run_round(0, rest)
    assert has(lost)


def test_an_old_proof_needs_few_reads_and_keeps_its_progress(tmp_path, monkeypatch):
    """Each block has a chunk of its own, as it does among large envelopes."""
    monkeypatch.setattr(limits, "EPOCH_CHUNK_BYTES", 200)
    monkeypatch.setattr(table_file, "_READ_AHEAD_BYTES", 4_000)
    book, blocks = days_of_log(2, envelopes=3)
    for _ in range(120):
        book.issue(book.alice.account, 1)
    book.now_ns += DAY_NS
    book.issue(book.alice.account, 1)
    storage = DirectoryStorage(tmp_path)
    epochs = write_archive(book.genesis, blocks, storage)
    size, allowed = epochs.end.tree_size, []

    def read_range(*request):
        if not allowed:
            raise OSError("the deadline has passed")
        allowed.pop()
        return storage.read_range(*request)

    files = EpochFiles(tmp_path / "node", lambda: Mock(read_range=read_range), always_waits=True)
    log = ArchivedLog.ending_with(files, epochs.summaries, 1, RESTORED_RUNS, is_restored=True)
    found = None
    for _ in range(6):  # 60 reads in all, where one for each block would take over 120
        allowed[:] = range(10)
        with suppress(ArchiveUnavailableError):
            found = log.tree_hashes(0, 0, size)
    kernel, postings, expected = Kernel(book.genesis.encode()), Postings(), b""
    for block in blocks:
        applied = kernel.apply(block, 1, postings.of(block))
        counts = memoryview(applied.effect_counts).cast("I").tolist()
        postings.add(block, applied.results, applied.effects, counts)
        expected += applied.leaf_hashes
    assert found == expected[: 32 * size]


def test_the_share_of_time_rises_with_the_lag():
    assert [*map(time_share, (0, 2**21, 2**22, 2**30))] == [0.3, 0.3, 0.6, 0.9]


@pytest.mark.parametrize("step", ["_read_lost_ranges", "_sign"])
async def test_a_round_with_a_failed_step_stages_a_snapshot_but_deletes_nothing(tmp_path, step):
    archive = NodeArchive(Mock(directory=tmp_path), Mock(), Mock(), Mock(), Mock())
    for name in "_store", "_read_lost_ranges", "_sign", "_read_note", "_prepare_move":
        setattr(archive, name, Mock())
    archive._stage, archive._store.disk_space.fill = AsyncMock(), UsageLevel.LOW
    getattr(archive, step).side_effect = ArchiveUnavailableError("it is damaged")
    archive.connect(replica := Mock(needs_deleted_log=True), Mock(), Mock(is_needed=True))
    await archive._round(Mock(), Mock())
    replica.alarm.assert_called_once()
    archive._stage.assert_called_once()
    archive._prepare_move.assert_not_called()
    assert archive._not_deleting == "it is damaged"
