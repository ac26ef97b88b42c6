"""Neither the nightly check nor a restore calls a backup complete that has lost something."""

import gzip
from dataclasses import replace

import pytest
from tests.node.archive_tools import archive_once
from tests.node.backups.fake_ledger import FakeLedger, short_epochs  # noqa: F401 - a fixture
from tests.node.salvage.small_ledger import ARCHIVE, attempt, remove, run
from typer.testing import CliRunner

from tallystick_cli import app
from tallystick_node.epochs.lost_history import LOST_FILE, LostHistory

pytestmark = pytest.mark.thorough

CHECK = "restore archive"
DECIDE = "restore archive --decide --yes -k ./operator.key"


@pytest.fixture(autouse=True)
def ledger(short_epochs, backup):  # noqa: ARG001, F811
    """Its archive has five signed epochs, and records 20 to 22 in `open/`."""
    for size in (18, 20, 22):
        archive_once(ledger := FakeLedger(size), backup)
    return ledger


def test_the_copy_of_a_note_proves_that_the_last_epoch_is_lost():
    remove("*.json", "open/*", "epochs/*05-*.epoch")
    assert "would lose records 16 to 19" in attempt(DECIDE)


def test_the_check_fails_if_all_replaceable_files_are_outdated(ledger, backup):
    older = {x: x.read_bytes() for x in (*ARCHIVE.glob("*.json"), *ARCHIVE.glob("open/*"))}
    ledger.size = 30
    archive_once(ledger, backup)
    for path, content in older.items():
        path.write_bytes(content)
    assert "backup.json is corrupt or outdated" in attempt(CHECK)


def test_the_check_fails_for_a_gap_beyond_the_manifest(ledger):
    (ARCHIVE / "open/000101.log.gz").write_bytes(gzip.compress(ledger.log[23]))
    for line in (CHECK, DECIDE):
        assert "would lose records 23 to 24" in attempt(line)
    (ARCHIVE / "open/000100.log.gz").write_bytes(gzip.compress(ledger.log[22]))
    assert run(CHECK)["last_sequence"] == 22
    assert run(DECIDE)["last_sequence"] == 24


def test_the_check_fails_without_any_immutable_copy():
    remove("epochs/*.note", "epochs/*.members")
    assert ".note is missing" in attempt(CHECK)


@pytest.mark.parametrize("end", [b"", b"wrong end"], ids=["truncated", "corrupt"])
def test_a_damaged_log_file_needs_consent_without_a_manifest_too(backup, end):
    path = ARCHIVE / backup.contents.parts[-1].name
    path.write_bytes(path.read_bytes()[:-9] + end)
    remove("backup.json")
    assert "would lose records 21 to the end of the log" in attempt(DECIDE)
    assert run(f"{DECIDE} --accept-loss")["last_sequence"] == 20


def test_a_restore_says_if_the_end_of_the_log_is_unknown():
    assert "possible_loss" not in run(f"{DECIDE} --rehearse")
    remove("backup.json", "open/*")
    assert run(DECIDE)["possible_loss"].startswith("any payments after 20")


def test_a_backup_with_a_declared_loss_is_not_called_complete(backup):
    remove("epochs/*02-*.epoch")
    backup.storage.write(LOST_FILE, LostHistory(frozenset({2})).encode())
    checked = CliRunner().invoke(app, CHECK.split())
    assert checked.exit_code == 0
    assert "the history of records 4 to 7" in checked.stdout
    assert "complete" not in checked.stdout


def test_intact_history_cannot_be_declared_lost(backup):
    backup.storage.write(LOST_FILE, LostHistory(frozenset({3})).encode())
    assert "lost.json wrongly lists epoch 3" in attempt(CHECK)
    assert "lost_history" not in run(DECIDE)
    assert "lost_history" not in run(CHECK)


def test_a_corrupt_count_of_restores_has_a_way_out(backup):
    backup.storage.write("backup.json", replace(backup.contents, restore_count=1).encode())
    assert "move the corrupt backup.json aside" in attempt(DECIDE)
    remove("backup.json")
    assert run(DECIDE)["last_sequence"] == 22
