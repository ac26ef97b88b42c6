"""A node signs, deletes or replaces its log only after reading the archive's copy back."""

import shutil
from contextlib import nullcontext
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from tallystick_core import Kernel
from tests.differential.builders import raw
from tests.ledger.governance import membership_history as members
from tests.node.archive_tools import recorded_book, write_archive
from tests.node.store_tools import OWNER, append, entry, new_store, reopen

from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.restore.node_directory import write_restored_log
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.limits import RECORD_BYTES
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node import limits
from tallystick_node.applying.apply import apply_entry
from tallystick_node.applying.replay import rebuild_state
from tallystick_node.archive import deletion_room, local_files
from tallystick_node.archive.deletion import (
    BaseMove,
    UnsavedCitations,
    remove_other_downloads,
    tidy,
)
from tallystick_node.archive.deletion_room import largest_step_bytes
from tallystick_node.archive.install import Staged, install, may_join
from tallystick_node.archive.local_files import EpochFiles
from tallystick_node.archive.old_log import ArchivedLog, attach
from tallystick_node.archive.signing import EpochMismatchError, EpochSigner
from tallystick_node.epochs.boundaries import Summary
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.lost_history import LostHistory
from tallystick_node.epochs.notes import RESTORED_RUNS
from tallystick_node.epochs.signed_chain import SignedChain
from tallystick_node.epochs.table_file import DamagedFileError
from tallystick_node.errors import ArchiveUnavailableError
from tallystick_node.object_store.storage import DirectoryStorage
from tallystick_node.storage import HardState, LogEntry, Store


def ignore(*_):
    pass


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, (2, range(0))),
        ({"signed": 3}, None),
        ({"base": (2, 1)}, (4, range(1, 2))),
        ({"base": (4, 2)}, (8, range(2, 6))),
        ({"base": (4, 2), "signed": 9}, None),
        ({"base": (4, 2), "proved": 80}, (8, range(2, 6))),
        ({"base": (4, 2), "proved": 79}, None),
        ({"base": (4, 2), "now_ns": 7 * DAY_NS}, (8, range(2, 5))),
        ({"base": (4, 2), "now_ns": 7 * DAY_NS - 1}, (8, range(2, 4))),
        ({"base": (4, 2), "now_ns": 0}, (8, range(0))),
        ({"base": (4, 2), "few": 3}, (8, range(2, 5))),
        ({"base": (4, 1)}, (4, range(1, 2))),
        ({"base": (8, 1), "few": 2}, (8, range(1, 3))),
        ({"base": (8, 4)}, (8, range(4, 6))),
        ({"base": (8, 6)}, None),
        ({"base": (8, 7)}, None),
        ({"install_keeps": 3}, None),
        ({"base": (4, 2), "install_keeps": 2}, None),
        ({"base": (4, 2), "install_keeps": 3}, (4, range(2, 3))),
        ({"base": (4, 2), "install_keeps": 9}, (4, range(2, 4))),
        ({"base": (4, 4), "install_keeps": 9}, None),
    ],
)
def test_the_next_base_and_the_deleted_epochs(monkeypatch, given, expected):
    """Epoch N ends on day N with entry 10 N. The node keeps three days."""
    usual = {"signed": 10, "proved": 999, "now_ns": 99 * DAY_NS, "few": 8, "base": (0, 1)}
    usual["install_keeps"] = 0  # the first epoch that a snapshot to be installed keeps, if any
    signed, proved, now_ns, few, (number, first_local), install_keeps = (usual | given).values()
    monkeypatch.setattr(limits, "EPOCHS_DROPPED_A_STEP", few)
    monkeypatch.setattr(ArchivedLog, "ending_with", lambda _, *given, **__: given)
    epochs = [
        SimpleNamespace(has_snapshot=x in {2, 4, 8, 9}, next_timestamp_ns=x * DAY_NS, index=10 * x)
        for x in range(1, 11)
    ]
    verified = dict(enumerate(epochs[number:], number + 1))
    signer = SimpleNamespace(summaries=epochs, verified=verified, runs=(), is_restored=False)
    base = SimpleNamespace(number=number, first_local=first_local) if number else None
    store = SimpleNamespace(base=base, last_index=999, proved_until=lambda _: proved)
    move = BaseMove.plan(store, signer, None, signed=signed, keep_days=3, now_ns=now_ns)
    if install_keeps:
        move = BaseMove.plan_before_install(store, signer, None, first_kept=install_keeps)
    assert (move and (len(move.log[0]), move.leaving)) == expected
    if move:  # the new log starts at the first epoch that stays, and never at a deleted one
        assert move.log[1] == first_local + len(expected[1])


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    """Day 1 has twelve payments. Each of the days 2 to 7 has two blocks, which refund one each."""
    (book, blocks), path = recorded_book(), tmp_path_factory.mktemp("archive")
    payment = raw.transfer(book.alice.account, book.bob.account, 1)
    payments = [book.ok(book.alice.key, payment).first_sequence for _ in range(12)]
    for number, sequence in enumerate(payments):
        book.now_ns += 10**9 if number % 2 else DAY_NS
        book.ok(book.bob.key, raw.refund(sequence, 1))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "SNAPSHOT_EVERY_NS", 1)
        summaries = write_archive(book.genesis, blocks, DirectoryStorage(path)).summaries
        yield SimpleNamespace(
            genesis=book.genesis, blocks=blocks, payments=payments, path=path, summaries=summaries
        )


