"""Backup format 3: writing, interruptions, signatures, audits from an epoch, scrub and repair."""

import errno
import gzip
import io
import itertools
import json
import math
import shutil
import time
from contextlib import closing, nullcontext, suppress
from dataclasses import replace
from unittest.mock import Mock

import pytest
from tests.ledger.governance import membership_history as members
from tests.node.archive_tools import archive_once
from tests.node.backups.fake_ledger import FakeLedger, short_epochs  # noqa: F401 - a fixture
from tests.node.backups.in_process import decided
from tests.node.backups.verification import FAST, size_of
from typer.testing import CliRunner

from tallystick import AccessDenied
from tallystick.errors import TallystickError
from tallystick_admin.backup.archive.archiver import Archiver
from tallystick_admin.backup.archive.files import Backup, BackupError, DamagedBackupError
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.archiving import collect_signatures, extend_archive
from tallystick_admin.backup.copying import Copied, back_up
from tallystick_admin.backup.repair import repair
from tallystick_admin.backup.scrubbing import Scrubber
from tallystick_admin.commands.backup_follow import Follower
from tallystick_cli import app
from tallystick_ledger.errors import ProofError
from tallystick_ledger.proofs import checkpoints
from tallystick_node.epochs import notes
from tallystick_node.epochs.builder import EpochBuilder
from tallystick_node.epochs.notes import SIGNED_FILE, SignedEpoch, read_signed
from tallystick_node.epochs.table_file import clear_cache
from tallystick_node.object_store.storage import CONTENTS_FILE, DirectoryStorage, StorageError

pytestmark = pytest.mark.usefixtures("short_epochs")


@pytest.fixture(autouse=True)
def _no_sync(monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _: None)


@pytest.fixture
def ledger():
    return FakeLedger(22)


@pytest.fixture
def path(ledger, tmp_path):
    """An archive of five signed epochs, of which 1 and 4 have snapshots."""
    archive_once(ledger, Backup.create(tmp_path / "archive", ledger.genesis))
    return tmp_path / "archive"


def run(*words):
    """Returns a command's JSON output, or its error."""
    clear_cache()
    done = CliRunner().invoke(app, [*map(str, words), "--json"])
    assert isinstance(done.exception, TallystickError | None), done.exception
    return str(done.exception) if done.exit_code else json.loads(done.stdout)


def damage(path, pattern):
    (file,) = path.glob(f"epochs/{pattern}")
    content = file.read_bytes()
    file.write_bytes(content[:-2] + bytes([content[-2] ^ 1]) + content[-1:])
    return f"epochs/{file.name}"


def remove_notes(path):
    for file in path.glob("epochs/*.note"):
        file.unlink()


@pytest.mark.extended
def test_manifest_files_and_work_do_not_grow(tmp_path):
    ledger, storage, sizes, calls = FakeLedger(0), Faulty(tmp_path), [], []
    Backup.create(tmp_path, ledger.genesis)
    backup = Backup(storage)
    with closing(Archiver(backup)) as archiver:
        for ledger.size in range(1, 49):
            before = storage.calls
            assert extend_archive(ledger, backup, archiver, FAST) == (Copied([], {}), True)
            sizes.append(len(backup.contents.parts))
            calls.append(storage.calls - before)
    assert (size_of(tmp_path, ledger), backup.contents.epoch.number) == (48, 12)
    assert (max(sizes), len([*tmp_path.glob("open/*")]), calls[12:24]) == (1, 3, calls[36:])
    tables = [*tmp_path.glob("epochs/*.epoch"), *tmp_path.glob("epochs/*.snapshot")]
    assert backup.contents.epoch.size_bytes == sum(each.stat().st_size for each in tables)


