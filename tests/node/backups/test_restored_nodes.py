"""What a restore writes, and what it refuses, without a running node."""

import shutil
import time
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest
from tests.ledger.governance.membership_history import NODES, OPERATORS, genesis_of

from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.archive.used_decisions import UsedDecisions, restored_nodes
from tallystick_admin.backup.audit.replay import AuditError
from tallystick_admin.backup.restore import running_nodes
from tallystick_admin.backup.restore.ledger import Callbacks, Request, restore_ledger
from tallystick_admin.backup.restore.node_directory import is_restored
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.governance.members_file import file_name
from tallystick_ledger.governance.restore import Restoration, hash_of, sign
from tallystick_ledger.governance.restore_terms import LaterEnd
from tallystick_ledger.ids import NO_ID
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.admin.key_backup import back_up_keys
from tallystick_node.consensus.stale_replica import is_copy
from tallystick_node.errors import AlreadyInitialisedError, NotInitialisedError
from tallystick_node.object_store.storage import DirectoryStorage
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.storage import HardState
from tallystick_node.storage.archive_rows import ShortLogStage


def restore(group, *nodes, by=OPERATORS[0], confirm=lambda *_: None, **options):
    if by:
        options["operator_key"] = group.folder / "operator.key"
        write_key_file(options["operator_key"], KeyFile(by, NO_ID), replace=True)
    request = Request(nodes=nodes, profile=group.folder / "no-profile", **options)
    return restore_ledger(DirectoryStorage(group.path), request, Callbacks(confirm=confirm))


@pytest.mark.parametrize(("is_archive", "epochs"), [(False, [0, 0, 0]), (True, [0, 2, 2])])
def test_each_node_durably_gets_the_log_and_waits_for_its_peers(group, disks, is_archive, epochs):
    backup, starts = group.back_up(10, is_archive=is_archive), dict(enumerate(epochs, 1))
    homes = group.keys(1), group.keys(2, keep_days=97), group.keys(3, keep_days=96)
    assert restore(group, *homes).created.starts == starts
    (decision,) = backup.restorations
    assert restored_nodes(backup, decision) == (1, 2, 3)
    assert not disks.unsynced(group.path)
    disks.cut_power()
    for raft_id, home in enumerate(homes, 1):
        assert disks.unsynced(home) - {x.name for x in home.glob("identity/*")} == {"node.toml"}
        assert is_copy(home)
        assert NodeIdentity.load(home, raft_id).restorations == (decision,)
        assert group.blocks_of(raft_id) == group.log[7 if starts[raft_id] else 0 : 10]
        assert len([*home.glob("db/epochs/*.epoch")]) == starts[raft_id]
        with group.store(raft_id) as store:
            assert store.recovered.hard_state == HardState(term=1, vote=0, commit=10)
            assert store.short_log_stage is ShortLogStage.SUPPORTED


@pytest.mark.parametrize(
    ("days", "is_agreed", "stage"),
    [(96, True, "AGREED"), (97, True, "SUPPORTED"), (96, False, "SUPPORTED")],
)
def test_only_a_node_with_a_short_log_is_marked_as_agreed(group, days, is_agreed, stage):
    group.back_up(4, is_archive=True)
    group.restore(1, days, snapshot=1, allows_short_logs=is_agreed)
    with group.store(1) as store:
        assert store.short_log_stage is ShortLogStage[stage]


def test_a_full_restore_keeps_nothing_of_an_interrupted_short_one(group, monkeypatch):
    group.back_up(4, is_archive=True)
    monkeypatch.setattr(
        "tallystick_admin.backup.restore.node_directory.install", Mock(side_effect=InterruptedError)
    )
    with pytest.raises(InterruptedError):
        group.restore(1, 96, snapshot=1, allows_short_logs=True)
    group.restore(1, 96)
    assert not [*group.home(1).glob("db/epochs/*")]
    with group.store(1) as store:
        assert store.short_log_stage is ShortLogStage.SUPPORTED


@pytest.mark.parametrize("name", ["INCARNATION", "db", "genesis.bin"])
def test_the_remains_of_a_node_or_of_another_ledger_stop_the_whole_restore(group, name):
    group.back_up(2)
    (group.keys(2) / name).write_bytes(replace(group.genesis, origin="other").encode())
    with pytest.raises(CommandFailed) as refusal:
        restore(group, group.keys(1), group.home(2))
    assert isinstance(refusal.value.__cause__, AlreadyInitialisedError)
    assert not (group.home(1) / "db").exists()