class Node:
    """The store of a restored node, in which each entry is a block."""

    def __init__(self, archive, folder):
        self.archive, self.path = archive, folder / "db"
        self.storage = DirectoryStorage(shutil.copytree(archive.path, folder / "archive"))
        self.files = EpochFiles(self.path, lambda: self.storage, always_waits=True)
        self.store = new_store(self.path)

    def apply(self, blocks, term=1):
        kernel = Kernel(self.archive.genesis.encode())
        for index, block in enumerate(blocks, 1):
            append(self.store, [LogEntry(index, 1, block)], index, term)
            apply_entry(kernel, self.store, index, block)
        self.store = reopen(self.store, self.path)

    def signer(self, archived=0):
        identity = SimpleNamespace(restorations=[1], genesis=self.archive.genesis)
        signer = EpochSigner(identity, self.store, self.files)
        signer.catch_up(self.store.last_index, archived, ignore, ignore)
        return signer

    def staged(self):
        """Returns the snapshot of epoch 3, for a node that keeps no earlier epoch."""
        given = self.files, self.archive.summaries[:3], 3, RESTORED_RUNS
        log = ArchivedLog.ending_with(*given, is_restored=True)
        return Staged(log, MembersFile(self.archive.genesis))

    def lose(self, pattern):
        next(self.storage.path.glob(f"epochs/{pattern}")).unlink()

    def cited_payments(self):
        return [x for x in self.archive.payments if self.store.cited_row(x)]


@pytest.fixture
def node(archive, tmp_path, disks):
    del disks
    return Node(archive, tmp_path)


@pytest.mark.parametrize("pattern", ["*02-*.epoch", "*02-*.snapshot"])
def test_an_epoch_that_the_archive_lacks_is_not_signed(node, archive, pattern):
    node.apply(archive.blocks)
    node.lose(pattern)
    with pytest.raises(ArchiveUnavailableError):
        node.signer(2)
    assert node.signer().signature(2) == (b"", 1)


def test_an_archive_of_another_log_is_neither_signed_nor_installed(node, archive):
    node.apply(archive.blocks[:-10])
    node.store.tree_hashes = lambda _, __, count: bytes(32 * count)
    with pytest.raises(EpochMismatchError):
        node.signer(1)
    with pytest.raises(ProofError):
        node.staged().check_discarded_log(node.store, ignore, ignore)


def test_a_move_keeps_the_newer_log_and_all_that_it_cites(node, archive, disks):
    node.apply(archive.blocks)
    signer = node.signer(5)
    move = BaseMove(node.store, signer, node.staged().log, range(1, 3))
    citations = UnsavedCitations()
    for number in 2, 3, 4:
        for file in Epochs(node.files.read, archive.summaries).paths(number):
            node.files.download(*file, ignore)
    node.store.first_local_sequence = move.log.base.first_local_sequence
    node.lose("*02-*.epoch")
    with pytest.raises(ArchiveUnavailableError):
        move.finish(citations, ignore, ignore, ignore)
    assert node.store.base is None
    shutil.copytree(archive.path, node.storage.path, dirs_exist_ok=True)
    bases = []  # excerpts are kept while the node still has the epochs
    move.finish(citations, lambda: bases.append(node.store.base), ignore, ignore)
    assert bases == [None]
    disks.cut_power()
    store = node.store = Store.open(node.path, OWNER)
    attach(store, None, node.files)
    assert node.cited_payments() == archive.payments[4:]
    tidy(store, store.old, ignore)
    assert (node.cited_payments(), store.is_untidy) == (archive.payments[4:], False)
    assert [int(path[7:17]) for path in node.files.paths()] == [3, 3, 4, 4]
    assert [block for _, block in store.payloads(1, store.last_index + 1)] == archive.blocks
    assert [*signer.verified] == [*node.signer().verified] == [4, 5]


