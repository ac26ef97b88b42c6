"""Gives each test its own copy of one prepared ledger, as the working directory."""

import shutil
import time
from contextlib import chdir
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.earlier_clock import earlier_clock
from tests.ledger.governance.membership_history import OPERATORS
from tests.node.backups.fake_ledger import FakeLedger
from tests.node.salvage.small_ledger import DAYS, Site

from tallystick import ArchiveUnavailable
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_admin.backup.archive.files import Backup
from tallystick_cluster.layout import create_cluster
from tallystick_ledger.ids import NO_ID
from tallystick_node.writing.tick_proposer import Ticker

DAY_S = 86_400


def _set_environment(patch):
    patch.setenv("TALLYSTICK_RAFT__LEAD_WITH_ANY_CLOCK", "true")
    patch.setenv("TALLYSTICK_RAFT__ELECTION_TICKS", "3")  # the only node has no rival
    patch.delenv("TALLYSTICK_PROFILE", raising=False)
    patch.setattr(Ticker, "is_tick_due", lambda *_: False)  # so that each record is a known one
    patch.setattr("os.fsync", lambda _: None)
    patch.setattr("tallystick_node.storage.disk_space.RESERVE_STEP_BYTES", 4_096)  # less to copy


@pytest.fixture(scope="session")
def prepared(tmp_path_factory):
    """Its last record is from yesterday at noon, UTC."""
    made = Site(tmp_path_factory.mktemp("site"), tmp_path_factory.mktemp("older"))
    behind_s = sum(DAYS) * DAY_S + int(time.time()) % DAY_S + DAY_S // 2
    with (
        pytest.MonkeyPatch.context() as patch,
        chdir(made.folder),
        earlier_clock(behind_s) as behind_ns,
        capture_logs(),
    ):
        _set_environment(patch)
        create_cluster(Path("cluster").resolve(), node_count=1, now_ns=time.time_ns())
        made.prepare(behind_ns)
    return made


@pytest.fixture
def site(prepared, tmp_path, monkeypatch):
    _set_environment(monkeypatch)
    monkeypatch.setattr(ArchiveUnavailable, "retryable", False)  # saves waiting for deadlines
    monkeypatch.chdir(shutil.copytree(prepared.folder, tmp_path / "site"))
    with capture_logs():  # or the node's log would mix with the commands' output
        yield prepared


@pytest.fixture
def backup(tmp_path, monkeypatch):
    """An empty `archive` for a `FakeLedger`, beside `operator.key` in the working directory."""
    _set_environment(monkeypatch)
    monkeypatch.chdir(tmp_path)
    write_key_file(tmp_path / "operator.key", KeyFile(OPERATORS[0], NO_ID))
    return Backup.create(tmp_path / "archive", FakeLedger(0).genesis)


@pytest.fixture
def empty_site(tmp_path, monkeypatch):
    """An empty working directory, for a test that prepares a ledger of its own."""
    _set_environment(monkeypatch)
    (tmp_path / "site").mkdir()
    monkeypatch.chdir(tmp_path / "site")
    with capture_logs():
        yield
