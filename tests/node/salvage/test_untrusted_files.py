"""Searching the surviving files never makes a forged, minority or superseded snapshot trusted."""

import gzip
import shutil
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest
from tallystick_core import block_header
from tests.ledger.governance import membership_history as members
from tests.node.archive_tools import archive_once
from tests.node.backups.fake_ledger import FakeLedger, short_epochs  # noqa: F401 - a fixture
from tests.node.backups.in_process import decided
from tests.node.salvage.small_ledger import ARCHIVE, attempt, remove, run
from tests.tiers import first_in_ci

from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.repair import repair_from
from tallystick_admin.backup.salvage.survey import Scope, Start
from tallystick_admin.commands.backup import _build_report
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.restore import Restoration, sign
from tallystick_ledger.limits import BLOCK_HEADER_BYTES
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.epochs.builder import EpochBuilder
from tallystick_node.epochs.evidence import Evidence
from tallystick_node.epochs.signed_chain import newest_signed_chain

pytestmark = [pytest.mark.usefixtures("short_epochs"), pytest.mark.thorough]
DECIDE = "restore archive --decide --yes --accept-loss -k ./operator.key"


def archive_forged_snapshots(backup, prices=b"prices that nobody published"):
    """Fills an archive with the true log and false snapshots, and returns nodes that sign those."""

    def forge(builder, *arguments):
        builder.write_superseded_card(b"c" * 16, prices)
        return write(builder, *arguments)

    write, honest = EpochBuilder._write_snapshot, FakeLedger(22)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(EpochBuilder, "_write_snapshot", forge)
        archive_once(honest, backup)
        return FakeLedger(22)


def restored_at(backup, size, clock_error_ns=0):
    """Archives a ledger that was restored at `size` records and has grown to 22, and returns it."""
    archive_once(ledger := FakeLedger(size), backup)
    exact = Restoration.parse(decided(members.OPERATORS[0], backup).text)
    text = replace(exact, time_ns=exact.time_ns + clock_error_ns).encode()
    ledger.decisions = (sign(text, ledger.genesis, members.OPERATORS[0]),)
    ledger.size = 22
    archive_once(ledger, backup)
    return ledger


def test_a_notes_copy_has_the_name_that_0_9_looks_for():
    ledger = FakeLedger(22)
    note = ledger.sign(1, ledger.built[4])
    assert Evidence.of_note(replace(note, allows_short_logs=True)) == Evidence.of_note(note)


@pytest.mark.parametrize("has_manifest", [True, False])
@pytest.mark.parametrize("note", ["none", "minority", "of the true chain"])
def test_a_forged_snapshot_cannot_hide_behind_lost_history(backup, note, has_manifest):
    liars, honest, path = archive_forged_snapshots(backup), FakeLedger(22), backup.storage.path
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


@pytest.mark.parametrize("is_signed", first_in_ci([True, False]), ids=["signed", "unsigned"])
def test_forged_snapshots_beside_the_true_ones_are_skipped(backup, is_signed):
    archive_once(FakeLedger(22), backup)
    true = max(ARCHIVE.glob("epochs/*04-*.epoch"))
    for number in count():  # until a forged file comes first in the search
        forged = Backup.create(Path(f"forged-{number}"), backup.genesis)
        archive_forged_snapshots(forged, b"price %d" % number)
        if forged.epochs.path(4)[0] > f"epochs/{true.name}":
            break
    shutil.copytree(forged.storage.path / "epochs", ARCHIVE / "epochs", dirs_exist_ok=True)
    remove("backup.json")
    if not is_signed:
        remove("signed.json", "epochs/*.note")
    assert run(DECIDE)["last_sequence"] == 22
    assert Backup(ARCHIVE).epochs.summaries == backup.epochs.summaries


def start_from_forged_copy(backup, *lost):
    archive_forged_snapshots(copy := Backup.create(Path("copy"), backup.genesis))
    for number in lost:
        Path("copy", copy.epochs.path(number)[0]).unlink()
    scope = Scope(Start.ANY_SNAPSHOT, read_days=None, copies=[copy.storage])
    repair_from(backup.storage, scope, accept_loss=bool(lost))
    archive_once(FakeLedger(22), Backup(ARCHIVE))


def test_a_new_archive_replays_the_log_rather_than_adopt_an_unsigned_snapshot(backup):
    start_from_forged_copy(backup)
    assert run("restore archive")["trusted_signers"] == [1, 2, 3]


def test_a_new_archive_without_a_signed_snapshot_says_that_it_cannot_be_restored(backup):
    start_from_forged_copy(backup, 1)
    assert "cannot be restored" in _build_report(Backup(ARCHIVE), 0).data["warnings"][0]
    assert "no signed snapshot can be used" in attempt(DECIDE)


def test_a_rewritten_log_cannot_step_over_the_signed_checkpoint(backup):
    archive_once(ledger := FakeLedger(22), backup)
    header = block_header(ledger.log[22])
    envelopes = [each[BLOCK_HEADER_BYTES:] for each in (ledger.log[22], ledger.log[23])]
    without_the_last = members.block.build(envelopes, header.timestamp_ns, 22, 3)
    remove("open/*")
    rewritten = b"".join([*ledger.log[19:21], without_the_last])
    (ARCHIVE / backup.contents.parts[-1].name).write_bytes(gzip.compress(rewritten))
    assert "does not match the checkpoint that nodes signed" in attempt(DECIDE)


def test_a_restore_that_a_signed_epoch_names_is_not_forgotten(backup):
    ledger = restored_at(backup, 10)
    remove("backup.json", "RESTORED", "epochs/*.restored")
    assert "RESTORED lacks a restore that a signed epoch names. Copy" in attempt(DECIDE)
    backup.write_restorations(ledger.decisions)
    assert run(DECIDE)["last_sequence"] == 22
    assert Evidence.of_restores(ledger.decisions).is_in(backup.storage)


def test_a_node_from_before_a_restore_supplies_no_log(backup):
    restored_at(backup, 10)
    remove("backup.json", "open/*")
    with pytest.raises(BackupError, match="from before the ledger's last restore"):
        repair_from(backup.storage, Scope(Start.ANY_SNAPSHOT, restores=()), accept_loss=True)


def test_a_decision_from_a_fast_clock_discards_no_listed_log(backup):
    restored_at(backup, 20, clock_error_ns=DAY_NS)
    remove("epochs/*04-*.snapshot")
    restored = run(DECIDE)
    assert (restored["last_sequence"], restored["losses"]) == (22, [])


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
    assert "A restore would lose records 22 to 22" in attempt("restore archive")
    restored = run(DECIDE)
    assert (restored["last_sequence"], restored["cosigners"]) == (21, [])


def test_removing_the_checkpoint_fails_the_check(backup):
    archive_once(FakeLedger(20), backup)
    backup.storage.write("backup.json", replace(backup.contents, checkpoint="").encode())
    assert "neither nodes nor operators have signed" in attempt("restore archive")