@pytest.mark.parametrize("old_format", [1, 2])
@pytest.mark.thorough
def test_earlier_formats_are_converted_a_little_at_a_time(ledger, tmp_path, old_format):
    backup = Backup.create(tmp_path, ledger.genesis)
    with closing(BackupWriter(backup, part_bytes=3_000)) as writer:
        back_up(ledger, backup, writer, FAST)
    if old_format == 1:
        for file in tmp_path.glob("log/*"):
            file.with_suffix("").write_bytes(gzip.decompress(file.read_bytes()))
            file.unlink()
        parts = tuple(replace(each, gzip=False) for each in backup.contents.parts)
        (tmp_path / CONTENTS_FILE).write_bytes(replace(backup.contents, parts=parts).encode())
    assert json.loads((tmp_path / CONTENTS_FILE).read_text())["format"] == old_format
    old = {file: file.read_bytes() for file in tmp_path.glob("log/*")}
    with closing(Archiver(backup)) as archiver:
        while not extend_archive(ledger, backup, archiver, FAST, within_s=0)[1]:
            if backup.contents.epoch.number == 2 and ledger.size == 22:
                assert run("audit", tmp_path)["envelopes"] == size_of(tmp_path, ledger) == 22
                ledger.size = 29
    assert (size_of(tmp_path, ledger), backup.contents.epoch.number) == (29, 7)
    assert [each.name[:5] for each in backup.contents.parts] == ["open/"]
    assert {file: file.read_bytes() for file in tmp_path.glob("log/*")} == old


class Faulty(DirectoryStorage):
    """Counts calls, and raises `error` before or after the one numbered `at`."""

    def __init__(self, path, at=0, error=None, *, is_after=False):
        super().__init__(path)
        self.calls, plain = 0, DirectoryStorage(path)

        def call(name, *given, **more):
            self.calls += 1
            if self.calls == at and not is_after:
                raise error
            found = getattr(plain, name)(*given, **more)
            if self.calls == at:
                getattr(found, "close", int)()
                raise error
            return found

        for name in ("read", "write", "open", "edit", "save", "read_range", "put_file"):
            setattr(self, name, lambda *x, name=name, **y: call(name, *x, **y))
        self.names = None  # listing would grow with the archive


@pytest.mark.extended
@pytest.mark.parametrize(("error", "is_after"), [(KeyboardInterrupt, False), (StorageError, True)])
def test_writer_is_interrupted_at_each_storage_call(tmp_path, error, is_after):
    """The run converts a backup, reuses a slot, and writes epochs, snapshots and notes."""
    ledger, first = FakeLedger(2), tmp_path / "first"
    with closing(BackupWriter(backup := Backup.create(first, ledger.genesis))) as writer:
        back_up(ledger, backup, writer, FAST)
    ledger.size = 16
    for at in itertools.count(1):
        path = shutil.copytree(first, tmp_path / str(at))
        storage = Faulty(path, at, error, is_after=is_after)
        with suppress(error):
            archive_once(ledger, Backup(storage))
        if storage.calls < at:
            break
        assert size_of(path, ledger) >= 2
        archive_once(ledger, Backup(path))
        signed = read_signed(DirectoryStorage(path), ledger.genesis, ())[0]
        assert (size_of(path, ledger), signed.name) == (16, ledger.built[3].summary.name)
    assert at > 60


def test_storage_that_loses_epochs_keeps_the_log_files_and_stays_current(ledger, tmp_path):
    storage = DirectoryStorage(tmp_path)
    storage.put_file = lambda *_: None
    with pytest.raises(DamagedBackupError, match="is missing"):
        archive_once(ledger, Backup.create(storage, ledger.genesis))
    assert (size_of(tmp_path, ledger), ledger.reports) == (22, 0)


def test_log_that_does_not_give_the_signed_root_is_never_dropped(ledger, tmp_path, monkeypatch):
    add = EpochBuilder.add
    changed = {ledger.log[1]: ledger.log[1][:8] + b"\x41" + ledger.log[1][9:]}  # its time
    monkeypatch.setattr(EpochBuilder, "add", lambda x, y, *z: add(x, changed.get(y, y), *z))
    with pytest.raises(BackupError, match="the audit failed"):
        archive_once(ledger, backup := Backup.create(tmp_path, ledger.genesis))
    assert (backup.contents.parts[0].first_sequence, backup.contents.tree.size) == (1, 22)


class FullDisk(io.BytesIO):
    def write(self, *_):
        raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.thorough
def test_writer_continues_after_its_temporary_directory_was_full(ledger, tmp_path, monkeypatch):
    with closing(Archiver(backup := Backup.create(tmp_path, ledger.genesis))) as archiver:
        with monkeypatch.context() as patch:
            patch.setattr("tempfile.TemporaryFile", lambda **_: io.BufferedRandom(FullDisk()))
            with pytest.raises(OSError, match="No space"):
                extend_archive(ledger, backup, archiver, FAST)
        assert extend_archive(ledger, backup, archiver, FAST) == (Copied([], {}), True)
    assert backup.epochs.end == ledger.built[4].summary


