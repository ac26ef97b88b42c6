"""Backups that earlier releases wrote are verified, continued, and converted to archives."""

from pathlib import Path

import pytest
from tests.campaign.operator_actions import run
from tests.node.archive_tools import archive_once
from tests.stored.unpacking import unpack

from tallystick import Client
from tallystick_admin.backup.archive.files import Backup
from tallystick_node import limits

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    ("file", "cluster"),
    [("0.3.0-shop", "ledger"), ("0.4.0-hub", "tallystick-cluster")],
    ids=["format 1", "format 2"],
)
def test_backup_becomes_an_archive(file, cluster, tmp_path, monkeypatch):
    unpack(file, tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TALLYSTICK_PROFILE", cluster)
    monkeypatch.setattr(limits, "EPOCH_RECORD_BITS", 4)
    before = run("restore", "backup")["last_sequence"]
    try:
        run("cluster", "up", "--dir", cluster)
        run("key", "add", "archiver", "--scope", "audit")
        with Client.from_profile(cluster, key=Path(cluster, "keys/archiver.key")) as client:
            archive_once(client, Backup(Path("backup")))
        run("key", "add", "other", "--scope", "audit")
        assert run("backup", "backup", "-k", "archiver")["epochs"] > 2
    finally:
        run("cluster", "down", "--dir", cluster)
    assert run("restore", "backup")["last_sequence"] >= before + 2
    assert run("audit", "backup")["trusted_epoch"] == 0
