"""Backups from the directories of stopped nodes lose nothing that those have acknowledged."""

from contextlib import closing
from dataclasses import replace

import pytest
from tests.ledger.governance.membership_history import OPERATORS
from tests.node.backups.stopped_group import retimed
from tests.node.backups.verification import size_of

from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.archive.used_decisions import mark_used
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.audit.replay import AuditError
from tallystick_admin.backup.restore.final_backup import append_newest_log, retire_nodes_and_sign
from tallystick_admin.backup.restore.node_directory import append_node_log
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.governance.restore import ProvedDecision, hash_of
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.consensus.stale_replica import mark_original
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import NodeIdentity


def append_log(group, raft_id):
    """Returns the numbers of the audited blocks."""
    backup, audited = Backup(group.path), []
    identity = NodeIdentity.load(group.home(raft_id), raft_id)
    with group.store(raft_id) as store, closing(BackupWriter(backup)) as writer:
        writer.import_proofs([group.step])
        append_node_log(store, identity, backup, writer, threads=1, on_block=audited.append)
    return audited


def homes(group):
    return {x: group.home(x) for x in (1, 2, 3) if group.home(x).exists()}


def final_backup(group):
    return append_newest_log(Backup(group.path), homes(group), threads=1)


@pytest.mark.parametrize(
    ("signed", "base", "first_audited"), [(0, 0, 1), (1, 0, 4), (1, 1, 4), (0, 2, 8)]
)
def test_a_nodes_log_is_audited_from_a_signed_snapshot_if_possible(
    group, signed, base, first_audited
):
    group.verified = dict.fromkeys("123", signed)
    group.back_up(8, is_archive=True)
    group.restore(1, 100, snapshot=base)
    group.run_node(1, group.log[8:10], term=2, commit=8)
    assert append_log(group, 1) == [*range(first_audited, 11)]
    assert (size_of(group.path, group), Backup(group.path).contents.restore_count) == (10, 1)
    assert [*group.path.glob("epochs/*.restored")]


def test_a_shorter_forked_or_superseded_log_changes_nothing(group):
    backup, log = group.back_up(3), group.log
    for raft_id, blocks, why in (
        (1, log[:2], "shorter than the backup"),
        (2, [*log[:2], retimed(log[2])], "root mismatch"),
        (3, log[:4], "from before the ledger's last restore"),
    ):
        backup.write_restorations([group.decision()])
        mark_used(backup.storage, backup.restorations)
        group.run_node(raft_id, blocks)
        with pytest.raises(NodeError, match=why):
            append_log(group, raft_id)
    assert Backup(group.path).contents == backup.contents


def test_a_node_signs_the_same_log_only_if_the_backup_has_no_checkpoint(group):
    backup = group.back_up(3)
    group.run_node(3, group.log[:3])
    group.run_node(3, [], term=2)
    for signers in {1, 2, 3}, {3}:
        append_log(group, 3)
        assert Backup(group.path).signed_checkpoint().cosigners == signers
        backup.storage.write("backup.json", replace(backup.contents, checkpoint="").encode())


def test_a_membership_change_is_committed_at_once_with_its_proof(group):
    group.back_up(0)
    group.run_node(1, [*group.log, group.log[-1]])
    with pytest.raises(AuditError, match="block 14"):
        append_log(group, 1)
    assert Backup(group.path).contents.checkpoint == group.step.checkpoint.encode()


def test_the_final_backup_needs_all_nodes_and_takes_the_log_of_the_latest_term(group):
    group.back_up(1)
    group.run_node(1, group.log[:7], commit=3)
    group.run_node(2, group.log[:2], commit=3)
    group.run_node(2, group.log[2:4], term=2, commit=3)
    with pytest.raises(BackupError, match="node 3 is missing"):
        final_backup(group)
    group.run_node(3, group.log[:2])
    ends = final_backup(group)
    assert (ends, size_of(group.path, group)) == ({1: (1, 8), 2: (2, 6), 3: (1, 3)}, 4)
    group.run_node(3, [], term=3)
    with pytest.raises(BackupError, match="node 3 has run since"):
        retire_nodes_and_sign(group.decision().text, Backup(group.path), homes(group), ends)
    assert not [*group.folder.glob("node-*/REPLACED")]


def test_the_final_backup_fails_if_any_node_has_committed_another_log(group):
    group.back_up(4, is_archive=True)
    for raft_id, blocks in enumerate([group.log[:4], group.log[:4], [retimed(group.log[0])]], 1):
        group.run_node(raft_id, blocks, commit=2)
    with pytest.raises(BackupError, match="log of node 3 differs") as _kept_traceback:
        final_backup(group)
    BackupWriter(Backup(group.path)).close()  # the lock is free


@pytest.mark.parametrize(("size", "final_size"), [(0, 13), (12, 12)])
def test_the_founding_nodes_cannot_end_a_ledger_that_another_has_joined(group, size, final_size):
    group.back_up(size)
    for raft_id in 1, 2, 3:
        group.run_node(raft_id, group.log)
    with pytest.raises(BackupError, match="membership has changed"):
        final_backup(group)
    assert size_of(group.path, group) == final_size


def test_restored_nodes_give_a_final_backup_once_they_have_caught_up_under_a_true_decision(group):
    group.back_up(5, is_archive=True)
    for raft_id in 1, 2, 3:
        group.restore(raft_id, 100, snapshot=1)
    group.path = group.folder / "new"
    group.back_up(0)
    for home in homes(group).values():
        with pytest.raises(BackupError, match="copied or restored"):
            final_backup(group)
        mark_original(home)
    final_backup(group)
    assert size_of(group.path, group) == 5
    note, key = group.decision(), OPERATORS[0].public_key
    invented = Signatories({key: key[:16]}, 1, {1: key}, 0)
    text = invented.encode(hash_of(note))
    proof = Note(text, (invented.cosign(text, group.genesis, 1, OPERATORS[0], 1),))
    forged = ProvedDecision(note.text, note.signatures, proof)
    (group.home(1) / "RESTORED").write_text(forged.encode())
    with pytest.raises(ProofError, match="not from the voters"):
        final_backup(group)