@pytest.mark.thorough
def test_epoch_that_does_not_fit_leaves_the_disk_to_new_log(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", FullDisk().write)
    with pytest.raises(OSError, match="No space"):
        DirectoryStorage(tmp_path).put_file("epochs/large.epoch", io.BytesIO(b"rows"))
    assert not [*tmp_path.glob("epochs/*")]


@pytest.mark.parametrize(("age_s", "builds"), [(30, 1), (86_400, 7)])
@pytest.mark.thorough
def test_building_does_not_delay_recent_log(ledger, tmp_path, monkeypatch, age_s, builds):
    now_ns = ledger.built[0].summary.next_timestamp_ns + age_s * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: now_ns)
    extend_archive(ledger, Backup.create(tmp_path, ledger.genesis), archiver := Mock(), FAST)
    assert archiver.catch_up.call_count == builds


@pytest.mark.thorough
def test_overtaken_writer_keeps_the_newer_note(ledger, path):
    slow, ledger.size = Backup(path), 30
    archive_once(ledger, Backup(path))
    assert collect_signatures(ledger, slow) == 7
    assert SignedEpoch.decode((path / SIGNED_FILE).read_bytes()).number == 7


@pytest.mark.parametrize("note", [[], ["a"], {}, 5])
@pytest.mark.extended
def test_malformed_note_of_a_node_or_the_storage_is_ignored(ledger, path, note):
    wrong, honest = json.dumps({"note": note, "runs": []}).encode(), ledger.epoch_signature
    (path / SIGNED_FILE).write_bytes(wrong)
    assert "signed.json is corrupt" in run("restore", path)
    remove_notes(path)
    assert "signed.json cannot be trusted" in run("restore", path)
    ledger.epoch_signature = lambda x, endpoint: (
        (wrong, 5) if endpoint == "1" else honest(x, endpoint=endpoint)
    )
    assert collect_signatures(ledger, Backup(path)) == 5


@pytest.mark.thorough
@pytest.mark.usefixtures("no_garbage_collection")
def test_malformed_manifest_is_a_typed_error(path):
    content = json.loads((path / CONTENTS_FILE).read_text())
    for text in ("[" * 100_000, json.dumps(content | {"retired": [math.inf]})):
        (path / CONTENTS_FILE).write_text(text)
        assert "backup.json is corrupt" in run("restore", path)


def test_reader_follows_a_writer_that_reuses_slots(ledger, path):
    early, late = Backup(path), Backup(path)
    with early.pinned():
        for ledger.size in (26, 30, 34):
            archive_once(ledger, Backup(path))
        with early.blocks() as blocks:
            assert [*blocks] == ledger.log[:22]
    with late.pinned(), late.blocks() as blocks:
        assert [*blocks] == ledger.log[:34]


def test_signatures_are_collected_as_nodes_catch_up(ledger, tmp_path):
    backup, history = Backup.create(tmp_path, ledger.genesis), ledger.node_history

    def after(*verified):
        ledger.verified = dict(zip("123", verified, strict=True))
        archive_once(ledger, backup)
        found = read_signed(backup.storage, ledger.genesis, ledger.decisions)
        return found and (
            found[0].number,
            found[0].signers(history),
            found[0].is_unanimous(history),
        )

    assert after(5, 0, None) is None
    assert after(5, 3, None) == (3, {1, 2}, False)
    assert after(5, 4, 2) == (4, {1, 2}, True)
    assert after(None, None, 4) == (4, {1, 2, 3}, True)
    assert after(2, 2, 2) == (4, {1, 2, 3}, True)
    ledger.decisions = (decided(members.OPERATORS[0], backup),)
    assert after(4, 4, None) == (4, {1, 2}, True)
    assert read_signed(backup.storage, ledger.genesis, ledger.decisions)[0].restoration


def test_note_counts_only_before_every_later_restore_point(ledger, path):
    signed, backup = SignedEpoch.decode((path / SIGNED_FILE).read_bytes()), Backup(path)
    history, late = ledger.node_history, decided(members.OPERATORS[0], backup)
    assert signed.verify(history, [late]) == (((1, 1),), False)
    early = replace(late, text=late.text.replace("\n22\n", "\n19\n", 1))
    with pytest.raises(ProofError, match="later restore point"):
        signed.verify(history, [early, late])
    runs = ((1, 1), (4, 2), (5, 7))
    for is_restored, indexes in ((False, [2, 3, 6, 7]), (True, [1, 2, 3, 6])):
        kind = {"is_restored": is_restored}
        assert [notes.index_of_block(x, runs, **kind) for x in (1, 2, 3, 4)] == indexes
        assert [notes.block_of_index(x, runs, **kind) for x in (*indexes, 4)] == [1, 2, 3, 4, None]


