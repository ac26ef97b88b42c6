"""A backup follows one restore epoch, whatever old or lying nodes report."""

import math
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from tests.ledger.governance import changed_ledger as changed
from tests.node.backups.fake_ledger import FakeLedger

from tallystick.errors import AccessDenied, LedgerForked, ProtocolError
from tallystick_admin.backup.archive.files import Backup, BackupError, LastEpoch
from tallystick_admin.backup.archive.used_decisions import (
    UsedDecisions,
    record_restored_nodes,
    restored_nodes,
)
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.copying import _raise_if_diverged, back_up
from tallystick_admin.backup.repair import repair
from tallystick_admin.backup.sources import confirmed_steps, find_sources
from tallystick_admin.commands import backup as command
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.checkpoints import Checkpoint, origin_of
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.throttle import Throttle

pytestmark = pytest.mark.usefixtures("disks")


class ShortLedger(FakeLedger):
    MAX_SIZE = 5


class SplitLedger(ShortLedger):
    """`shown` has each node's decisions, or None for forged ones. `others` have another log."""

    def __init__(self, size, *shown, others="", denying=""):
        super().__init__(size)
        self.denying = denying
        self.shown = {str(number): each for number, each in enumerate(shown, 1)}
        self.endpoints, self.others, self.read_from = [*self.shown], others, set()

    def node_restorations(self, endpoint):
        if self.shown[endpoint] is None:
            raise ProtocolError("A node returned an invalid restore decision.")
        return self.shown[endpoint]

    def blocks(self, sequence, *, endpoint):
        if endpoint in self.denying:
            raise AccessDenied("No.")
        self.read_from.add(endpoint)
        return super().blocks(sequence)

    def notes(self, size, *, endpoints, **_):
        own = self.checkpoints[size - 1]
        other = replace(own, text=replace(Checkpoint.parse(own.text), root=bytes(32)).encode())
        return [other if each in self.others and size > 2 else own for each in endpoints]


def copy(backup, ledger, quorum=None):
    with closing(BackupWriter(backup)) as writer:
        return back_up(ledger, backup, writer, Throttle(math.inf), quorum=quorum)


def decide(backup, time_ns=1):
    """Returns a decision with arbitrary signatures, which the client would have verified."""
    text = Restoration(origin_of(backup.genesis), 2, backup.contents.tree.root(), 2, time_ns)
    return (Note(text.encode(), Note.parse(backup.contents.checkpoint).signatures),)


@pytest.fixture(params=[None, LastEpoch()], ids=["backup", "archive"])
def backup(tmp_path, request):
    ledger = ShortLedger(2)
    found = Backup.create(tmp_path, ledger.genesis)
    found.storage.write("backup.json", replace(found.contents, epoch=request.param).encode())
    copy(found, ledger)
    return found


@pytest.fixture
def restored(backup):
    backup.write_restorations(decisions := decide(backup))
    record_restored_nodes(backup, decisions[0], [1])
    return decisions


def test_an_old_majority_is_refused_until_the_restore_is_withdrawn(backup, restored, tmp_path):
    ledger = SplitLedger(4, restored, (), ())
    with pytest.raises(BackupError, match=r"rehearsal.* delete RESTORED_NODES"):
        copy(backup, ledger)
    assert (backup.contents.tree.size, backup.restorations) == (2, restored)
    (tmp_path / "RESTORED_NODES").unlink()
    assert [*copy(backup, ledger).skipped] == ["1"]
    assert (backup.contents.tree.size, backup.restorations) == (4, ())


@pytest.mark.parametrize("size", [2, 3])
def test_reading_from_restored_nodes_binds_a_backup(backup, size):
    decisions = decide(backup)
    copy(backup, ledger := SplitLedger(size, (), (), (), decisions, decisions))
    assert ledger.read_from <= {"4"}
    assert UsedDecisions.of(backup).can_withdraw == (size == 2 and not backup.contents.epoch)
    with pytest.raises(BackupError, match="follows the restore after record 2"):
        copy(backup, SplitLedger(4, (), (), ()), quorum=1)
    assert (backup.contents.tree.size, backup.restorations) == (size, decisions)


def test_only_the_readable_nodes_of_the_same_decision_count(backup, restored, tmp_path):
    with (tmp_path / "RESTORED_NODES").open("a") as file:
        file.write("x 3")
    assert [restored_nodes(backup, x) for x in (*restored, *decide(backup, 9))] == [(1, 3), ()]


def test_a_failed_run_removes_no_decision(backup):
    backup.write_restorations(decisions := decide(backup))
    with pytest.raises(BackupError, match="different log"):
        copy(backup, SplitLedger(4, (), (), (), others="123"))
    assert backup.restorations == decisions


@pytest.mark.parametrize("quorum", [None, 1])
def test_one_lying_node_neither_stops_nor_binds_a_backup(backup, restored, quorum):
    for size, lie in enumerate((decide(backup, 9), None, ()), 3):
        assert [*copy(backup, SplitLedger(size, lie, restored, restored), quorum).skipped] == ["1"]
        assert (backup.contents.tree.size, backup.restorations) == (size, restored)


def test_one_source_cannot_pass_on_what_old_nodes_have_signed(backup, restored):
    ledger = SplitLedger(4, restored, restored, (), (), others="2")
    with pytest.raises(BackupError, match="fewer than 2 restored nodes"):
        copy(backup, ledger)
    steps = [SimpleNamespace(leaf_index=x, checkpoint=ledger.checkpoints[x]) for x in (1, 2)]
    sources = find_sources(ledger, UsedDecisions.of(backup), None)
    assert confirmed_steps(ledger, sources, steps) == steps[:1]
    ledger.others = "34"
    assert confirmed_steps(ledger, sources, steps) == steps