@pytest.mark.parametrize(
    ("snapshots", "size", "written"),
    [((0, 0), 6, [6]), ((1, 1), 6, [6]), ((1, 0), 6, range(1, 7)), ((1, 1), 7, range(4, 8))],
)
def test_an_interrupted_restore_cannot_start_and_resumes_only_the_same_log(
    group, monkeypatch, snapshots, size, written
):
    def interrupt(sequence):
        if sequence == 5:
            raise InterruptedError

    monkeypatch.setattr("tallystick_admin.backup.restore.node_directory._GROUP_BYTES", 1)
    group.back_up(6, is_archive=True)
    home, first, sequences = group.home(1), group.decision(), []
    with pytest.raises(InterruptedError):
        group.restore(1, 100, snapshot=snapshots[0], on_written=interrupt)
    assert not is_restored(home, [first])
    with pytest.raises(NotInitialisedError):
        NodeIdentity.load(home, 1)
    group.back_up(size)
    group.restore(1, 100, snapshot=snapshots[1], on_written=sequences.append)
    assert (sequences, is_restored(home, [first])) == ([*written], size == 6)
    assert group.blocks_of(1) == group.log[3 * snapshots[1] : size]


def test_a_wiped_node_gets_a_new_incarnation(group):
    group.back_up(2)
    group.restore(1)
    first = (group.home(1) / "INCARNATION").rename(group.folder / "first")
    shutil.rmtree(group.home(1) / "db")
    group.restore(1)
    assert (group.home(1) / "INCARNATION").read_text() != first.read_text()


def test_a_node_does_not_start_from_an_archive_without_the_backups_epochs(group):
    group.back_up(4, is_archive=True)
    group.path = group.path.rename(group.folder / "elsewhere")
    with pytest.raises(BackupError, match="cannot start from its archive"):
        group.restore(1, 100, snapshot=1)


def test_a_node_gets_the_proof_of_a_change_only_with_its_record(group):
    group.steps = (group.step,)
    for raft_id, size in (1, 11), (2, 12):
        group.back_up(size)
        group.restore(raft_id)
        assert (group.home(raft_id) / file_name(group.genesis.ledger_id)).exists() == (size == 12)


def test_nodes_are_created_only_within_three_days_of_the_present_quorums_decision(
    group, monkeypatch
):
    group.back_up(13)
    home, now_ns = group.keys(1), time.time_ns()
    monkeypatch.setattr(time, "time_ns", lambda: now_ns)
    for key, why in (
        (None, "have not signed"),
        (NODES[1].ledger, "not an operator key"),
        (OPERATORS[0], "needs 1 more operator"),
        (OPERATORS[0], "needs 1 more operator"),
    ):
        with pytest.raises(InvalidArgument, match=why):
            restore(group, home, by=key)
    assert not (home / "db").exists()
    restore(group, by=OPERATORS[1])
    now_ns += 3 * DAY_NS
    assert restore(group, home, by=None).created.starts == {1: 0}
    now_ns += 1
    with pytest.raises(InvalidArgument, match="three days old"):
        restore(group, group.keys(2), by=None)


def test_neither_a_rehearsal_nor_a_declined_plan_changes_the_backup(group):
    storage = group.back_up(2).storage
    before = {*storage.names()}
    with pytest.raises(InterruptedError):
        restore(group, group.keys(1), confirm=Mock(side_effect=InterruptedError))
    restore(group, group.keys(1), is_rehearsal=True)
    assert ({*storage.names()}, group.blocks_of(1)) == (before, group.log[:2])


def test_the_first_created_node_binds_the_backup_and_is_never_overwritten(group):
    backup, homes = group.back_up(2), (group.keys(1), group.keys(2))
    with pytest.raises(InvalidArgument, match="named twice"):
        restore(group, homes[0], homes[0])
    (homes[1] / "RESTORED.new").mkdir()
    with pytest.raises(IsADirectoryError):
        restore(group, *homes)
    assert not UsedDecisions.of(backup).admits(())
    (homes[1] / "RESTORED.new").rmdir()
    assert restore(group, *homes).created.starts == {1: None, 2: 0}
    with pytest.raises(CommandFailed, match="already contains a node"):
        restore(group, *homes)
    assert len(backup.restorations) == 1