@pytest.mark.thorough
def test_audit_and_check_say_what_they_trusted(ledger, path, tmp_path):
    note = tmp_path / "old.note"
    note.write_text(ledger.checkpoints[5].encode())
    whole, recent = run("audit", path), run("audit", path, "--from-epoch", "--signed", note)
    assert (whole["trusted_epoch"], whole["signatures"]) == (0, 22)
    assert (recent["trusted_epoch"], recent["trusted_signers"]) == (4, [1, 2, 3])
    assert (recent["signatures"], recent["compared"]) == (7, [6, 22])
    assert (recent["state_digest"], recent["blocks"]) == (whole["state_digest"], 22)
    assert [run("restore", path, *x)["trusted_epoch"] for x in ([], ["--full"])] == [4, 0]
    node, made = ledger.genesis.nodes[0], members.NODES[1]
    fork = checkpoints.sign(ledger.genesis, node, (made.ledger, made.cosigner), (6, bytes(32)), 0)
    note.write_text(fork.encode())
    assert "root mismatch at 6" in run("restore", path, "--signed", note)
    damaged = damage(path, "*02-*.epoch")
    assert run("audit", path, "--from-epoch") == recent | {"compared": [22]}
    assert f"{damaged} is corrupt" in run("restore", path)
    assert f"{damaged} is corrupt" in run("audit", path)
    (path / SIGNED_FILE).unlink()
    remove_notes(path)
    assert f"{damaged} is corrupt" in run("audit", path, "--from-epoch")


def test_interrupted_audit_resumes_at_its_last_snapshot(path, tmp_path):
    file, whole = tmp_path / "progress", run("audit", path)
    damage(path, "*05-*.epoch")
    assert "is corrupt" in run("audit", path, "--resume", file)
    damage(path, "*05-*.epoch")  # which undoes it
    again = run("audit", path, "--resume", file)
    assert (again["trusted_epoch"], again["trusted_signers"], again["signatures"]) == (4, [], 7)
    assert again["state_digest"] == whole["state_digest"]
    file.write_text(json.dumps({"epoch": 4, "name": "00" * 32}))
    assert "does not contain the epoch 4" in run("audit", path, "--resume", file)
    assert "not the progress file" in run("audit", path, "--resume", path / "genesis.bin")
    assert "cannot be used with" in run("audit", path, "--from-epoch", "--specification")


