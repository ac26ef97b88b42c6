"""When the archive's writer checks the ledger's invariants, which reads the whole state."""

from unittest.mock import Mock

import pytest
from tests.node.archive_tools import archive_once
from tests.node.backups.fake_ledger import FakeLedger, short_epochs  # noqa: F401 - a fixture

from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.backups import archiver
from tallystick_node.backups.files import Backup, BackupError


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
