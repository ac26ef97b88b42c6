"""New lines of the journal reach the disk within a second, without blocking the event loop."""

import errno
import os
import threading

import pytest
from tests.apps.gateway.waiting import until

from tallystick import HoldId
from tallystick_gateway import Gateway, limits
from tallystick_gateway.billing import hold_journal
from tallystick_gateway.billing.hold_journal import Journal, OpenHold
from tallystick_gateway.problems.errors import JournalFull

pytestmark = pytest.mark.asyncio


async def test_only_new_lines_are_synced_and_a_failure_is_repeated(tmp_path, monkeypatch):
    journal, synced = Journal(path := tmp_path / "journal"), []
    journal.compact()

    def sync(file):
        synced.append(
            (os.fstat(file).st_ino, threading.current_thread() is threading.main_thread())
        )
        if len(synced) == 1:
            raise OSError(errno.EIO, "broken")

    monkeypatch.setattr(os, "fsync", sync)
    await journal.sync()
    journal.add(HoldId(bytes(16)), OpenHold())
    with pytest.raises(JournalFull):
        await journal.sync()
    for _ in range(2):
        await journal.sync()
    journal.close()
    assert synced == [(path.stat().st_ino, False)] * 2


async def test_a_closed_journal_is_not_synced(tmp_path, monkeypatch):
    journal, synced = Journal(tmp_path / "journal"), []
    journal.compact()
    journal.add(HoldId(bytes(16)), OpenHold())
    journal.close()
    monkeypatch.setattr(hold_journal, "_sync_file", synced.append)
    await journal.sync()
    assert synced == []


async def test_a_gateway_syncs_the_usage_of_its_calls(place, monkeypatch):
    synced = []
    monkeypatch.setattr(limits, "JOURNAL_SYNC_S", 0.01)
    monkeypatch.setattr(hold_journal, "_sync_file", lambda path: synced.append(path.read_text()))
    async with Gateway(place.settings()) as gateway:
        await place.chat(gateway)
        await until(lambda: any("\nused " in each for each in synced))
