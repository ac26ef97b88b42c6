"""Which epochs a restore, a check and a repair read, which never changes the decision."""

import json
import math
import shutil
import time
import zlib
from unittest.mock import Mock

import pytest
from tests.node.archive_tools import counted_reads, epoch_numbers
from tests.node.backups.verification import FAST
from tests.node.salvage.small_ledger import attempt, run
from typer.testing import CliRunner

from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.archive.scrub_state import ScrubState
from tallystick_admin.backup.repair import repair, search_for_damage
from tallystick_admin.backup.scrubbing import Scrubber
from tallystick_cli import app
from tallystick_node.admin.key_backup import back_up_keys
from tallystick_node.epochs import table_file
from tallystick_node.epochs.lost_history import LostHistory

DECIDE = "restore backup --decide --yes -k ./operator.key -p no-profile"
CREATE = "restore backup node-1 -p no-profile"
REPLAYED = {3, *range(15, 20)}  # a later record cites epoch 3
COPIED = REPLAYED | {14}


@pytest.fixture(autouse=True)
def storage(daily, monkeypatch):
    # Tests compare rebuilt files byte for byte, and isal may compress the same input differently.
    monkeypatch.setattr(table_file, "zlib", zlib)
    daily.allows_short_logs = True
    daily.keys(1, keep_days=2)
    return daily.back_up(20, is_archive=True).storage


def file_of(daily, number):
    return next(daily.path.glob(f"epochs/{number:010}-*.epoch"))


def corrupt(daily, number):
    file_of(daily, number).write_bytes(b"corrupt")


def epochs_read_by(action, *arguments, **options):
    with counted_reads("backup") as sizes:
        result = action(*arguments, **options)
    return epoch_numbers(sizes), result


def test_a_restore_reads_what_it_replays_cites_or_copies_and_names_the_rest():
    read, decided = epochs_read_by(run, DECIDE)
    assert (read, decided["unread_epochs"]) == (REPLAYED, 14)
    read, done = epochs_read_by(CliRunner().invoke, app, CREATE.split())
    assert read == COPIED
    assert "the epochs up to 13 (records 1 to 13)" in " ".join(done.stdout.split())


def test_a_copy_of_the_epochs_is_restored_without_opening_older_ones(daily):
    size_bytes = Backup(daily.path).contents.epoch.size_bytes - file_of(daily, 19).stat().st_size
    for file in (*daily.path.glob("*.json"), *daily.path.glob("open/*")):
        file.unlink()
    assert epochs_read_by(run, f"{DECIDE} node-1")[0] == COPIED
    assert Backup(daily.path).contents.epoch.size_bytes == size_bytes


def test_a_missing_epoch_needs_consent_and_no_other_old_epoch_is_read(daily):
    file_of(daily, 7).unlink()
    read, refusal = epochs_read_by(attempt, f"{DECIDE} node-1")
    assert (read, "would lose the history of records 7 to 7" in refusal) == (COPIED, True)
    read, restored = epochs_read_by(run, f"{DECIDE} node-1 --accept-loss")
    assert (read, restored["lost_history"], restored["last_sequence"]) == (COPIED, [[7, 7]], 20)


def test_a_hint_is_checked_and_never_changes_the_decision(daily, storage):
    corrupt(daily, 7)
    unaware = run(f"{DECIDE} --rehearse")
    ScrubState(damaged=frozenset({7, 9, 99})).write(storage)
    assert "would lose the history of records 7 to 7." in attempt(DECIDE)
    read, aware = epochs_read_by(run, f"{DECIDE} --accept-loss")
    assert (read, unaware["losses"]) == (REPLAYED | {7, 9}, [])
    assert aware["tree_root"] == unaware["tree_root"]


@pytest.mark.parametrize("hint", [b"", b"[]", b'{"damaged": [[]]}', b'{"epoch": 1e999}'])
def test_a_corrupt_hint_names_nothing(storage, hint):
    storage.write("scrub.json", hint)
    assert ScrubState.read(storage) == ScrubState()


@pytest.mark.parametrize("has_manifest", [True, False])
def test_a_corrupt_cited_epoch_is_found_before_anybody_signs(daily, has_manifest):
    corrupt(daily, 3)
    if not has_manifest:
        (daily.path / "backup.json").unlink()
    assert "the history of records 3 to 3, and records 19 to 20" in attempt(DECIDE)
    assert not (daily.path / "RESTORED").exists()
    assert run(f"{DECIDE} --accept-loss")["last_sequence"] == 18


@pytest.mark.parametrize("has_manifest", [True, False])
def test_a_cited_epoch_is_rebuilt_without_a_hint_if_its_blocks_survive(daily, has_manifest):
    corrupt(daily, 3)
    (daily.path / "log").mkdir()
    (daily.path / "log/3.log").write_bytes(daily.log[2])
    if not has_manifest:
        (daily.path / "backup.json").unlink()
    decided = run(DECIDE)
    assert (decided["last_sequence"], decided["losses"]) == (20, [])


