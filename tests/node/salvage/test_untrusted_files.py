"""Searching the surviving files never makes a forged, minority or superseded snapshot trusted."""

import gzip
import shutil
from dataclasses import replace

import pytest
from tests.ledger.governance import test_members_file as members
from tests.node.archive_tools import archive_once
from tests.node.backups.fake_ledger import FakeLedger, short_epochs  # noqa: F401 - a fixture
from tests.node.backups.test_backups import decided
from tests.node.salvage.small_ledger import attempt, run

from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_ledger.errors import ProofError
from tallystick_ledger.ids import NO_ID
from tallystick_node.backups.files import Backup
from tallystick_node.epochs.builder import EpochBuilder
from tallystick_node.epochs.evidence import Evidence
from tallystick_node.epochs.signed_chain import newest_signed_chain

pytestmark = pytest.mark.usefixtures("short_epochs")
DECIDE = "restore archive --decide --yes --accept-loss -k ./operator.key"


@pytest.fixture
def backup(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_key_file(tmp_path / "operator.key", KeyFile(members.OPERATORS[0], NO_ID))
    return Backup.create(tmp_path / "archive", FakeLedger(0).genesis)


@pytest.mark.parametrize("has_manifest", [True, False])
@pytest.mark.parametrize("note", ["none", "minority", "of the true chain"])
def test_a_forged_snapshot_cannot_hide_behind_lost_history(backup, monkeypatch, note, has_manifest):
    def forge(builder, *arguments):
        builder.write_superseded_card(b"c" * 16, b"prices that nobody published")
        return write(builder, *arguments)

    write, honest, path = EpochBuilder._write_snapshot, FakeLedger(22), backup.storage.path
    with monkeypatch.context() as patch:
        patch.setattr(EpochBuilder, "_write_snapshot", forge)
        liars = FakeLedger(22)
        archive_once(honest, backup)
    if note == "minority":
        Evidence.of_note(liars.sign(1, liars.built[4])).store(backup.storage)
    elif note != "none":
        archive_once(honest, Backup.create(path.with_name("true"), honest.genesis))
        shutil.copy("true/signed.json", path)
    next(path.glob("epochs/*01-*.epoch")).unlink()
    (path / "lost.json").write_text('{"epochs": [1], "snapshots": []}')
    if not has_manifest:
        (path / "backup.json").unlink()
    expected = "1 of the voters signed" if note == "minority" else "no signed snapshot can be used"
    assert expected in attempt(DECIDE)
    assert not (path / "RESTORED").exists()


def test_a_superseded_note_gives_way_to_an_earlier_one(backup):
    archive_once(FakeLedger(2), backup)
    early = decided(members.OPERATORS[0], backup)
    archive_once(FakeLedger(10), backup)
    late = decided(members.OPERATORS[0], backup)
    archive_once(FakeLedger(22), backup)
    assert newest_signed_chain(backup.storage, backup.genesis, []).signed.number == 5
    assert newest_signed_chain(backup.storage, backup.genesis, [late]).signed.number == 2
    with pytest.raises(ProofError, match="later restore point"):
        newest_signed_chain(backup.storage, backup.genesis, [early], kept_size=22)


def test_only_valid_blocks_beyond_the_manifest_are_kept(backup):
    archive_once(ledger := FakeLedger(20), backup)
    forged = ledger.log[21][:-1] + b"x"
    with (backup.storage.path / backup.contents.parts[-1].name).open("ab") as file:
        file.write(gzip.compress(ledger.log[20] + forged))
    assert run("restore archive")["last_sequence"] == 20
    restored = run(DECIDE)
    assert (restored["last_sequence"], restored["cosigners"]) == (21, [])


def test_removing_the_checkpoint_fails_the_check(backup):
    archive_once(FakeLedger(20), backup)
    backup.storage.write("backup.json", replace(backup.contents, checkpoint="").encode())
    assert "neither nodes nor operators have signed" in attempt("restore archive")