def test_a_later_plan_of_another_copy_replaces_one_that_never_ran(backup, restored):
    rival = decide(backup, 9)
    copy(backup, SplitLedger(4, restored, rival, rival))
    assert UsedDecisions.of(backup) == UsedDecisions(rival, can_withdraw=False)


def test_a_restore_during_a_run_ends_it(backup):
    def restore_meanwhile(sequence, **_):
        backup.write_restorations(decisions := decide(backup))
        record_restored_nodes(backup, decisions[0], [1])
        return FakeLedger.blocks(ledger, sequence)

    ledger = ShortLedger(4)
    ledger.blocks = restore_meanwhile
    with pytest.raises(BackupError, match="from before the ledger's last restore"):
        copy(backup, ledger)
    assert backup.contents.tree.size == 2


def test_a_damaged_manifest_does_not_withdraw_a_restore(backup, restored):
    backup.storage.write("backup.json", b"")
    assert UsedDecisions.of_damaged(backup.storage).decisions == restored


def test_one_node_cannot_refuse_the_key(backup, tmp_path):
    copy(backup, SplitLedger(3, (), (), (), denying="1"))
    assert backup.contents.tree.size == 3
    with pytest.raises(AccessDenied):
        copy(backup, SplitLedger(4, (), (), (), denying="123"))
    (tmp_path / backup.contents.parts[0].name).unlink()
    pace = Throttle(math.inf)
    with pytest.raises(AccessDenied):
        repair(SplitLedger(3, (), (), (), denying="123"), backup.storage, pace, accept_loss=True)
    repair(SplitLedger(3, (), (), (), denying="1"), backup.storage, pace)
    Backup(tmp_path).verify_checksums()


def test_a_failed_run_on_a_rival_plan_leaves_the_backup_bound(backup, restored):
    with pytest.raises(BackupError):
        copy(backup, SplitLedger(4, decide(backup, 9), others="1"), quorum=1)
    assert UsedDecisions.of(backup).decisions == restored


def test_the_log_shows_whether_an_unrecorded_decision_was_used(backup):
    decisions = decide(backup, 2**63)
    copy(backup, ShortLedger(3))
    backup.write_restorations(decisions)
    with pytest.raises(BackupError, match="earlier restore epoch"):
        copy(backup, SplitLedger(4, (), (), (), others="123"))
    assert backup.restorations == decisions
    copy(backup, ShortLedger(4))
    assert not backup.restorations


def test_a_plan_stays_until_the_log_passes_it(backup):
    backup.write_restorations(decisions := decide(backup))
    assert (copy(backup, ShortLedger(2)).warnings, backup.restorations) == ([], decisions)
    assert "removed an unused" in copy(backup, ShortLedger(3)).warnings[0]


def test_a_lying_survivor_does_not_prevent_the_rescue_of_records(backup):
    copy(backup, SplitLedger(3, (), decide(backup)), quorum=1)
    assert not backup.restorations
    ledger = SplitLedger(4, (), ())
    ledger.rules = Mock(return_value=ledger.rules())
    ledger.rules().nodes[1].tree_size = 2**60
    copy(backup, ledger, quorum=1)
    assert backup.contents.tree.size == 4


def test_a_skipped_node_does_not_hide_a_fork(backup):
    copy(backup, ShortLedger(3))
    with pytest.raises(LedgerForked):
        copy(backup, SplitLedger(4, (), (), None, others="12"))


def test_a_long_run_catches_up_before_it_is_reported(tmp_path, monkeypatch):
    ledger = ShortLedger(2)
    backup, pace = Backup.create(tmp_path, ledger.genesis), Mock()
    pace.rest_s = lambda _: setattr(ledger, "size", 3) or 0
    monkeypatch.setattr(command, "_LONG_RUN_S", 0)
    command._copy_and_report(ledger, backup, pace, None)
    assert (backup.contents.tree.size, ledger.reports) == (3, 1)


def test_the_old_ledger_s_members_cannot_make_a_lying_node_essential(backup, restored, monkeypatch):
    ledger = SplitLedger(4, restored, restored, restored)
    nodes, ledger.configured_endpoints = ledger.rules().nodes, ledger.endpoints
    ledger.rules = lambda **_: SimpleNamespace(
        version=1, nodes=nodes[1:]
    )  # the old ledger has removed node 1
    ledger.node_history = SimpleNamespace(newest=SimpleNamespace(number=1, majority=2))
    monkeypatch.setattr("tallystick_admin.backup.sources.statuses_at", lambda *_: nodes)
    assert {*find_sources(ledger, UsedDecisions.of(backup), None).endpoints} == {"1", "2", "3"}


@pytest.mark.parametrize("is_fork", [True, False])
def test_one_node_cannot_end_a_backup_that_another_confirms(backup, is_fork):
    copy(backup, ShortLedger(3))
    ledger, known = SplitLedger(2, (), (), others="1"), backup.contents.checkpoint
    lie = LedgerForked(known, known) if is_fork else AccessDenied("No.")
    ledger.checkpoint = Mock(side_effect=lie)
    _raise_if_diverged(ledger, find_sources(ledger, UsedDecisions.of(backup), None), known)
    ledger.checkpoint.assert_called_once()


def test_only_a_later_plan_after_the_same_decisions_replaces_an_unread_one():
    first, earlier, used, later = (changed.decided(time_ns=x) for x in range(4))
    reported = [first, used], [first, later], [first, earlier], [earlier, later], [first]
    for can_withdraw in True, False:
        admits = UsedDecisions((first, used), can_withdraw).admits
        assert [*map(admits, reported)] == [True, can_withdraw, False, False, False]