def test_damage_in_the_copied_days_needs_consent_but_no_new_decision(daily):
    corrupt(daily, 14)
    run(DECIDE)
    decision = (daily.path / "RESTORED").read_bytes()
    read, refusal = epochs_read_by(attempt, CREATE)
    assert (read, "would lose the history of records 14 to 14" in refusal) == (COPIED, True)
    run(f"{CREATE} --accept-loss")
    assert (daily.path / "RESTORED").read_bytes() == decision


def test_the_nightly_check_reads_what_a_restore_would_and_the_full_check_all(daily):
    run(f"{DECIDE} node-1 --rehearse")
    back_up_keys(daily.home(1))
    read, checked = epochs_read_by(run, "restore backup --keep keep")
    assert (read, checked["unread_epochs"]) == (COPIED, 13)
    read, checked = epochs_read_by(run, "restore backup")
    assert (read, checked["unread_epochs"]) == (set(range(1, 20)), 0)


def search(storage):
    return search_for_damage(storage, Mock(), Mock())


def test_a_repair_searches_old_epochs_only_while_the_writer_runs(daily, storage, monkeypatch):
    corrupt(daily, 7)
    (scrubber := Scrubber(Backup(storage))).work(math.inf)
    scrubber.record_stop()
    assert not search(storage)
    assert epochs_read_by(repair, daily, storage, FAST) == (REPLAYED, [])
    scrubber.work(math.inf)
    with monkeypatch.context() as patch:  # as if the writer was killed
        patch.setattr(time, "time_ns", Mock(return_value=time.time_ns() + 601 * 10**9))
        assert not search(storage)
    with storage.lock():
        assert search(storage)
    assert json.loads(storage.read("scrub.json"))["damaged"] == [7]
    assert not search(storage)
    assert repair(daily, storage, FAST) == [f"epochs/{file_of(daily, 7).name}"]
    assert search(storage)  # the hint is now outdated


def test_an_old_epoch_is_declared_lost_without_reading_the_others(daily, storage, monkeypatch):
    file_of(daily, 7).unlink()
    monkeypatch.setattr(daily, "blocks", lambda *_, **__: [])  # the nodes have deleted it
    assert not search(storage)
    with pytest.raises(BackupError, match="the history of records 7 to 7"):
        repair(daily, storage, FAST)
    with storage.lock():  # as by a running writer
        declared = epochs_read_by(repair, daily, storage, FAST, accept_loss=True)
    assert (declared, Backup(storage).lost.epochs) == ((REPLAYED, ["lost.json"]), {7})


def test_a_repair_in_a_bucket_takes_no_slot_that_the_writer_may_be_filling(daily, storage):
    storage.can_append = False
    (daily.path / Backup(storage).contents.parts[-1].name).unlink()
    assert not search(storage)
    assert repair(daily, storage, FAST) == ["open/001025.log.gz", "backup.json"]


def test_a_stopped_node_gives_the_archive_its_agreement(daily):
    run(f"{DECIDE} node-1 --rehearse")
    for file in (*daily.path.glob("epochs/*.agreement"), daily.path / "signed.json"):
        file.unlink()
    run("backup backup --repair --from node-1")
    assert len([*daily.path.glob("epochs/*.agreement")]) == 1


def test_a_repair_finds_the_damage_that_stops_the_writers_replay(daily, storage):
    copy = shutil.copy(file_of(daily, 3), daily.folder)
    corrupt(daily, 3)
    repair(daily, storage, FAST)
    assert file_of(daily, 3).read_bytes() == (daily.folder / copy).read_bytes()


@pytest.mark.parametrize(("option", "number"), [("", 4), ("--repair", 12)])
def test_a_stopped_node_repairs_the_epochs_that_it_could_not_delete(daily, option, number):
    """The node has the epochs from 4 on, although two days would start with 14."""
    daily.keys(1, keep_days=12)
    run(f"{DECIDE} node-1 --rehearse")
    daily.keys(1, keep_days=2)
    intact = file_of(daily, number).read_bytes()
    corrupt(daily, number)
    run(f"backup backup {option} --from node-1")
    assert file_of(daily, number).read_bytes() == intact


def test_a_restore_ends_before_a_citation_of_an_epoch_that_was_declared_lost_earlier(
    daily, storage
):
    corrupt(daily, 3)
    storage.write("lost.json", LostHistory(frozenset({3})).encode())
    assert run(f"{DECIDE} --accept-loss")["last_sequence"] == 18


def test_a_corrupt_cited_epoch_is_found_behind_damage_that_is_repaired(daily):
    for number in 3, 17:
        corrupt(daily, number)
    (daily.path / "log").mkdir()
    (daily.path / "log/17.log").write_bytes(daily.log[16])
    assert run(f"{DECIDE} --accept-loss")["last_sequence"] == 18


def test_a_node_without_keys_is_refused_with_the_places_that_were_searched():
    run(DECIDE)
    refusal = " ".join(attempt("restore backup elsewhere/node-1 -p no-profile").split())
    assert "elsewhere/node-1 has no node.toml" in refusal
    assert "elsewhere/keep/node-1 has no key backup" in refusal
