"""How the archive's writer ends an epoch, which takes time in proportion to the state."""

import io
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from unittest.mock import Mock

import pytest
from tests.node.archive_tools import archive_once
from tests.node.backups.fake_ledger import FakeLedger, short_epochs  # noqa: F401 - a fixture
from tests.node.backups.verification import FAST

from tallystick_admin.backup.archive import archiver
from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.archiving import extend_archive
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.epochs.builder import EpochBuilder
from tallystick_node.object_store.storage import DirectoryStorage


@pytest.mark.usefixtures("short_epochs")
@pytest.mark.parametrize(("day_ns", "second_checked"), [(DAY_NS, 4), (1, 2)])
def test_invariants_are_checked_daily_and_before_a_snapshot(
    tmp_path, monkeypatch, day_ns, second_checked
):
    class Replay(archiver.EpochReplay):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            self.kernel = Mock(wraps=self.kernel)
            self.kernel.verify_invariants.side_effect = [[], ["money was invented"]]

    monkeypatch.setattr("os.fsync", lambda _: None)
    monkeypatch.setattr(archiver, "EpochReplay", Replay)
    monkeypatch.setattr(archiver, "DAY_NS", day_ns)
    ledger = FakeLedger(22)
    with pytest.raises(BackupError, match="money was invented"):
        archive_once(ledger, Backup.create(tmp_path, ledger.genesis))
    assert len([*tmp_path.glob("epochs/*.epoch")]) == second_checked - 1


@pytest.fixture
def snapshot_may_end(monkeypatch):
    """Makes each snapshot go on until this event is set."""
    may_end, write_snapshot = threading.Event(), EpochBuilder._write_snapshot

    def write_slowly(builder, number, rest):
        is_archiver = threading.current_thread().name.startswith("epoch")  # not the fake ledger
        while is_archiver and not may_end.wait(0.001):
            rest()
        return write_snapshot(builder, number, rest)

    monkeypatch.setattr("os.fsync", lambda _: None)
    monkeypatch.setattr(archiver, "_POLL_S", 0.001)
    monkeypatch.setattr(EpochBuilder, "_write_snapshot", write_slowly)
    yield may_end
    may_end.set()


def run_until_the_first_snapshot(ledger, backup, building):
    while not any(each.name.startswith("epoch") for each in threading.enumerate()):
        assert not extend_archive(ledger, backup, building, FAST, within_s=0)[1]


@pytest.mark.usefixtures("short_epochs")
def test_the_log_is_copied_while_a_snapshot_is_written(tmp_path, snapshot_may_end):
    ledger = FakeLedger(6)
    backup = Backup.create(tmp_path / "paused", ledger.genesis)
    with closing(archiver.Archiver(backup)) as building:
        run_until_the_first_snapshot(ledger, backup, building)
        for ledger.size in (7, 11):
            assert not extend_archive(ledger, backup, building, FAST, within_s=0)[1]
            stored = Backup(tmp_path / "paused").contents
            assert (stored.tree.size, stored.epoch.number) == (ledger.size, 0)
        snapshot_may_end.set()
        assert extend_archive(ledger, backup, building, FAST)[1]
    archive_once(ledger, undisturbed := Backup.create(tmp_path / "other", ledger.genesis))
    # Not the sizes: now and then, isal compresses the same bytes differently on another thread.
    assert backup.contents.epoch.name == undisturbed.contents.epoch.name
    assert backup.contents.epoch.number == 2


@pytest.mark.usefixtures("short_epochs")
def test_closing_abandons_a_snapshot(tmp_path, snapshot_may_end):
    ledger = FakeLedger(6)
    backup = Backup.create(tmp_path, ledger.genesis)
    with closing(archiver.Archiver(backup)) as building:
        run_until_the_first_snapshot(ledger, backup, building)
    assert not [*tmp_path.glob("epochs/*.snapshot")]
    snapshot_may_end.set()
    archive_once(ledger, backup)
    assert backup.contents.epoch.number == 1


@pytest.mark.usefixtures("short_epochs")
def test_closing_abandons_an_upload(tmp_path, monkeypatch):
    is_uploading, put_file = threading.Event(), DirectoryStorage.put_file

    def put_slowly(storage, name, file):
        if name.endswith(".epoch"):
            is_uploading.set()
            for _ in range(2_000):  # an upload in many parts
                file.read(0)
                time.sleep(0.005)
        put_file(storage, name, file)

    monkeypatch.setattr("os.fsync", lambda _: None)
    monkeypatch.setattr(archiver, "_POLL_S", 0.001)
    monkeypatch.setattr(DirectoryStorage, "put_file", put_slowly)
    ledger = FakeLedger(6)
    backup = Backup.create(tmp_path, ledger.genesis)
    with closing(archiver.Archiver(backup)) as building:
        while not is_uploading.is_set():
            extend_archive(ledger, backup, building, FAST, within_s=0)
    assert not [*tmp_path.glob("epochs/*.epoch")]


def test_two_writers_can_store_the_same_epoch_at_once(tmp_path):
    storage, content = DirectoryStorage(tmp_path), b"an epoch"

    class Overtaken(io.BytesIO):
        """Lets the second writer start while the first is copying."""

        def read(self, size=-1):
            if self.tell() == 0:
                self.second = thread.submit(storage.put_file, "epochs/1", io.BytesIO(content))
                wait([self.second], 0.2)
            return super().read(size)

    with ThreadPoolExecutor(1) as thread:
        storage.put_file("epochs/1", first := Overtaken(content))
        first.second.result()
    assert {name: storage.read(name) for name in storage.names()} == {"epochs/1": content}
