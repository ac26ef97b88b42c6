"""The writer's long jobs go on from where a request to the storage has failed."""

import math
from contextlib import closing, suppress
from itertools import count

from tests.node.backups.verification import FAST

from tallystick_admin.backup.archive.archiver import Archiver
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.archive.scrub_state import ScrubState, record_damage
from tallystick_admin.backup.archiving import extend_archive
from tallystick_admin.backup.scrubbing import Scrubber
from tallystick_node import limits
from tallystick_node.epochs import table_file
from tallystick_node.object_store.storage import DirectoryStorage, StorageError


class Flaky(DirectoryStorage):
    """Fails one in `period` of the reads and uploads of epochs."""

    def __init__(self, path, period):
        super().__init__(path)
        self.period, self.failures, self._calls = period, 0, count(1)

    def read_range(self, name, offset, size):
        self._fail_sometimes()
        return super().read_range(name, offset, size)

    def put_file(self, name, file):
        self._fail_sometimes()
        super().put_file(name, file)

    def _fail_sometimes(self):
        if not next(self._calls) % self.period:
            self.failures += 1
            raise StorageError("the request failed")


def opened(daily, period):
    backup = Backup(Flaky(daily.path, math.inf))
    assert backup.epochs.summaries
    backup.storage.period = period
    return backup


def test_the_writer_catches_up_although_no_replay_passes_without_a_failure(daily):
    daily.back_up(13, is_archive=True)
    backup, daily.size = opened(daily, period=15), 18
    with closing(Archiver(backup)) as archiver:
        for _ in range(10):
            with suppress(StorageError):
                extend_archive(daily, backup, archiver, FAST)
    assert backup.storage.failures > 2
    assert Backup(daily.path).epochs.summaries == [each.summary for each in daily.built[:17]]


def test_the_scrub_finishes_an_epoch_that_takes_more_reads_than_ever_succeed(daily, monkeypatch):
    monkeypatch.setattr(limits, "EPOCH_CHUNK_BYTES", 50)
    monkeypatch.setattr(table_file, "_READ_AHEAD_BYTES", 1)
    daily.back_up(2, is_archive=True)
    (snapshot,) = daily.path.glob("epochs/*.snapshot")
    snapshot.write_bytes(snapshot.read_bytes()[:-1])
    scrubber = Scrubber(backup := opened(daily, period=12))
    for _ in range(30):
        with suppress(StorageError):
            scrubber.work(math.inf)
    assert backup.storage.failures > 2
    assert ScrubState.read(backup.storage).damaged == {1}


def test_the_scrub_keeps_what_a_repair_finds_meanwhile(daily, monkeypatch):
    def scrub(*_):
        record_damage(backup.storage, 4)
        yield 1

    backup = daily.back_up(6, is_archive=True)
    monkeypatch.setattr(backup, "scrub", scrub)
    Scrubber(backup).work(math.inf)
    assert ScrubState.read(backup.storage).damaged == {4}