def test_a_private_key_backup_supplies_only_the_missing_files(group):
    group.back_up(2)
    group.run_node(1, [])
    copy = back_up_keys(home := group.home(1))
    assert {x.stat().st_mode & 0o777 for x in copy.glob("identity/*")} == {0o600}
    assert restore(group, by=None, kept=[copy.parent]).verified.kept_nodes == [1]
    shutil.rmtree(home)
    home.mkdir()
    restore(group, group.keys(1, keep_days=123))
    assert "123" in (home / "node.toml").read_text()
    (copy / "identity/ledger.seed").write_bytes(bytes(32))
    with pytest.raises(CommandFailed, match="key backups cannot be used"):
        restore(group, by=None, kept=[copy.parent])


def test_users_checkpoints_show_a_loss_or_another_log(group):
    group.back_up(3)
    file, keys = group.folder / "user.note", (NODES[1].ledger, NODES[1].cosigner)
    for size, end in (3, None), (4, LaterEnd(4, 4)):
        file.write_text(group.checkpoints[size - 1].encode())
        assert restore(group, by=None, signed=[file]).plan.later_end == end
    fork = checkpoints.sign(group.genesis, group.genesis.nodes[0], keys, (3, bytes(32)), 0)
    file.write_text(fork.encode())
    with pytest.raises(AuditError, match="root mismatch at 3"):
        restore(group, signed=[file])


def test_a_backups_checkpoint_must_be_for_its_log_and_the_trusted_genesis(group):
    backup = group.back_up(3)
    with pytest.raises(BackupError, match="invalid checkpoint"):
        backup.signed_checkpoint(genesis_of())
    backup.contents = replace(backup.contents, checkpoint=group.checkpoints[3].encode())
    with pytest.raises(BackupError, match="does not match"):
        backup.signed_checkpoint()


def test_a_ledger_is_restored_only_if_no_majority_runs(group, monkeypatch):
    backup, ledger_id = group.back_up(2), group.genesis.ledger_id
    client = MagicMock(ledger_id=ledger_id, node_history=group.node_history)
    nodes = [
        SimpleNamespace(raft_id=x, address=x, ledger_id=ledger_id, peers=(), next_sequence=x + 3)
        for x in (1, 2)
    ]
    monkeypatch.setattr(running_nodes.Client, "from_profile", lambda *_, **__: client)
    monkeypatch.setattr(running_nodes, "statuses_at", lambda *_: nodes)
    with pytest.raises(InvalidArgument, match="running ledger"):
        restore(group)
    assert not backup.restorations
    nodes[1].ledger_id = bytes(32)
    assert restore(group).verified.running.ahead == nodes[:1]


def test_all_stopped_nodes_can_decide_instead_of_the_operators(group):
    group.back_up(2)
    for raft_id in NODES:
        group.run_node(raft_id, group.log[: raft_id + 1])
    plan = restore(group, by=None, ended={x: group.home(x) for x in NODES}).plan
    assert (plan.stage.name, plan.facts.end.last_sequence) == ("CREATING", 4)
    assert Backup(group.path).restorations == (plan.decision,)
    assert len([*group.folder.glob("node-*/REPLACED")]) == 3


def test_damage_fails_the_check_and_a_loss_needs_consent(group):
    group.back_up(5, is_archive=True)
    backup = group.back_up(6, is_archive=True)
    file = group.path / backup.contents.parts[-1].name
    file.write_bytes(file.read_bytes()[:-9])
    for key in None, OPERATORS[0]:
        with pytest.raises(CommandFailed, match="would lose records 6 to 6"):
            restore(group, by=key)
    restore(group, group.keys(1), accepts_loss=True)
    assert group.blocks_of(1) == group.log[:5]


def test_a_restore_does_not_follow_an_earlier_decision_without_a_quorum(group):
    backup = group.back_up(13)
    text = replace(Restoration.parse(group.decision().text), time_ns=1).encode()
    first = sign(text, group.genesis, OPERATORS[0])
    beyond = replace(Restoration.parse(text), size=99, before=hash_of(first)).encode()
    backup.write_restorations([first, sign(beyond, group.genesis, OPERATORS[0])])
    with pytest.raises(BackupError, match="cannot use RESTORED"):
        restore(group)


@pytest.mark.parametrize("size", [2, 3])
def test_a_second_restore_gets_a_decision_of_its_own(group, size):
    group.back_up(2)
    group.decisions = restore(group, group.keys(1)).plan.decisions
    backup = group.back_up(size)
    shutil.rmtree(group.home(1))
    with pytest.raises(InvalidArgument):
        restore(group, group.keys(1), by=None)
    restore(group, group.keys(1))
    second = Restoration.parse(backup.restorations[1].text)
    assert (second.size, second.before) == (size, hash_of(*group.decisions))