def test_forged_snapshot_is_refused(ledger, path, tmp_path, monkeypatch):
    """The forger controls the storage, and rewrites all names to match an invented row."""
    write, forged = EpochBuilder._write_snapshot, tmp_path / "forged"

    def forge(builder, *arguments):
        builder.write_superseded_card(b"c" * 16, b"prices that nobody published")
        return write(builder, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(EpochBuilder, "_write_snapshot", forge)
        liars = FakeLedger(22)
        archive_once(ledger, Backup.create(forged, ledger.genesis))
    assert not (forged / SIGNED_FILE).exists()  # honest nodes computed other names
    assert "epoch 1 does not match its log" in run("restore", forged)
    shutil.copy(path / SIGNED_FILE, forged)
    shutil.copytree(path / "epochs", forged / "epochs", dirs_exist_ok=True)
    assert "is not the one that nodes signed" in run("restore", forged)
    remove_notes(forged)
    (forged / SIGNED_FILE).write_bytes(liars.sign(1, liars.built[4]).encode())
    assert "1 of the voters signed epoch 5" in run("audit", forged, "--from-epoch")
    archive_once(liars, Backup(forged))
    assert run("audit", forged, "--from-epoch")["trusted_signers"] == [1, 2, 3]
    assert "epoch 1 does not match its log" in run("audit", forged)


@pytest.mark.thorough
def test_scrub_finds_damage_within_30_days_and_after_a_restart(ledger, path, monkeypatch):
    damaged, now_ns, found = damage(path, "*04-*.epoch"), time.time_ns(), []
    backup = Backup(path)
    for day in range(30):
        monkeypatch.setattr(time, "time_ns", lambda day=day: now_ns + day * 86_400 * 10**9)
        (scrubber := Scrubber(backup)).work(math.inf)
        found.append(damaged in str(scrubber.damage))
    assert found == [False] * 18 + [True] * 12
    assert repair(ledger, backup.storage, FAST) == [damaged]
    for _ in range(100):
        scrubber.work(0)
    assert scrubber.damage is None


@pytest.mark.thorough
def test_scrub_goes_on_past_damage_and_lists_missing_files(path, monkeypatch):
    damage(path, "*01-*.epoch")
    damage(path, "*02-*.epoch")
    next(path.glob("epochs/*03-*.epoch")).unlink()
    now_ns, scrubber, found = time.time_ns(), Scrubber(Backup(path)), []
    for day in (0, 7):
        monkeypatch.setattr(time, "time_ns", lambda day=day: now_ns + day * 86_400 * 10**9)
        scrubber.work(math.inf)
        found.append(json.loads((path / "scrub.json").read_text())["damaged"])
    assert found == [[1, 3], [1, 2, 3]]
    (path / "lost.json").write_text('{"epochs": [1, 2, 3], "snapshots": []}')
    scrubber.work(math.inf)
    assert scrubber.damage is None


@pytest.mark.thorough
def test_follow_survives_errors_and_reports_only_good_rounds(ledger, path, monkeypatch, capsys):
    def pause(_):
        reports.append(ledger.reports)
        next(steps)()

    def stop():
        raise KeyboardInterrupt

    def flip():
        damage(path, "*01-*.epoch")

    nodes, reports, ledger.reports = ledger.endpoints, [], 0
    steps = iter([flip, nodes.clear, lambda: nodes.extend("123"), stop])
    options = Mock(session=lambda: nullcontext(Mock(client=ledger)))
    monkeypatch.setattr("signal.signal", Mock())
    monkeypatch.setattr(time, "sleep", pause)
    flip()
    Follower(options, Backup(path), FAST, None, 20).run()
    assert (reports, options.report.call_count) == ([0, 1, 1, 2], 1)
    damaged, down = capsys.readouterr().err.splitlines()
    assert "the backup is damaged: epochs/0000000001-" in damaged
    assert "retrying in 20 s: only 0 nodes are reachable" in down


EXPIRED_TOKEN = AccessDenied("The read token has expired.")
EXPIRED_TOKEN.is_token_invalid = True


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (EXPIRED_TOKEN, "Check this machine's clock."),
        (
            OSError(errno.ENOSPC, "No space left on device"),
            "device. Make room in TMPDIR (/scratch)",
        ),
        (OSError(errno.EDQUOT, "Disk quota exceeded"), "exceeded. Make room in TMPDIR (/scratch)"),
        (OSError(errno.ENOSPC, "No space left on device", "open/1"), "open/1: No space left"),
    ],
)
def test_follow_retries_until_its_key_is_refused(
    ledger, tmp_path, monkeypatch, capsys, error, advice
):
    options = Mock(session=lambda: nullcontext(Mock()))
    follower = Follower(options, Backup.create(tmp_path / "new", ledger.genesis), FAST, None, 0)
    follower._round = Mock(side_effect=[error, AccessDenied("The key has expired.")])
    monkeypatch.setattr("signal.signal", Mock())
    monkeypatch.setattr("tempfile.tempdir", "/scratch")
    with pytest.raises(AccessDenied, match="key has expired"):
        follower.run()
    assert advice in capsys.readouterr().err


@pytest.mark.thorough
def test_repair_takes_files_from_a_copy_or_builds_them_again(ledger, path, tmp_path):
    copy = shutil.copytree(path, tmp_path / "copy")
    next(copy.glob("epochs/*02-*.epoch")).unlink()
    files = {file.name for file in path.glob("epochs/*")}
    shutil.rmtree(path / "epochs")
    with pytest.raises(DamagedBackupError, match="is missing"):
        Backup(path).require_files()
    ledger.size = 0  # the nodes have deleted their log
    with pytest.raises(BackupError, match="no file or node has the history of records 4 to 7"):
        repair(ledger, DirectoryStorage(path), FAST, [DirectoryStorage(copy)])
    assert not (path / "epochs").exists()
    ledger.size = 22
    (path / Backup(path).contents.parts[0].name).write_bytes(b"")
    repair(ledger, DirectoryStorage(path), FAST)
    assert ({file.name for file in path.glob("epochs/*")}, size_of(path, ledger)) == (files, 22)
