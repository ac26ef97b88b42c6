"""A backup keeps only log that is signed and read back, and trusts only signed snapshots."""

import gzip
from contextlib import closing
from dataclasses import replace

import pytest
from tests.ledger.governance import membership_history as members
from tests.node.backups.stopped_group import retimed
from tests.node.backups.verification import size_of

from tallystick_admin.backup.archive.check import Trusted, audit_backup, signed_start
from tallystick_admin.backup.archive.files import Backup, BackupError, DamagedBackupError
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.audit.replay import AuditError
from tallystick_node.epochs.table_file import clear_cache
from tallystick_node.object_store.storage import DirectoryStorage, StorageError


def test_only_valid_blocks_with_their_checkpoint_are_committed(group, disks):
    log = group.log
    with closing(BackupWriter(group.back_up(1))) as writer:
        for wrong in log[0], log[2], log[1][:-1] + b"x":
            with pytest.raises(BackupError, match="invalid block"):
                writer.add(wrong, b"")
        writer.add(retimed(log[1]), b"")
        with pytest.raises(BackupError, match="does not match"):
            writer.commit(group.checkpoints[1])
        writer.roll_back()
        writer.add(log[1], b"")
        writer.commit(group.checkpoints[1])
    assert (size_of(group.path, group), disks.unsynced(group.path)) == (2, set())
    assert [x.stat().st_mode & 0o777 for x in group.path.glob("log/*")] == [0o600]


def test_log_that_the_storage_has_not_kept_is_not_committed(group, monkeypatch):
    monkeypatch.setattr(DirectoryStorage, "save", lambda _, __, file: file.truncate(9))
    with pytest.raises(BackupError, match="write verification failed"):
        group.back_up(2)
    assert size_of(group.path, group) == 0


def test_a_backup_has_one_writer_and_is_never_created_again(group):
    with closing(BackupWriter(group.back_up(1))), pytest.raises(StorageError):
        BackupWriter(Backup(group.path))
    (group.path / "backup.json").unlink()
    with pytest.raises(BackupError, match="is not empty"):
        Backup.create(group.path, group.genesis)


def test_the_next_run_discards_a_torn_end_but_stops_at_damage(group):
    backup = group.back_up(1)
    (file,) = group.path.glob("log/*")
    file.write_bytes(file.read_bytes() + bytes(5_000))
    group.back_up(2)
    assert size_of(group.path, group) == 2
    for damaged in file.read_bytes()[:-1], gzip.compress(group.log[0] * 2), None:
        file.write_bytes(damaged) if damaged else file.unlink()
        with pytest.raises(DamagedBackupError):
            BackupWriter(backup)


@pytest.mark.parametrize(
    ("is_archive", "blocks_per_file", "commits"),
    [(False, 99, [12, 13]), (False, 4, [4, 8, 11, 12, 13]), (True, 99, [4, 8, 11, 12, 13])],
)
def test_nodes_sign_each_full_file_epoch_and_membership_change(
    group, monkeypatch, is_archive, blocks_per_file, commits
):
    monkeypatch.setattr(DirectoryStorage, "part_bytes", blocks_per_file * len(group.log[0]))
    sizes, notes = [], group.notes
    group.notes = lambda size, **options: sizes.append(size) or notes(size, **options)
    group.back_up(13, is_archive=is_archive)
    assert (sizes, size_of(group.path, group)) == (commits, 13)


def test_a_backup_can_continue_after_a_full_file(group):
    with closing(BackupWriter(group.back_up(0), part_bytes=1)) as writer:
        writer.add(group.log[0], b"")
        writer.commit(group.checkpoints[0])
        assert not writer.is_full
        writer.roll_back()
        assert not writer.is_full


def test_a_backup_needs_the_signatures_of_a_majority(group):
    note = group.checkpoints[0]
    group.checkpoints = [replace(note, signatures=note.signatures[:2])]
    with pytest.raises(BackupError, match="only 1 nodes signed"):
        group.back_up(1)
    group.checkpoints = [replace(note, signatures=note.signatures[:4])]
    assert group.back_up(1).signed_checkpoint().cosigners == {1, 2}


def test_a_bucket_gets_a_file_for_each_commit_and_eight_are_merged(group, monkeypatch):
    monkeypatch.setattr(DirectoryStorage, "can_append", False)
    monkeypatch.setattr("tallystick_node.limits.EPOCH_RECORD_BITS", 22)
    backups = [group.back_up(size, is_archive=True) for size in range(1, 10)]
    slots = [[part.slot for part in each.contents.parts] for each in backups[6:]]
    assert (slots, size_of(group.path, group)) == ([[1, 2, 3, 4, 5, 6, 7], [9], [9, 10]], 9)
    backups[6].verify_checksums()  # a slow reader still finds its files
    monkeypatch.setattr("tallystick_node.limits.EPOCH_RECORD_BITS", 1)
    assert group.back_up(10).contents.parts[-1].slot == 11  # starts an epoch