def test_steps_through_a_backlog_read_each_epoch_once_and_keep_each_citation(
    node, archive, monkeypatch
):
    """Epoch 5 has the refunds of payments 6 and 7, which leave the node one after the other."""
    node.apply(archive.blocks)
    verified, citations, store = node.signer(5).verified, UnsavedCitations(), node.store
    entries = range(verified[4].index + 1, verified[5].index + 1)
    store.first_local_sequence = archive.payments[7]
    citations.save(store, 5, entries, ignore)
    assert node.cited_payments() == archive.payments[6:7]
    monkeypatch.setattr(store, "payloads", None)
    store.first_local_sequence += 1
    citations.save(store, 5, entries, ignore)
    assert node.cited_payments() == archive.payments[6:8]
    store.delete_cited_rows(verified[4].summary.next_timestamp_ns, ignore)
    assert node.cited_payments() == archive.payments[6:8]


def test_only_downloads_that_no_base_needs_are_removed(node, archive):
    node.staged().download(ignore, ignore)
    install(node.store, node.staged())
    for number in 4, 5:
        for file in Epochs(node.files.read, archive.summaries).paths(number):
            node.files.download(*file, ignore)
    given = node.files, archive.summaries[:5], 5, RESTORED_RUNS
    remove_other_downloads(node.store, ArchivedLog.ending_with(*given, is_restored=True))
    assert [int(path[7:17]) for path in node.files.paths()] == [3, 3, 5, 5]


@pytest.mark.parametrize(("failures", "succeeds"), [(2, True), (3, False)])
def test_a_failed_request_does_not_restart_a_file(node, archive, failures, succeeds):
    """Each request fails `failures` times before it succeeds."""
    read, attempts = node.storage.read_range, count(1)

    def flaky(*request):
        if next(attempts) % (failures + 1):
            raise OSError("connection reset")
        return read(*request)

    node.storage = SimpleNamespace(read_range=flaky, evict=ignore)
    file = Epochs(read, archive.summaries).path(2)
    for work in node.files.read_back, node.files.download:
        with nullcontext() if succeeds else pytest.raises(ArchiveUnavailableError):
            work(*file, ignore)
        attempts = count(1)
    assert node.files.has(file[0]) == succeeds


@pytest.mark.parametrize("reader", ["read_back", "scrub"])
def test_damage_on_the_disk_is_found_despite_the_page_cache(node, archive, monkeypatch, reader):
    def evict(descriptor):
        """Shows what the disk has, which has lost the end of each file."""
        file = Path(f"/proc/self/fd/{descriptor}").resolve()
        file.write_bytes(file.read_bytes()[:-64] + bytes(64))

    epochs = Epochs(node.storage.read_range, archive.summaries)
    backup = SimpleNamespace(
        storage=node.storage, epochs=epochs, reading=nullcontext, lost=LostHistory()
    )
    readers = {
        "read_back": lambda: node.files.read_back(*epochs.path(2), ignore),
        "scrub": lambda: sum(Backup.scrub(backup, 2)),
    }
    readers[reader]()
    monkeypatch.setattr("tallystick_node.object_store.storage.evict_from_page_cache", evict)
    with pytest.raises((ArchiveUnavailableError, DamagedFileError), match="corrupt"):
        readers[reader]()


def test_a_step_that_does_not_fit_names_all_that_it_lacks(node, archive, monkeypatch):
    first, *others = wanted = [*map(Epochs(node.files.read, archive.summaries).path, (1, 2, 3))]
    node.files.download(*first, ignore)
    lacking = sum(len(node.storage.read(path)) for path, _ in others)
    node.files.require_room(wanted)
    monkeypatch.setattr(local_files, "missing_bytes", lambda _, size: size - 100)
    with pytest.raises(local_files.NoRoomError, match=f"it lacks {lacking - 100:,} bytes"):
        node.files.require_room(wanted)


def test_the_room_for_deletion_covers_each_step_before_the_archive_has_it(node, archive):
    node.apply(archive.blocks)
    store, summaries = node.store, archive.summaries
    epochs = Epochs(node.storage.read_range, summaries)
    sizes = [
        sum(len(node.storage.read(path)) for path, _ in epochs.paths(number))
        for number in range(1, len(summaries) + 1)
    ]
    snapshot_bytes = epochs.snapshot(len(summaries)).file.raw_bytes
    for verified in summaries, summaries[:2], []:
        assert largest_step_bytes(store, verified, summaries[-1], snapshot_bytes) >= max(sizes)


