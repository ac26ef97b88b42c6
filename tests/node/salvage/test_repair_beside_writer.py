"""`backup --repair` runs while another process writes to the archive."""

from unittest.mock import Mock

import pytest
from tests.node.archive_tools import archive_once
from tests.node.salvage.small_ledger import (
    ARCHIVE,
    AS_AUDITOR,
    NODE,
    attempt,
    client_of,
    remove,
    run,
    running,
)

from tallystick_admin.backup import archiving
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.commands import backup as command
from tallystick_node.errors import NodeError
from tallystick_node.object_store.storage import StorageError, StorageInUseError

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("site")]

EXTEND = f"backup archive {AS_AUDITOR}"
REPAIR = f"{EXTEND} --repair"


@pytest.mark.parametrize("line", [REPAIR, EXTEND], ids=["with --repair", "only --copy"])
def test_a_repair_succeeds_and_warns_while_the_writer_holds_the_archive(site, line):
    repair = f"{line} --copy {NODE}/db"
    (epoch,) = ARCHIVE.glob("epochs/*05-*.epoch")
    content = epoch.read_bytes()
    with running(), Backup(ARCHIVE).lock():
        latest = site.pay()
        epoch.unlink()
        report = run(repair)
        assert epoch.read_bytes() == content
        assert (report["added"], report["last_sequence"]) == (0, latest - 1)
        (warning,) = report["warnings"]
        assert "later records are left to another process" in warning
        assert "another process is writing" in attempt(EXTEND)
        remove("epochs/*02-*.epoch")  # which the node has deleted
        assert "--accept-loss" in attempt(repair)


def test_a_repair_fails_if_a_file_disappears_meanwhile(monkeypatch):
    (epoch,) = ARCHIVE.glob("epochs/*05-*.epoch")
    monkeypatch.setattr(command, "_print_repaired", lambda _: epoch.unlink())
    with running(), Backup(ARCHIVE).lock():
        assert epoch.name in attempt(REPAIR)


def test_a_file_that_the_writer_has_merged_meanwhile_is_not_damage(site, monkeypatch):
    def overtake(_client, found, *_, **__):
        for _ in range(3):
            site.pay()
            archive_once(writer, Backup(ARCHIVE))
        merged = found.contents.parts[-1]
        assert merged not in Backup(ARCHIVE).contents.parts
        (ARCHIVE / merged.name).unlink()
        raise StorageInUseError

    monkeypatch.setattr(command, "extend_archive", overtake)
    with running(), client_of("auditor") as writer:
        assert run(REPAIR)["last_sequence"] == Backup(ARCHIVE).contents.next_sequence - 1


def test_a_repair_fails_if_the_storage_rejects_the_new_log(monkeypatch):
    failure = Mock(side_effect=StorageError("the bucket is unreachable"))
    monkeypatch.setattr(command, "extend_archive", failure)
    with running():
        assert "the bucket is unreachable" in attempt(REPAIR)


def test_a_conflict_does_not_hide_a_failed_audit(monkeypatch):
    def lose_second_commit(*_, on_commit, **__):
        on_commit()
        raise StorageInUseError

    archiver = Mock(catch_up=Mock(side_effect=NodeError("the audit failed")))
    monkeypatch.setattr(command, "Archiver", Mock(return_value=archiver))
    monkeypatch.setattr(archiving, "back_up", lose_second_commit)
    with running():
        assert "the audit failed" in attempt(REPAIR)