def test_a_merge_reports_a_damaged_file_for_repair(group, monkeypatch):
    monkeypatch.setattr(DirectoryStorage, "can_append", False)
    monkeypatch.setattr("tallystick_admin.backup.archive.writer._MERGE_FACTOR", 1)
    backup = group.back_up(1, is_archive=True)
    (group.path / backup.contents.parts[0].name).write_bytes(b"")
    with closing(BackupWriter(backup)) as writer, pytest.raises(DamagedBackupError):
        writer.merge_small_files()


@pytest.mark.parametrize(("block_count", "starts"), [(1, [1, 2, 3]), (99, [1])])
def test_a_plain_backup_in_a_bucket_extends_only_a_small_file(
    group, monkeypatch, block_count, starts
):
    monkeypatch.setattr(DirectoryStorage, "can_append", False)
    monkeypatch.setattr(DirectoryStorage, "part_bytes", block_count * len(group.log[0]))
    with closing(BackupWriter(backup := group.back_up(0))) as writer:
        for index in range(3):
            writer.add(retimed(group.log[index]), b"")
            writer.roll_back()
            writer.add(group.log[index], b"")
            writer.commit(group.checkpoints[index])
    assert [part.first_sequence for part in backup.contents.parts] == starts
    assert size_of(group.path, group) == 3


def test_an_audit_trusts_the_newest_intact_snapshot_that_is_signed_and_listed(group):
    def start(backup):
        clear_cache()
        return signed_start(backup, group.genesis, (), group.node_history)

    older, newer = (group.back_up(size, is_archive=True) for size in (4, 8))
    assert (start(older), start(newer)) == (Trusted(1, 3, {1, 2, 3}), Trusted(2, 7, {1, 2, 3}))
    max(group.path.glob("epochs/*.snapshot")).unlink()
    assert start(newer) == start(older)
    with pytest.raises(DamagedBackupError, match="snapshot is missing"):
        audit_backup(newer, group.genesis, signed={})
    for file in group.path.glob("epochs/*.epoch"):
        file.unlink()
    assert start(newer) == Trusted()


def test_an_audit_covers_log_beyond_the_epochs_and_fails_without_it(group):
    group.back_up(4, is_archive=True)
    backup = group.back_up(8)
    assert audit_backup(backup, group.genesis, signed={}).tree_size == 8
    backup.contents = replace(backup.contents, parts=())
    with pytest.raises(AuditError, match="ends before epoch 1"):
        audit_backup(backup, group.genesis, signed={})


def test_backup_requires_previous_members_to_sign_for_new_nodes(tmp_path):
    """Otherwise an attacker could invent a node and sign the rest of the log with its keys."""
    ledger = members.Ledger()
    blocks = ledger.blocks
    backup = Backup.create(tmp_path / "backup", ledger.genesis)
    writer = BackupWriter(backup)
    ledger.invite(4)
    writer.add(blocks[-1], b"")
    assert not writer.is_full
    ledger.step(members.LEARNER, 4, 1, (1, 2, 3))
    writer.add(blocks[-1], b"")
    assert writer.is_full
    with pytest.raises(BackupError, match="no node of the ledger has signed"):
        writer.commit(ledger.checkpoint((4,)))
    writer.commit(ledger.checkpoint((1, 2)))
    assert not writer.is_full
    ledger.step(members.VOTER, 4, 2, (1, 2, 3))
    writer.add(blocks[-1], b"")
    writer.commit(ledger.checkpoint((2, 3)))
    writer.close()
    again = Backup(backup.storage.path)
    signed = again.signed_checkpoint()
    assert signed is not None
    assert (signed.cosigners, signed.node_count) == ({2, 3}, 3)
    writer = BackupWriter(again)
    assert writer.membership.voters == {1, 2, 3, 4}
    writer.commit(ledger.checkpoint((3, 4)))
    writer.close()
    assert Backup(backup.storage.path).signed_checkpoint() != signed


def test_full_backup_file_waits_for_next_membership_proof(tmp_path):
    """The nodes that could sign in between may have left."""
    ledger = members.Ledger()
    blocks = ledger.blocks
    ledger.invite(4)
    step = ledger.step(members.LEARNER, 4, 1, (1, 2))
    backup = Backup.create(tmp_path / "backup", ledger.genesis)
    writer = BackupWriter(backup, part_bytes=1)
    writer.import_proofs([step, ledger.send(members.OPERATORS[0], members.authority(1, b"c" * 32))])
    writer.add(blocks[0], b"")
    assert (writer.is_full, writer.proof) == (False, None)
    writer.add(blocks[1], b"")
    assert (writer.is_full, writer.proof) == (True, step.checkpoint)
    writer.commit(step.checkpoint)
    writer.add(blocks[2], b"")
    assert writer.is_full, "a change of CAs removes no signer"
    file = writer._tail.file
    writer.close()
    assert file.closed, "or its buffer could reach the disk during the next writer's run"
    assert [each.size_bytes for each in backup.contents.parts] == [*map(len, blocks[:2])]
    backup.verify_checksums()