@pytest.mark.parametrize(
    ("verified", "day_starts", "expected_records"),
    [
        ([(1_000, 1), (1_100, 0), (1_300, 1)], [1_400], 1_000),  # a verified step
        ([(100, 1), (400, 0), (900, 1)], [1_000], 800),  # one of two epochs
        ([(100, 1)], [200, 600, 700, 1_000], 80 + 400),  # 8 snapshots, and the busiest day
        ([(100, 1), (400, 0)], [500, 600, 700], 300 + 100),  # its snapshot is overdue
        ([(100, 1)], [9_000], 80 + 2_048),  # a day of several epochs
    ],
)
def test_the_size_of_the_largest_step(monkeypatch, verified, day_starts, expected_records):
    """A snapshot is as large as ten records. `day_starts` ends with the end of the log."""
    monkeypatch.setattr(limits, "EPOCH_RECORD_BITS", 11)
    monkeypatch.setattr(deletion_room, "_FILE_OVERHEAD_BYTES", 0)
    summaries = [Summary(1 + records, has_snapshot=flag) for records, flag in verified]
    end = Summary(1 + day_starts[-1], (len(day_starts) - 1) * DAY_NS + 1)
    store = SimpleNamespace(
        base=None, sequence_of_time=lambda time_ns, _: 1 + day_starts[time_ns // DAY_NS - 1]
    )
    found = largest_step_bytes(store, summaries, end, 10 * RECORD_BYTES)
    assert found == (expected_records + 10) * RECORD_BYTES


@pytest.mark.parametrize(("missing", "is_installed"), [(9, True), (7, False)])
def test_a_snapshot_replaces_only_a_shorter_log_and_keeps_the_vote(
    node, archive, disks, missing, is_installed
):
    node.apply(archive.blocks[:-missing], term=4)
    staged = node.staged()
    staged.check_discarded_log(node.store, ignore, ignore)
    node.lose("*02-*.epoch")
    with pytest.raises(ArchiveUnavailableError):
        staged.check_discarded_log(node.store, ignore, ignore)
    assert install(node.store, staged) == is_installed
    disks.cut_power()
    store, end = Store.open(node.path, OWNER), len(archive.blocks) - min(missing, 8)
    assert (store.last_index, store.recovered.hard_state) == (end, HardState(4, 1, end))


async def test_a_restored_node_replays_its_committed_log_without_the_archive(node, archive):
    node.staged().download(ignore, ignore)
    install(node.store, node.staged())
    write_restored_log(node.path.parent, node.store, archive.blocks[-8:], ignore)
    assert node.cited_payments() == archive.payments[4:]
    append(node.store, [entry(node.store.last_index + 1)], commit=node.store.last_index)
    attach(store := reopen(node.store, node.path), None, node.files)
    shutil.rmtree(node.storage.path)
    kernel, applied, history = rebuild_state(archive.genesis.encode(), store)
    await history.stop()
    assert (applied, kernel.status().next_sequence) == (
        len(archive.blocks),
        archive.payments[-1] + 13,
    )


def test_a_members_file_that_ends_before_the_invitation_revives_no_retired_keys(monkeypatch):
    history = History.from_genesis(members.Ledger().genesis)
    signed = SimpleNamespace(tree_size=9, signers=lambda _: {1, 2}, is_unanimous=lambda _: True)
    note = SignedChain(signed, (), None, history, None)
    identity = SimpleNamespace(genesis=history.genesis, nodes=b"")
    invited = replace(history.newest, number=4)
    monkeypatch.setattr(Membership, "from_rows", lambda *_: invited)
    assert may_join(note, identity)
    rotated = replace(invited.members[2], cosigner_key=bytes(32))
    invited = replace(invited, members={**invited.members, 2: rotated})
    with pytest.raises(ProofError, match="ends at membership 0, but this node joined at 4"):
        may_join(note, identity)


def test_a_signer_stops_at_a_log_that_contradicts_its_terms_or_its_signature(node, archive):
    node.apply(archive.blocks)
    identity = SimpleNamespace(restorations=[], genesis=archive.genesis)
    with pytest.raises(EpochMismatchError, match="entry 1 is empty"):
        EpochSigner(identity, node.store, node.files).catch_up(9, 1, ignore, ignore)
    signer = node.signer(1)
    signer.summaries.append(replace(archive.summaries[1], name=bytes(32)))
    with pytest.raises(EpochMismatchError, match="epoch 2 differs"):
        signer.catch_up(node.store.last_index, 2, ignore, ignore)


@pytest.mark.parametrize(("term", "vote"), [(1, 1), (2, 0)])
def test_a_snapshot_of_a_later_term_clears_the_vote(node, archive, term, vote):
    node.apply(archive.blocks[:1])
    log = node.staged().log
    node.store.replace_log(log, ((1, 1), (2, term))[:term], (), ())
    assert node.store.recovered.hard_state == HardState(term, vote, log.base.index)
