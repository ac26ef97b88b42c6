"""A node signs, deletes or replaces its log only after reading the archive's copy back."""

import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tallystick_core import Kernel
from tests.differential.builders import raw
from tests.ledger.governance import membership_history as members
from tests.node.archive_tools import recorded_book, write_archive
from tests.node.store_tools import OWNER, append, entry, new_store, reopen

from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node import limits
from tallystick_node.applying.apply import apply_entry
from tallystick_node.applying.replay import rebuild_state
from tallystick_node.archive.deletion import BaseMove, tidy
from tallystick_node.archive.install import Staged, install, may_join
from tallystick_node.archive.local_files import EpochFiles
from tallystick_node.archive.old_log import ArchivedLog, attach
from tallystick_node.archive.signing import EpochMismatchError, EpochSigner
from tallystick_node.backups.restore import write_restored_log
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.notes import RESTORED_RUNS
from tallystick_node.epochs.signed_chain import SignedChain
from tallystick_node.errors import ArchiveUnavailableError
from tallystick_node.object_store.storage import DirectoryStorage
from tallystick_node.storage import HardState, LogEntry, Store


def ignore(*_):
    pass


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, (8, range(1, 6))),
        ({"signed": 9}, (4, range(1, 2))),
        ({"signed": 3}, None),
        ({"proved": 80}, (8, range(1, 6))),
        ({"proved": 79}, (4, range(1, 2))),
        ({"now_ns": 7 * DAY_NS}, (8, range(1, 5))),
        ({"now_ns": 7 * DAY_NS - 1}, (8, range(1, 4))),
        ({"step": 4}, (4, range(1, 2))),
        ({"step": 1}, (2, range(0))),
        ({"base": (8, 4)}, (8, range(4, 6))),
        ({"base": (8, 6)}, None),
        ({"base": (8, 7)}, None),
    ],
)
def test_the_next_base_and_the_deleted_epochs(monkeypatch, given, expected):
    """Epoch N ends on day N with entry 10 N. The node keeps three days."""
    usual = {"signed": 10, "proved": 999, "now_ns": 99 * DAY_NS, "step": 256, "base": (0, 1)}
    signed, proved, now_ns, step, (number, first_local) = (usual | given).values()
    monkeypatch.setattr(limits, "EPOCHS_A_MOVE", step)
    monkeypatch.setattr(ArchivedLog, "ending_with", lambda _, summaries, *__, **___: summaries)
    epochs = [
        SimpleNamespace(has_snapshot=x in {2, 4, 8, 9}, next_timestamp_ns=x * DAY_NS, index=10 * x)
        for x in range(1, 11)
    ]
    verified = dict(enumerate(epochs[number:], number + 1))
    signer = SimpleNamespace(summaries=epochs, verified=verified, runs=(), is_restored=False)
    base = SimpleNamespace(number=number, first_local=first_local) if number else None
    store = SimpleNamespace(base=base, last_index=999, proved_until=lambda _: proved)
    move = BaseMove.plan(store, signer, None, signed=signed, keep_days=3, now_ns=now_ns)
    assert (move and (len(move.log), move.leaving)) == expected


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
    move = BaseMove.plan(node.store, signer, node.files, signed=5, keep_days=1, now_ns=2**63)
    for number in 2, 3, 4:
        for file in Epochs(node.files.read, archive.summaries).paths(number):
            node.files.download(*file, ignore)
    node.store.first_local_sequence = move.log.base.first_local_sequence
    node.lose("*02-*.epoch")
    with pytest.raises(ArchiveUnavailableError):
        move.finish(ignore, ignore, ignore)
    assert node.store.base is None
    shutil.copytree(archive.path, node.storage.path, dirs_exist_ok=True)
    bases = []  # excerpts are kept while the node still has the epochs
    move.finish(lambda: bases.append(node.store.base), ignore, ignore)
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
